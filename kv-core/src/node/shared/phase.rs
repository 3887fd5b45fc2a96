//! The phases in the life of a node.

use kv_types::cluster::ClusterRecord;
use kv_types::id::{Incarnation, NodeId};
use kv_types::level::FormatLevel;
use kv_types::storage::StorageDamage;
use kv_types::time::Instant;

use crate::tables::SortedMap;

/// A node that belongs to no cluster yet.
///
/// - It sends and accepts only messages about formation.
#[derive(Debug)]
pub(crate) struct Formation {
    /// The nodes that reported that they belong to no cluster, each with the highest level at which it would start.
    pub(crate) empty: SortedMap<NodeId, (Incarnation, FormatLevel)>,
    /// The record of the cluster, while it is being made durable.
    pub(crate) storing: Option<ClusterRecord>,
    /// The time at which to ask the others again.
    pub(crate) query_at: Instant,
}

impl Formation {
    pub(crate) fn new(now: Instant) -> Self {
        Self { empty: SortedMap::new(), storing: None, query_at: now }
    }
}

#[derive(Debug)]
pub(crate) enum Phase {
    /// The node belongs to no cluster yet.
    Forming(Formation),
    /// The node is a member.
    Running,
    /// The node has the id of a member but not its data, or was not part of the cluster when it was
    /// formed.
    Wiped,
    /// The node was removed from the cluster.
    Removed,
    /// The node's stored data are damaged, and must be set aside.
    Suspect(StorageDamage),
}
