//! The beginning and the end of a request's time. The changes of its stage are noted where they happen.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use kv_types::eventual::{Reply, Request, Subject};
use kv_types::id::{NodeId, RequestHandle, ShardId};
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::txn::AbortReason;
use kv_types::wire::{ClientReply, ClientRequest, Refusal, RefusalClass, TxnReply, TxnRequest};

use super::Core;
use crate::observe::{Ending, Operation, SlowOperation, Stage, Stopwatch, listed};

impl Core {
    pub(crate) fn begin_timing(
        &mut self,
        handle: RequestHandle,
        body: &ClientRequest,
        at: Instant,
    ) {
        if self.recorder.requests.get(&handle).is_none()
            && let Some((operation, shard, key)) = subject(body)
        {
            // A batch is shown under the shard of its first key.
            let shard: ShardId = match (body, key, &self.map) {
                (ClientRequest::ReadMany { .. }, Some(key), Some(map)) => {
                    kv_types::ring::shard_of(key, map.shard_count())
                }
                _ => shard,
            };
            let watch =
                Stopwatch { key: key.cloned(), ..Stopwatch::start(at, Some(operation), shard) };
            self.recorder.requests.insert(handle, Box::new(watch));
        }
    }

    pub(super) fn end_timing(&mut self, handle: RequestHandle, reply: &ClientReply) {
        let Some(watch) = &mut self.recorder.requests.remove(&handle) else { return };
        let mut ending = ending(reply);
        // A step that waits for a lock is refused when its repetition takes its place.
        if (ending, watch.stage) == (Ending::Overloaded, Stage::Lock) {
            ending = Ending::Again;
        }
        let taken = self.recorder.count(self.now, watch, ending);
        if taken >= self.config.slow_after && self.recorder.count_slow() {
            self.recorder.log_slow(self.describe_slow(watch, Some(ending)));
        }
        if watch.trace.is_some() {
            self.end_span(watch, ending);
        }
    }

    pub(crate) fn describe_slow(&self, watch: &Stopwatch, ending: Option<Ending>) -> SlowOperation {
        let stages = watch.stages(self.now).into_iter().filter(|(_, nanos)| *nanos >= 1_000);
        let mut slow = SlowOperation::default();
        slow.node = self.config.id;
        slow.unix_ms = self.own_wall().as_millis() as u64;
        slow.operation = watch.operation.map(Operation::name).unwrap_or_default().into();
        slow.shard = match (watch.shard, &watch.key, &self.map) {
            (ShardId::LOCAL, Some(key), Some(map)) => {
                kv_types::ring::shard_of(key, map.shard_count())
            }
            (shard, ..) => shard,
        };
        slow.key = watch.shown_key();
        slow.micros = self.now.saturating_since(watch.begun_at).as_micros() as u64;
        slow.stage_micros =
            stages.map(|(stage, nanos)| (stage.name().into(), nanos / 1_000)).collect();
        slow.waited_for = self.cause(watch);
        slow.result = ending.map(|ending| ending.name().into());
        slow
    }

    /// The cause of a request's longest stage.
    pub(super) fn cause(&self, watch: &Stopwatch) -> String {
        let (me, shard) = (self.config.id, watch.shard);
        // A new leader first has to commit an entry, so its election reaches a little beyond the vote.
        let had_election = |shard: ShardId| {
            self.replicas.get(&shard).is_some_and(|replica| {
                let is_new = replica.role_since + self.config.timings.heartbeat >= watch.begun_at;
                is_new || replica.group.leader().is_none()
            })
        };
        match watch.longest(self.now) {
            Stage::Waiting | Stage::Majority if had_election(shard) => {
                format!("an election in {shard}")
            }
            Stage::Waiting | Stage::Reply => format!("the queue of {me}"),
            Stage::Lock => match watch.obstacle.as_ref().and_then(|obstacle| obstacle.holder) {
                Some(holder) => format!("the lock of transaction {holder}"),
                None => "earlier writes of the key".into(),
            },
            Stage::Timestamp => match self.meta_leader().filter(|_| !had_election(ShardId::META)) {
                Some(oracle) => format!("a timestamp from {oracle}"),
                None => format!("an election in {}", ShardId::META),
            },
            Stage::Sync if self.disk.is_full => format!("free disk space on {me}"),
            Stage::Sync => format!("the disk of {me}"),
            Stage::Majority if shard == ShardId::LOCAL => {
                "other nodes of its eventual keyspace".into()
            }
            Stage::Majority => {
                let replica = self.replicas.get(&shard).into_iter();
                let voters = replica.flat_map(|replica| replica.group.configuration().all_voters());
                match listed(voters.filter(|voter: &NodeId| *voter != me)) {
                    others if others.is_empty() => format!("earlier writes of {shard}"),
                    others => format!("the replicas on {others}"),
                }
            }
            Stage::Apply | Stage::Read => format!("the store of {me}"),
            other => other.name().into(),
        }
    }
}

/// The operation, shard and key of a request; none if it is not timed.
pub(super) fn subject(request: &ClientRequest) -> Option<(Operation, ShardId, Option<&Key>)> {
    Some(match request {
        ClientRequest::Write { shard, op, .. } => (Operation::Write, *shard, Some(op.key())),
        ClientRequest::Read { shard, key, .. }
        | ClientRequest::ReadAt { shard, key, .. }
        | ClientRequest::ReadReplica { shard, key, .. }
        | ClientRequest::Run { shard, key, .. } => (Operation::Get, *shard, Some(key)),
        ClientRequest::ReadMany { keys, .. } => (Operation::Get, ShardId::META, keys.first()),
        ClientRequest::Inspect { shard, .. } => (Operation::Scan, *shard, None),
        ClientRequest::ScanAt { shard, range, .. } | ClientRequest::ListAt { shard, range, .. } => {
            (Operation::Scan, *shard, Some(&range.start))
        }
        ClientRequest::TxnWith(with) => return subject_of_step(with.shard, &with.step),
        ClientRequest::Select { shard, select, .. } => {
            (Operation::Scan, *shard, Some(&select.shape.prefix))
        }
        ClientRequest::SelectMany { shards, select, .. } => {
            (Operation::Scan, *shards.first()?, Some(&select.shape.prefix))
        }
        ClientRequest::Outcome { anchor, .. } => (Operation::Other, *anchor, None),
        ClientRequest::Eventual(request) => {
            let Request::Work { subject, .. } = &**request else { return None };
            let operation = match subject {
                Subject::Page { .. } => Operation::Scan,
                Subject::Key { action, .. } if action.is_update() => Operation::Write,
                Subject::Key { .. } => Operation::Get,
            };
            (operation, ShardId::LOCAL, Some(subject.key()))
        }
        ClientRequest::Timestamp => (Operation::Other, ShardId::META, None),
        ClientRequest::Map
        | ClientRequest::Txn { .. }
        | ClientRequest::TxnUntil { .. }
        | ClientRequest::TxnChecked { .. }
        | ClientRequest::OpenSession { .. }
        | ClientRequest::Status
        | ClientRequest::Report
        | ClientRequest::Admin(_)
        | ClientRequest::AddMember { .. }
        | ClientRequest::Levels
        | ClientRequest::Time
        | ClientRequest::Keyspaces
        | ClientRequest::Schema
        | ClientRequest::Access
        | ClientRequest::Meeting { .. }
        | ClientRequest::Changes { .. }
        | ClientRequest::ChangeKeyspace { .. } => return None,
    })
}

fn subject_of_step(
    shard: ShardId,
    step: &TxnRequest,
) -> Option<(Operation, ShardId, Option<&Key>)> {
    let (operation, key) = match step {
        TxnRequest::Lock { key, .. } => (Operation::Lock, Some(key)),
        TxnRequest::Run(run) => (Operation::Lock, Some(&run.key)),
        TxnRequest::Fetch(fetch) => (Operation::Lock, fetch.keys.first()),
        TxnRequest::Select(select) => (Operation::Lock, Some(&select.shape.prefix)),
        TxnRequest::Scan { range, .. } => (Operation::Lock, Some(&range.start)),
        TxnRequest::Prepare { part, .. } => {
            (Operation::Prepare, part.writes.first().map(|it| &it.key))
        }
        TxnRequest::Commit { part, .. } => {
            (Operation::Commit, part.writes.first().map(|it| &it.key))
        }
        TxnRequest::Confirm => (Operation::Commit, None),
        TxnRequest::Beat | TxnRequest::Rollback => return None,
    };
    Some((operation, shard, key))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other replies are answers")]
fn ending(reply: &ClientReply) -> Ending {
    match reply {
        ClientReply::Txn(TxnReply::Waiting { .. }) => Ending::Again,
        ClientReply::Txn(TxnReply::Aborted(AbortReason::Deadlock { .. })) => Ending::Deadlock,
        ClientReply::Txn(TxnReply::Aborted(_)) => Ending::Aborted,
        ClientReply::Eventual(_, reply) if matches!(**reply, Reply::Again(_)) => Ending::Again,
        ClientReply::Refused(refusal) => match refusal {
            Refusal::Overloaded | Refusal::Other { code: Refusal::TOO_LATE, .. } => {
                Ending::Overloaded
            }
            Refusal::NoSpace { .. } => Ending::NoSpace,
            Refusal::NotLeader { hint: None, .. }
            | Refusal::NotReady
            | Refusal::Damaged { .. }
            | Refusal::Diverged { .. }
            | Refusal::Unanswered { .. } => Ending::Unavailable,
            Refusal::Other { class: RefusalClass::Final, .. } => Ending::Invalid,
            Refusal::NotLeader { .. }
            | Refusal::WrongEpoch { .. }
            | Refusal::SessionExpired
            | Refusal::Removed { .. }
            | Refusal::Other { .. } => Ending::Again,
            _ => Ending::Invalid,
        },
        _ => Ending::Ok,
    }
}
