//! The state of a node as it describes itself.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::gossip::{MemberState, Release};
use crate::group::{Configuration, Role};
use crate::id::{Address, ClusterId, Incarnation, LogId, LogIndex, NodeId, ShardId, Term};
use crate::storage::{LogCounters, StorageDamage};

/// The status that a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The ID of the node.
    pub node: NodeId,
    /// The incarnation of the node, which identifies its data directory.
    pub incarnation: Incarnation,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The ID of the cluster, or `None` before the cluster is bootstrapped.
    pub cluster: Option<ClusterId>,
    /// Any corruption of the stored data, until it is fully repaired. `shards` is empty until the repair begins.
    pub damage: Option<Box<StorageDamage>>,
    /// Whether the disk is so full that the node accepts only writes that free space.
    pub is_full: bool,
    /// The replicas of the node, by shard.
    pub shards: Vec<ShardStatus>,
    /// This node's view of the other members, ordered by ID.
    pub peers: Vec<PeerStatus>,
    /// Counters of the log since the process started.
    pub log: Box<LogCounters>,
    /// The number of frames dropped since the process started.
    pub ignored_frame_count: u64,
    /// The bytes of writes and transaction steps that are waiting for locks, for timestamps or to be applied.
    pub pending_bytes: u64,
}

impl Status {
    /// Returns whether the node has a replica of the shard that knows its leader. A reachable node may still be
    /// partitioned from the leader, or may not have created the replica yet.
    pub fn knows_leader_of(&self, shard: ShardId) -> bool {
        self.shards.iter().any(|held| held.shard == shard && held.leader.is_some())
    }
}

/// The state of another member as this node believes it to be. It decides nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The member.
    pub node: NodeId,
    /// The address of the member.
    pub address: Address,
    /// The state of the member; none if this node has not heard of it since the process started.
    pub state: Option<MemberState>,
    /// Hundredths of phi, which measures how surprising the member's silence is.
    pub phi_hundredths: u32,
    /// The versions of the member's protocol and software.
    pub release: Release,
    /// The newest version of the map that the member is known to have.
    pub map_version: LogIndex,
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// The replica's role.
    pub role: Role,
    /// The term of the replica.
    pub term: Term,
    /// The leader as far as the replica knows.
    pub leader: Option<NodeId>,
    /// The members of the shard as far as the replica knows.
    pub configuration: Configuration,
    /// The last entry.
    pub last: LogId,
    /// The index up to which entries are known to be committed.
    pub commit_index: LogIndex,
    /// The index up to which entries are applied.
    pub applied_index: LogIndex,
    /// True if the replica has lost its data and is being repaired.
    pub is_suspect: bool,
}
