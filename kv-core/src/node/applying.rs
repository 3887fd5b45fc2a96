//! Followers that apply their entries in batches.
//!
//! With many shards an append brings one entry, and the state of its shard has left the processor's caches
//! since the last one. Nobody waits for a follower to apply, unless a read does. So the followers of a node with
//! many replicas, or of a [crowded](super::crowding) one, defer committed entries for a moment.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::Node;
use crate::id::{LogIndex, ShardId};
use crate::raft::Group;
use crate::storage::Entry;
use crate::tables::ShardSet;
use crate::time::Instant;

/// The most replicas of a node whose followers apply at once.
const FEW_REPLICAS_MAX: usize = 64;
/// The time for which entries are deferred.
const DEFERRAL: Duration = Duration::from_millis(400);
/// The further time in which any step applies them, before the timer does.
const SLACK: Duration = Duration::from_millis(100);
/// The bytes of entries that end the deferral. This bounds the work of a follower that is elected.
const DEFERRED_BYTES_MAX: usize = 4 * 1024;

/// The wait of one replica's committed entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deferral {
    pub(super) until: Instant,
    /// The last entry that is part of `bytes`. Earlier ones have left the caches, and are not read again.
    counted: LogIndex,
    bytes: usize,
}

impl Deferral {
    fn until(until: Instant) -> Self {
        Self { until, counted: LogIndex(0), bytes: 0 }
    }

    /// Adds the newly committed entries. Returns whether entries wait, and are few enough.
    fn has_room_for(&mut self, group: &Group) -> bool {
        group.applied_index() < group.commit_index()
            && group.committed_after(self.counted).all(|entry| {
                self.counted = entry.id.index;
                self.bytes += entry.payload.len() + size_of::<Entry>();
                self.bytes <= DEFERRED_BYTES_MAX
            })
    }
}

/// The ends of the deferrals, in the order of their times. A deferral that has ended early stays.
#[derive(Debug, Default)]
pub(super) struct Deferrals(VecDeque<(Instant, ShardId)>);

impl Deferrals {
    pub(super) fn deadline(&self) -> Option<(Instant, ShardId)> {
        self.0.front().map(|(until, shard)| (*until + SLACK, *shard))
    }

    /// Begins the end of a step, and touches the shards whose time has come.
    pub(super) fn begin(&mut self, now: Instant, touched: &mut ShardSet) {
        while let Some((_, shard)) = self.0.front().filter(|(until, _)| *until <= now) {
            touched.insert(*shard);
            self.0.pop_front();
        }
    }

    /// Returns whether a step will touch `shard` at `until` or soon after.
    pub(super) fn has(&self, until: Instant, shard: ShardId) -> bool {
        self.0.contains(&(until, shard))
    }
}

impl Node {
    /// Returns whether the committed entries of a shard wait for more.
    pub(super) fn defers_entries(&mut self, shard: ShardId) -> bool {
        let is_wanted = self.is_crowded || self.replicas.len() > FEW_REPLICAS_MAX;
        let Some(replica) = self.replicas.get_mut(&shard) else { return false };
        let before = replica.deferral.take();
        let mut deferral = before.unwrap_or_else(|| Deferral::until(self.now + DEFERRAL));
        let defers = is_wanted
            && shard != ShardId::META
            && !replica.is_leader()
            && self.now < deferral.until
            && deferral.has_room_for(&replica.group)
            && !self.levels.is_open(shard);
        if defers && before.is_none() {
            self.deferrals.0.push_back((deferral.until, shard));
        }
        replica.deferral = defers.then_some(deferral);
        defers
    }
}
