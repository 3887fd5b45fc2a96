//! When a node may say that a key does not exist.
//!
//! Having no value proves nothing on a node that was never meant to store the key, or on a new replica whose
//! predecessors are down. A client that takes such an answer for "not found" might overwrite the key.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Eventual;
use crate::eventual::{Placement, Progress, Ring};
use crate::id::{KeyspaceId, NodeId, ShardId};
use crate::keyspace::{Catalog, Setting};
use crate::node::shared::Core;
use crate::op::Key;
use crate::ring::shard_of;

/// The changes since all replicas last had their keys.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The earlier placements of each keyspace.
    former: BTreeMap<KeyspaceId, Vec<Placement>>,
    /// The hosts that were removed before they had handed their keys over.
    given_up: BTreeSet<NodeId>,
}

/// The placements that may have come before a ring, for a process that has not seen them.
///
/// Ids only grow, so the hosts below a newcomer were once the ring. If too few of them are left, the others have handed
/// their keys over to newer nodes.
fn possible_placements(ring: &Ring, replica_count: u32) -> impl Iterator<Item = Placement> {
    let newcomers = ring.hosts().filter(|node| *node >= ring.first_newcomer);
    newcomers.chain([NodeId(u64::MAX)]).filter_map(move |newcomer| {
        let active: Vec<NodeId> = ring.hosts().filter(|node| *node < newcomer).collect();
        let is_enough = active.len() >= replica_count as usize;
        is_enough.then(|| Placement { ring: Ring { active, ..Ring::default() }, replica_count })
    })
}

impl Eventual {
    /// Remembers where keys were under the catalog `before`, until they have moved. `peers` must still be its hosts.
    pub(super) fn track_moves(&mut self, core: &Core, before: &Catalog) {
        let (catalog, Progress { round, dirty, .. }) = (&self.stored.catalog, self.stored.progress);
        // A new ring makes the next round dirty, so all hosts have compared their keys since. This survives a restart.
        if dirty < round {
            self.moves = Moves::default();
            return;
        }
        if catalog.ring.epoch == before.ring.epoch {
            return;
        }
        for (node, peer) in self.peers.iter() {
            let is_emptied = peer.news.is_some_and(|news| news.beacon.is_emptied);
            let is_gone = catalog.ring.hosts().all(|host| host != *node);
            if is_gone && !is_emptied && !peer.is_reachable(core.now) {
                self.moves.given_up.insert(*node);
            }
        }
        for keyspace in catalog.eventual() {
            let count = keyspace.count(Setting::Replicas);
            let former = self.moves.former.entry(keyspace.id).or_default();
            if before.ring.epoch == 0 {
                former.extend(possible_placements(&catalog.ring, count));
            } else if let Some(old) = before.get(keyspace.id) {
                let replica_count = old.count(Setting::Replicas);
                if catalog.ring.active != before.ring.active || replica_count != count {
                    former.push(Placement { ring: before.ring.clone(), replica_count });
                }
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
        let Some(former) = self.moves.former.get(&keyspace) else { return false };
        let is_home = self.stored.catalog.homes(keyspace, shard).contains(&core.config.id);
        let is_missing = |node: &NodeId| {
            let Some(peer) = self.peers.get(node).filter(|_| !heard.contains(node)) else {
                return false;
            };
            // A pass brings a node only the shards of which it is a replica.
            !self.is_filled_by(core, peer) || !(is_home || peer.is_reachable(core.now))
        };
        former.iter().any(|Placement { ring, replica_count }| {
            let mut replicas: Vec<NodeId> = ring.preference(shard);
            replicas.truncate(*replica_count as usize);
            replicas.retain(|node| !self.moves.given_up.contains(node));
            // If the operator has given up all of them, the keys are lost, and there is nothing to wait for.
            !replicas.is_empty() && replicas.iter().all(is_missing)
        })
    }

    /// This node, and the hosts that it reaches.
    pub(super) fn reachable_hosts(&self, core: &Core) -> Vec<NodeId> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.is_reachable(core.now));
        peers.map(|(node, _)| *node).chain([core.config.id]).collect()
    }
}
