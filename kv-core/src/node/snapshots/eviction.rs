//! Room for a replica that has fallen behind on a full disk.
//!
//! Such a replica takes neither entries nor a snapshot while the others have a quorum, so it misses the deletes that
//! would free its space. It therefore asks its leader for the size of the current rows. If they are smaller than its
//! own, the store deletes those, and the replica [asks for a snapshot](super::stalled). That costs no promise, and no
//! data that the others lack.

use alloc::collections::BTreeMap;
use core::mem;
use core::time::Duration;

use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::PeerMessage;
use kv_types::wire::repair::{RepairMessage, ShardSize};

use crate::node::Output;
use crate::node::shared::Core;

/// The time for which a log must stand still. Meanwhile a compaction may make room by itself.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Eviction {
    /// The end of each log at the last check, if the disk was full then.
    ends: BTreeMap<ShardId, LogIndex>,
    check_at: Instant,
}

impl Eviction {
    /// Asks about the shards whose logs have stood still.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) {
        if !core.disk.is_full {
            return self.ends.clear();
        }
        if core.now < self.check_at {
            return;
        }
        self.check_at = core.now + PATIENCE;
        let before: BTreeMap<ShardId, LogIndex> = mem::take(&mut self.ends);
        for (shard, replica) in core.replicas.iter() {
            let end: LogIndex = replica.group.last().index;
            self.ends.insert(*shard, end);
            if let Some(leader) = replica.group.leader().filter(|it| *it != core.config.id)
                && before.get(shard) == Some(&end)
                && core.can_repair(leader) == Some(true)
            {
                core.outbox
                    .send(leader, PeerMessage::Repair(RepairMessage::AskSize(*shard).into()));
            }
        }
    }

    /// The leader has answered.
    pub(crate) fn on_size(&self, core: &mut Core, leader: NodeId, size: ShardSize) {
        let Some(replica) = core.replicas.get(&size.shard) else { return };
        let end: LogIndex = replica.group.last().index;
        let is_stuck: bool = self.ends.get(&size.shard) == Some(&end) && end < size.applied;
        if core.disk.is_full
            && is_stuck
            && replica.group.leader() == Some(leader)
            && core.has_quorum_elsewhere(size.shard, leader)
        {
            core.outbox.push(Output::Store(StorageRequest::EvictIfLarger(size)));
        }
    }
}
