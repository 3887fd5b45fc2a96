//! The effect of corrupt rows on requests.

use alloc::format;
use alloc::string::String;

use kv_types::id::{NodeId, ShardId};
use kv_types::machine::{LocalShardId, StoredKey};
use kv_types::op::Key;
use kv_types::wire::repair::{CorruptRange, RepairMessage};
use kv_types::wire::{Refusal, RefusalClass};

use super::Core;

impl Core {
    /// The refusal of a request that needs corrupt rows. A repair usually ends it within a second.
    pub(crate) fn corrupt(&self, range: &CorruptRange, class: RefusalClass) -> Refusal {
        let node: NodeId = self.config.id;
        // The bounds are keys of the cluster, which not every user may know.
        let has_no_users: bool = self.summary(ShardId::META).is_some_and(|it| it.access.is_none());
        let text: String = if has_no_users {
            format!("{node} has corrupt data that no replica has repaired yet: {range}")
        } else {
            let CorruptRange { damage, .. } = range;
            format!(
                "{node} has corrupt data that no replica has repaired yet: {damage}; 'kv doctor' names the keys"
            )
        };
        Refusal::Other { code: Refusal::CORRUPT, class, text }
    }

    /// Refuses a write to a key that may be corrupt, because its entry would stall the whole shard.
    pub(crate) fn check_intact(&self, shard: ShardId, key: &Key) -> Result<(), Refusal> {
        for range in self.corruption.ranges.iter().filter(|range| range.rows.shard == shard) {
            let stored = StoredKey::prefix(LocalShardId(0), key);
            let leads: bool = self.replicas.get(&shard).is_some_and(|it| it.is_leader());
            if leads && range.rows.may_have_key(&stored[size_of::<u32>()..]) {
                return Err(self.corrupt(range, RefusalClass::AgainHere));
            }
        }
        Ok(())
    }

    /// Refuses all requests for a stalled shard. An earlier attempt may be among the entries that wait.
    pub(super) fn check_not_stalled(&self, shard: ShardId) -> Result<(), Refusal> {
        if !self.corruption.stalled.contains(&shard) {
            return Ok(());
        }
        let range = self.corruption.ranges.iter().find(|range| range.rows.shard == shard);
        Err(range.map_or(Refusal::Overloaded, |range| self.corrupt(range, RefusalClass::Unknown)))
    }

    /// Returns whether a stalled replica holds so many entries in memory that it should take no more.
    pub(crate) fn is_stalled_for_long(&self, shard: ShardId) -> bool {
        self.corruption.stalled.contains(&shard)
            && self.replicas.get(&shard).is_some_and(|replica| {
                replica.group.log_bytes() > 2 * self.config.pending_bytes_max
            })
    }

    /// Returns whether a peer knows the messages of a repair; none until gossip tells.
    pub(crate) fn can_repair(&self, peer: NodeId) -> Option<bool> {
        let protocol = self.gossip.as_ref()?.gossip.member(self.now, peer)?.release.protocol;
        (protocol > 0).then(|| protocol >= RepairMessage::PROTOCOL.into())
    }
}
