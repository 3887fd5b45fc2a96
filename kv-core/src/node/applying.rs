//! Followers that apply their entries in batches.
//!
//! With many shards an append brings one entry, and the state of its shard has left the processor's caches
//! since the last one. Nobody waits for a follower to apply, unless a read does. So the followers of a node with
//! many replicas, or of a [crowded](super::crowding) one, let committed entries gather for a moment.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::Node;
use crate::id::ShardId;
use crate::tables::ShardSet;
use crate::time::Instant;

/// The most replicas of a node whose followers apply at once.
const FEW_REPLICAS_MAX: usize = 64;
/// The time for which entries gather.
const GATHER: Duration = Duration::from_millis(400);
/// The further time in which any step applies them, before the timer does.
const SLACK: Duration = Duration::from_millis(100);
/// The bytes of entries that end the gathering. This bounds the work of a follower that is elected.
const GATHERED_BYTES_MAX: usize = 4 * 1024;

/// The ends of the gatherings, in the order of their times. A gathering that has ended early stays.
#[derive(Debug, Default)]
pub(super) struct Gatherings(VecDeque<(Instant, ShardId)>);

impl Gatherings {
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
    pub(super) fn gathers_entries(&mut self, shard: ShardId) -> bool {
        let is_wanted = self.is_crowded || self.replicas.len() > FEW_REPLICAS_MAX;
        let Some(replica) = self.replicas.get_mut(&shard) else { return false };
        let gathers = is_wanted
            && shard != ShardId::META
            && !replica.is_leader()
            && replica.group.has_few_committed(GATHERED_BYTES_MAX)
            && replica.gathers_until.is_none_or(|until| self.now < until)
            && !self.levels.is_open(shard);
        if !gathers {
            replica.gathers_until = None;
        } else if replica.gathers_until.is_none() {
            replica.gathers_until = Some(self.now + GATHER);
            self.gatherings.0.push_back((self.now + GATHER, shard));
        }
        gathers
    }
}
