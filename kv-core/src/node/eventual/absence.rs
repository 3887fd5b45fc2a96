//! When a node may say that a key does not exist.
//!
//! Having no value proves nothing on a node that was never meant to store the key, or on a new replica whose
//! predecessors are down. A client that takes such an answer for "not found" might overwrite the key.

use alloc::vec::Vec;

use super::Eventual;
use crate::eventual::{Progress, Ring};
use crate::id::{KeyspaceId, NodeId, ShardId};
use crate::keyspace::{Catalog, Keyspace, Setting};
use crate::node::shared::Core;
use crate::op::Key;
use crate::ring::shard_of;

fn replica_count(keyspace: &Keyspace) -> usize {
    keyspace.count(Setting::Replicas) as usize
}

impl Eventual {
    /// Notes the keyspaces that have new replicas since the catalog `before`, until those have all their keys.
    pub(super) fn track_moves(&mut self, before: &Catalog) {
        let (catalog, Progress { round, dirty, .. }) = (&self.stored.catalog, self.stored.progress);
        // A new ring makes the next round dirty, so all hosts have compared their keys since. This survives a restart.
        if dirty < round {
            return self.moving.clear();
        }
        if catalog.ring.epoch == before.ring.epoch {
            return;
        }
        for keyspace in catalog.eventual() {
            let count = replica_count(keyspace);
            let former_count = before.get(keyspace.id).map_or(count, replica_count);
            if catalog.ring.active != before.ring.active || former_count < count {
                let least = self.moving.entry(keyspace.id).or_insert(count);
                *least = former_count.min(count).min(*least);
            }
        }
    }

    /// Returns whether a key would have been found on the `heard` nodes if it existed.
    pub(super) fn can_rule_out(&self, core: &Core, key: &Key, heard: &[NodeId]) -> bool {
        planted!(StandInReportsMissingKey, return true);
        let catalog = &self.stored.catalog;
        let shard = shard_of(key, catalog.ring.shard_count);
        catalog.homes(key.keyspace, shard).iter().any(|home| heard.contains(home))
            && !self.is_stranded(core, (key.keyspace, shard), heard)
    }

    /// Returns whether the keys of a shard may exist only on former replicas that are not among the `heard` nodes.
    pub(super) fn is_stranded(
        &self,
        core: &Core,
        (keyspace, shard): (KeyspaceId, ShardId),
        heard: &[NodeId],
    ) -> bool {
        planted!(NewReplicaReportsMissingKey, return false);
        let Some(&count) = self.moving.get(&keyspace) else { return false };
        let (catalog, ring) = (&self.stored.catalog, &self.stored.catalog.ring);
        let is_home = catalog.homes(keyspace, shard).contains(&core.config.id);
        let is_missing = |node: &NodeId| {
            let Some(peer) = self.peers.get(node).filter(|_| !heard.contains(node)) else {
                return false;
            };
            // A pass brings a node only the shards of which it is a replica.
            !self.is_filled_by(core, peer) || !(is_home || peer.is_reachable(core.now))
        };
        // Ids only grow, and no node affects the order of two others. So the hosts below an id were once the ring, in
        // this order. If too few of them are left, the others have handed their keys over to newer nodes.
        let order = Ring { active: ring.hosts().collect(), ..Ring::default() }.preference(shard);
        let newcomers = ring.hosts().filter(|node| *node >= ring.first_newcomer);
        newcomers.chain([NodeId(u64::MAX)]).any(|newcomer| {
            let older = order.iter().copied().filter(|node| *node < newcomer);
            let replicas: Vec<NodeId> = older.take(count).collect();
            replicas.len() == count && replicas.iter().all(is_missing)
        })
    }

    /// This node, and the hosts that it reaches.
    pub(super) fn reachable_hosts(&self, core: &Core) -> Vec<NodeId> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.is_reachable(core.now));
        peers.map(|(node, _)| *node).chain([core.config.id]).collect()
    }
}
