//! Messages of gossip. The protocol is `kv_core::gossip`.
//!
//! An exchange has up to three messages: [`GossipMessage::Digest`], [`GossipMessage::Reply`] and
//! [`GossipMessage::Update`]. News are sent as an update without a request. Small numbers take one
//! byte, so an [`Entry`] takes 6 bytes, and 8 after some days; 50 of them stay far below 700, with
//! the versions of the records too.
//!
//! No message exceeds [`MESSAGE_BYTES_MAX`] bytes.
//!
//! **What this leaves out:** the sender, which stands in the frame.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{
    Address, Epoch, Generation, Heartbeat, Incarnation, NodeId, RecordVersion, ShardId,
};

/// The most bytes of one message, which is also the average that a node may send in a second. A
/// digest of 150 nodes fits; the rest of a longer one is sent in a later exchange.
pub const MESSAGE_BYTES_MAX: usize = 2_048;

/// Longest address that is taken, in bytes: a host name of 255 and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;

/// Longest text of a program's version, in bytes.
pub const SOFTWARE_BYTES_MAX: usize = 64;

/// The most led shards in a node's record, so that a whole record fits into one message. The
/// leaders of other shards are found by asking.
pub const LEADS_MAX: usize = 64;

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GossipMessage {
    /// Begins an exchange with a summary of the sender's knowledge.
    Digest {
        /// The address of the sender, which the receiver may not know yet.
        address: Address,
        /// The summary.
        digest: Digest,
    },
    /// Answer to a digest.
    Reply {
        /// The facts that the sender of the digest lacks.
        update: Update,
        /// The records that the answerer lacks.
        wants: Vec<Want>,
    },
    /// The records that a reply asked for, or news.
    Update(Update),
}

/// A summary of the sender's knowledge about the nodes in a range of ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// First id of the range.
    pub first: NodeId,
    /// Last id of the range; none if it has no end. A node in the range that has no entry is
    /// unknown to the sender.
    pub last: Option<NodeId>,
    /// The entries, by id.
    pub entries: Vec<Entry>,
    /// The versions of the records, one for each entry, or none at all: records change rarely, so
    /// they need not be compared every time.
    pub versions: Vec<RecordVersion>,
}

impl Digest {
    /// Returns whether the sender would have listed `node` if it knew it.
    pub fn covers(&self, node: NodeId) -> bool {
        self.first <= node && self.last.is_none_or(|last| node <= last)
    }
}

/// A belief about the liveness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The node.
    pub node: NodeId,
    /// Its generation.
    pub generation: Generation,
    /// The state of the node in this generation, based on this heartbeat.
    pub state: MemberState,
    /// Its last known sign of life.
    pub heartbeat: Heartbeat,
}

/// The believed state of a member. Ordered by weight: of two beliefs with the same heartbeat the
/// one with the later state in this order wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// Its heartbeats arrive.
    Alive,
    /// Its heartbeats have stopped for longer than is likely.
    Suspect,
    /// The member was suspect for so long that others need not wait for it. It still belongs to the
    /// cluster.
    Down,
    /// The member said that it leaves. It will not be back in this generation.
    Left,
}

/// Liveness and values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Entries of nodes whose record the receiver has.
    pub entries: Vec<Entry>,
    /// Changes of records, for nodes whose record the receiver lacks or has only in part.
    pub deltas: Vec<Delta>,
}

impl Update {
    /// Returns whether the update has no content.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.deltas.is_empty()
    }
}

/// Changes of one node's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The node. The record is that of this generation.
    pub entry: Entry,
    /// Version of the record after this delta.
    pub version: RecordVersion,
    /// The version to which the values are added; 0 if they are the whole record.
    pub base: RecordVersion,
    /// All values that changed after `base`, with the version of their last change.
    pub values: Vec<(RecordVersion, Value)>,
}

/// A request for the parts of a node's record that the sender lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Want {
    /// The node.
    pub node: NodeId,
    /// The generation that the asker knows; 0 if it does not know the node.
    pub generation: Generation,
    /// The version of the record that the asker holds of that generation.
    pub version: RecordVersion,
}

/// A value in a node's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// The node's incarnation and address.
    Endpoint(Endpoint),
    /// The program that the node runs.
    Release(Release),
    /// The node's load.
    Load(Load),
    /// The newest version of the cluster map that the node knows.
    MapVersion(u64),
    /// The shards that the node leads.
    Leads(Vec<ShardLead>),
}

/// The incarnation and address of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// The address at which the node can be reached.
    pub address: Address,
}

/// The program that a node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The newest version of the wire protocol that it speaks.
    pub protocol: u16,
    /// Version of the program, for people.
    pub software: String,
}

/// The load of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Replicas on the node.
    pub replica_count: u32,
    /// Replicas on the node that lead.
    pub leader_count: u32,
    /// Bytes of writes that are proposed and not yet applied.
    pub pending_bytes: u64,
    /// True if its disk is full.
    pub is_full: bool,
}

/// A shard that a node says it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardLead {
    /// The shard.
    pub shard: ShardId,
    /// The placement under which the node leads it.
    pub epoch: Epoch,
}

impl Entry {
    /// The weight of a belief. Of two beliefs about one node the one with the larger weight wins.
    fn weight(&self) -> (Generation, bool, Heartbeat, MemberState) {
        (self.generation, self.state == MemberState::Left, self.heartbeat, self.state)
    }

    /// Returns whether this belief wins over `other`; not if they weigh the same.
    #[doc(hidden)]
    pub fn wins_over(&self, other: &Self) -> bool {
        self.weight() > other.weight()
    }
}

impl MemberState {
    /// Returns whether messages to a member in this state make sense.
    pub fn is_live(self) -> bool {
        match self {
            Self::Alive | Self::Suspect => true,
            Self::Down | Self::Left => false,
        }
    }
}

impl Value {
    /// Returns whether the value is within the limits of a record.
    #[doc(hidden)]
    pub fn is_valid(&self) -> bool {
        match self {
            Self::Endpoint(endpoint) => endpoint.address.0.len() <= ADDRESS_BYTES_MAX,
            Self::Release(release) => release.software.len() <= SOFTWARE_BYTES_MAX,
            Self::Leads(leads) => leads.len() <= LEADS_MAX,
            Self::Load(_) | Self::MapVersion(_) => true,
        }
    }
}

impl Delta {
    /// The endpoint, if this is a whole record.
    #[doc(hidden)]
    pub fn endpoint(&self) -> Option<&Endpoint> {
        self.values.iter().find_map(|(_, value)| match value {
            Value::Endpoint(endpoint) if self.base == RecordVersion(0) => Some(endpoint),
            Value::Endpoint(_)
            | Value::Release(_)
            | Value::Load(_)
            | Value::MapVersion(_)
            | Value::Leads(_) => None,
        })
    }
}
