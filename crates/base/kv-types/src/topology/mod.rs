//! Cluster membership, shard placement, and the state that nodes exchange about them.

pub mod availability;
pub mod cluster;
pub mod cluster_time;
pub mod gossip;
pub mod group;
pub mod oracle;
pub mod plan;
pub mod ring;
pub mod runs;
pub mod zones;
