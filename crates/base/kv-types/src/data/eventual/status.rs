//! The distance between the replicas of a keyspace, from the sums that its hosts keep.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use serde::Serialize;

use super::message::Holdings;
use super::tree::{BUCKET_BITS, Span, Sum};
use crate::id::{KeyspaceId, NodeId, ShardId};
use crate::keyspace::Catalog;

/// The state of one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HostStatus {
    /// True if it has answered. Otherwise only `hints` is known.
    pub answers: bool,
    /// The keys of which it is a home, with deleted ones whose tombstones are still needed.
    pub keys: u64,
    /// The keys that it holds for other nodes.
    pub strays: u64,
    /// The writes that others remember to hand over to it.
    pub hints: u64,
}

/// The convergence status of an eventual keyspace. Writes that are still being replicated count as differences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct KeyspaceStatus {
    /// The status of each node that hosts the keyspace.
    pub nodes: BTreeMap<NodeId, HostStatus>,
    /// The number of ranges compared.
    pub ranges: u64,
    /// The number of ranges in which the responding replicas differ.
    pub differing_ranges: u64,
    /// A lower bound on the number of keys that differ.
    pub differing_keys: u64,
}

impl KeyspaceStatus {
    /// Computes the status from the responses of the nodes.
    pub fn new(catalog: &Catalog, id: KeyspaceId, answers: &BTreeMap<NodeId, Holdings>) -> Self {
        let host = |node: NodeId| HostStatus {
            answers: answers.contains_key(&node),
            hints: answers.values().filter_map(|it| it.hints.get(&node)).sum(),
            ..HostStatus::default()
        };
        let nodes = catalog.ring.hosts().map(|node| (node, host(node))).collect();
        let mut status = Self { nodes, ranges: 1 << BUCKET_BITS, ..Self::default() };
        for shard in (1..=catalog.ring.shard_count).map(ShardId) {
            let homes: Vec<NodeId> = catalog.homes(id, shard);
            for bucket in
                Span::of_shard(id, shard, catalog.ring.shard_count).buckets().into_iter().flatten()
            {
                status.add(
                    &homes,
                    answers.iter().map(|(node, it)| {
                        (*node, it.buckets.get(&bucket).copied().unwrap_or_default())
                    }),
                );
            }
        }
        status
    }

    fn add(&mut self, homes: &[NodeId], sums: impl Iterator<Item = (NodeId, Sum)>) {
        let mut at_home: BTreeSet<Sum> = BTreeSet::new();
        for (node, sum) in sums {
            let (host, is_home) = (self.nodes.entry(node).or_default(), homes.contains(&node));
            *if is_home { &mut host.keys } else { &mut host.strays } += sum.count;
            at_home.extend(is_home.then_some(sum));
        }
        if let (Some(least), Some(most)) = (at_home.pop_first(), at_home.pop_last()) {
            self.differing_ranges += 1;
            self.differing_keys += (most.count - least.count).max(1);
        }
    }

    /// Returns whether all nodes responded, all replicas agree, and no node holds keys on behalf of another.
    pub fn is_converged(&self) -> bool {
        self.differing_ranges == 0
            && self.nodes.values().all(|host| host.answers && host.strays == 0)
    }
}
