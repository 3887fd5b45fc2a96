//! One node's account of its recent work.
//!
//! A report travels as JSON inside its frame. So a later release can add fields, which need a default.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::histogram::{Histogram, add_each};
use super::kinds::Ending;
use crate::cluster_time::TimeHealth;
use crate::id::{Address, NodeId, ShardId};
use crate::index::{Build, Index, SchemaView};
use crate::storage::Compaction;
use crate::zones::Zones;

/// The number of whole seconds that count as the present.
pub const RECENT_SECONDS: usize = 3;
/// The time without an answer after which a link counts as cut: longer than an election.
pub(super) const SILENCE_MICROS: u64 = 1_500_000;

/// A node's report of its recent activity, which complements its status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// The node's wall clock, as Unix time in milliseconds.
    pub unix_ms: Option<u64>,
    /// The time since the node started.
    pub uptime_seconds: u64,
    /// Information about the host, which the node's runtime supplies.
    pub host: Host,
    /// The activity in each of the last full seconds, newest first.
    pub history: Vec<Second>,
    /// The age of the oldest log write that is not yet durable, in microseconds.
    pub unsynced_micros: u64,
    /// The node's contact with each other member.
    pub peers: Vec<PeerContact>,
    /// The slow requests in progress, followed by the most recently completed ones, newest first.
    pub slow: Vec<SlowOperation>,
    /// The keys with the longest lock waits in the last few seconds.
    pub locks: Vec<HotLock>,
    /// The number of requests in progress.
    pub request_count: u64,
    /// The number of requests that are waiting for a lock.
    pub lock_waiter_count: u64,
    /// The number of prepared transactions on the shards that the node leads.
    pub in_doubt_count: u64,
    /// The number of hints: keys of eventual keyspaces that the node must deliver to replicas that missed them.
    pub hint_count: u64,
    /// The number of keys of eventual keyspaces that the node holds on behalf of other nodes.
    pub stray_count: u64,
    /// The age of the oldest prepared transaction, in microseconds.
    pub in_doubt_micros: u64,
    /// The shards that the node leads but does not serve, because their replicas have diverged.
    pub diverged: Vec<ShardId>,
    /// The keys that the node cannot read and that no replica has supplied yet, each with the corrupt file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub corrupt: Vec<String>,
    /// The ranges in which the node has lost keys for good, each with the file that was corrupt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// The last compaction that an operator has asked for.
    #[serde(skip_serializing_if = "is_default")]
    pub compaction: Option<Compaction>,
    /// The shards that the node cannot apply, because their next writes need such keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stalled: Vec<ShardId>,
    /// How often the node has found corruption in its LSM tree.
    #[serde(skip_serializing_if = "is_default")]
    pub corruption_count: u64,
    /// The members for which the node recently rejected a duplicate process, with that process's address.
    pub twins: Vec<(NodeId, Address)>,
    /// The state of the indexes. Only the meta leader reports it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexReport>,
    /// Whether the node allows everything without a login, although it has users, TLS or a port open to other machines.
    #[serde(skip_serializing_if = "is_default")]
    pub is_open: bool,
    /// The number of pending watch requests.
    #[serde(skip_serializing_if = "is_default")]
    pub watch_count: u64,
    /// The number of expired keys that the node's replicas have removed.
    #[serde(skip_serializing_if = "is_default")]
    pub expired_count: u64,
    /// The oldest prepared transaction that writes to a keyspace with a change feed.
    #[serde(skip_serializing_if = "is_default")]
    pub feed_holdup: Option<Holdup>,
    /// The shards in which the node is a voter, but too far behind to help commit new writes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub catching_up: Vec<ShardId>,
    /// How often the log that the node kept for a lagging replica exceeded its memory budget and was dropped.
    #[serde(skip_serializing_if = "is_default")]
    pub catch_up_restart_count: u64,
    /// Set while the node avoids leadership because it is slow, and for a while afterwards.
    #[serde(skip_serializing_if = "is_default")]
    pub demotion: Option<Demotion>,
    /// The zones known to the node, or `None` if the cluster has never had any.
    #[serde(skip_serializing_if = "is_default")]
    pub zones: Option<Zones>,
    /// The state of cluster time. Only the meta leader reports it.
    #[serde(skip_serializing_if = "is_default")]
    pub time: Option<TimeHealth>,
}

/// The leadership transfer of a node that responded much more slowly than a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Demotion {
    /// The shards that it led then, and no longer leads.
    pub shards: Vec<ShardId>,
    /// The time that it needed to reach a quorum.
    pub own_micros: u64,
    /// The faster peer.
    pub peer: NodeId,
    /// The time that the peer needed.
    pub peer_micros: u64,
    /// The time since then.
    pub age_micros: u64,
    /// True if the node is still slow.
    pub is_slow: bool,
}

/// A prepared transaction that the watches of its keys cannot pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Holdup {
    /// The transaction.
    pub txn: String,
    /// The shard on which it has prepared.
    pub shard: ShardId,
    /// The shard that decides it.
    pub anchor: ShardId,
    /// The time for which it has waited.
    pub micros: u64,
}

/// The state of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct IndexReport {
    /// The name.
    pub name: String,
    /// True if all shards have built it.
    pub is_built: bool,
    /// Its progress and size.
    pub build: Build,
}

impl IndexReport {
    /// One for each index.
    pub fn all(view: &SchemaView) -> Vec<Self> {
        let of = |index: &Index| Self {
            name: index.name.clone(),
            is_built: index.is_finished || view.is_built(index.id),
            build: view.build(index.id),
        };
        view.schema.indexes().map(of).collect()
    }
}

impl Report {
    /// The last whole seconds.
    pub(super) fn recent(&self) -> impl Iterator<Item = &Second> {
        self.history.iter().take(RECENT_SECONDS)
    }

    /// Removes all keys from the report, for users who may not read data.
    pub fn hide_keys(&mut self) {
        self.slow.iter_mut().for_each(|slow| slow.key = None);
        self.locks.iter_mut().for_each(|lock| lock.key = None);
    }
}

/// The program of a node and its use of the machine. Zero stands for unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Host {
    /// The version of the program.
    pub software: String,
    /// The size of the files in the data directory.
    pub data_bytes: u64,
    /// The size of the file system.
    pub disk_bytes: u64,
    /// The free space on it.
    pub free_bytes: u64,
    /// The free space below which the disk counts as full.
    pub reserve_bytes: u64,
    /// The resident memory of the process.
    pub memory_bytes: u64,
    /// The processor time of the process.
    pub cpu_micros: u64,
    /// The state of its ports.
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Ports,
    /// Members of other clusters with the same name that recently tried to connect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub foreign_peers: Vec<ForeignPeer>,
    /// The state of its scheduled backups; none if it has no schedule.
    #[serde(skip_serializing_if = "is_default")]
    pub backups: Option<BackupStatus>,
}

/// The state of scheduled backups on one node. Only the node that runs them knows more than the schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupStatus {
    /// The intended time between two restore points.
    pub interval_ms: u64,
    /// True if this node runs the backups.
    pub is_runner: bool,
    /// The time of the newest restore point, in milliseconds since 1970.
    pub newest_ms: Option<u64>,
    /// The number of keys that a running full backup has read.
    pub progress_keys: Option<u64>,
    /// The error of the last attempt, if it failed.
    pub error: Option<String>,
}

/// A member of another cluster with the same name, which expects one of its peers at this node's address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ForeignPeer {
    /// The id of its cluster, in hexadecimal.
    pub cluster: String,
    /// Its name in that cluster, such as `n2`.
    pub node: String,
    /// The IP address that it connected from.
    pub host: String,
}

impl ForeignPeer {
    /// What an operator should do about it.
    pub const ADVICE: &str = "If this node lost its data directory, it has started a second cluster: back up what was \
        written to it, then restart it with an empty directory and --join set to a member of the original cluster. If \
        the address was only reused, move or remove the old member in the other cluster.";
}

impl fmt::Display for ForeignPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {} at {}", self.node, self.cluster, self.host)
    }
}

/// The protection of a node's ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ports {
    /// The second since 1970 in which the first of its certificates expires; none without TLS.
    pub certificate_expires: Option<u64>,
    /// True if it believes any process that says in plain text that it is a node, although it has TLS or a port for
    /// other machines.
    pub has_plain_peers: bool,
    /// True if it has TLS, and takes clients without.
    pub has_plain_clients: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The requests that ended within one second, or the sum of several such.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Second {
    /// Their number by [`Operation`](super::Operation).
    pub operations: Vec<u64>,
    /// Their number by [`Ending`].
    pub endings: Vec<u64>,
    /// Their time by [`Stage`](super::Stage).
    pub stage_micros: Vec<u64>,
    /// Their whole times.
    pub latency: Histogram,
    /// The times of appends.
    pub syncs: Histogram,
    /// The number of leaderships that began.
    pub election_count: u64,
}

impl Second {
    pub(super) fn sum<'a>(seconds: impl Iterator<Item = &'a Self>) -> Self {
        let add = |sums: &mut Vec<u64>, more: &[u64]| {
            sums.resize(sums.len().max(more.len()), 0);
            add_each(sums, more);
        };
        let mut sum = Self::default();
        for second in seconds {
            add(&mut sum.operations, &second.operations);
            add(&mut sum.endings, &second.endings);
            add(&mut sum.stage_micros, &second.stage_micros);
            sum.latency.add(&second.latency);
            sum.syncs.add(&second.syncs);
            sum.election_count = sum.election_count.saturating_add(second.election_count);
        }
        sum
    }

    pub(super) fn ended(&self, ending: Ending) -> u64 {
        self.endings.get(ending as usize).copied().unwrap_or(0)
    }
}

/// The contact of a node with another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PeerContact {
    /// The member.
    pub node: NodeId,
    /// The time since its last frame; none if there was none.
    pub silent_micros: Option<u64>,
    /// The age of the oldest heartbeat that it has not answered.
    pub unanswered_micros: u64,
    /// The smoothed time of its answers; zero while the node sends it no heartbeats.
    pub round_trip_micros: u64,
}

impl PeerContact {
    /// Returns whether the member has stopped answering.
    pub fn is_cut(&self) -> bool {
        self.unanswered_micros >= SILENCE_MICROS
    }
}

/// A request that took long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlowOperation {
    /// The node.
    pub node: NodeId,
    /// The time of its end, or of the report while it waits, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The name of its [`Operation`](super::Operation).
    pub operation: String,
    /// The shard.
    pub shard: ShardId,
    /// The beginning of its key, with escapes.
    pub key: Option<String>,
    /// Its whole time.
    pub micros: u64,
    /// The stages in which it spent any time, by name.
    pub stage_micros: Vec<(String, u64)>,
    /// The cause of the longest stage, such as "the disk of n2".
    pub waited_for: String,
    /// The name of its [`Ending`]; none while it waits.
    pub result: Option<String>,
}

/// A key for whose lock requests have waited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HotLock {
    /// The shard.
    pub shard: ShardId,
    /// The beginning of the key, with escapes.
    pub key: Option<String>,
    /// The transaction that was in the way last.
    pub holder: Option<String>,
    /// The number of waits.
    pub wait_count: u64,
    /// The sum of their times.
    pub waited_micros: u64,
}

/// The form of a report in a frame.
pub(crate) mod as_json {
    use alloc::boxed::Box;
    use alloc::string::String;

    use serde::{Deserialize as _, Deserializer, Serializer, de, ser};

    use super::Report;

    /// Limit on the text: several times the largest report. Short JSON can stand for large values.
    const BYTES_MAX: usize = 512 * 1024;

    pub(crate) fn serialize<S: Serializer>(report: &Report, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&serde_json::to_string(report).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Report>, D::Error> {
        let text = String::deserialize(from)?;
        if text.len() > BYTES_MAX {
            return Err(de::Error::custom("the report is too long"));
        }
        serde_json::from_str(&text).map_err(de::Error::custom)
    }
}
