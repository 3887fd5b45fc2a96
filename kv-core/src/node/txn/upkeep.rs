//! Upkeep of transactions, so that no lock outlives its coordinator.
//!
//! While there are any transactions, a tick comes at regular intervals. It releases the locks of
//! silent coordinators, repeats messages about transactions that are ending
//! ([`finish`](super::finish)), and looks for deadlocks ([`deadlocks`](super::deadlocks)).

use alloc::vec::Vec;
use core::time::Duration;

use super::locking::ActiveTxn;
use crate::id::ShardId;
use crate::node::{Node, Replica};
use crate::time::Instant;
use crate::txn::{AbortReason, TxnId};

/// The interval between two ticks.
const TICK: Duration = Duration::from_millis(100);
/// The silence of a coordinator after which its locks are released: three beats, and some slack.
const SILENCE_MAX: Duration = Duration::from_millis(3_500);
/// The age at which a transaction is given up.
const LIFE_MAX: Duration = Duration::from_secs(60);
/// The longest wait for a lock. This is a backstop, because deadlocks are found earlier.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);

impl Node {
    /// Looks after the transactions, if a tick is due.
    pub(in crate::node) fn on_txn_tick(&mut self) {
        if self.txn_tick_at.is_none_or(|at| self.now < at) {
            return;
        }
        self.txn_tick_at = None;
        for shard in self.shards_with_transactions() {
            self.drop_silent(shard);
            self.resolve_overdue(shard);
            self.tell_decisions(shard);
            self.confirm_waits(shard);
            self.arm_txn_tick_for(shard);
        }
        self.report_waits();
        self.find_deadlocks();
    }

    /// Sets the next tick while this node looks for deadlocks.
    pub(in crate::node) fn arm_txn_tick(&mut self) {
        if self.txn_tick_at.is_none() && self.is_detecting() {
            self.txn_tick_at = Some(self.now + TICK);
        }
    }

    /// Sets the next tick if a touched shard has anything to look after.
    pub(in crate::node) fn arm_txn_tick_for(&mut self, shard: ShardId) {
        if self.txn_tick_at.is_none() && self.replicas.get(&shard).is_some_and(is_busy) {
            self.txn_tick_at = Some(self.now + TICK);
        }
    }

    pub(in crate::node) fn shards_with_transactions(&self) -> Vec<ShardId> {
        let busy = self.replicas.iter().filter(|(_, replica)| is_busy(replica));
        busy.map(|(shard, _)| *shard).collect()
    }

    /// Gives up the transactions whose coordinators are silent, and those that are too old or wait
    /// for too long.
    fn drop_silent(&mut self, shard: ShardId) {
        let locking = &self.replicas[&shard].locking;
        let dropped =
            |(txn, active): (&TxnId, &ActiveTxn)| Some((*txn, overdue(self.now, shard, active)?));
        let dropped: Vec<_> = locking.active.iter().filter_map(dropped).collect();
        for (txn, reason) in dropped {
            self.drop_transaction(shard, txn, reason);
        }
    }
}

/// The reason for which a transaction must be given up, if there is one.
fn overdue(now: Instant, shard: ShardId, active: &ActiveTxn) -> Option<AbortReason> {
    let is_over = |since: Instant, longest: Duration| now >= since + longest;
    let is_kept = active.waiting.is_none() && planted!(LocksOutliveCoordinator);
    if active.is_ending || is_kept {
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
