//! The way of a write, from its request to the answer.
//!
//! 1. The leader of the shard admits it ([`Node::register`]): the write takes its share of the
//!    node's budget, and its key is in flight. If a transaction has locked the key, the write
//!    waits.
//! 2. The write gets its commit timestamp ([`asking`](super::timestamps::asking)).
//! 3. It is proposed at that timestamp ([`Node::propose_stamped`]).
//! 4. The end of the step, [`Node::settle`], has its entry stored here ([`Node::collect_writes`])
//!    and sent to the followers ([`Node::collect_messages`]).
//! 5. Once a majority has stored the entry, the end of a step has it applied
//!    ([`Node::collect_committed`]).
//! 6. The outcome frees the key and answers the client ([`Node::on_applied`]).
//!
//! Other commands that a client waits for begin at step 3, with [`Node::propose`]. If the
//! leadership ends on the way, the node tells all waiting clients to ask another one
//! ([`Node::refuse_waiting`]). The entry may be committed all the same; a repetition of the request
//! then finds its outcome in the session table.

use alloc::format;
use alloc::vec::Vec;
use core::mem;

use super::txn::locking::{Locking, Owner};
use super::txn::steps::aborted;
use super::waiting::{Asker, AwaitingTimestamp, Hold, PendingWrite, Work};
use super::{Node, Output, Replica};
use crate::id::{AppendId, LogId, LogIndex, RequestId, ShardId, Timestamp};
use crate::level::Level;
use crate::locks::{Acquire, LockMode, Target};
use crate::machine::Command;
use crate::observe::Stage;
use crate::op::{Key, WriteOp};
use crate::raft::ProposeError;
use crate::storage::{Append, GroupWrite, HardState, Outcome, StateHash, StorageRequest};
use crate::tables::ShardSet;
use crate::txn::{AbortReason, TxnOutcome};
use crate::values::Moment;
use crate::wire::{ClientReply, PeerMessage, Refusal, RefusalClass, TxnReply};

/// Limit on the entries in one apply: as much as an executor does in one go between two heartbeats.
const APPLY_BYTES_MAX: usize = 1024 * 1024;

/// The answer of the lock table to a write of one key.
#[derive(Debug)]
enum WriteAdmission {
    /// The write may go on.
    Free(AwaitingTimestamp),
    /// The write is kept until it has its lock.
    Waits(Owner),
    /// Too many owners wait for the key.
    Full(AwaitingTimestamp),
}

/// The node's budget for writes: bytes that are not applied yet, over all shards. It limits the
/// memory that a node needs for its clients while a majority cannot be reached.
///
/// - The bytes of all work that waits are taken, and no others.
#[derive(Debug)]
pub(super) struct PendingBytes {
    max: usize,
    taken: usize,
}

impl PendingBytes {
    pub(super) fn new(max: usize) -> Self {
        Self { max, taken: 0 }
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken as u64
    }

    pub(super) fn left(&self) -> usize {
        self.max.saturating_sub(self.taken)
    }

    /// Refuses work that exceeds the budget, unless there is no other.
    pub(super) fn check(&self, bytes: usize) -> Result<(), Refusal> {
        if self.taken + bytes <= self.max || self.taken == 0 {
            Ok(())
        } else {
            Err(Refusal::Overloaded)
        }
    }

    /// Takes bytes, even beyond the limit.
    pub(super) fn take(&mut self, bytes: usize) {
        self.taken += bytes;
    }

    pub(super) fn give_back(&mut self, bytes: usize) {
        self.taken -= bytes;
    }
}

impl Node {
    /// Takes a write as leader of its shard. It is proposed once it has its timestamp.
    pub(super) fn register(
        &mut self,
        shard: ShardId,
        asker: Asker,
        request: RequestId,
        op: WriteOp,
    ) -> Result<(), Refusal> {
        self.check_states(shard)?;
        let refusal = self.refusal(shard);
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.is_leader())
        else {
            return Err(refusal);
        };
        let bytes = op.key().bytes.len() + op.value_size() + size_of::<AwaitingTimestamp>();
        self.pending_bytes.check(bytes)?;
        self.pending_bytes.take(bytes);
        self.touched.insert(shard);
        let work = Work::Write { request, op };
        let write = AwaitingTimestamp { asker, work, bytes, hold: Hold::Nothing };
        if replica.knows_its_past() {
            self.begin_write(shard, write);
        } else {
            // The entries that earlier leaders committed may hold locks.
            replica.locking.early.push_back(write);
        }
        Ok(())
    }

    /// Begins the writes that came before this leader knew its past.
    pub(super) fn begin_early_writes(&mut self, shard: ShardId) {
        let knows_its_past = |replica: &&mut Replica| replica.knows_its_past();
        let replica = self.replicas.get_mut(&shard).filter(knows_its_past);
        for write in replica.map(|it| mem::take(&mut it.locking.early)).unwrap_or_default() {
            self.begin_write(shard, write);
        }
    }

    /// Registers a write for a timestamp, or lets it wait for a lock.
    fn begin_write(&mut self, shard: ShardId, write: AwaitingTimestamp) {
        let Work::Write { op, .. } = &write.work else { return self.register_work(shard, write) };
        let (key, asker) = (op.key().clone(), write.asker);
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        match replica.locking.admit_write(&key, write) {
            WriteAdmission::Free(write) => self.register_work(shard, write),
            WriteAdmission::Waits(owner) => {
                self.recorder.block(self.now, asker, replica.locking.obstacle(owner));
            }
            WriteAdmission::Full(write) => {
                self.pending_bytes.give_back(write.bytes);
                self.reply(write.asker, ClientReply::Refused(Refusal::Overloaded));
            }
        }
    }

    /// Proposes work at its commit timestamp.
    pub(super) fn propose_stamped(
        &mut self,
        shard: ShardId,
        work: AwaitingTimestamp,
        commit_ts: Timestamp,
    ) {
        let moment = Moment::new(commit_ts, self.clocks().wall);
        match &work.work {
            Work::Write { op: WriteOp::Update { key, op }, .. } if !op.needs_no_room() => {
                self.stir(key)
            }
            Work::Commit { writes, .. } => self.stir_all(writes),
            Work::Write { .. } | Work::Sweep => {}
        }
        let replica = self.replicas.get_mut(&shard).expect("work waits only at a replica");
        if commit_ts <= replica.locking.finished_ts {
            // The decision of another shard took a higher timestamp, so the work needs a new one.
            return self.register_work(shard, work);
        }
        self.touched.insert(shard);
        let AwaitingTimestamp { asker, work, bytes, hold } = work;
        let min_commit = work.min_commit();
        let payload = work.stamped(moment).encode();
        let proposed = match commit_ts < min_commit {
            // No participant has promised this: timestamps that are requested after all have
            // prepared are higher.
            true => {
                Err(Refusal::InvalidStep { reason: "no participant can have promised that".into() })
            }
            false => replica
                .group
                .propose(self.now, payload.into())
                .map_err(|error| refused(shard, error)),
        };
        let refusal = match proposed {
            Ok(id) => {
                replica.pending.insert(id.index, PendingWrite { asker: Some(asker), bytes, hold });
                self.time_proposal(shard, id.index, asker);
                planted!(DecisionBeforeApplied, self.tell_committed(shard, asker, commit_ts));
                return self.raise_watermark(shard, commit_ts);
            }
            Err(refusal) => refusal,
        };
        replica.locking.unlock(&hold);
        self.pending_bytes.give_back(bytes);
        self.reply(asker, ClientReply::Refused(refusal));
    }

    pub(super) fn propose(
        &mut self,
        shard: ShardId,
        asker: Asker,
        command: &Command,
    ) -> Result<(), Refusal> {
        self.propose_holding(shard, Some(asker), command, Hold::Nothing)
    }

    /// Refuses a command of a level that the shard has not reached: members of an earlier release
    /// could not read it.
    pub(super) fn check_level(&self, shard: ShardId, needed: Level) -> Result<(), Refusal> {
        let replica = self.replicas.get(&shard).filter(|replica| replica.is_leader());
        let level = replica.ok_or_else(|| self.refusal(shard))?.level;
        if needed <= level || planted!(EntryBeforeLevel) {
            return Ok(());
        }
        let text = format!(
            "this needs {needed}, and the cluster has {level}: raise it with 'kv cluster upgrade'"
        );
        // The raise may be under way, or in the part of the log that is not applied here yet.
        Err(match self.identity.lock >= needed || self.config.auto_upgrade {
            true => Refusal::for_now(Refusal::NEEDS_LEVEL, text),
            false => Refusal::last(Refusal::NEEDS_LEVEL, text),
        })
    }

    /// Proposes a command whose entry holds a lock until it is applied.
    pub(super) fn propose_holding(
        &mut self,
        shard: ShardId,
        asker: Option<Asker>,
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
        if asker.is_some() {
            self.pending_bytes.check(bytes)?;
        }
        let id = replica
            .group
            .propose(self.now, payload.into())
            .map_err(|error| refused(shard, error))?;
        replica.pending.insert(id.index, PendingWrite { asker, bytes, hold });
        self.time_proposal(shard, id.index, asker.unwrap_or(Asker::Nobody));
        self.pending_bytes.take(bytes);
        self.touched.insert(shard);
        Ok(())
    }

    /// Collects the unsaved entries of all groups in one append, so that a step needs only one
    /// sync.
    pub(super) fn collect_writes(&mut self, touched: &ShardSet) {
        let id = AppendId(self.last_append.0 + 1);
        let mut writes = Vec::new();
        for shard in touched.iter() {
            if let Some(replica) = self.replicas.get_mut(&shard)
                && let Some(write) = replica.group.take_write(id)
            {
                replica.last_append = id;
                self.news.set_fresh(shard, true);
                if replica.group.own_vote() == Some(id) {
                    self.own_votes.insert((id, shard));
                }
                if replica.whole_since.is_none() && !replica.group.is_suspect() {
                    replica.whole_since = Some(id);
                }
                writes.push(write);
            }
        }
        if !writes.is_empty() {
            self.append(writes);
        }
    }

    pub(super) fn append(&mut self, writes: Vec<GroupWrite>) -> AppendId {
        let id = AppendId(self.last_append.0 + 1);
        self.last_append = id;
        self.disk.on_begun(self.now, id);
        self.unwritten.on_request(writes.iter().flat_map(|write| &write.entries));
        self.outbox.push(Output::Store(StorageRequest::Append(Append { id, writes })));
        id
    }

    /// Makes the hard state of a shard durable that has no replica here any longer.
    pub(super) fn write_hard_state(&mut self, shard: ShardId, hard_state: HardState) -> AppendId {
        let hard_state = Some(hard_state);
        self.append(alloc::vec![GroupWrite { shard, hard_state, entries: Vec::new() }])
    }

    /// Takes the messages of a group. Entries are sent to the followers while they are written
    /// here. A promise waits until its write is durable.
    pub(super) fn collect_messages(&mut self, shard: ShardId) {
        let pause = self.spare_pause();
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        self.spares.serve(self.now, pause, shard, &mut replica.group);
        for envelope in replica.group.take_messages(self.now) {
            let message = PeerMessage::Raft { shard, message: envelope.message };
            if envelope.after_persist && !planted!(AcknowledgedBeforeSync) {
                self.outbox.send_after(replica.last_append, envelope.to, message);
            } else {
                self.outbox.send(envelope.to, message);
            }
        }
        self.news.note(shard, &replica.group);
    }

    /// An append is durable. Leaders count it, which may commit its entries, and candidates count
    /// their own votes in it.
    pub(super) fn on_appended(&mut self, id: AppendId, written: Vec<(ShardId, LogId)>) {
        self.replicas.prefetch(written.iter().map(|(shard, _)| *shard));
        for (shard, last) in written {
            if let Some(replica) = self.replicas.get_mut(&shard) {
                let before = replica.group.persisted_index();
                replica.group.on_appended(self.now, id, last);
                if replica.is_leader() {
                    replica
                        .synced_askers(before)
                        .for_each(|it| _ = self.recorder.enter(self.now, it, Stage::Majority));
                }
                self.touched.insert(shard);
            } else if shard == ShardId::LOCAL {
                self.on_local_durable(last);
            }
        }
        while let Some((append, shard)) = self.own_votes.first().copied()
            && append <= id
        {
            self.own_votes.pop_first();
            if let Some(replica) = self.replicas.get_mut(&shard) {
                replica.group.on_vote_saved(self.now, id);
                self.touched.insert(shard);
            }
        }
    }

    /// Lets the store apply entries that are committed and durable here.
    pub(super) fn collect_committed(&mut self, shard: ShardId) {
        if self.defers_entries(shard) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        loop {
            let before = replica.group.applied_index();
            let entries = replica.group.take_committed(APPLY_BYTES_MAX);
            if entries.is_empty() {
                return;
            }
            if replica.is_leader() {
                for asker in replica.askers(before, replica.group.applied_index()) {
                    self.recorder.enter(self.now, asker, Stage::Apply);
                }
            }
            self.unapplied.on_request(&entries);
            self.outbox.push(Output::Store(StorageRequest::Apply { shard, entries }));
        }
    }

    /// The store has applied entries.
    pub(super) fn on_applied(
        &mut self,
        shard: ShardId,
        applied: LogId,
        outcomes: Vec<(LogIndex, Outcome)>,
        states: Vec<StateHash>,
    ) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.store_applied = applied.index;
            self.touched.insert(shard);
        }
        // A leader whose state is not that of the majority gives up its replica here, and answers
        // no requests.
        self.on_own_states(shard, states);
        for (index, outcome) in outcomes {
            self.on_outcome(shard, index, outcome);
        }
    }

    /// The entry at `index` was applied: answers its request, if it was made at this node.
    fn on_outcome(&mut self, shard: ShardId, index: LogIndex, outcome: Outcome) {
        // First come the effects on every replica, whichever node proposed the entry. A new map can
        // remove the replica itself.
        if let Some(map) = outcome.map() {
            self.learn_map(map.clone());
        }
        if let Outcome::BoundRaised { before, bound } = outcome {
            self.on_bound_raised(index, before, bound);
        }
        if let Outcome::LevelRaised { level } = outcome {
            self.on_level_raised(shard, level);
        }
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        // Followers keep the locks of prepared transactions, too, because any of them may lead
        // next.
        replica.locking.note(&outcome);
        if let Outcome::WatermarkRaised { watermark } = outcome {
            replica.watermark = replica.watermark.max(watermark);
        }
        // Reads that waited for the decision begin again, now that `note` has ended the doubt.
        if matches!(outcome, Outcome::Finished { .. }) {
            self.start_unblocked(shard);
        }
        // Then comes the request that waits for the entry, if this leader has proposed it.
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let Some(PendingWrite { asker, bytes, hold }) = replica.pending.remove(&index) else {
            return;
        };
        self.pending_bytes.give_back(bytes);
        // The locks are released before other shards are told. One of them may be led by this node,
        // which then handles the message at once and must find the locks as the entry has left
        // them.
        replica.locking.unlock(&hold);
        self.on_ended(shard, &hold, &outcome);
        if let Some(asker) = asker {
            let reply = self.reply_to_applied(outcome, hold);
            self.reply(asker, reply);
        }
    }

    /// The answer to a request whose entry was applied.
    fn reply_to_applied(&self, outcome: Outcome, hold: Hold) -> ClientReply {
        match outcome {
            Outcome::Written(result) => ClientReply::Written(result),
            Outcome::None if matches!(hold, Hold::InFlight(_) | Hold::Write(_)) => {
                ClientReply::Refused(Refusal::Other {
                    code: Refusal::RESULT_KEPT,
                    class: RefusalClass::Unknown,
                    text: "there is no room for the result now".into(),
                })
            }
            Outcome::SessionOpened(session) => ClientReply::SessionOpened(session),
            Outcome::SessionExpired => ClientReply::Refused(Refusal::SessionExpired),
            Outcome::Superseded => ClientReply::Refused(Refusal::Superseded),
            Outcome::Prepared { min_commit, .. } => {
                ClientReply::Txn(TxnReply::Prepared { min_commit })
            }
            Outcome::Decided { outcome: TxnOutcome::Committed { commit_ts }, .. } => {
                ClientReply::Txn(TxnReply::Committed { commit_ts })
            }
            Outcome::Decided { outcome: TxnOutcome::Aborted, .. } => {
                let Hold::Abort(reason) = hold else { return aborted(AbortReason::GivenUp) };
                aborted(reason)
            }
            outcome @ (Outcome::None
            | Outcome::MapChanged(_)
            | Outcome::MemberAdded { .. }
            | Outcome::MetaRefused(_)
            | Outcome::BoundRaised { .. }
            | Outcome::WatermarkRaised { .. }
            | Outcome::Finished { .. }
            | Outcome::Forgotten { .. }
            | Outcome::LevelRaised { .. }
            | Outcome::Local(_)) => self.admin_reply(outcome),
        }
    }

    /// The leadership of `shard` has ended, so all waiting clients must ask another node.
    pub(super) fn refuse_waiting(&mut self, shard: ShardId) {
        if shard == ShardId::META {
            self.close_oracle();
        }
        self.drop_safe_questions(shard);
        self.end_meetings(shard);
        let refusal = self.refusal(shard);
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        self.pending_bytes.give_back(replica.waiting_bytes());
        let askers = replica.take_waiting();
        self.stamps.forget(shard);
        self.reading.remove(&shard);
        for asker in askers {
            self.reply(asker, ClientReply::Refused(refusal.clone()));
        }
    }
}

impl Locking {
    /// Begins a write of one key, or keeps it if it has to wait for a lock.
    fn admit_write(&mut self, key: &Key, mut write: AwaitingTimestamp) -> WriteAdmission {
        let is_unnoted = planted!(LockOverInFlightPut) && self.table.is_free(key);
        if is_unnoted {
            return WriteAdmission::Free(write);
        }
        if self.table.begin_write(key) {
            write.hold = Hold::InFlight(key.clone());
            return WriteAdmission::Free(write);
        }
        self.last_write += 1;
        let number = self.last_write;
        write.hold = Hold::Write(number);
        let target = Target::Key(key.clone());
        match self.table.acquire(Owner::Write(number), target, LockMode::Exclusive) {
            Acquire::Granted => WriteAdmission::Free(write),
            Acquire::Waiting => {
                self.writes.insert(number, write);
                WriteAdmission::Waits(Owner::Write(number))
            }
            Acquire::Full => WriteAdmission::Full(write),
        }
    }
}

fn refused(shard: ShardId, error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader { hint } => Refusal::NotLeader { shard, hint },
        ProposeError::Full => Refusal::Overloaded,
    }
}
