//! The configuration of a node.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::cluster::{SAFE_REPLICA_COUNT, SHARD_COUNT_MAX};
use kv_types::id::{Address, NodeId};
use kv_types::level::FormatLevel;

use crate::gossip::{GossipConfig, GossipConfigError};
use crate::raft::{LeaseConfig, Limits, Timings};

/// The default of [`NodeConfig::leader_pause`].
pub const LEADER_PAUSE: Duration = Duration::from_secs(10);

/// The configuration of a node. `cluster_name`, `peers`, `shard_count` and `replica_count` must be
/// equal on all nodes when the cluster is formed. After that the values of the formed cluster hold,
/// and nodes find each other by the map and by gossip.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The id of this node, which must be one of `peers`.
    pub id: NodeId,
    /// The name of the cluster.
    pub cluster_name: String,
    /// Nodes of the cluster with their addresses, this one included: all of them until the cluster
    /// is formed, any of them afterwards.
    pub peers: Vec<(NodeId, Address)>,
    /// The number of user shards: a power of two from 1 to 1,024. Default 16.
    pub shard_count: u32,
    /// The number of replicas of each shard: odd, and at most the number of peers. None stands for
    /// the [default](Self::effective_replica_count).
    pub replica_count: Option<u32>,
    /// True if the node would form a cluster by itself from an empty directory, so that its cluster must not grow.
    /// Default false.
    pub is_lone_founder: bool,
    /// The timers of elections and heartbeats.
    pub timings: Timings,
    /// Reads by lease; without them every read waits for a confirmation. Default none. Must be
    /// equal on all nodes: a node without leases may help to depose a leader that relies on one.
    pub lease: Option<LeaseConfig>,
    /// Limits on the memory of each replica.
    pub limits: Limits,
    /// Bytes of each replica's log that are kept for members that are behind, beyond the entries
    /// that the node needs itself; they are in memory, too. A member that lacks more gets a
    /// snapshot. Default 8 MiB.
    pub slack_bytes: usize,
    /// The same limit for all replicas of the node together, which share it by need. A leader keeps up to
    /// eight times as much for members that are catching up. Default 256 MiB.
    pub node_slack_bytes: usize,
    /// The age up to which earlier versions can be read, counted from the newest write of a shard.
    /// Older versions are dropped. Default 10 minutes.
    pub retention: Duration,
    /// The longest outage that cluster time skips by itself; zero for none. A longer one looks the same as clocks that
    /// are all wrong, and keys that expire do not come back. Default 7 days.
    pub time_step_max: Duration,
    /// The settings of gossip and failure detection.
    pub gossip: GossipConfig,
    /// The highest level that the node knows: that of the program, except in simulations of an
    /// earlier one.
    pub newest: FormatLevel,
    /// True to raise the cluster as soon as all members know a higher level, while this node leads
    /// the meta group.
    pub auto_upgrade: bool,
    /// The highest level for a cluster that this node forms. The cluster starts at the lowest of all its founders.
    pub first_level: FormatLevel,
    /// The time from which a request goes into the log of slow ones. Default 100 ms.
    pub slow_after: Duration,
    /// True to record spans for the traces of callers. The driver must then drain them. Default false.
    pub traces: bool,
    /// The least time between two comparisons of eventual keyspaces with one node, and of a round. With
    /// less than a second, an increment that a client repeats for long may count twice.
    pub compare_pause: Duration,
    /// Bytes of writes that the node has accepted as leader and not applied yet; further ones are refused.
    /// As follower it takes no entries while its store is twice as much behind. Default 64 MiB.
    pub pending_bytes_max: usize,
    /// The longest time for which nodes beyond a majority wait for entries, or are left out of the rounds of
    /// reads. With zero all get everything at once. Default 8 ms.
    pub spare_pause: Duration,
    /// The age from which a leadership moves to its place, so that elections settle first. A node that has failed must
    /// have been back for twice as long, doubled with each further failure. Default 10 s.
    pub leader_pause: Duration,
}

impl NodeConfig {
    /// Creates a configuration with defaults for all other settings.
    pub fn new(id: NodeId, cluster_name: &str, peers: Vec<(NodeId, Address)>) -> Self {
        Self {
            id,
            cluster_name: cluster_name.into(),
            peers,
            shard_count: 16,
            replica_count: None,
            is_lone_founder: false,
            timings: Timings::default(),
            lease: None,
            limits: Limits::default(),
            slack_bytes: 8 * 1024 * 1024,
            node_slack_bytes: 256 * 1024 * 1024,
            retention: Duration::from_secs(600),
            time_step_max: Duration::from_hours(7 * 24),
            gossip: GossipConfig::default(),
            newest: FormatLevel::NEWEST,
            auto_upgrade: false,
            first_level: FormatLevel::NEWEST,
            slow_after: Duration::from_millis(100),
            traces: false,
            pending_bytes_max: 64 << 20,
            spare_pause: Duration::from_millis(8),
            compare_pause: Duration::from_secs(2),
            leader_pause: LEADER_PAUSE,
        }
    }

    /// The replication factor of a cluster that is formed at a level: the configured one, or the largest odd number up
    /// to the number of peers and 7. Two peers get three, so that each has all data until a third one joins.
    pub fn effective_replica_count(&self, level: FormatLevel) -> u32 {
        self.replica_count.unwrap_or_else(|| match self.peers.len().min(7) as u32 {
            2 if level >= FormatLevel::SPARE_REPLICAS => SAFE_REPLICA_COUNT,
            most if most.is_multiple_of(2) => most.saturating_sub(1),
            most => most,
        })
    }

    /// Checks the configuration.
    ///
    /// # Errors
    /// All mistakes at once. *Nothing was changed.*
    pub fn validate(&self) -> Result<(), ConfigErrors> {
        let mut errors = Vec::new();
        let mut ids: Vec<_> = self.peers.iter().map(|(id, _)| *id).collect();
        ids.sort_unstable();
        if !ids.contains(&self.id) {
            errors.push(ConfigError::SelfMissing { id: self.id });
        }
        for pair in ids.windows(2) {
            if pair[0] == pair[1] {
                errors.push(ConfigError::DuplicatePeer { id: pair[0] });
            }
        }
        if ids.contains(&NodeId(0)) {
            errors.push(ConfigError::ZeroId);
        }
        if !self.shard_count.is_power_of_two() || self.shard_count > SHARD_COUNT_MAX {
            errors.push(ConfigError::ShardCount { shard_count: self.shard_count });
        }
        let replica_count = self.effective_replica_count(FormatLevel::OLDEST);
        let peer_count = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        if replica_count.is_multiple_of(2) || replica_count > peer_count {
            errors.push(ConfigError::ReplicaCount { replica_count, peer_count });
        }
        let Timings { heartbeat, election_min, election_max } = self.timings;
        if heartbeat.is_zero()
            || heartbeat * 3 > election_min
            || election_min + heartbeat > election_max
        {
            errors.push(ConfigError::Timings { timings: self.timings });
        }
        if let Some(LeaseConfig { drift_max_ppm }) = self.lease
            && drift_max_ppm > LeaseConfig::DRIFT_MAX_PPM
        {
            errors.push(ConfigError::Lease { drift_max_ppm });
        }
        let gossip = self.gossip.validate().err().map(|errors| errors.0);
        errors.extend(gossip.into_iter().flatten().map(ConfigError::Gossip));
        if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
    }
}

/// One mistake in a configuration. *Nothing was changed.*
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The node's own id is not among the peers.
    #[error("the peer list must include this node ({id})")]
    SelfMissing {
        /// The node.
        id: NodeId,
    },
    /// A peer is listed twice.
    #[error("{id} is listed twice in the peer list")]
    DuplicatePeer {
        /// The peer.
        id: NodeId,
    },
    /// Node ids start at 1.
    #[error("node ids start at 1; 0 is not valid")]
    ZeroId,
    /// The number of shards is no power of two, or out of range.
    #[error("the shard count must be a power of two from 1 to 1024, not {shard_count}")]
    ShardCount {
        /// The count.
        shard_count: u32,
    },
    /// The number of replicas is even, or exceeds the number of nodes.
    #[error(
        "the replication factor must be odd and at most the number of nodes ({peer_count}), not {replica_count}"
    )]
    ReplicaCount {
        /// The count.
        replica_count: u32,
        /// The number of nodes.
        peer_count: u32,
    },
    /// No lease could last with such clocks.
    #[error(
        "lease reads require a clock drift of at most 500000 parts per million, not {drift_max_ppm}"
    )]
    Lease {
        /// The drift.
        drift_max_ppm: u32,
    },
    /// The data directory belongs to another node or cluster.
    #[error(
        "the data directory belongs to {node} of cluster {cluster_name:?}; check --id, --cluster and --data-dir"
    )]
    OtherDirectory {
        /// The node to which it belongs.
        node: NodeId,
        /// The cluster to which it belongs.
        cluster_name: String,
    },
    /// A new cluster was to start at a level at which this program does not run.
    #[error(
        "a new cluster cannot start at format version {}; remove --level, or set it to at least {}",
        level.0,
        FormatLevel::OLDEST.0
    )]
    OldLevel {
        /// The level.
        level: FormatLevel,
    },
    /// A setting of gossip is out of range.
    #[error("{0}")]
    Gossip(GossipConfigError),
    /// The timers cannot work together.
    #[error(
        "timers need heartbeat > 0, election_min >= 3 heartbeats, election_max >= election_min + heartbeat: {timings:?}"
    )]
    Timings {
        /// The timers.
        timings: Timings,
    },
}

/// All mistakes of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl core::fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { "; " };
            write!(f, "{separator}{error}")?;
        }
        Ok(())
    }
}

impl core::error::Error for ConfigErrors {}
