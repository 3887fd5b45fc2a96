//! The effect of corrupt rows on requests.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use kv_types::id::{NodeId, ShardId};
use kv_types::keyspace::Catalog;
use kv_types::op::Key;
use kv_types::wire::repair::{CorruptRange, RepairMessage};
use kv_types::wire::{Refusal, RefusalClass};

use super::Core;

impl Core {
    /// The refusal of a request that needs corrupt rows. A repair usually ends it within a second.
    pub(crate) fn corrupt(&self, range: &CorruptRange, class: RefusalClass) -> Refusal {
        self.refuse_for("has corrupt data that no replica has repaired yet", range, class)
    }

    /// The refusal of a request that needs rows that are lost for good.
    pub(crate) fn lost(&self, range: &CorruptRange) -> Refusal {
        self.refuse_for("has lost keys to corruption", range, RefusalClass::Final)
    }

    fn refuse_for(&self, what: &str, range: &CorruptRange, class: RefusalClass) -> Refusal {
        let node: NodeId = self.config.id;
        // The bounds are keys of the cluster, which not every user may know.
        let has_no_users: bool = self.summary(ShardId::META).is_some_and(|it| it.access.is_none());
        let text: String = if has_no_users {
            format!("{node} {what}: {}", self.describe(range))
        } else {
            format!("{node} {what}: {}; 'kv doctor' names the keys", range.damage)
        };
        Refusal::Other { code: Refusal::CORRUPT, class, text }
    }

    /// A corrupt range in words.
    pub(crate) fn describe(&self, range: &CorruptRange) -> String {
        range.describe(&self.catalog())
    }

    /// The newest catalog that a replica has applied, for the names of keyspaces.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        let summaries = self.replicas.values().filter_map(|replica| replica.summary.as_ref());
        summaries.map(|it| &it.catalog).max_by_key(|it| it.version).cloned().unwrap_or_default()
    }

    /// Refuses a write to a key that may be corrupt, because its entry would stall the whole shard.
    pub(crate) fn check_intact(&self, shard: ShardId, key: &Key) -> Result<(), Refusal> {
        let is_hit = |range: &&CorruptRange| range.rows.shard == shard && range.rows.contains(key);
        let leads = || self.replicas.get(&shard).is_some_and(|it| it.is_leader());
        match self.corruption.ranges.iter().find(is_hit) {
            Some(range) if leads() => {
                self.refused_ranges.borrow_mut().insert(range.rows.clone());
                Err(self.corrupt(range, RefusalClass::AgainHere))
            }
            Some(_) | None => Ok(()),
        }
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
