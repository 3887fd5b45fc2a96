//! When a node may say that a key does not exist.
//!
//! Having no value proves nothing on a node that was never meant to store the key, or on a new replica whose
//! predecessors are down. A client that takes such an answer for "not found" might overwrite the key.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use kv_types::eventual::{Placement, Progress, Ring};
use kv_types::id::{KeyspaceId, NodeId, ShardId};
use kv_types::keyspace::{Catalog, Keyspace, Setting};
use kv_types::machine::LocalSummary;
use kv_types::op::Key;
use kv_types::ring::shard_of;

use super::Eventual;
use crate::node::shared::Core;

/// The changes since all replicas last had their keys.
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The earlier placements of each keyspace.
    former: BTreeMap<KeyspaceId, Vec<Placement>>,
    /// Those that may have come before this process, and the shortfall from which they follow.
    inferred: BTreeMap<KeyspaceId, Vec<Placement>>,
    inferred_shortfall: u32,
    /// The hosts that were removed before they had handed their keys over.
    given_up: BTreeSet<NodeId>,
    /// The replicas that each keyspace has gained, unless they are part of the shortfall.
    gained: BTreeMap<KeyspaceId, u32>,
    /// This node's own count for [`Progress::shortfall`]. The shared one may already include a change that it has yet
    /// to see.
    shortfall: u32,
}

impl Moves {
    pub(super) fn former(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &Placement> {
        self.former.get(&keyspace).into_iter().chain(self.inferred.get(&keyspace)).flatten()
    }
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
    /// Remembers where keys were in the state `before`, until they have moved. `peers` must still be its hosts.
    pub(super) fn track_moves(&mut self, core: &Core, before: &LocalSummary) {
        let Progress { round, dirty, .. } = self.stored.progress;
        if dirty < round {
            // A new ring makes the next round dirty, so all hosts have compared their keys since.
            self.moves = Moves::default();
        } else if before.progress.round == 0 {
            let shortfall: u32 = self.stored.progress.shortfall();
            self.moves = Moves { shortfall, ..Moves::default() };
            self.infer_moves();
        } else if before.catalog.ring.epoch != self.epoch() {
            let lost_count = self.note_given_up(core);
            self.announce_shortfall(lost_count);
            self.note_placements(&before.catalog);
        }
        // Hints can keep the rounds dirty for long, and a process that started now would assume less.
        if self.stored.progress.shortfall() < self.moves.inferred_shortfall {
            self.infer_moves();
        }
    }

    /// Assumes the worst about the time before this process began to serve.
    fn infer_moves(&mut self) {
        let (catalog, shortfall) = (&self.stored.catalog, self.stored.progress.shortfall());
        let placements = |keyspace: &Keyspace| {
            let copies = keyspace.count(Setting::Replicas).saturating_sub(shortfall).max(1);
            (keyspace.id, possible_placements(&catalog.ring, copies).collect())
        };
        self.moves.inferred = catalog.eventual().map(placements).collect();
        self.moves.inferred_shortfall = shortfall;
    }

    /// Returns how many hosts have left the ring without handing their keys over.
    fn note_given_up(&mut self, core: &Core) -> u32 {
        let mut count = 0;
        for (node, peer) in self.peers.iter() {
            let is_gone = self.stored.catalog.ring.hosts().all(|host| host != *node);
            // The last beacon of a reachable host may still be on its way.
            let has_handed_over =
                peer.news.is_some_and(|news| news.beacon.is_emptied || peer.is_reachable(core.now));
            if is_gone && !has_handed_over {
                self.moves.given_up.insert(*node);
                count += 1;
            }
        }
        count
    }

    fn note_placements(&mut self, before: &Catalog) {
        let catalog = &self.stored.catalog;
        for keyspace in catalog.eventual() {
            let Some(old) = before.get(keyspace.id) else { continue };
            let [count, replica_count] = [keyspace, old].map(|it| it.count(Setting::Replicas));
            if catalog.ring.active != before.ring.active || replica_count != count {
                let placement = Placement { ring: before.ring.clone(), replica_count };
                self.moves.former.entry(keyspace.id).or_default().push(placement);
            }
            if count > replica_count {
                *self.moves.gained.entry(keyspace.id).or_default() += count - replica_count;
            }
        }
    }

    /// Counts new replicas as missing copies once they wait for a host that is down. The number applies to all
    /// keyspaces, so it must not grow without need.
    pub(super) fn watch_new_replicas(&mut self, core: &Core) {
        if self.moves.gained.is_empty() {
            return;
        }
        let reachable = self.reachable_hosts(core);
        let shards = (1..=self.stored.catalog.ring.shard_count).map(ShardId);
        let waits = |keyspace: &KeyspaceId| {
            shards.clone().any(|shard| self.is_stranded(core, (*keyspace, shard), &reachable))
        };
        if let Some(keyspace) = self.moves.gained.keys().copied().find(waits) {
            let count = self.moves.gained.remove(&keyspace).unwrap_or(0);
            self.announce_shortfall(count);
        }
    }

    /// Tells later processes that keys may lack further copies, which the ring alone does not show.
    fn announce_shortfall(&mut self, further: u32) {
        let counts = self.stored.catalog.eventual().map(|it| it.count(Setting::Replicas));
        let Some(most) = counts.max().filter(|_| further > 0) else { return };
        self.moves.shortfall = self.moves.shortfall.saturating_add(further).min(most - 1);
        self.learn_progress(self.progress.with_shortfall(self.moves.shortfall));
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
        let mut former = self.moves.former(keyspace).peekable();
        if former.peek().is_none() {
            return false;
        }
        let is_home = self.stored.catalog.homes(keyspace, shard).contains(&core.config.id);
        let is_missing = |node: &NodeId| {
            let Some(peer) = self.peers.get(node).filter(|_| !heard.contains(node)) else {
                return false;
            };
            // A pass brings a node only the shards of which it is a replica.
            !self.is_filled_by(core, peer) || !(is_home || peer.is_reachable(core.now))
        };
        former.any(|Placement { ring, replica_count }| {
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
