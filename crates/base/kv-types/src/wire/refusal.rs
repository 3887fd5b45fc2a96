//! The reasons for which a node does not carry out a request.

use alloc::boxed::Box;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::damage::StorageDamage;
use crate::cluster::{MetaError, ShardEntry};
use crate::id::{ClusterId, LogIndex, NodeId, ShardId, Timestamp};
use crate::values::ValueError;

/// The reason why a node rejected a request.
///
/// Unless a variant says otherwise, *this attempt changed nothing*. An earlier attempt with the same request ID may
/// have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The node is not the shard's leader, or lost the leadership while the request waited. *A
    /// write may still take effect; retry with the same request id.*
    #[error("not the leader of {shard}{}", hint.map(|node| alloc::format!("; ask {node}")).unwrap_or_default())]
    NotLeader {
        /// The shard.
        shard: ShardId,
        /// The leader as far as the node knows.
        hint: Option<NodeId>,
    },
    /// The client's cluster map is outdated, or the node has no replica of the shard.
    #[error("{} is placed elsewhere ({})", entry.shard, entry.epoch)]
    WrongEpoch {
        /// The node's entry for the shard.
        entry: Box<ShardEntry>,
    },
    /// The node's cluster map is older than the client's, or it has none yet.
    #[error("the node has not joined a cluster yet")]
    NotReady,
    /// The session is unknown and may have expired. *An earlier attempt may have taken effect.*
    #[error("the session has expired")]
    SessionExpired,
    /// The request is a delayed duplicate of one that the client has already abandoned.
    #[error("the client has already abandoned the request")]
    Superseded,
    /// The node has too many requests in progress. Retry later.
    #[error("the node is overloaded")]
    Overloaded,
    /// The disk of the shard's leader, or of too many followers, is full. Deletes are still accepted; other writes are
    /// rejected until disk space is freed.
    #[error("no space is left on the disk of {node}; delete keys or free disk space")]
    NoSpace {
        /// The leader of the shard, or a follower whose disk is full.
        node: NodeId,
    },
    /// The node's data is corrupt, and it serves no requests until it is repaired. *A write may still take effect;
    /// retry with the same request ID at another node.*
    #[error("{node} has corrupt data and cannot serve requests: {damage}")]
    Damaged {
        /// The node.
        node: NodeId,
        /// A description of the corruption.
        damage: StorageDamage,
    },
    /// The key or value exceeds a limit. A retry cannot succeed.
    #[error("{bytes} bytes of {what} exceed the limit of {bytes_max}")]
    TooLarge {
        /// What is too large: "key" or "value".
        what: alloc::string::String,
        /// Its size in bytes.
        bytes: u64,
        /// The limit in bytes.
        bytes_max: u64,
    },
    /// The node received an invalid frame. It closes the connection, because it cannot find the start of the next
    /// frame. *Pending requests on the connection may have taken effect.*
    #[error("malformed frame: {reason}; the connection is closed")]
    Malformed {
        /// A description of the problem.
        reason: alloc::string::String,
    },
    /// The node was removed from the cluster, and other nodes have its data. *A write may still
    /// take effect; retry with the same request id at another node.*
    #[error("{node} was removed from the cluster; ask another node")]
    Removed {
        /// The node.
        node: NodeId,
    },
    /// The meta group rejected a membership change.
    #[error(transparent)]
    Meta(MetaError),
    /// The membership change would leave a shard without a quorum.
    #[error(
        "{reason}; use --force to proceed anyway, which leaves shards without a quorum unavailable until \
         their nodes return"
    )]
    QuorumRisk {
        /// A message that names the shard and the nodes.
        reason: alloc::string::String,
    },
    /// The leadership transfer was rejected.
    #[error("cannot transfer leadership: {reason}")]
    Transfer {
        /// The reason.
        reason: alloc::string::String,
    },
    /// The key does not belong to the shard that the request names. A retry cannot succeed.
    #[error("the key belongs to {expected}, not to {named}")]
    WrongShard {
        /// The shard of the key.
        expected: ShardId,
        /// The shard that the request names.
        named: ShardId,
    },
    /// The node cannot join a cluster because it already belongs to one.
    #[error("this is {node}, a member of cluster {cluster}; a node cannot move to another cluster")]
    Member {
        /// The node.
        node: NodeId,
        /// The ID of the node's cluster.
        cluster: ClusterId,
    },
    /// The request was forwarded to the meta leader and timed out. *It may have taken effect, or may still do so.*
    #[error("{node} did not respond to the forwarded request; it may have taken effect")]
    Unanswered {
        /// The node to which it was forwarded.
        node: NodeId,
    },
    /// The shard's replicas have diverged, and no majority agrees. The shard is unavailable until an operator
    /// intervenes. *A write may still take effect.*
    #[error(
        "the replicas of {shard} diverged after entry {index} and no majority agrees; the shard is \
         unavailable, see the nodes' logs"
    )]
    Diverged {
        /// The shard.
        shard: ShardId,
        /// The log entry after which the replicas were compared.
        index: LogIndex,
    },
    /// The request is inconsistent, or requires a newer node. A retry cannot succeed.
    #[error("cannot execute the request: {reason}")]
    InvalidStep {
        /// A description of the problem.
        reason: alloc::string::String,
    },
    /// The snapshot is older than the retained versions. A retry cannot succeed; begin a new snapshot instead.
    #[error(
        "snapshot {at} is too old: {oldest} is the oldest timestamp that can be read; retry with a newer snapshot"
    )]
    SnapshotTooOld {
        /// The timestamp of the read.
        at: Timestamp,
        /// The oldest timestamp at which the shard can be read.
        oldest: Timestamp,
    },
    /// The read's timestamp has not been issued yet, so the state at that time is undetermined.
    #[error(
        "timestamp {at} is in the future: the latest is {newest}; use a timestamp issued by the cluster"
    )]
    FutureTimestamp {
        /// The timestamp of the read.
        at: Timestamp,
        /// A timestamp that has already been issued.
        newest: Timestamp,
    },
    /// Any other reason. `class` tells the client how to react.
    #[error("{text}")]
    Other {
        /// The error code, such as [`Refusal::DENIED`].
        code: u16,
        /// Whether and how the request can be retried.
        class: RefusalClass,
        /// The error message.
        text: alloc::string::String,
    },
}

impl Refusal {
    /// Error code: the request requires a higher format version.
    pub const NEEDS_LEVEL: u16 = 1;
    /// Error code: a member or joining node does not support a format version.
    pub const UNKNOWN_LEVEL: u16 = 2;
    /// Error code: the replication factor is invalid.
    pub const WRONG_REPLICAS: u16 = 3;
    /// Error code: the request's deadline passed while it was waiting at the node.
    pub const TOO_LATE: u16 = 4;
    /// Error code: the shard does not know the keyspace yet. Codes from 100 are those of
    /// [`ErrorKind`](crate::values::ErrorKind).
    pub const NEW_KEYSPACE: u16 = 5;
    /// Error code: the update was executed, and retrying the request returns its result.
    pub const RESULT_KEPT: u16 = 6;
    /// Error code: too few nodes are reachable for the quorum of an eventual keyspace.
    pub const TOO_FEW: u16 = 7;
    /// Error code: removing the node may lose keys of eventual keyspaces.
    pub const MAY_LOSE: u16 = 8;
    /// Error code: the user lacks a permission.
    pub const DENIED: u16 = 9;
    /// Error code: authentication is required, and the credentials are missing or wrong.
    pub const NO_LOGIN: u16 = 10;
    /// Error code: the user has exceeded a rate or connection limit.
    pub const LIMITED: u16 = 11;
    /// Error code: the zone name is invalid, unknown, or conflicts with the node's own setting.
    pub const WRONG_ZONE: u16 = 12;
    /// Error code: the nodes' clocks do not confirm the time to which cluster time was to be stepped.
    pub const DOUBTFUL_TIME: u16 = 13;
    /// Error code: the request needs keys of an eventual keyspace, and the node reaches none of their replicas.
    pub const NO_REPLICA: u16 = 14;
    /// Error code: the request needs keys that are corrupt on the node's disk, and are not repaired yet.
    pub const CORRUPT: u16 = 15;
    /// Error code: the cluster's only member would form a second cluster if it lost its data, so no node may join.
    pub const LONE_FOUNDER: u16 = 16;

    /// Returns whether this is an authentication or permission error.
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Other { code: Self::DENIED | Self::NO_LOGIN, .. })
    }

    /// Returns whether the request needs a key that corruption has destroyed on all replicas.
    #[doc(hidden)]
    pub fn is_of_lost_key(&self) -> bool {
        matches!(self, Self::Other { code: Self::CORRUPT, class: RefusalClass::Final, .. })
    }

    /// Creates a rate limit rejection that says how long to wait.
    #[doc(hidden)]
    pub fn limited(limit: &str, wait: Duration) -> Self {
        let ms: u128 = wait.as_millis() + 1;
        Self::for_now(Self::LIMITED, alloc::format!("{limit} on each node; try again in {ms} ms"))
    }

    /// Returns how long to wait before retrying a rate-limited request. The delay is part of the message, so that
    /// clients of all releases show it.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Other { code: Self::LIMITED, text, .. } = self else { return None };
        Some(Duration::from_millis(text.strip_suffix(" ms")?.rsplit(' ').next()?.parse().ok()?))
    }

    /// Creates a rejection that may be retried later at the same node.
    #[doc(hidden)]
    pub fn for_now(code: u16, text: impl Into<alloc::string::String>) -> Self {
        Self::Other { code, class: RefusalClass::AgainHere, text: text.into() }
    }

    /// Creates a rejection that a retry cannot fix.
    #[doc(hidden)]
    pub fn last(code: u16, text: impl Into<alloc::string::String>) -> Self {
        Self::Other { code, class: RefusalClass::Final, text: text.into() }
    }
}

/// The consequence of a refusal for its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalClass {
    /// Nothing was changed. A later retry at the same node may succeed.
    AgainHere,
    /// Nothing was changed. A retry at another node may succeed.
    AgainElsewhere,
    /// Nothing was changed. A retry cannot succeed.
    Final,
    /// The request may have been carried out, or may still be.
    Unknown,
}

impl From<ValueError> for Refusal {
    fn from(ValueError { kind, text }: ValueError) -> Self {
        Self::last(kind as u16, text)
    }
}
