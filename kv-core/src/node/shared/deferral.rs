//! Followers that apply their entries in batches.
//!
//! With many shards an append brings one entry, and the state of its shard has left the processor's caches
//! since the last one. Nobody waits for a follower to apply, unless a read does. So the followers of a node with
//! many replicas defer committed entries for a moment.

use alloc::collections::VecDeque;
use core::time::Duration;

use kv_types::id::{LogIndex, ShardId};
use kv_types::storage::Entry;
use kv_types::time::Instant;

use crate::raft::Group;
use crate::tables::ShardSet;

/// The time for which entries are deferred.
const DEFERRAL: Duration = Duration::from_millis(400);
/// The further time in which any step applies them, before the timer does.
const SLACK: Duration = Duration::from_millis(100);
/// The bytes of entries that end the deferral. This bounds the work of a follower that is elected.
const DEFERRED_BYTES_MAX: usize = 4 * 1024;

/// The wait of one replica's committed entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deferral {
    pub(crate) until: Instant,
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
pub(crate) struct Deferrals(VecDeque<(Instant, ShardId)>);

impl Deferrals {
    pub(crate) fn deadline(&self) -> Option<(Instant, ShardId)> {
        self.0.front().map(|(until, shard)| (*until + SLACK, *shard))
    }

    /// Begins the end of a step, and touches the shards whose time has come.
    pub(crate) fn begin(&mut self, now: Instant, touched: &mut ShardSet) {
        while let Some((_, shard)) = self.0.front().filter(|(until, _)| *until <= now) {
            touched.insert(*shard);
            self.0.pop_front();
        }
    }

    /// Returns whether a step will touch `shard` at `until` or soon after.
    pub(crate) fn has(&self, until: Instant, shard: ShardId) -> bool {
        self.0.contains(&(until, shard))
    }

    /// Returns whether the committed entries of a group wait for more. `deferral` is their wait so far, and is kept up
    /// to date.
    pub(crate) fn defers(
        &mut self,
        now: Instant,
        (shard, group): (ShardId, &Group),
        deferral: &mut Option<Deferral>,
        may_wait: bool,
    ) -> bool {
        let before: Option<Deferral> = deferral.take();
        let mut wait: Deferral = before.unwrap_or_else(|| Deferral::until(now + DEFERRAL));
        let defers: bool = may_wait && now < wait.until && wait.has_room_for(group);
        if defers && before.is_none() {
            self.0.push_back((wait.until, shard));
        }
        *deferral = defers.then_some(wait);
        defers
    }
}
