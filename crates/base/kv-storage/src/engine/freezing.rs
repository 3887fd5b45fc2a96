//! Agreeing on the rows that all replicas of a shard have lost.
//!
//! Lost ranges change the effect of entries, and each replica records slightly different ones. So a replica that
//! [gives up rows](super::copies) *freezes*: it is stalled, durably, until a snapshot replaces its state. If a replica
//! is intact after all, that one sends it, and nothing is lost.
//!
//! Otherwise the replica that has applied the most *thaws*, because it could use the copies of all others. It does so
//! only when each of them has *yielded*, which means that it is durably frozen and has applied less. So at most one
//! state goes on, and it reaches the others as a snapshot.

use std::cmp::Reverse;

use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::wire::repair::Candidacy;

use super::Engine;
use super::stored::Shard;

impl Shard {
    /// Returns whether the shard applies nothing, whatever becomes of its blocks.
    pub(super) fn awaits_snapshot(&self) -> bool {
        self.is_evicted() || self.machine.is_frozen()
    }
}

impl Engine {
    /// Returns whether a shard has applied entries, and still has their rows.
    pub(super) fn has_rows(&self, shard: ShardId) -> bool {
        self.applied(shard).index > LogIndex(0) && !self.is_evicted(shard)
    }

    /// Reports the shards that an earlier process has evicted or frozen.
    pub(super) fn stall_waiting_shards(&mut self) {
        let waiting = self.state.shards.iter().filter(|(_, state)| state.awaits_snapshot());
        for shard in waiting.map(|(shard, _)| *shard).collect::<Vec<ShardId>>() {
            self.stall(shard);
        }
    }

    pub(super) fn freeze(&mut self, shard: ShardId) {
        planted!(self.mutants, LossWithoutFreezing, return);
        self.state.shard_or_new(shard).machine.set_frozen(true);
        self.repairs.freezing_seal = self.seal_count + 1;
        self.outgoing.retain(|open| open.id().shard != shard);
        self.stall(shard);
    }

    /// The shards that are durably frozen and have rows, each with its last applied entry.
    pub(super) fn candidates(&self) -> Vec<(ShardId, LogIndex)> {
        let shards = self.state.shards.iter().map(|(shard, _)| *shard);
        let frozen = shards.filter(|shard| self.is_durably_frozen(*shard) && self.has_rows(*shard));
        frozen.map(|shard| (shard, self.applied(shard).index)).collect()
    }

    /// Returns whether a shard applies nothing until it is thawed or replaced.
    pub fn is_frozen(&self, shard: ShardId) -> bool {
        self.state.shards.get(&shard).is_some_and(|state| state.machine.is_frozen())
    }

    fn is_durably_frozen(&self, shard: ShardId) -> bool {
        self.is_frozen(shard) && self.repairs.freezing_seal <= self.flush_count()
    }

    /// Freezes a shard that is stuck behind a candidate. Returns true once that is durable.
    pub(super) fn yield_to(&mut self, candidacy: &Candidacy, own_id: NodeId) -> bool {
        let shard: ShardId = candidacy.shard;
        let is_behind: bool = (self.applied(shard).index, Reverse(own_id))
            < (candidacy.applied, Reverse(candidacy.node));
        let is_stuck: bool = self.repairs.stalled.contains(&shard)
            && (self.is_frozen(shard) || self.has_corrupt_blocks(shard));
        if self.damage.is_some() || (self.has_rows(shard) && !(is_behind && is_stuck)) {
            return false;
        }
        if !self.is_frozen(shard) {
            self.freeze(shard);
        }
        self.is_durably_frozen(shard)
    }

    /// Lets a frozen shard go on, unless a snapshot has changed its last applied entry.
    pub(super) fn thaw(&mut self, shard: ShardId, applied: LogIndex) {
        if let Some(state) = self.state.shards.get_mut(&shard)
            && state.machine.applied().index == applied
        {
            state.machine.set_frozen(false);
            self.repairs.is_report_due = true;
        }
    }
}
