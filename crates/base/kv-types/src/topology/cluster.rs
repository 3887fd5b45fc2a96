//! The cluster's map: its members, the places of its shards, and their planned moves.
//!
//! The [`ClusterMap`] is the state of the meta group. For every shard it has the present place, as
//! reported by the shard's leader, and the future one: a goal, and for some shards a target, which
//! the leader carries out. The voters of a shard are decided in the shard's own log, and the map
//! only follows that. [`machine`](crate::machine) has the commands that change the map.
//!
//! # How a target is carried out
//!
//! A leader that finds a target for its shard moves the shard there in steps, each an entry of the
//! shard's log: new nodes become learners, then a joint configuration makes them voters, and
//! another one ends it. The map stays right because of these rules:
//!
//! - A step that adds nodes begins only while the shard's configuration has the epoch of its entry
//!   in the map. So at most one step can still follow a withdrawn target, and
//!   [`ShardEntry::withdrawn`] holds the nodes that this step may add. The end of a joint
//!   configuration adds no nodes, and need not wait for the map.
//! - Every committed configuration is reported, until the map has its epoch.
//! - A target that equals the present voters is carried out as well, by the same configuration
//!   under the next epoch. After that no step of an older target can follow.
//!
//! # Where members are
//!
//! A member with a new address announces it by gossip, and every node writes it into its own copy of
//! the map at once. The leader of the meta group then writes it into the log, from level 1 on. So
//! two copies of one version may differ in addresses, but in nothing else.
//!
//! **What this leaves out:** a way to take back a removal.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::base::damage::StorageDamage;
use crate::id::{Address, ClusterId, Epoch, Incarnation, LogIndex, NodeId, ShardId};
use crate::level::FormatLevel;
use crate::tables::SortedMap;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// The life of its data directory that the cluster was formed with, or that joined.
    pub incarnation: Incarnation,
    /// The address for peers and clients.
    pub address: Address,
    /// Its state.
    pub state: MemberState,
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The member holds replicas, and may get more.
    Active,
    /// The member is being removed: its replicas move away, and it is dropped with the last of
    /// them.
    Leaving,
}

/// A member that was dropped. It is remembered so that it can be told, and so that it does not come
/// back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMember {
    /// Its id, which is never given again.
    pub id: NodeId,
    /// The life of its data directory, which can no longer be used.
    pub incarnation: Incarnation,
    /// Its last address, at which it is told of the removal if it has missed that.
    pub address: Address,
}

/// The record of a cluster at its formation. It never changes, and is equal on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Drawn at random by the node that formed the cluster.
    pub id: ClusterId,
    /// All members, by id.
    pub members: Vec<Member>,
    /// Count of user shards, a power of two.
    pub shard_count: u32,
    /// Replicas of each shard, odd, and at most the number of members or [`SAFE_REPLICA_COUNT`].
    pub replica_count: u32,
}

/// The least replication factor with which a shard outlives a disk.
pub const SAFE_REPLICA_COUNT: u32 = 3;

/// Most user shards of a cluster.
pub const SHARD_COUNT_MAX: u32 = 1_024;

/// Most members of a cluster: every node keeps a link to every other one, and planning weighs all
/// of them against all shards.
pub const MEMBERS_MAX: usize = 256;

/// The most removed members that are remembered; the oldest are forgotten first. A forgotten one is
/// a stranger to the cluster. Its id is never given again, so its old data directory never matches
/// a new member.
pub const REMOVED_MAX: usize = 1_024;

impl ClusterRecord {
    /// Returns whether the record is valid: members in order of their ids, without repetition, and
    /// all active; a power of two as the number of shards; an odd number of replicas, at most one
    /// per member or [`SAFE_REPLICA_COUNT`].
    pub fn is_valid(&self) -> bool {
        let is_ordered = self.members.array_windows().all(|[a, b]| a.id < b.id);
        let is_numbered = self.members.first().is_some_and(|member| member.id > NodeId(0));
        let is_staying = self.members.iter().all(|member| member.state == MemberState::Active);
        let member_count = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        is_ordered
            && is_numbered
            && is_staying
            && self.shard_count.is_power_of_two()
            && self.shard_count <= SHARD_COUNT_MAX
            && !self.replica_count.is_multiple_of(2)
            && self.replica_count <= member_count.max(SAFE_REPLICA_COUNT)
    }
}

/// The durable identity of a node, stored in its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Name of the cluster, chosen by the operator.
    pub cluster_name: String,
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// Drawn when the directory was first used.
    pub incarnation: Incarnation,
    /// The cluster that the node belongs to, once it was formed.
    pub cluster: Option<ClusterRecord>,
    /// The map that the node had when the members or their addresses last changed. It gives the
    /// addresses to ask after a restart.
    pub map: Option<ClusterMap>,
    /// The number of times that the store was given up because of damage and begun anew.
    pub life: u64,
    /// The repair that is under way.
    pub repair: Option<Repair>,
    /// The level that a program must know to open the directory. The file has a form of its own for
    /// it ([`FormatLevel`]), which the first release refuses.
    #[serde(skip)]
    pub lock: FormatLevel,
}

impl Identity {
    /// The life in which replicas begin on this store. The numbers up to the next one are for
    /// replicas that are given up one by one
    /// ([`HardState::quarantine`](crate::storage::HardState::quarantine)).
    pub fn replica_life(&self) -> u64 {
        self.life << 32
    }

    /// The identity for the next life of a store that is given up because of `damage`.
    pub fn after_damage(&self, damage: StorageDamage) -> Self {
        let repair = Some(Repair { damage, is_set_aside: false });
        Self { life: self.life + 1, repair, ..self.clone() }
    }
}

/// A store that was given up and is being filled again from other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// The damage.
    pub damage: StorageDamage,
    /// True if the whole damaged store was set aside, and an empty one begun. Until then no file in
    /// the data directory may be used as data.
    pub is_set_aside: bool,
}

/// The present and the planned place of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEntry {
    /// The shard.
    pub shard: ShardId,
    /// Epoch of the configuration that the entry describes.
    pub epoch: Epoch,
    /// The nodes that hold a replica and vote, in order of preference. While the configuration is
    /// joint, the new voters.
    pub voters: Vec<NodeId>,
    /// The old voters while the configuration is joint, by id. Else empty.
    pub outgoing: Vec<NodeId>,
    /// The nodes that get the log but do not vote, by id.
    pub learners: Vec<NodeId>,
    /// The voters that the shard is to have in the end, in order of preference: members that stay,
    /// as the ring chose them when the members last changed.
    pub goal: Vec<NodeId>,
    /// The voters that the shard is to have next, in order of preference, without learners. The
    /// shard's leader carries this out. None if the shard is to stay as it is for now. The target
    /// differs from the goal only if the goal changed after the target was given.
    pub target: Option<Vec<NodeId>>,
    /// Nodes of targets that were given and withdrawn at this epoch, by id: a leader that does not
    /// know of the withdrawal may still add them. Empty once the epoch has grown.
    pub withdrawn: Vec<NodeId>,
    /// The voter that should lead.
    pub leader: Option<NodeId>,
}

impl ShardEntry {
    /// The entry that `shard` starts with.
    pub fn new(shard: ShardId, voters: Vec<NodeId>) -> Self {
        Self {
            shard,
            epoch: Epoch(1),
            goal: voters.clone(),
            voters,
            outgoing: Vec::new(),
            learners: Vec::new(),
            target: None,
            withdrawn: Vec::new(),
            leader: None,
        }
    }

    /// Returns whether a change of voters is halfway.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The members of the shard as far as the map knows: new voters, old voters, then learners. A
    /// node may appear twice while the configuration is joint.
    pub fn participants(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied()
    }

    /// Returns whether the node is a member of the shard, is to become one, or may still become one
    /// because of a withdrawn target.
    pub fn names(&self, node: NodeId) -> bool {
        let target = self.target.iter().flatten();
        self.participants().chain(target.chain(&self.withdrawn).copied()).any(|id| id == node)
    }

    /// Returns whether the shard has exactly these voters, no change is under way, and none can
    /// follow from a withdrawn target.
    pub fn is_settled_on(&self, voters: &[NodeId]) -> bool {
        !self.is_joint()
            && self.learners.is_empty()
            && self.withdrawn.is_empty()
            && is_same_set(&self.voters, voters)
    }
}

/// Returns whether the two lists, each without repetition, hold the same nodes.
fn is_same_set(one: &[NodeId], other: &[NodeId]) -> bool {
    one.len() == other.len() && one.iter().all(|node| other.contains(node))
}

/// The map of the cluster. The meta group replicates it, and clients cache it.
///
/// - A function of the meta group's log alone, and of the cluster's record before its first entry.
/// - `version` grows with every change, and tells which of two maps is newer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The cluster.
    pub cluster: ClusterId,
    /// Index of the meta group's entry that last changed the map; 0 for the map that every node
    /// makes from the cluster's record until it gets another one.
    pub version: LogIndex,
    /// All members, by id.
    pub members: Vec<Member>,
    /// Members that were dropped, at most [`REMOVED_MAX`], the oldest removal first.
    pub removed: Vec<RemovedMember>,
    /// The id for the next member, above all that were ever given.
    pub next_node: NodeId,
    /// The number of replicas that each shard has if there are enough active members.
    pub replica_count: u32,
    /// All groups by id, the meta group first, then the user shards without a gap.
    pub shards: Vec<ShardEntry>,
}

impl ClusterMap {
    /// Returns whether a node is a member, and a full voter of each shard that is to have a replica on it.
    pub fn votes_as_planned(&self, node: NodeId) -> bool {
        let votes = |entry: &ShardEntry| {
            entry.voters.contains(&node) && (!entry.is_joint() || entry.outgoing.contains(&node))
        };
        let mut planned = self.shards.iter().filter(|entry| entry.goal.contains(&node));
        self.member(node).is_some() && planned.all(votes)
    }

    /// The map that a cluster starts with. `shards` holds an entry for every group, by id.
    pub fn initial(record: &ClusterRecord, shards: Vec<ShardEntry>) -> Self {
        let last = record.members.iter().map(|member| member.id.0).max().unwrap_or(0);
        Self {
            cluster: record.id,
            version: LogIndex(0),
            members: record.members.clone(),
            removed: Vec::new(),
            next_node: NodeId(last.saturating_add(1)),
            replica_count: record.replica_count,
            shards,
        }
    }

    /// Count of user shards.
    pub fn shard_count(&self) -> u32 {
        u32::try_from(self.shards.len().saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// The entry of `shard`.
    pub fn entry(&self, shard: ShardId) -> Option<&ShardEntry> {
        self.shards.get(shard.0 as usize)
    }

    /// The member `id`.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns whether the node is a member and not leaving.
    pub fn is_active(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|member| member.state == MemberState::Active)
    }

    /// The members that are not leaving, by id.
    pub fn active(&self) -> impl Iterator<Item = NodeId> {
        let active = self.members.iter().filter(|member| member.state == MemberState::Active);
        active.map(|member| member.id)
    }

    /// The address of a node, also of a dropped one that is remembered.
    pub fn address(&self, id: NodeId) -> Option<&Address> {
        let removed = self.removed.iter().find(|removed| removed.id == id);
        let member = self.member(id).map(|member| &member.address);
        member.or_else(|| removed.map(|removed| &removed.address))
    }

    /// Takes over the addresses of members, present and removed, from the map that this node had
    /// before.
    #[doc(hidden)]
    pub fn keep_addresses(&mut self, before: &Self) {
        let members = before.members.iter().map(|member| (member.id, &member.address));
        let removed = before.removed.iter().map(|removed| (removed.id, &removed.address));
        let known: SortedMap<_, _> = removed.chain(members).collect();
        let members = self.members.iter_mut().map(|member| (member.id, &mut member.address));
        let removed = self.removed.iter_mut().map(|removed| (removed.id, &mut removed.address));
        for (id, address) in members.chain(removed) {
            if let Some(known) = known.get(&id) {
                address.clone_from(known);
            }
        }
    }

    /// Returns whether the node is remembered as a dropped member.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.iter().any(|removed| removed.id == id)
    }

    /// Returns whether any shard still has to move.
    pub fn is_moving(&self) -> bool {
        self.shards.iter().any(|entry| !entry.is_settled_on(&entry.goal))
    }
}

/// The reason for which the meta group refused a command. It depends on its log alone. *Nothing was
/// changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetaError {
    /// The first command has not been applied yet. Retry later.
    #[error("the cluster has no map yet")]
    NotFormed,
    /// There never was such a member, or it is no longer remembered.
    #[error("{id} is not a member")]
    UnknownMember {
        /// The id in the command.
        id: NodeId,
    },
    /// The member was removed for good. The node can return only as a new member, with an empty
    /// data directory.
    #[error("{id} was removed")]
    RemovedMember {
        /// The id that it had.
        id: NodeId,
    },
    /// Without this member no node would hold the data.
    #[error("{id} is the last active member")]
    LastMember {
        /// The member that was to be removed.
        id: NodeId,
    },
    /// A member that leaves cannot take over from another one.
    #[error("{id} is itself being removed")]
    LeavingMember {
        /// The member that was to take over.
        id: NodeId,
    },
    /// A member cannot take over from itself.
    #[error("{id} cannot replace itself")]
    SameMember {
        /// The member that was named twice.
        id: NodeId,
    },
    /// The cluster has as many members as it may have.
    #[error("the cluster already has the maximum of {MEMBERS_MAX} members")]
    TooManyMembers,
    /// The ids of the first members were chosen so large that none is left above them.
    #[error("the cluster has run out of node ids")]
    IdsExhausted,
}
