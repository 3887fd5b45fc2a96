//! The first exchange on a connection.
//!
//! The connecting side sends its identity and the protocol versions that it speaks. The accepting
//! side answers with the chosen version and its limits; or it answers with the reason for a
//! refusal, and closes the connection. A refused connection changes nothing.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::frame::FRAME_BODY_BYTES_MAX;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::op::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// The oldest protocol version that this program speaks: that of the last release. Every process that can connect
/// therefore knows [`FormatLevel::OLDEST`](crate::level::FormatLevel::OLDEST).
pub const VERSION_OLDEST: u8 = 12;
/// The newest protocol version that this program speaks.
pub const VERSION_NEWEST: u8 = 13;

/// The first message of the connecting side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Lowest protocol version that it speaks.
    pub version_min: u8,
    /// Highest protocol version that it speaks.
    pub version_max: u8,
    /// Optional features that it knows, one bit each: [`Hello::OPERATOR`] and [`Hello::NODE`].
    pub features: u64,
    /// Name of the cluster that it wants to reach; none accepts any (clients).
    pub cluster_name: Option<String>,
    /// The peer's identity; none for a client.
    pub peer: Option<PeerHello>,
}

impl Hello {
    /// The feature of a client that may take one of the places that a node keeps for operators.
    pub const OPERATOR: u64 = 1;

    /// The feature of a client that is part of a node, and names the caller in the context of each request.
    pub const NODE: u64 = 2;

    /// The first message of an operator.
    pub fn of_operator() -> Self {
        Self { features: Self::OPERATOR, ..Self::new(None, None) }
    }

    /// The first message of a program of this release.
    pub fn new(cluster_name: Option<String>, peer: Option<PeerHello>) -> Self {
        let (version_min, version_max) = (VERSION_OLDEST, VERSION_NEWEST);
        Self { version_min, version_max, features: 0, cluster_name, peer }
    }
}

/// Identity of a connecting peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHello {
    /// Its id.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its cluster; none before it is formed.
    pub cluster: Option<ClusterId>,
}

/// The answer of the accepting side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloReply {
    /// The connection is open.
    Welcome(Welcome),
    /// The connection is about to be closed.
    Refused(HelloRefusal),
}

/// The terms of an open connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version to speak.
    pub version: u8,
    /// Features that both sides know.
    pub features: u64,
    /// The node that accepted.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its cluster; none before it is formed.
    pub cluster: Option<ClusterId>,
    /// Largest key in bytes.
    pub key_bytes_max: u64,
    /// Largest value in bytes.
    pub value_bytes_max: u64,
    /// Largest frame body in bytes.
    pub frame_bytes_max: u64,
}

/// The reason why a node rejected a connection during the handshake. *Nothing was changed.*
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HelloRefusal {
    /// The two sides have no protocol version in common.
    #[error("this node speaks protocol versions {min} to {max}; upgrade the older side")]
    Version {
        /// The lowest protocol version that the node supports.
        min: u8,
        /// The highest protocol version that the node supports.
        max: u8,
    },
    /// The node belongs to a cluster with a different name.
    #[error("this node belongs to the cluster named {name:?}; check the address and --cluster")]
    ClusterName {
        /// The name of the node's cluster.
        name: String,
    },
    /// The node belongs to a different cluster with the same name.
    #[error("this node belongs to cluster {id}, another one of the same name; check the address")]
    Cluster {
        /// The ID of the node's cluster.
        id: ClusterId,
    },
    /// The cluster does not know the peer, or knows it under another incarnation.
    #[error("{node} with incarnation {incarnation} is not a member (was its disk wiped?)")]
    NotMember {
        /// The peer.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// The first frame was corrupt, too long or not a handshake.
    #[error("the first frame is not a valid hello: {reason}")]
    Malformed {
        /// A description of the problem.
        reason: String,
    },
    /// The node has too many connections.
    #[error("this node has reached its connection limit; retry later")]
    TooManyConnections,
    /// The connection requires TLS or a node certificate.
    #[error("{0}")]
    Insecure(String),
}

/// Identity of the accepting side.
#[derive(Clone, Debug)]
pub struct LocalIdentity {
    /// Its cluster's name.
    pub cluster_name: String,
    /// Its id.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its cluster; none before it is formed.
    pub cluster: Option<ClusterId>,
}

impl LocalIdentity {
    /// Decides about a connection. Membership of a peer's incarnation is checked on each of its
    /// frames, by the node.
    pub fn accept(&self, hello: &Hello) -> HelloReply {
        let version = hello.version_max.min(VERSION_NEWEST);
        if version < hello.version_min.max(VERSION_OLDEST) {
            let refusal = HelloRefusal::Version { min: VERSION_OLDEST, max: VERSION_NEWEST };
            return HelloReply::Refused(refusal);
        }
        if hello.cluster_name.as_ref().is_some_and(|name| *name != self.cluster_name) {
            let name = self.cluster_name.clone();
            return HelloReply::Refused(HelloRefusal::ClusterName { name });
        }
        let theirs = hello.peer.as_ref().and_then(|peer| peer.cluster);
        if let (Some(ours), Some(theirs)) = (self.cluster, theirs)
            && ours != theirs
        {
            return HelloReply::Refused(HelloRefusal::Cluster { id: ours });
        }
        HelloReply::Welcome(Welcome {
            version,
            features: 0,
            node: self.node,
            incarnation: self.incarnation,
            cluster: self.cluster,
            key_bytes_max: KEY_BYTES_MAX as u64,
            value_bytes_max: VALUE_BYTES_MAX as u64,
            frame_bytes_max: FRAME_BODY_BYTES_MAX as u64,
        })
    }
}
