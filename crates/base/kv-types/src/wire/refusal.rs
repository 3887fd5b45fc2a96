//! The reasons for which a node does not carry out a request.

use alloc::boxed::Box;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::damage::StorageDamage;
use crate::cluster::{MetaError, ShardEntry};
use crate::id::{ClusterId, LogIndex, NodeId, ShardId, Timestamp};
use crate::values::ValueError;

/// The reason for which a node did not carry out a request. Unless a variant says otherwise, *this
/// attempt changed nothing*; an earlier attempt with the same request id may have.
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
    /// The client's map is old, or the node holds no replica of the shard.
    #[error("{} is placed elsewhere ({})", entry.shard, entry.epoch)]
    WrongEpoch {
        /// The node's entry for the shard.
        entry: Box<ShardEntry>,
    },
    /// The node's map is older than the client's, or it has none yet.
    #[error("the node has not joined a cluster yet")]
    NotReady,
    /// The session is unknown and may have been forgotten. *An earlier attempt may have taken
    /// effect.*
    #[error("the session has expired")]
    SessionExpired,
    /// A late copy of a request that the client had already given up.
    #[error("the client has already abandoned the request")]
    Superseded,
    /// The node has as much unfinished work as it may hold. Retry later.
    #[error("the node is overloaded")]
    Overloaded,
    /// The disks of the shard's leader or of too many of its followers are full. Deletes are still
    /// taken; other writes once there is room again.
    #[error("no space is left on the disk of {node}; delete keys or free disk space")]
    NoSpace {
        /// The leader of the shard, or a follower whose disk is full.
        node: NodeId,
    },
    /// The stored data of the node is damaged, and the node serves no requests until it is
    /// repaired. *A write may still take effect; retry with the same request id at another node.*
    #[error("{node} has corrupt data and cannot serve requests: {damage}")]
    Damaged {
        /// The node.
        node: NodeId,
        /// The damage.
        damage: StorageDamage,
    },
    /// The key or value exceeds a limit. A retry cannot succeed.
    #[error("{bytes} bytes of {what} exceed the limit of {bytes_max}")]
    TooLarge {
        /// "key" or "value".
        what: alloc::string::String,
        /// Its size.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The bytes on the connection are no valid frame. The connection is closed, because the start
    /// of the next frame is unknown. *Unanswered requests on it may have taken effect.*
    #[error("malformed frame: {reason}; the connection is closed")]
    Malformed {
        /// The fault.
        reason: alloc::string::String,
    },
    /// The node was removed from the cluster, and other nodes have its data. *A write may still
    /// take effect; retry with the same request id at another node.*
    #[error("{node} was removed from the cluster; ask another node")]
    Removed {
        /// The node.
        node: NodeId,
    },
    /// The meta group did not carry out a change of the members.
    #[error(transparent)]
    Meta(MetaError),
    /// A change of the members would cost some shard its quorum.
    #[error(
        "{reason}; use --force to proceed anyway, which leaves shards without a quorum unavailable until \
         their nodes return"
    )]
    QuorumRisk {
        /// A text that names the shard and the nodes.
        reason: alloc::string::String,
    },
    /// A leadership is not handed over.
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
    /// The node cannot join a cluster, because it belongs to one already.
    #[error("this is {node}, a member of cluster {cluster}; a node cannot move to another cluster")]
    Member {
        /// The node.
        node: NodeId,
        /// Its cluster.
        cluster: ClusterId,
    },
    /// The request was forwarded to the leader of the meta group, and not answered in time. *It may
    /// have been carried out, or may still be.*
    #[error("{node} did not respond to the forwarded request; it may have taken effect")]
    Unanswered {
        /// The node to which it was forwarded.
        node: NodeId,
    },
    /// The replicas of the shard have different states, and no state has a majority. The shard is
    /// not served until an operator has decided. *A write may still take effect.*
    #[error(
        "the replicas of {shard} diverged after entry {index} and no majority agrees; the shard is \
         unavailable, see the nodes' logs"
    )]
    Diverged {
        /// The shard.
        shard: ShardId,
        /// The entry after which they were compared.
        index: LogIndex,
    },
    /// The request is contradictory, or needs a newer node. A retry cannot succeed.
    #[error("cannot execute the request: {reason}")]
    InvalidStep {
        /// The fault.
        reason: alloc::string::String,
    },
    /// A read at a timestamp comes too late. A retry cannot succeed; a new read-only transaction
    /// can.
    #[error(
        "snapshot {at} is too old: {oldest} is the oldest timestamp that can be read; retry with a newer snapshot"
    )]
    SnapshotTooOld {
        /// The timestamp of the read.
        at: Timestamp,
        /// The oldest timestamp at which the shard can be read.
        oldest: Timestamp,
    },
    /// The oracle has not issued the timestamp of the read yet, so the state at that time is not
    /// decided.
    #[error(
        "timestamp {at} is in the future: the latest is {newest}; use a timestamp issued by the cluster"
    )]
    FutureTimestamp {
        /// The timestamp of the read.
        at: Timestamp,
        /// A timestamp that was issued.
        newest: Timestamp,
    },
    /// Any other reason. The class says what a client can do about it.
    #[error("{text}")]
    Other {
        /// Number of the reason, for programs.
        code: u16,
        /// The class.
        class: RefusalClass,
        /// The reason in words.
        text: alloc::string::String,
    },
}

impl Refusal {
    /// The node cannot do this as long as the cluster has its present level.
    pub const NEEDS_LEVEL: u16 = 1;
    /// A member, or a node that is to become one, does not know a level.
    pub const UNKNOWN_LEVEL: u16 = 2;
    /// A number of replicas that no shard can have.
    pub const WRONG_REPLICAS: u16 = 3;
    /// The request has waited at the node until its deadline.
    pub const TOO_LATE: u16 = 4;
    /// The shard has not heard of the keyspace yet. Codes from 100 on are those of
    /// [`ErrorKind`](crate::values::ErrorKind).
    pub const NEW_KEYSPACE: u16 = 5;
    /// An update has run, and a repetition of its request gets the result.
    pub const RESULT_KEPT: u16 = 6;
    /// The node cannot bring enough nodes of an eventual keyspace together.
    pub const TOO_FEW: u16 = 7;
    /// A removal may lose keys of eventual keyspaces.
    pub const MAY_LOSE: u16 = 8;
    /// The user lacks a right.
    pub const DENIED: u16 = 9;
    /// The caller has no login, or a wrong one, and needs one.
    pub const NO_LOGIN: u16 = 10;
    /// The user is beyond one of its limits.
    pub const LIMITED: u16 = 11;
    /// The name of a zone is invalid, unknown, or contradicts the node's own setting.
    pub const WRONG_ZONE: u16 = 12;
    /// Code: the clocks do not confirm the time to which cluster time was to step.
    pub const DOUBTFUL_TIME: u16 = 13;

    /// Returns whether the caller lacks a right or a login.
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Other { code: Self::DENIED | Self::NO_LOGIN, .. })
    }

    /// The refusal of work beyond a limit, with the time until it can succeed.
    #[doc(hidden)]
    pub fn limited(limit: &str, wait: Duration) -> Self {
        let ms: u128 = wait.as_millis() + 1;
        Self::for_now(Self::LIMITED, alloc::format!("{limit} on each node; try again in {ms} ms"))
    }

    /// The time after which work beyond a limit can succeed. It stands in the text, which clients of all releases show.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Other { code: Self::LIMITED, text, .. } = self else { return None };
        Some(Duration::from_millis(text.strip_suffix(" ms")?.rsplit(' ').next()?.parse().ok()?))
    }

    /// A refusal after which a later retry at the same node may succeed.
    #[doc(hidden)]
    pub fn for_now(code: u16, text: impl Into<alloc::string::String>) -> Self {
        Self::Other { code, class: RefusalClass::AgainHere, text: text.into() }
    }

    /// A refusal after which a retry cannot succeed.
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
