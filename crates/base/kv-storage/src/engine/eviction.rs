//! Deleting the rows of a replica that cannot catch up because the disk is full.
//!
//! Such a replica never sees the deletes that have freed the other disks, and has no room for a snapshot. So it gives
//! up its rows first. Its log and its machine stay, and with them all that it has promised. Like a shard with
//! [corrupt blocks](super::repair), it is stalled until a snapshot is installed.

use kv_types::id::{ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::wire::repair::ShardSize;

use super::Engine;
use super::stored::Shard;

/// The part by which the leader's rows must be smaller, as a divisor. The snapshot then fits where the old rows were.
const GAIN_SHARE_MIN: u64 = 8;

impl Shard {
    /// Returns whether the rows were deleted. No timestamp can be read then.
    pub(super) fn is_evicted(&self) -> bool {
        self.readable_from == Timestamp::MAX
    }
}

impl Engine {
    /// Returns whether a shard has no rows, and waits for a snapshot.
    pub fn is_evicted(&self, shard: ShardId) -> bool {
        self.state.shards.get(&shard).is_some_and(Shard::is_evicted)
    }

    pub(super) fn measure(&self, shard: ShardId) -> Option<ShardSize> {
        let state: &Shard = self.state.shards.get(&shard).filter(|it| !it.is_evicted())?;
        let bytes: u64 = self.tree.as_ref()?.bytes_of(state.local_id.0);
        Some(ShardSize { shard, applied: state.machine.applied().index, bytes })
    }

    pub(super) fn evict_if_larger(&mut self, ShardSize { shard, bytes, .. }: ShardSize) {
        planted!(self.mutants, FullReplicaKeepsOldRows, return);
        let is_larger = |own: ShardSize| own.bytes - own.bytes / GAIN_SHARE_MIN > bytes;
        if self.damage.is_some()
            || self.level(shard) < FormatLevel::EVICTION
            || !self.measure(shard).is_some_and(is_larger)
        {
            return;
        }
        let local_id = self.state.draw_local_id();
        let state: &mut Shard = self.state.shard_or_new(shard);
        let old = std::mem::replace(&mut state.local_id, local_id);
        state.readable_from = Timestamp::MAX;
        self.outgoing.retain(|open| open.local_id != old);
        self.tree.iter_mut().for_each(|tree| tree.range_delete(old.0));
        self.has_leftovers = true;
        self.stall(shard);
    }
}
