//! The ways into the log of a shard: with a timestamp ([`Core::register_work`]) or without ([`Core::propose`]), and the
//! entries that several parts propose.

use alloc::vec::Vec;

use kv_types::id::{AppendId, KeyspaceId, NodeId, RequestHandle, RequestId, ShardId, Timestamp};
use kv_types::machine::{Command, MetaCommand};
use kv_types::op::Key;
use kv_types::storage::{Append, GroupWrite, HardState, StorageRequest};
use kv_types::txn::{AbortReason, Decision, TxnId, TxnWrite};
use kv_types::values::{KeyOp, Op};
use kv_types::wire::{ClientReply, Refusal, TxnReply};

use super::Core;
use super::held::Answers;
use super::replies::aborted;
use super::waiting::{AwaitingTimestamp, Hold, PendingWrite, ReplyTo, Step, WaitingStep};
use super::watermark::{WATERMARK_STEPS, millis};
use crate::node::Output;
use crate::observe::Stage;
use crate::raft::ProposeError;

impl Core {
    /// Registers work that holds its locks. The end of the step requests its timestamp
    /// (`asking::ask`).
    pub(crate) fn register_work(&mut self, shard: ShardId, work: AwaitingTimestamp) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            self.recorder.enter(self.now, work.reply_to, Stage::Timestamp);
            replica.unstamped.push_back(work);
            replica.registered_count += 1;
            self.stamps.waiting.insert(shard);
            self.touched.insert(shard);
        }
    }

    /// Registers work that may write any etcd key of a keyspace, as soon as no transaction has locked one.
    pub(crate) fn register_etcd_work(
        &mut self,
        shard: ShardId,
        keyspace: KeyspaceId,
        work: AwaitingTimestamp,
    ) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        match replica.locking.admit_etcd_write(self.now, keyspace, work) {
            Ok(admitted) => admitted.into_iter().for_each(|work| self.register_work(shard, work)),
            Err(work) => {
                replica.locking.is_expiring &= !matches!(work.hold, Hold::EtcdExpiry(_));
                self.pending_bytes.give_back(work.bytes);
                self.reply(work.reply_to, ClientReply::Refused(Refusal::Overloaded));
            }
        }
    }

    pub(crate) fn propose(
        &mut self,
        shard: ShardId,
        reply_to: ReplyTo,
        command: &Command,
    ) -> Result<(), Refusal> {
        self.propose_holding(shard, Some(reply_to), command, Hold::Nothing)
    }

    /// Proposes a command whose entry holds a lock until it is applied.
    pub(crate) fn propose_holding(
        &mut self,
        shard: ShardId,
        reply_to: Option<ReplyTo>,
        command: &Command,
        hold: Hold,
    ) -> Result<(), Refusal> {
        self.check_states(shard)?;
        if !matches!(command, Command::Level(_)) {
            self.check_level(shard, command.level())?;
        }
        let refusal = self.refusal(shard);
        let payload = command.encode();
        let bytes = payload.len();
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.is_leader())
        else {
            return Err(refusal);
        };
        // Commands that end transactions are small, and free locks for work that has taken its part
        // of the budget.
        if reply_to.is_some() {
            self.pending_bytes.check(bytes)?;
        }
        let id = replica
            .group
            .propose(self.now, payload.into())
            .map_err(|error| refused(shard, error))?;
        replica.pending.insert(id.index, PendingWrite { reply_to, bytes, hold, if_aborted: None });
        self.time_proposal(shard, id.index, reply_to.unwrap_or(ReplyTo::Nobody));
        self.pending_bytes.take(bytes);
        self.touched.insert(shard);
        Ok(())
    }

    pub(crate) fn append(&mut self, writes: Vec<GroupWrite>) -> AppendId {
        let id = AppendId(self.last_append.0 + 1);
        self.last_append = id;
        self.disk.on_begun(self.now, id);
        self.unwritten.on_request(writes.iter().flat_map(|write| &write.entries));
        self.outbox.push(Output::Store(StorageRequest::Append(Append { id, writes })));
        id
    }

    /// Makes the hard state of a shard durable that has no replica here any longer.
    pub(crate) fn write_hard_state(&mut self, shard: ShardId, hard_state: HardState) -> AppendId {
        let hard_state = Some(hard_state);
        self.append(alloc::vec![GroupWrite { shard, hard_state, entries: Vec::new() }])
    }

    /// Raises the watermark after a write at `commit_ts`, if the watermark lags by a step. The
    /// first write that this node sees only sets the start, so a new leader adds no entry.
    pub(crate) fn raise_watermark(&mut self, shard: ShardId, commit_ts: Timestamp) {
        let retention = self.config.retention;
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let mut watermark = replica.ages.note(self.now, commit_ts, retention);
        // The write may be the first after a step of cluster time, which the applied state does not show yet.
        if let Some(summary) = &replica.summary {
            let highest = summary.gaps.watermark_max(summary.newest, commit_ts, millis(retention));
            watermark = watermark.min(highest.unwrap_or(watermark));
        }
        let step = millis(retention / WATERMARK_STEPS).max(1);
        if replica.watermark == Timestamp(0) {
            replica.watermark = watermark;
        } else if watermark.millis() >= replica.watermark.millis().saturating_add(step) {
            let payload = Command::RaiseWatermark { watermark }.encode();
            if replica.group.propose(self.now, payload.into()).is_ok() {
                replica.watermark = watermark;
                mark!(WatermarkProposed);
                self.touched.insert(shard);
            }
        }
    }

    /// Answers a commit that has no locks with its outcome. If it was not decided, it is aborted
    /// for `reason`.
    pub(crate) fn decide_to_abort(
        &mut self,
        shard: ShardId,
        txn: TxnId,
        request: RequestId,
        reply_to: RequestHandle,
        reason: AbortReason,
    ) -> Result<(), Refusal> {
        let command = Command::Decide { request, txn, decision: Decision::Abort };
        self.propose_holding(shard, Some(reply_to.into()), &command, Hold::Abort(reason))
    }

    /// The newest timestamp that this node has been given or has applied in a shard. Cluster time is at least that.
    pub(crate) fn newest_time(&self, shard: ShardId) -> Timestamp {
        let summary = self.replicas.get(&shard).and_then(|replica| replica.summary.as_ref());
        summary.map(|summary| summary.newest).unwrap_or_default().max(self.stamps.used())
    }

    /// Releases the locks of a transaction, unless its end is on its way, and answers its waiting
    /// step.
    pub(crate) fn drop_transaction(&mut self, shard: ShardId, txn: TxnId, reason: AbortReason) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        self.touched.insert(shard);
        if let Some(WaitingStep { reply_to, step, bytes, .. }) = replica.locking.drop_active(txn) {
            self.pending_bytes.give_back(bytes);
            let Some(reply_to) = reply_to else { return };
            let result = match step {
                Step::Commit { request, .. } => {
                    self.decide_to_abort(shard, txn, request, reply_to, reason)
                }
                Step::Lock { .. } | Step::Scan(_) | Step::Prepare { .. } => {
                    self.reply(reply_to, aborted(reason));
                    Ok(())
                }
            };
            if let Err(refusal) = result {
                self.reply(reply_to, ClientReply::Refused(refusal));
            }
        }
    }

    /// Asks a coordinator whether its step still waits, unless it has confirmed that or been asked already.
    pub(crate) fn confirm_wait(&mut self, shard: ShardId, txn: TxnId) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let Some(active) = replica.locking.active.get_mut(&txn) else { return };
        let grant = active.grant;
        let unconfirmed = active.waiting.as_mut().filter(|waiting| !waiting.is_confirmed);
        if let Some(reply_to) = unconfirmed.and_then(|waiting| waiting.reply_to.take()) {
            self.reply(reply_to, ClientReply::Txn(TxnReply::Waiting { grant }));
        }
    }

    pub(crate) fn let_host_go(&mut self, id: NodeId) {
        if self.is_meta_leader() {
            // The next leader finds the member in the ring, if this fails.
            let _ = self.propose_holding(
                ShardId::META,
                None,
                &Command::Meta(MetaCommand::Emptied { id }),
                Hold::Nothing,
            );
        }
    }

    /// Like [`Core::wake`], for the writes of a transaction.
    pub(crate) fn wake_all(&mut self, writes: &[TxnWrite]) {
        if !self.wait_queues.is_empty() {
            for write in writes {
                if write
                    .script()
                    .is_none_or(|script| script.steps.iter().any(|(_, op)| may_end_wait(op)))
                {
                    self.wake(&write.target());
                }
            }
        }
    }

    /// Gives turns for a key whose next write, which may end a wait, is being proposed. The operation of
    /// a turn comes behind that write in the log, or waits for its lock.
    pub(crate) fn wake(&mut self, key: &Key) {
        if !self.wait_queues.is_empty() {
            let mut answers = Answers::new();
            self.wait_queues.wake(self.now, key, &mut answers);
            self.answer_held(answers);
        }
    }

    pub(crate) fn answer_held(&mut self, answers: Answers) {
        for (handle, reply) in answers {
            self.reply(handle, ClientReply::Meeting(reply.into()));
        }
    }
}

/// Returns whether an update may add to its key, or deletes it, which ends the wait of a stream's consumers.
/// Pops must not count: a client whose pop finds nothing would wake itself forever.
pub(crate) fn may_end_wait(op: &Op) -> bool {
    !op.needs_no_room() || *op == Op::Key(KeyOp::Delete)
}

pub(crate) fn refused(shard: ShardId, error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader { hint } => Refusal::NotLeader { shard, hint },
        ProposeError::Full => Refusal::Overloaded,
    }
}
