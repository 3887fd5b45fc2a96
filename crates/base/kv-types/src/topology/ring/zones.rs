//! Placement by zones. It runs in apply, so its results are part of level 3.
//!
//! The bounded loads of the ring do not apply: the only node of a zone may have to hold every shard.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::walk::Ring;
use crate::id::{NodeId, ShardId};
use crate::tables::SortedMap;

/// The placement on `nodes`, each with its zone, that moves little of `current`.
///
/// - Each group has `min(replica_count, nodes)` distinct voters.
/// - No zone has two more of them than a zone with an unused node.
/// - Within a zone, the numbers of user shards per node differ by at most one.
/// - With the same nodes again, nothing changes.
pub fn rebalance_zones(
    current: &[(ShardId, Vec<NodeId>)],
    nodes: &BTreeMap<NodeId, &str>,
    replica_count: u32,
) -> Vec<(ShardId, Vec<NodeId>)> {
    let mut layout = Layout {
        zones: nodes,
        voters: SortedMap::new(),
        held: nodes.keys().map(|node| (*node, BTreeSet::new())).collect(),
    };
    for (shard, voters) in current {
        layout.set(*shard, voters.iter().copied().filter(|it| nodes.contains_key(it)).collect());
    }
    let ring = Ring::new(&nodes.keys().copied().collect());
    for (shard, _) in current {
        if *shard == ShardId::META {
            planted!(MetaIgnoresZones, continue);
        }
        layout.spread(*shard, ring.walk(*shard).collect(), replica_count as usize);
    }
    // Each move lowers the sum of the squared loads, so this ends.
    while layout.balance() {}
    layout.voters.into_iter().collect()
}

struct Layout<'a> {
    zones: &'a BTreeMap<NodeId, &'a str>,
    voters: SortedMap<ShardId, Vec<NodeId>>,
    /// The user shards of each node. The meta group is too small to count as load.
    held: SortedMap<NodeId, BTreeSet<ShardId>>,
}

impl Layout<'_> {
    fn set(&mut self, shard: ShardId, voters: Vec<NodeId>) {
        for node in self.voters.remove(&shard).unwrap_or_default() {
            self.held.entry(node).or_default().remove(&shard);
        }
        for node in voters.iter().filter(|_| shard != ShardId::META) {
            self.held.entry(*node).or_default().insert(shard);
        }
        self.voters.insert(shard, voters);
    }

    fn load(&self, node: NodeId) -> usize {
        self.held[&node].len()
    }

    /// The number of `voters` in the zone of `node`.
    fn neighbors(&self, node: NodeId, voters: &[NodeId]) -> usize {
        voters.iter().filter(|voter| self.zones[voter] == self.zones[&node]).count()
    }

    /// Picks the voters of a group one by one, each from a zone that has the fewest so far.
    fn spread(&mut self, shard: ShardId, walk: Vec<NodeId>, count: usize) {
        let (old, mut new): (&[NodeId], Vec<NodeId>) = (&self.voters[&shard], Vec::new());
        for _ in 0..count.min(walk.len()) {
            let unused = walk.iter().copied().filter(|node| !new.contains(node));
            let rank = |node: &NodeId| {
                (self.neighbors(*node, &new), !old.contains(node), self.load(*node))
            };
            new.extend(unused.min_by_key(rank));
        }
        new.sort_by_key(|node| old.iter().position(|it| it == node).unwrap_or(usize::MAX));
        self.set(shard, new);
    }

    /// Moves replicas off the most loaded nodes. Returns whether any has moved.
    fn balance(&mut self) -> bool {
        let mut givers: BTreeSet<NodeId> = self.zones.keys().copied().collect();
        let mut has_moved: bool = false;
        while let Some(from) = givers.iter().copied().min_by_key(|it| Reverse(self.load(*it))) {
            let Some((shard, to)) = self.move_from(from) else {
                givers.remove(&from);
                continue;
            };
            let others = self.voters[&shard].iter().copied().filter(|voter| *voter != from);
            self.set(shard, others.chain([to]).collect());
            has_moved = true;
        }
        has_moved
    }

    /// A move to a less loaded node that leaves its shard as evenly spread as before.
    fn move_from(&self, from: NodeId) -> Option<(ShardId, NodeId)> {
        let mut takers: Vec<NodeId> = self.zones.keys().copied().collect();
        takers.retain(|to| self.load(*to) + 2 <= self.load(from));
        takers.sort_by_cached_key(|to| self.load(*to));
        takers.into_iter().find_map(|to| {
            let keeps_spread = |shard: &&ShardId| {
                let voters: &[NodeId] = &self.voters[*shard];
                self.zones[&from] == self.zones[&to]
                    || self.neighbors(from, voters) > self.neighbors(to, voters)
            };
            Some((*self.held[&from].difference(&self.held[&to]).find(keeps_spread)?, to))
        })
    }
}
