//! The failures that a shard survives, the ways to more copies, and the risk in a change of
//! members.
//!
//! A majority of the voters decides in a shard, and while its configuration is joint, a majority of
//! each side. So a shard survives as many failures as its weaker side: the number of its reachable
//! voters less a majority of all its voters.
//!
//! The caller supplies the reachable nodes, which are a guess. So the results are only advice.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use crate::cluster::{ClusterMap, MetaError, ShardEntry};
use crate::id::{NodeId, ShardId};
use crate::topology::plan::{self, Change, Move};
use crate::zones::Zones;

/// The silence after which a node counts as unreachable: three times the interval at which the meta
/// leader sends messages.
pub const REACHABLE_WITHIN: Duration = Duration::from_secs(3);

/// The number of reachable nodes that may fail, whichever they are, before the shard loses its
/// quorum. None if it has no quorum.
pub fn survives(entry: &ShardEntry, reachable: &BTreeSet<NodeId>) -> Option<usize> {
    let incoming = slack(&entry.voters, reachable)?;
    if !entry.is_joint() {
        return Some(incoming);
    }
    Some(incoming.min(slack(&entry.outgoing, reachable)?))
}

/// Like [`survives`], but voters that are catching up are no reserve: writes would stall until they have caught up.
/// They still make a quorum, because that stall ends without an operator.
pub fn survives_without(
    entry: &ShardEntry,
    reachable: &BTreeSet<NodeId>,
    is_catching_up: impl Fn(NodeId) -> bool,
) -> Option<usize> {
    let mut current: BTreeSet<NodeId> = reachable.clone();
    current.retain(|node| !is_catching_up(*node));
    survives(entry, reachable).map(|_| survives(entry, &current).unwrap_or(0))
}

/// Reachable voters beyond a majority; none if there is no majority.
fn slack(voters: &[NodeId], reachable: &BTreeSet<NodeId>) -> Option<usize> {
    let majority = voters.len() / 2 + 1;
    let reached = voters.iter().filter(|voter| reachable.contains(voter)).count();
    reached.checked_sub(majority)
}

/// The least number of copies with which a shard survives the loss of any one node. With two
/// copies, neither can decide without the other.
pub const COPIES_MIN: usize = 3;

/// The number of copies that a shard surely has: that of the smaller side while its configuration
/// is joint.
pub fn copies(entry: &ShardEntry) -> usize {
    let outgoing = if entry.is_joint() { entry.outgoing.len() } else { usize::MAX };
    entry.voters.len().min(outgoing)
}

/// Shards with so few copies that the loss of a single node stops them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FewCopies {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// The number of copies of the shards that have the fewest.
    pub copies: usize,
    /// The way to more copies.
    pub remedy: Remedy,
}

/// The way to more copies of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The copies are being made; it is enough to wait.
    Wait,
    /// This number of further members is needed.
    Nodes(usize),
    /// The cluster is to have no more than this number of copies.
    Count(u32),
    /// This number of members need a zone, without which they get no replicas.
    Zones(usize),
}

/// The shards with fewer than [`COPIES_MIN`] copies; none if there are no such shards.
pub fn few_copies(map: &ClusterMap) -> Option<FewCopies> {
    few_copies_with_zones(map, None)
}

/// [`few_copies`] for a cluster that may have zones.
pub fn few_copies_with_zones(map: &ClusterMap, zones: Option<&Zones>) -> Option<FewCopies> {
    let few = map.shards.iter().filter(|entry| copies(entry) < COPIES_MIN);
    let least = few.clone().map(copies).min()?;
    let missing = COPIES_MIN.saturating_sub(map.active().count());
    let usable_count =
        map.active().filter(|node| zones.is_none_or(|it| it.can_place(*node))).count();
    let remedy = match map.replica_count {
        count if (count as usize) < COPIES_MIN => Remedy::Count(count),
        _ if missing > 0 => Remedy::Nodes(missing),
        _ if usable_count < COPIES_MIN => Remedy::Zones(COPIES_MIN - usable_count),
        _ => Remedy::Wait,
    };
    let shards = few.map(|entry| entry.shard).collect();
    Some(FewCopies { shards, copies: least, remedy })
}

impl fmt::Display for FewCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shards, copies, remedy } = self;
        let count = shards.len();
        let have = plural(count, "shard has", "shards have");
        write!(
            f,
            "{count} {have} too few replicas to survive the loss of any node: {copies} instead of \
             {COPIES_MIN}. {remedy}"
        )
    }
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait => f.write_str("More replicas are being created"),
            Self::Nodes(count) => write!(
                f,
                "There will be {COPIES_MIN} replicas as soon as {count} more {} joined (kv-node start \
                 --join MEMBER)",
                plural(*count, "node has", "nodes have")
            ),
            Self::Zones(count) => write!(
                f,
                "There will be {COPIES_MIN} replicas as soon as {count} more {} a zone (kv cluster set-zone NODE ZONE)",
                plural(*count, "node has", "nodes have")
            ),
            Self::Count(count) => write!(
                f,
                "The cluster is configured to keep {count} {} of each shard; raise the replication factor \
                 with 'kv cluster set-replicas {COPIES_MIN}', if adding nodes does not raise it",
                plural(*count as usize, "copy", "copies")
            ),
        }
    }
}

fn plural(count: usize, one: &'static str, more: &'static str) -> &'static str {
    if count == 1 { one } else { more }
}

/// The shards that have no majority without `node`, if that node is not reachable. They cannot move
/// away from it: the node must return, or their data is lost with its disk.
pub fn lost_with(map: &ClusterMap, node: NodeId, reachable: &BTreeSet<NodeId>) -> Vec<ShardId> {
    if reachable.contains(&node) {
        return Vec::new();
    }
    let is_needed = |voters: &[NodeId]| voters.contains(&node) && voters.len() < COPIES_MIN;
    let lost = map.shards.iter().filter(|entry| {
        // Of three or more voters, the others are a majority once all of them are reachable.
        is_needed(&entry.voters) || is_needed(&entry.outgoing)
    });
    lost.map(|entry| entry.shard).collect()
}

/// The objection to a removal that gives up replicas although enough members remain, because those have no zone.
pub fn replicas_given_up(
    map: &ClusterMap,
    zones: &Zones,
    change: Change,
    moves: &[Move],
) -> Option<String> {
    let leaving = match change {
        Change::Add => return None,
        Change::Remove { id } | Change::Replace { old: id, .. } => id,
    };
    let unusable: Vec<NodeId> =
        map.active().filter(|node| *node != leaving && !zones.can_place(*node)).collect();
    let shrinking = moves.iter().filter(|step| step.to.len() < step.from.len());
    let fewest = shrinking.map(|step| step.to.len()).min()?;
    let is_loss = fewest < map.replica_count as usize && !unusable.is_empty();
    is_loss.then(|| {
        format!(
            "without {leaving}, shards would have {fewest} instead of {} replicas, because {} {} no zone; set it \
             with 'kv cluster set-zone NODE ZONE' first, or accept fewer replicas with --force",
            map.replica_count,
            names(&unusable),
            plural(unusable.len(), "has", "have")
        )
    })
}

/// The reason for which a change of members should not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumRisk {
    /// The change itself is refused.
    #[error(transparent)]
    Refused(#[from] MetaError),
    /// The shard would have to move, but cannot decide on it, because too few of its voters are
    /// reachable.
    #[error("{shard} has no quorum: {} unreachable", names(unreachable))]
    NoQuorum {
        /// The shard.
        shard: ShardId,
        /// Its voters that are not reachable, by id.
        unreachable: Vec<NodeId>,
    },
    /// Too few of the shard's new voters are reachable, so it could decide neither on the end of
    /// the move nor afterwards.
    #[error(
        "{shard} would have no quorum among its new voters: {} unreachable",
        names(unreachable)
    )]
    NoQuorumAfter {
        /// The shard.
        shard: ShardId,
        /// Its new voters that are not reachable, by id.
        unreachable: Vec<NodeId>,
    },
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The risk that a change of members leaves a shard that it moves without a quorum of reachable
/// voters, halfway or in the end. If there are several, the first by shard; none if the change can
/// be carried out.
///
/// Every move goes through a joint configuration in which the voters before and those after must
/// agree, so it is enough to look at both. A node that joins counts as reachable, because it has
/// just asked to join.
pub fn would_lose_quorum(
    map: &ClusterMap,
    change: Change,
    reachable: &BTreeSet<NodeId>,
) -> Option<QuorumRisk> {
    let mut reachable = reachable.clone();
    if change == Change::Add {
        reachable.insert(map.next_node);
    }
    plan::plan(map, change)
        .map_or_else(|error| Some(error.into()), |moves| risk_of(map, &moves, &reachable))
}

/// [`would_lose_quorum`] for moves that are already planned, which may follow zones.
pub fn risk_of(
    map: &ClusterMap,
    moves: &[Move],
    reachable: &BTreeSet<NodeId>,
) -> Option<QuorumRisk> {
    let unreachable = |voters: BTreeSet<NodeId>| voters.difference(reachable).copied().collect();
    moves.iter().find_map(|step| {
        let shard = step.shard;
        let entry = map.entry(shard)?;
        if survives(entry, reachable).is_none() {
            let voters = entry.voters.iter().chain(&entry.outgoing).copied().collect();
            let unreachable = unreachable(voters);
            return Some(QuorumRisk::NoQuorum { shard, unreachable });
        }
        let unreachable = || unreachable(step.to.iter().copied().collect());
        let is_lost = slack(&step.to, reachable).is_none();
        is_lost.then(|| QuorumRisk::NoQuorumAfter { shard, unreachable: unreachable() })
    })
}
