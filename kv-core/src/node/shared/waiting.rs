//! Work that waits on a node, as plain data.
//!
//! A write waits for its locks, then for its timestamp ([`AwaitingTimestamp`]), and then until it
//! is applied ([`PendingWrite`]). A read waits for a confirmation and an index ([`WaitingRead`]), a
//! step of a transaction for locks ([`WaitingStep`]), and a question for a safe time
//! ([`WaitingQuestion`]). Several files make this work wait and serve it, so its types have a file
//! of their own. The queues are fields of [`Replica`](super::replica::Replica).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{
    Epoch, KeyspaceId, LogIndex, NodeId, RequestHandle, RequestId, Round, ShardId, Timestamp,
};
use kv_types::machine::{Command, Query};
use kv_types::op::{Key, KeyRange, PageLimit, WriteOp};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age, Decision, Grant, Part, TxnId, TxnWrite};
use kv_types::values::Moment;
use kv_types::wire::{ClientReply, TxnStep};

use crate::locks::{LockMode, Target};

/// The receiver of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    /// A client of this node.
    Client(RequestHandle),
    /// A node that has sent on the request of one of its clients.
    Node {
        /// The node.
        node: NodeId,
        /// The number of the node's process.
        boot: u64,
        /// The number that the node gave the request.
        number: u64,
    },
    /// Nobody: the node has begun the work by itself.
    Nobody,
}

impl From<RequestHandle> for ReplyTo {
    fn from(handle: RequestHandle) -> Self {
        Self::Client(handle)
    }
}

impl From<ReplyTo> for Option<RequestHandle> {
    fn from(reply_to: ReplyTo) -> Self {
        let ReplyTo::Client(handle) = reply_to else { return None };
        Some(handle)
    }
}

/// Work that waits for its commit timestamp.
#[derive(Debug)]
pub(crate) struct AwaitingTimestamp {
    pub(crate) reply_to: ReplyTo,
    pub(crate) work: Work,
    /// Bytes of the node's budget that the work takes.
    pub(crate) bytes: usize,
    /// The lock that the work holds until it is applied.
    pub(crate) hold: Hold,
}

/// The kinds of work that get a commit timestamp.
#[derive(Debug)]
pub(crate) enum Work {
    /// A write of one key.
    Write { request: RequestId, op: WriteOp },
    /// The decision to commit a transaction.
    Commit {
        request: RequestId,
        txn: TxnId,
        writes: Vec<TxnWrite>,
        participants: Vec<ShardId>,
        min_commit: Timestamp,
        /// The first millisecond in which a value that the transaction has seen is gone.
        until: Option<u64>,
        checked: u64,
    },
    /// A step of the sweep.
    Sweep,
    /// The expiry of etcd leases.
    ExpireLeases { keyspace: KeyspaceId, elapsed_ms: u32 },
}

impl Work {
    /// The least timestamp that the work can take.
    pub(crate) fn min_commit(&self) -> Timestamp {
        match self {
            Self::Write { .. } | Self::Sweep | Self::ExpireLeases { .. } => Timestamp(0),
            Self::Commit { min_commit, .. } => *min_commit,
        }
    }

    pub(crate) fn stamped(self, moment: Moment) -> Command {
        let commit_ts = moment.at;
        match self {
            Self::Write { request, op } if op.is_plain() => {
                Command::Write { request, op, commit_ts }
            }
            Self::Write { request, op } => Command::Update { request, op, moment },
            Self::Sweep => Command::Sweep { commit_ts },
            Self::ExpireLeases { keyspace, elapsed_ms } => {
                Command::ExpireLeases { keyspace, commit_ts, elapsed_ms }
            }
            // Others may have seen the value go. If an earlier copy has committed, the entry finds that.
            Self::Commit { request, txn, until: Some(until), .. }
                if until <= commit_ts.millis() && !planted!(CommitAfterExpiry) =>
            {
                Command::Decide { request, txn, decision: Decision::Abort }
            }
            Self::Commit { request, txn, writes, participants, .. } => {
                let decision = Decision::Commit { commit_ts, writes, participants };
                Command::Decide { request, txn, decision }
            }
        }
    }
}

/// An entry that was proposed and is not applied yet.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    /// The receiver of the answer, if there is one.
    pub(crate) reply_to: Option<ReplyTo>,
    pub(crate) bytes: usize,
    /// The lock that the entry holds until it is applied.
    pub(crate) hold: Hold,
    /// The answer if the entry aborts a transaction in place of its commit.
    pub(crate) if_aborted: Option<Box<ClientReply>>,
}

/// The lock that a proposed entry holds until it is applied.
#[derive(Clone, Debug)]
pub(crate) enum Hold {
    /// No lock.
    Nothing,
    /// No lock, but no other sweep begins.
    Sweep,
    /// No lock, but the key counts as in flight.
    InFlight(Key),
    /// No lock, but all etcd keys of the keyspace count as in flight.
    EtcdKeys(KeyspaceId),
    /// The same, and no other expiry of leases begins.
    EtcdExpiry(KeyspaceId),
    /// No lock. The entry is a write of the etcd API that touches no key.
    EtcdState,
    /// The lock of a single write that had to wait for it.
    Write(u64),
    /// All locks of a transaction, which the entry prepares or decides.
    Txn(TxnId),
    /// No lock. The entry decides to abort a commit, for this reason unless it was decided before.
    Abort(AbortReason),
    /// No lock. The entry decides a transaction because a participant has asked for its outcome.
    Resolve {
        /// The transaction.
        txn: TxnId,
        /// The participant, which must be told.
        participant: ShardId,
    },
    /// No lock. The entry ends a transaction on this shard, and its anchor must be told.
    Finish {
        /// The transaction.
        txn: TxnId,
        /// The anchor of the transaction.
        anchor: ShardId,
        /// The node that told the decision; none if it was this node.
        from: Option<NodeId>,
    },
}

/// The transaction and the shard of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TxnPlace {
    pub(crate) shard: ShardId,
    /// The client's version of the shard's placement.
    pub(crate) epoch: Epoch,
    pub(crate) txn: TxnId,
    pub(crate) age: Age,
    /// The grant that the transaction got with its first lock on the shard.
    pub(crate) grant: Option<Grant>,
    /// The first millisecond in which the transaction must not commit.
    pub(crate) until: Option<u64>,
    /// The version of the schema whose unique indexes the transaction has checked.
    pub(crate) checked: u64,
    /// The time since its first attempt began; zero if its client does not tell.
    pub(crate) elapsed: Duration,
    /// The confirmation that its reads need.
    pub(crate) confirmation: Confirmation,
}

impl From<&TxnStep> for TxnPlace {
    fn from(step: &TxnStep) -> Self {
        let TxnStep { shard, epoch, txn, age, grant, until, checked, .. } = *step;
        let elapsed = Duration::from_micros(step.elapsed_micros);
        let confirmation =
            if step.defers_confirmation { Confirmation::Deferred } else { Confirmation::Required };
        Self { shard, epoch, txn, age, grant, until, checked, elapsed, confirmation }
    }
}

/// Whether a read waits until a majority has confirmed that this node still leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Required,
    /// A later step of the same transaction confirms it.
    Deferred,
    /// The confirmation is all that the client wants.
    Only,
}

/// A step of a transaction that may have to wait for locks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Locks the key of a query, and answers it.
    Lock { query: Query, mode: LockMode },
    /// Locks the beginning of a range and reads it.
    Scan(ScanStep),
    /// Prepares the transaction on this shard.
    Prepare { request: RequestId, anchor: ShardId, part: Part, checked: u64 },
    /// Decides to commit the transaction.
    Commit {
        request: RequestId,
        part: Part,
        participants: Vec<ShardId>,
        min_commit: Timestamp,
        until: Option<u64>,
        checked: u64,
    },
}

impl Step {
    /// The locks that the step needs, without those that earlier steps took.
    pub(crate) fn targets(&self) -> Vec<(Target, LockMode)> {
        let exclusive = |key: Key| (Target::Key(key), LockMode::Exclusive);
        match self {
            Self::Lock { query: Query::Select(_, keys), mode } => {
                alloc::vec![(Target::Range((**keys).clone()), *mode)]
            }
            Self::Lock { query: Query::Fetch(fetch), .. } => {
                let count: usize = if planted!(FetchLocksFirstKey) { 1 } else { usize::MAX };
                fetch.keys.iter().take(count).cloned().map(exclusive).collect()
            }
            Self::Lock { query, mode } => {
                alloc::vec![(Target::Key(query.bounds().0.clone()), *mode)]
            }
            Self::Scan(scan) => {
                scan.locks.iter().map(|target| (target.clone(), LockMode::Shared)).collect()
            }
            Self::Prepare { part, .. } | Self::Commit { part, .. } => {
                part.writes.iter().map(|write| exclusive(write.target())).collect()
            }
        }
    }

    /// Bytes of the step's content.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Lock { query: Query::Run(run), .. } => kv_types::codec::encoded_bytes(run),
            Self::Lock { query: Query::Fetch(fetch), .. } => kv_types::codec::encoded_bytes(fetch),
            Self::Lock { .. } | Self::Scan(_) => 0,
            Self::Prepare { part, .. } | Self::Commit { part, .. } => part.size(),
        }
    }

    /// The part of the transaction that the step makes durable.
    pub(crate) fn part(&self) -> Option<&Part> {
        match self {
            Self::Lock { .. } | Self::Scan(_) => None,
            Self::Prepare { part, .. } | Self::Commit { part, .. } => Some(part),
        }
    }
}

/// A step that locks the beginning of a range, up to the end of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScanStep {
    /// The requested range.
    pub(crate) asked: KeyRange,
    /// The limit on the page.
    pub(crate) limit: PageLimit,
    /// The first key behind the page; none if the page reaches the end of the range.
    pub(crate) until: Option<Key>,
    /// The locks on the range that is read.
    pub(crate) locks: Vec<Target>,
}

/// A step that waits for locks.
#[derive(Debug)]
pub(crate) struct WaitingStep {
    /// The receiver of the answer; none while the coordinator is asked whether it still waits.
    pub(crate) reply_to: Option<RequestHandle>,
    /// True if the coordinator has shown the grant of this leader, and so knows about this wait.
    pub(crate) is_confirmed: bool,
    pub(crate) step: Step,
    /// Bytes of the node's budget that the step takes.
    pub(crate) bytes: usize,
    /// The time at which the wait began.
    pub(crate) since: Instant,
    /// The number of the wait in this process.
    pub(crate) number: u64,
    /// The first millisecond in which a value that the transaction has read is expired.
    pub(crate) until: Option<u64>,
    pub(crate) confirmation: Confirmation,
}

/// A read at the leader of a shard that is not answered yet.
#[derive(Clone, Debug)]
pub(crate) struct LeaderQuery {
    pub(crate) handle: RequestHandle,
    pub(crate) subject: Query,
    /// The timestamp to read at; [`Timestamp::MAX`] stands for the newest versions.
    pub(crate) at: Timestamp,
    /// The grant to return to the transaction that has locked the keys; none if the read belongs to
    /// no transaction.
    pub(crate) locked: Option<Grant>,
    /// The first key of the transaction's requested range behind the part that it has locked.
    pub(crate) rest: Option<Key>,
    /// The reading transaction with its [`WaitingStep::until`], if it has one.
    pub(crate) expiry: Option<(TxnId, u64)>,
    pub(crate) timing: Timing,
    pub(crate) confirmation: Confirmation,
}

/// The origin of a read's timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    /// The client has named it, or wants the newest versions.
    AsAsked,
    /// The answer depends on the time, so the node must get a timestamp.
    Wanted,
    /// The node has got it.
    Taken,
}

impl LeaderQuery {
    /// A read of the newest versions.
    pub(crate) fn newest(handle: RequestHandle, subject: Query, locked: Option<Grant>) -> Self {
        let timing = if subject.needs_time() { Timing::Wanted } else { Timing::AsAsked };
        let confirmation = Confirmation::Required;
        Self {
            handle,
            subject,
            at: Timestamp::MAX,
            locked,
            rest: None,
            expiry: None,
            timing,
            confirmation,
        }
    }

    /// The same read at a moment that the node has got for it.
    pub(crate) fn timed(mut self, moment: Moment) -> Self {
        if let Query::Run(run) = &mut self.subject {
            run.moment = Some(moment);
        }
        Self { at: moment.at, timing: Timing::Taken, ..self }
    }

    /// A read of the range that a scan has locked.
    pub(crate) fn of_scan(handle: RequestHandle, scan: ScanStep, locked: Option<Grant>) -> Self {
        let end = scan.until.clone().or(scan.asked.end);
        let range = KeyRange { start: scan.asked.start, end };
        let subject = Query::Scan { range, limit: scan.limit };
        Self { rest: scan.until, ..Self::newest(handle, subject, locked) }
    }

    /// Returns whether the read names a timestamp.
    pub(crate) fn is_of_the_past(&self) -> bool {
        self.at < Timestamp::MAX
    }
}

/// A read that waits for a confirmation of the leadership, and for the entries that it must see.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) query: LeaderQuery,
    /// The first round that began after the read arrived.
    pub(crate) round: Round,
    pub(crate) index: LogIndex,
}

/// A question for a safe time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Question {
    /// The node that asks, which may be this one.
    pub(crate) node: NodeId,
    /// The number of the node's process.
    pub(crate) boot: u64,
    /// The number that the node gave the question.
    pub(crate) number: u64,
    /// The least safe time that is of use.
    pub(crate) at_least: Timestamp,
}

impl Question {
    /// Returns whether this is the other question or has replaced it.
    pub(crate) fn is_at_least_as_new_as(&self, other: &Self) -> bool {
        (self.node, self.boot) == (other.node, other.boot) && self.number >= other.number
    }
}

/// A question that has its timestamp.
#[derive(Debug)]
pub(crate) struct WaitingQuestion {
    pub(crate) question: Question,
    /// The timestamp, which was requested after the question came.
    pub(crate) issued: Timestamp,
    /// The first round that began after the timestamp came.
    pub(crate) round: Round,
    /// The last entry that was proposed by then.
    pub(crate) index: LogIndex,
}
