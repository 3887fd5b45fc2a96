//! The waits on the shards of this node, and the cycles among them.
//!
//! One thread sees all of them at one instant, so a cycle needs no second look. Everybody queues behind a deadlock,
//! and under contention the next one forms at once. Throughput therefore depends on breaking it without delay.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use kv_types::id::ShardId;
use kv_types::time::Instant;
use kv_types::txn::TxnId;
use kv_types::wire::Wait;

use super::{blockers, cycles, on_deadlock};
use crate::deadlock::EDGES_MAX;
use crate::node::shared::Core;
use crate::node::shared::locking::Owner;
use crate::node::shared::replica::Replica;
use crate::node::shared::waiting::WaitingStep;

/// The most edges that one search follows. The detector finds the cycles beyond them.
const SEARCHED_MAX: usize = 2_048;

/// Every transaction that waits on this node, with the shard. Some of the waits may have ended.
#[derive(Debug, Default)]
pub(super) struct LocalWaits(BTreeSet<(TxnId, ShardId)>);

impl LocalWaits {
    /// Notes whether a transaction waits on a shard. Returns whether it waits on any.
    pub(super) fn update(&mut self, core: &Core, shard: ShardId, txn: TxnId) -> bool {
        if waiting_step(core, shard, txn).is_some() {
            self.0.insert((txn, shard));
        } else {
            self.0.remove(&(txn, shard));
        }
        self.shards_of(txn).next().is_some()
    }

    pub(super) fn forget_ended(&mut self, core: &Core) {
        self.0.retain(|(txn, shard)| waiting_step(core, *shard, *txn).is_some());
    }

    fn shards_of(&self, txn: TxnId) -> impl Iterator<Item = ShardId> {
        let waits = self.0.range((txn, ShardId(0))..=(txn, ShardId(u32::MAX)));
        waits.map(|(_, shard)| *shard)
    }

    /// The edges of all confirmed waits.
    pub(super) fn confirmed(&self, core: &Core) -> BTreeSet<Wait> {
        let confirmed = self.0.iter().filter(|(txn, shard)| is_confirmed(core, *shard, *txn));
        let mut waits = BTreeSet::new();
        waits.extend(confirmed.flat_map(|(txn, shard)| edges(core, *shard, *txn)).take(EDGES_MAX));
        waits
    }

    /// Has the waits confirmed that began by `time`. Returns whether a later one is left unconfirmed.
    pub(super) fn confirm_waits_before(&self, core: &mut Core, time: Instant) -> bool {
        let mut has_later = false;
        for (txn, shard) in self.0.iter().copied() {
            match waiting_step(core, shard, txn).filter(|step| !step.is_confirmed) {
                Some(step) if step.since <= time => core.confirm_wait(shard, txn),
                Some(_) => has_later = true,
                None => {}
            }
        }
        has_later
    }

    /// Breaks the cycles that a transaction may have closed by its last step, which was on `shard`.
    pub(super) fn break_cycles(&self, core: &mut Core, shard: ShardId, txn: TxnId) {
        // The common case is a newcomer at the end of a queue.
        let blocks_others =
            |replica: &Replica| replica.locking.table.may_block_others(Owner::Txn(txn));
        if !core.replicas.values().any(blocks_others) {
            return;
        }
        let mut waits = self.reachable(core, txn);
        planted!(SearchStaysOnShard, waits.retain(|wait| self.0.contains(&(wait.waiter, shard))));
        if waits.iter().all(|wait| wait.holder != txn) {
            return;
        }
        for cycle in cycles(waits.iter()) {
            let mut unconfirmed = self.unconfirmed(core, &cycle);
            planted!(UnconfirmedWaitCounts, unconfirmed.clear());
            if unconfirmed.is_empty() {
                mark!(DeadlockFound);
                on_deadlock(core, &cycle);
            }
            // The repeated step starts the next search.
            for (txn, shard) in unconfirmed {
                core.confirm_wait(shard, txn);
            }
        }
    }

    /// The edges that lead on from a transaction, the nearest first.
    fn reachable(&self, core: &Core, start: TxnId) -> Vec<Wait> {
        let mut waits = Vec::new();
        let mut seen = BTreeSet::new();
        seen.insert(start);
        let mut left = VecDeque::from([start]);
        while let Some(txn) = left.pop_front()
            && waits.len() < SEARCHED_MAX
        {
            for wait in self.shards_of(txn).flat_map(|shard| edges(core, shard, txn)) {
                if seen.insert(wait.holder) {
                    left.push_back(wait.holder);
                }
                waits.push(wait);
            }
        }
        waits
    }

    /// The unconfirmed waits of these transactions.
    fn unconfirmed(&self, core: &Core, txns: &[TxnId]) -> Vec<(TxnId, ShardId)> {
        let waits = txns.iter().flat_map(|txn| self.shards_of(*txn).map(|shard| (*txn, shard)));
        let is_unconfirmed = |(txn, shard): &(TxnId, ShardId)| {
            waiting_step(core, *shard, *txn).is_some_and(|step| !step.is_confirmed)
        };
        waits.filter(is_unconfirmed).collect()
    }
}

fn waiting_step(core: &Core, shard: ShardId, txn: TxnId) -> Option<&WaitingStep> {
    core.replicas.get(&shard)?.locking.active.get(&txn)?.waiting.as_ref()
}

fn is_confirmed(core: &Core, shard: ShardId, txn: TxnId) -> bool {
    waiting_step(core, shard, txn).is_some_and(|step| step.is_confirmed)
}

/// The edges from a transaction to those for which it waits on a shard.
fn edges(core: &Core, shard: ShardId, waiter: TxnId) -> Vec<Wait> {
    let Some(step) = waiting_step(core, shard, waiter) else { return Vec::new() };
    let locking = &core.replicas[&shard].locking;
    let age = locking.active[&waiter].age;
    let edge = |holder| Wait { waiter, age, holder, number: step.number };
    blockers(locking, waiter).into_iter().map(edge).collect()
}
