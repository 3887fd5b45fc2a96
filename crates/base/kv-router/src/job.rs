//! A job of a router: a call of the user, a part of one, or a task of its own.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use kv_types::access::Caller;
use kv_types::cluster::ClusterMap;
use kv_types::eventual::Subject;
use kv_types::id::{Address, NodeId, RequestId, ShardId};
use kv_types::index::Select;
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, TxnId};
use kv_types::values::ValueError;
use kv_types::wire::{ClientRequest, Refusal, TxnRequest, TxnStep};

use super::call::{Attempt, Kind, Target};
use super::homes::Trip;
use super::seen::Seen;
use super::transaction::Step;
use super::{Call, CallError, CallId, TxnHandle};

/// The number of earlier attempts of a job whose answers still count.
pub(super) const LATE_MAX: usize = 8;
/// The number of attempts at random replicas before the leader is asked.
const REPLICA_ATTEMPTS: u32 = 4;

/// The part of a call over a range that one shard is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// The call of the user.
    pub(super) call: CallId,
    /// The shard.
    pub(super) shard: ShardId,
    /// The question: the same kind of call for a narrower range.
    pub(super) question: Call,
}

/// A transaction's question to one shard for the holders of unique values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) handle: TxnHandle,
    pub(super) shard: ShardId,
    pub(super) select: Box<Select>,
    /// The error if there is one.
    pub(super) duplicate: ValueError,
}

/// The purpose of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// A call of the user.
    User(Call),
    /// A map for the router itself.
    FetchMap,
    /// A session for the router itself.
    OpenSession { nonce: u64 },
    /// A timestamp for the router itself, which closes the gaps of its session (see the module
    /// `level`); `gap_count` is the number of gaps so far.
    CloseGap { gap_count: u64 },
    /// A request of a transaction.
    Step(Step),
    /// A shard's part of a scan.
    Part(Part),
    /// A part of the check of unique indexes.
    Probe(Probe),
    /// Upkeep of a transaction: the job pauses until a beat is due or the transaction has been idle
    /// for too long.
    Watch(TxnHandle),
    /// A timestamp for the operations on a transaction's drafts.
    Moment(TxnHandle),
}

/// The place of a job at the throttle of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passage {
    Before,
    Waits(NodeId),
    /// Has had a place in the window since that time.
    In(NodeId, Instant),
    Behind,
}

/// The stage of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waits for the map or the session.
    Parked,
    /// A request is out.
    Sent { correlation: u64, to: Address, until: Instant },
    /// Pauses before the next attempt.
    Pausing { until: Instant },
}

/// A job of a router: a call of the user, a part of one, or a task of its own.
///
/// - `request` is set before the first attempt of a write and then stays, until the session is
///   replaced.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) goal: Goal,
    /// The user for whom a port makes the call.
    pub(super) caller: Caller,
    /// The refusal for want of a right, if the call is being given up or settled after one.
    pub(super) denial: Option<Box<Refusal>>,
    /// The time at which the job is given up. The router's own jobs live as long as some job needs
    /// them.
    pub(super) deadline: Instant,
    /// For a call of the user, the time at which it was made.
    pub(super) called_at: Instant,
    pub(super) stage: Stage,
    pub(super) passage: Passage,
    /// True if the last attempt timed out or was refused for overload, so that the next needs the budget.
    pub(super) met_load: bool,
    /// True if the leader has shown, since the last timeout, that this step waits for a lock there.
    pub(super) is_queued: bool,
    /// Earlier attempts whose answers still count, as it may wait long for a
    /// lock, or for a large answer on a slow link: at most [`LATE_MAX`].
    pub(super) late: VecDeque<(u64, Address)>,
    pub(super) request: Option<RequestId>,
    /// Attempts that were sent.
    pub(super) sent_count: u32,
    /// Attempts that were sent and certainly did not arrive.
    pub(super) unsent_count: u32,
    /// Refusals and timeouts since the last progress; sets the length of the pause.
    pub(super) failure_count: u32,
    pub(super) last_refusal: Option<Refusal>,
    /// The transaction that is the present attempt of a batch.
    pub(super) attempt: Option<TxnHandle>,
    /// True if a write of one key is run again as a transaction, which is then that attempt.
    pub(super) is_rerun: bool,
    /// True if that write has not been tried as a plain one, because it was expected to be rejected.
    pub(super) is_predicted: bool,
    /// The reason for which the last attempt of a batch was aborted.
    pub(super) last_abort: Option<AbortReason>,
    /// A node that gave no useful answer: another replica is asked if there is one.
    pub(super) avoided: Option<NodeId>,
    /// The replica that the current attempt has chosen for a read, and when.
    pub(super) replica: Option<(NodeId, Instant)>,
    /// For a job that any node can answer: the addresses that it has tried since it last had tried all.
    pub(super) tried: Vec<Address>,
    /// The time at which the job is to be settled; none if it changes nothing or is settled
    /// already.
    pub(super) settle_at: Option<Instant>,
    /// True once the time to settle the job has come.
    pub(super) is_settled: bool,
    /// Set while the router asks for the outcome of the job instead of repeating it: the
    /// transaction id of the question.
    pub(super) question: Option<TxnId>,
    /// True if the last word about its shard was that it has no leader.
    pub(super) lacks_leader: bool,
    /// The time at which the call is given up if it waits for a leader then.
    pub(super) patient_until: Option<Instant>,
    /// The filed wake-up.
    pub(super) filed: Instant,
    /// In an eventual keyspace: the attempts so far.
    pub(super) trip: Option<Box<Trip>>,
}

impl Job {
    /// The work, if it is in an eventual keyspace.
    pub(super) fn subject(&self) -> Option<Subject> {
        if let Goal::User(Call::Eventual(subject, _)) = &self.goal {
            return Some(Subject::clone(subject));
        }
        let Goal::Part(Part { shard, question, .. }) = &self.goal else { return None };
        question.eventual_page(*shard)
    }

    pub(super) fn new(goal: Goal, deadline: Instant) -> Self {
        Self {
            goal,
            caller: Caller::Nobody,
            denial: None,
            deadline,
            called_at: Instant::ZERO,
            stage: Stage::Parked,
            passage: Passage::Before,
            met_load: false,
            is_queued: false,
            late: VecDeque::new(),
            request: None,
            sent_count: 0,
            unsent_count: 0,
            failure_count: 0,
            last_refusal: None,
            attempt: None,
            is_rerun: false,
            is_predicted: false,
            last_abort: None,
            avoided: None,
            replica: None,
            tried: Vec::new(),
            settle_at: None,
            is_settled: false,
            question: None,
            lacks_leader: false,
            patient_until: None,
            filed: deadline,
            trip: None,
        }
    }

    /// Returns whether this is a task of the router itself, which is dropped when no other job
    /// needs it.
    pub(super) fn is_own(&self) -> bool {
        matches!(self.goal, Goal::FetchMap | Goal::OpenSession { .. } | Goal::CloseGap { .. })
    }

    /// Returns whether this job may need the router's own jobs.
    pub(super) fn needs_own(&self) -> bool {
        matches!(
            self.goal,
            Goal::User(_) | Goal::Step(_) | Goal::Part(_) | Goal::Probe(_) | Goal::Moment(_)
        )
    }

    /// The call of the user, if the job is one.
    pub(super) fn call(&self) -> Option<&Call> {
        let Goal::User(call) = &self.goal else { return None };
        Some(call)
    }

    /// The step of a transaction, if the job is one.
    pub(super) fn step(&self) -> Option<&Step> {
        let Goal::Step(step) = &self.goal else { return None };
        Some(step)
    }

    /// The step of a transaction, if the job is one, for changes.
    pub(super) fn step_mut(&mut self) -> Option<&mut Step> {
        let Goal::Step(step) = &mut self.goal else { return None };
        Some(step)
    }

    /// The target and kind of the job's requests.
    pub(super) fn route(&self) -> (Target<'_>, Kind) {
        match &self.goal {
            Goal::User(_) if self.is_rerun => (Target::Several, Kind::Write),
            // Any node has a timestamp, so one shard without a leader does not hold up the keys of the others.
            Goal::User(Call::GetMany(_)) if self.failure_count > 0 => (Target::Any, Kind::Read),
            Goal::User(call) => call.route(),
            Goal::Probe(probe) => (Target::Shard(probe.shard), Kind::Read),
            Goal::FetchMap | Goal::CloseGap { .. } => (Target::Any, Kind::Ask),
            Goal::OpenSession { .. } => (Target::Shard(ShardId::META), Kind::Ask),
            // Any node would do, but would only pass the question on.
            Goal::Moment(_) => (Target::Shard(ShardId::META), Kind::Read),
            Goal::Step(step) => (Target::Shard(step.shard), Kind::Read),
            Goal::Part(part) => (Target::Shard(part.shard), Kind::Read),
            Goal::Watch(_) => (Target::Several, Kind::Ask),
        }
    }

    /// The request of the next attempt, in a session that has `seen` this; none while the map
    /// lacks the shard.
    pub(super) fn body(
        &self,
        now: Instant,
        map: Option<&ClusterMap>,
        seen: &Seen,
    ) -> Option<ClientRequest> {
        let (target, _) = self.route();
        let (shard, epoch) = match target.shard(map.map_or(1, ClusterMap::shard_count)) {
            Some(shard) => (shard, map?.entry(shard)?.epoch),
            None => Default::default(),
        };
        // While the job is being settled, the question takes the place of its own request.
        if let Some(txn) = self.question {
            let sequence = self.decisive_request()?.sequence;
            return Some(ClientRequest::Outcome { epoch, anchor: shard, txn, sequence });
        }
        Some(match &self.goal {
            Goal::User(call) | Goal::Part(Part { question: call, .. }) => {
                let (seen, issued) = (seen.at(), seen.issued);
                return call.request(Attempt { shard, epoch, request: self.request, seen, issued });
            }
            Goal::Probe(probe) => ClientRequest::Select {
                shard,
                epoch,
                select: probe.select.clone(),
                is_issued: false,
            },
            Goal::FetchMap => ClientRequest::Map,
            Goal::OpenSession { nonce } => ClientRequest::OpenSession { nonce: *nonce },
            Goal::CloseGap { .. } | Goal::Moment(_) => ClientRequest::Timestamp,
            Goal::Step(step) => {
                let Step { txn, age, grant, until, checked, defers_confirmation, .. } = *step;
                let elapsed = now.saturating_since(step.began_at);
                let elapsed_micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
                let step = step.request.clone();
                TxnStep {
                    shard,
                    epoch,
                    txn,
                    age,
                    grant,
                    step,
                    until,
                    checked,
                    elapsed_micros,
                    defers_confirmation,
                }
                .into()
            }
            Goal::Watch(_) => return None,
        })
    }

    /// Returns whether the next attempt goes to a random replica.
    pub(super) fn asks_any_replica(&self) -> bool {
        matches!(self.route().0, Target::Replica(..)) && self.failure_count < REPLICA_ATTEMPTS
    }

    /// Returns whether the job waits for an answer from this address.
    pub(super) fn asks(&self, address: &Address) -> bool {
        matches!(&self.stage, Stage::Sent { to, .. } if to == address)
    }

    /// Attempts that may have arrived.
    pub(super) fn arrived_max(&self) -> u32 {
        self.sent_count.saturating_sub(self.unsent_count)
    }

    /// The time at which the job must be looked at.
    pub(super) fn wake_at(&self) -> Instant {
        let end = self.settle_at.unwrap_or(self.deadline).min(self.deadline);
        let end = self.patient_until.unwrap_or(end).min(end);
        match self.stage {
            Stage::Parked => end,
            Stage::Sent { until, .. } | Stage::Pausing { until } => until.min(end),
        }
    }

    /// The id under which the job takes effect, if it is a write or a commit that may have arrived.
    pub(super) fn decisive_request(&self) -> Option<RequestId> {
        let of_commit = |step: &Step| match &step.request {
            TxnRequest::Commit { request, .. } => Some(*request),
            TxnRequest::Lock { .. }
            | TxnRequest::Run(_)
            | TxnRequest::Fetch(_)
            | TxnRequest::Select(_)
            | TxnRequest::Scan { .. }
            | TxnRequest::Beat
            | TxnRequest::Confirm
            | TxnRequest::Prepare { .. }
            | TxnRequest::Rollback => None,
        };
        let request = self.step().map_or(self.request, of_commit);
        request.filter(|_| self.arrived_max() > 0)
    }

    /// The error with which the job ends when it is given up.
    pub(super) fn give_up(&self) -> CallError {
        if let Some(reason) = &self.last_abort {
            return CallError::Aborted(reason.clone());
        }
        match (self.route().1, self.request) {
            (Kind::Write, Some(request)) if self.arrived_max() > 0 => {
                CallError::UnknownOutcome { request, id: None }
            }
            (Kind::Change, _) if self.arrived_max() > 0 => CallError::AdminUnknown,
            _ => CallError::Unavailable { last: self.last_refusal.clone() },
        }
    }
}
