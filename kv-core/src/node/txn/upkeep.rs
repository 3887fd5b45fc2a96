//! Upkeep of transactions, so that no lock outlives its coordinator.
//!
//! While there are any transactions, a tick comes at regular intervals. It releases the locks of
//! silent coordinators, repeats messages about transactions that are ending
//! ([`finish`]), and looks for deadlocks ([`deadlocks`](crate::node::deadlocks)).

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::ShardId;
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, TxnId};

use super::{Transactions, finish};
use crate::node::shared::Core;
use crate::node::shared::locking::ActiveTxn;
use crate::node::shared::replica::Replica;

/// The interval between two ticks.
const TICK: Duration = Duration::from_millis(100);
/// The silence of a coordinator after which its locks are released: three beats, and some slack.
const SILENCE_MAX: Duration = Duration::from_millis(3_500);
/// The age at which a transaction is given up.
const LIFE_MAX: Duration = Duration::from_secs(60);
/// The longest wait for a lock. This is a backstop, because deadlocks are found earlier.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);

impl Transactions {
    /// Looks after the transactions, if a tick is due. Returns whether it was.
    pub(crate) fn on_tick(&mut self, core: &mut Core) -> bool {
        if self.tick_at.is_none_or(|at| core.now < at) {
            return false;
        }
        self.tick_at = None;
        for shard in shards_with_transactions(core) {
            drop_silent(core, shard);
            finish::resolve_overdue(core, shard);
            finish::tell_decisions(core, shard);
            self.arm_tick_for(core, shard);
        }
        true
    }

    /// Sets the next tick, unless it is set.
    pub(crate) fn arm_tick(&mut self, core: &mut Core) {
        self.tick_at.get_or_insert(core.now + TICK);
    }

    /// Sets the next tick if a touched shard has anything to look after.
    pub(crate) fn arm_tick_for(&mut self, core: &mut Core, shard: ShardId) {
        if self.tick_at.is_none() && core.replicas.get(&shard).is_some_and(is_busy) {
            self.tick_at = Some(core.now + TICK);
        }
    }
}

pub(crate) fn shards_with_transactions(core: &Core) -> Vec<ShardId> {
    let busy = core.replicas.iter().filter(|(_, replica)| is_busy(replica));
    busy.map(|(shard, _)| *shard).collect()
}

/// Gives up the transactions whose coordinators are silent, and those that are too old or wait
/// for too long.
fn drop_silent(core: &mut Core, shard: ShardId) {
    let locking = &core.replicas[&shard].locking;
    let dropped =
        |(txn, active): (&TxnId, &ActiveTxn)| Some((*txn, overdue(core.now, shard, active)?));
    let dropped: Vec<_> = locking.active.iter().filter_map(dropped).collect();
    for (txn, reason) in dropped {
        mark!(SilentTransactionDropped);
        core.drop_transaction(shard, txn, reason);
    }
}

/// The reason for which a transaction must be given up, if there is one.
fn overdue(now: Instant, shard: ShardId, active: &ActiveTxn) -> Option<AbortReason> {
    let is_over = |since: Instant, longest: Duration| now >= since + longest;
    // Once its prepare or commit is under way, the log decides about a transaction, not a timeout.
    let mut is_exempt: bool = active.is_ending;
    planted!(LocksOutliveCoordinator, is_exempt |= active.waiting.is_none());
    if is_exempt {
        None
    } else if is_over(active.heard_at, SILENCE_MAX) {
        Some(AbortReason::LocksLost { shard })
    } else if is_over(active.begun_at, LIFE_MAX) {
        Some(AbortReason::TooOld)
    } else {
        let waiting = active.waiting.as_ref()?;
        is_over(waiting.since, LOCK_WAIT_MAX).then_some(AbortReason::LockTimeout)
    }
}

fn is_busy(replica: &Replica) -> bool {
    replica.is_leader() && !replica.locking.is_idle()
}
