//! The nodes that hold eventual keyspaces.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::{NodeId, ShardId};

/// The hosts of eventual keyspaces. It is part of the catalog, and empty until there is such a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// A number that grows with each change of the hosts or of an eventual keyspace.
    pub epoch: u64,
    /// The number of shards.
    pub shard_count: u32,
    /// The members that can be homes.
    pub active: Vec<NodeId>,
    /// The members that leave and may still have cells. The map keeps them for as long.
    pub leaving: Vec<NodeId>,
    /// The lowest id that had not been given when the ring began. Nodes below it know the first round.
    pub first_newcomer: NodeId,
}

impl Ring {
    /// All nodes that may have cells.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.active.iter().chain(&self.leaving).copied()
    }

    /// The active members in the order in which they hold a shard: its homes, then those that stand in.
    /// The order of two members depends on no third one (rendezvous hashing), so changes move little.
    pub fn preference(&self, shard: ShardId) -> Vec<NodeId> {
        let mut nodes = self.active.clone();
        nodes.sort_by_cached_key(|node| xxh3_64_with_seed(&node.0.to_le_bytes(), shard.0.into()));
        nodes
    }
}

/// The places of one keyspace, for a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The hosts.
    pub ring: Ring,
    /// The number of homes of each shard.
    pub replica_count: u32,
}
