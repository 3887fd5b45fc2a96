//! How much of the flushed log a node keeps in memory for replicas that are behind.
//!
//! - For an *absent* replica every node keeps the slack, so that a short outage needs no snapshot. Busy shards get the
//!   part of the node's slack that the others do not use.
//! - For a *responsive* replica the others keep everything that it lacks, within a larger budget. So a follower that
//!   receives faster than clients write catches up after at most one snapshot, and an election costs it no other.

use alloc::vec::Vec;

use kv_types::id::{LogIndex, ShardId};
use kv_types::storage::StorageRequest;

use crate::node::Output;
use crate::node::shared::Core;

/// The budget for all retained entries, as a multiple of the node's slack.
const BUDGET_PER_SLACK: usize = 8;
/// The most slack of a shard while the disk is full.
const FULL_DISK_SLACK_BYTES: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The most slack that one shard may use, as of the last flush.
    share: usize,
    /// How often the budget was exceeded.
    pub(crate) overrun_count: u64,
}

impl Retention {
    /// After a flush: releases what no replica needs, and divides the slack anew for the rest.
    pub(super) fn on_flushed(&mut self, core: &mut Core) {
        let sizes: Vec<usize> =
            core.replicas.values().map(|replica| replica.group.log_bytes()).collect();
        self.share = fair_share(sizes, core.config.node_slack_bytes);
        for shard in core.replicas.keys().copied().collect::<Vec<ShardId>>() {
            self.release_unneeded(core, shard);
        }
    }

    /// Releases entries that were flushed before every voter held them, once every voter does, or
    /// once they take far more than the slack. A full node has nothing more to flush, so waiting
    /// for the next flush is not enough.
    pub(crate) fn release_late(&self, core: &mut Core, shard: ShardId) {
        if let Some(replica) = core.replicas.get(&shard)
            && replica.group.is_release_due(replica.flushed, self.slack_bytes(core))
        {
            self.release_unneeded(core, shard);
        }
    }

    /// The shard that must give up its lagging replicas, if the budget is exceeded: the one that retains the most.
    pub(super) fn over_budget(&self, core: &Core) -> Option<ShardId> {
        let budget: usize = core.config.node_slack_bytes.saturating_mul(BUDGET_PER_SLACK);
        let sizes: Vec<(usize, ShardId)> = core
            .replicas
            .iter()
            .map(|(shard, replica)| (replica.group.retained_bytes(replica.flushed), *shard))
            .collect();
        let total: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        sizes.into_iter().max().filter(|_| total > budget).map(|(_, shard)| shard)
    }

    /// Releases all flushed entries of a shard. Its lagging replicas start over with a new snapshot.
    /// Returns whether that freed anything.
    pub(super) fn give_up(&mut self, core: &mut Core, shard: ShardId) -> bool {
        self.overrun_count += 1;
        release(core, shard, None, 0)
    }

    fn release_unneeded(&self, core: &mut Core, shard: ShardId) {
        core.sync_contact(shard);
        // The entries also keep their log segments, which a full disk needs back.
        let replica = core.replicas.get(&shard).filter(|_| !core.disk.is_full);
        let needed_after: Option<LogIndex> =
            replica.and_then(|replica| replica.group.needed_after(core.now));
        release(core, shard, needed_after, self.slack_bytes(core));
    }

    fn slack_bytes(&self, core: &Core) -> usize {
        let equal: usize = core.config.node_slack_bytes / core.replicas.len().max(1);
        let share: usize = if core.disk.is_full {
            equal.min(FULL_DISK_SLACK_BYTES)
        } else {
            self.share.max(equal)
        };
        planted!(NoLogForAbsent, return 0);
        core.config.slack_bytes.min(share)
    }
}

fn release(
    core: &mut Core,
    shard: ShardId,
    needed_after: Option<LogIndex>,
    slack_bytes: usize,
) -> bool {
    let Some(replica) = core.replicas.get_mut(&shard) else { return false };
    let limit: LogIndex = needed_after.map_or(replica.flushed, |index| index.min(replica.flushed));
    let Some(floor) = replica.group.release(limit, slack_bytes) else { return false };
    mark!(LogReleased);
    core.outbox.push(Output::Store(StorageRequest::Release { shard, floor }));
    true
}

/// Max-min fairness: the highest cap under which the sizes add up to at most `total`.
fn fair_share(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left: usize = total;
    for (position, size) in sizes.iter().enumerate() {
        let share: usize = left / (sizes.len() - position);
        if *size > share {
            return share;
        }
        left -= size;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_shards_get_the_slack_that_others_do_not_use() {
        assert_eq!(fair_share([500, 0, 10, 0].into(), 100), 90);
        assert_eq!(fair_share([500, 70, 10, 0].into(), 100), 45);
        assert_eq!(fair_share([500; 4].into(), 100), 25);
        assert_eq!(fair_share([20; 4].into(), 100), 100);
    }
}
