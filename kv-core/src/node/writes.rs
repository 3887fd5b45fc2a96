//! Writes of one key, from the request to the proposal.
//!
//! 1. The leader of the shard takes the write ([`begin`]): it gets its share of the node's budget, and its key is in
//!    flight. If a transaction has locked the key, the write waits.
//! 2. The write gets its commit timestamp ([`asking`](super::timestamps::asking)).
//! 3. It is proposed at that timestamp ([`propose_stamped`]), and [`replication`](super::replication) takes over.
//!
//! Commits of transactions and sweeps join at step 2. If the leadership ends on the way, all waiting clients are told
//! to ask another node. The entry may be committed all the same; a repetition of the request then finds its outcome in
//! the session table.
//!
//! **May touch:** the locks, waiting work and log of a replica that leads; the budget; the wait queues, to wake them.

use alloc::boxed::Box;
use core::mem;
use core::time::Duration;

use kv_types::id::{KeyspaceId, RequestId, ShardId, Timestamp};
use kv_types::op::{Key, WriteOp};
use kv_types::time::Instant;
use kv_types::txn::Age;
use kv_types::values::Moment;
use kv_types::wire::{ClientReply, Refusal};

use super::shared::Core;
use super::shared::locking::{Locking, Owner};
use super::shared::proposals::{may_end_wait, refused};
use super::shared::replica::Replica;
use super::shared::stamps::Asked;
use super::shared::waiting::{AwaitingTimestamp, Hold, PendingWrite, ReplyTo, Work};
use crate::locks::{Acquire, LockMode, Target};

/// The most that one entry advances the clock of etcd leases. A longer pause means that the leader could not propose
/// anything, so nobody could renew a lease either.
const LEASE_CLOCK_STEP_MAX: Duration = Duration::from_secs(1);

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

/// Takes a write as leader of its shard. It is proposed once it has its timestamp.
pub(super) fn begin(
    core: &mut Core,
    shard: ShardId,
    reply_to: ReplyTo,
    request: RequestId,
    op: WriteOp,
) -> Result<(), Refusal> {
    core.check_states(shard)?;
    let refusal = core.refusal(shard);
    let Some(replica) = core.replicas.get_mut(&shard).filter(|replica| replica.is_leader()) else {
        return Err(refusal);
    };
    let bytes = op.key().bytes.len() + op.value_size() + size_of::<AwaitingTimestamp>();
    core.pending_bytes.check(bytes)?;
    core.pending_bytes.take(bytes);
    core.touched.insert(shard);
    let work = Work::Write { request, op };
    let write = AwaitingTimestamp { reply_to, work, bytes, hold: Hold::Nothing };
    if replica.knows_its_past() {
        lock_key(core, shard, write);
    } else {
        // The entries that earlier leaders committed may hold locks.
        replica.locking.early.push_back(write);
    }
    Ok(())
}

/// Begins the writes that came before this leader knew its past.
pub(super) fn begin_early_writes(core: &mut Core, shard: ShardId) {
    let knows_its_past = |replica: &&mut Replica| replica.knows_its_past();
    let replica = core.replicas.get_mut(&shard).filter(knows_its_past);
    for write in replica.map(|it| mem::take(&mut it.locking.early)).unwrap_or_default() {
        lock_key(core, shard, write);
    }
}

/// Registers a write for a timestamp, or lets it wait for a lock.
fn lock_key(core: &mut Core, shard: ShardId, mut write: AwaitingTimestamp) {
    let Work::Write { op, .. } = &write.work else { return core.register_work(shard, write) };
    if let WriteOp::Etcd { key: Key { keyspace, .. }, write: request } = op {
        let keyspace: KeyspaceId = *keyspace;
        if !request.op.needs_keys() || planted!(EtcdWritePassesLocks) {
            write.hold = Hold::EtcdState;
            return core.register_work(shard, write);
        }
        write.hold = Hold::EtcdKeys(keyspace);
        return core.register_etcd_work(shard, keyspace, write);
    }
    let (key, reply_to) = (op.key().clone(), write.reply_to);
    let Some(replica) = core.replicas.get_mut(&shard) else { return };
    match replica.locking.admit_write(core.now, &key, write) {
        WriteAdmission::Free(write) => core.register_work(shard, write),
        WriteAdmission::Waits(owner) => {
            core.recorder.block(core.now, reply_to, replica.locking.obstacle(owner));
        }
        WriteAdmission::Full(write) => {
            core.pending_bytes.give_back(write.bytes);
            core.reply(write.reply_to, ClientReply::Refused(Refusal::Overloaded));
        }
    }
}

/// Proposes work at its commit timestamp.
fn propose_stamped(
    core: &mut Core,
    shard: ShardId,
    mut work: AwaitingTimestamp,
    commit_ts: Timestamp,
) {
    let moment: Moment = core.moment(commit_ts);
    match &work.work {
        Work::Write { op: WriteOp::Update { op, .. }, .. } if !may_end_wait(op) => {}
        Work::Write { op, .. } => core.wake(op.key()),
        Work::Commit { writes, .. } => core.wake_all(writes),
        Work::Sweep | Work::ExpireLeases { .. } => {}
    }
    // A copy of the commit may have run before the index was there, so the refusal has to go through the log.
    let mut if_aborted: Option<Box<ClientReply>> = None;
    if let Work::Commit { writes, checked, until, .. } = &mut work.work {
        if_aborted = core.refuse_unchecked(shard, writes, *checked).map(Box::new);
        *until = if if_aborted.is_some() { Some(0) } else { *until };
    }
    let replica = core.replicas.get_mut(&shard).expect("work waits only at a replica");
    if commit_ts <= replica.locking.finished_ts {
        // The decision of another shard took a higher timestamp, so the work needs a new one.
        return core.register_work(shard, work);
    }
    core.touched.insert(shard);
    let AwaitingTimestamp { reply_to, mut work, bytes, hold } = work;
    match &mut work {
        Work::Write { op: WriteOp::Etcd { write, .. }, .. } => {
            write.elapsed_ms = replica.locking.advance_lease_clock(core.now);
        }
        Work::ExpireLeases { elapsed_ms, .. } => {
            *elapsed_ms = replica.locking.advance_lease_clock(core.now)
        }
        Work::Write { .. } | Work::Commit { .. } | Work::Sweep => {}
    }
    let min_commit = work.min_commit();
    let payload = work.stamped(moment).encode();
    let proposed = match commit_ts < min_commit {
        // No participant has promised this: timestamps that are requested after all have
        // prepared are higher.
        true => {
            Err(Refusal::InvalidStep { reason: "the minimum commit timestamp is invalid".into() })
        }
        false => {
            replica.group.propose(core.now, payload.into()).map_err(|error| refused(shard, error))
        }
    };
    let refusal = match proposed {
        Ok(id) => {
            replica.pending.insert(
                id.index,
                PendingWrite { reply_to: Some(reply_to), bytes, hold, if_aborted },
            );
            core.time_proposal(shard, id.index, reply_to);
            planted!(DecisionBeforeApplied, core.tell_committed(shard, reply_to, commit_ts));
            return core.raise_watermark(shard, commit_ts);
        }
        Err(refusal) => refusal,
    };
    replica.locking.unlock(&hold);
    core.pending_bytes.give_back(bytes);
    core.reply(reply_to, ClientReply::Refused(refusal));
}

/// Proposes the work that the request covers, in the order of its timestamps.
pub(super) fn use_stamps(core: &mut Core, asked: &Asked, mut next: Timestamp) {
    for (shard, term, count) in &asked.shards {
        let is_led = |replica: &Replica| replica.is_leader() && replica.group.term() == *term;
        for commit_ts in (0..u64::from(*count)).map(|at| next.after(at)) {
            let replica = core.replicas.get_mut(shard).filter(|replica| is_led(replica));
            if let Some(work) = replica.and_then(|replica| replica.unstamped.pop_front()) {
                propose_stamped(core, *shard, work, commit_ts);
            }
        }
        next = next.after(u64::from(*count));
    }
}

impl Locking {
    /// The milliseconds that have passed for etcd leases since this leader's last entry that told of them.
    fn advance_lease_clock(&mut self, now: Instant) -> u32 {
        let since: Instant = self.lease_clock_at.unwrap_or(now);
        let elapsed: Duration = now.saturating_since(since);
        let whole = Duration::from_millis(elapsed.as_millis() as u64);
        self.lease_clock_at = Some(since + whole);
        whole.min(LEASE_CLOCK_STEP_MAX).as_millis() as u32
    }

    /// Begins a write of one key, or keeps it if it has to wait for a lock.
    fn admit_write(
        &mut self,
        now: Instant,
        key: &Key,
        mut write: AwaitingTimestamp,
    ) -> WriteAdmission {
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
        // A write is never the victim of a deadlock, and wins none.
        let rank = (now, Age(u64::MAX));
        match self.table.acquire_since(Owner::Write(number), target, LockMode::Exclusive, rank) {
            Acquire::Granted => WriteAdmission::Free(write),
            Acquire::Waiting => {
                self.writes.insert(number, write);
                WriteAdmission::Waits(Owner::Write(number))
            }
            Acquire::Full => WriteAdmission::Full(write),
        }
    }
}
