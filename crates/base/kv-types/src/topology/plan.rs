//! The plan of the meta group for moves of shards.
//!
//! When the members change, [`choose_goals`] asks the ring for the *goal* of every shard: the
//! voters that it is to have in the end. [`advance`] then makes the goals of some shards their
//! *targets*, which their leaders carry out. It is called again after each report of such a leader.
//!
//! - New goals follow from the old goals, not from the present voters. So the ring sees each change
//!   of members once, and the actual moves are those that [`plan`] announced. There is one
//!   exception: a member that takes over from another one first gives up those of its own goals
//!   that no leader has begun to carry out.
//! - At most [`MOVES_MAX`] shards have a target at a time.
//! - A target is carried out even if the goal has changed since, because half-done moves are worth
//!   finishing. It is withdrawn only if it names a member that leaves, because a dead member never
//!   catches up.
//! - While a shard's configuration is joint its target stays as it is: no other change can begin.
//! - A member that leaves is dropped once no shard names it, not even as a voter that a withdrawn
//!   target may still bring in, and it has handed over its share of eventual keyspaces.
//!
//! Every plan ends: between two changes of members a shard carries out at most its old target and
//! its goal, and each of them takes a bounded number of reports.
//!
//! The plan is a pure function of the map, and so of the log.
//!
//! **What this leaves out:** the size of shards and the load of nodes; every shard counts the same.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cluster::{
    ClusterMap, MEMBERS_MAX, Member, MemberState, MetaError, REMOVED_MAX, RemovedMember, ShardEntry,
};
use crate::id::{Address, Incarnation, NodeId, ShardId};
use crate::ring::{self, Leadership};
use crate::zones::Zones;

/// The most shards that move at a time. Each move copies a shard's data to a node that also serves
/// clients; four moves keep its disk and links busy without filling them.
pub const MOVES_MAX: usize = 4;

/// A change of the members, to be tried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A node joins. It gets the map's next id.
    Add,
    /// A member leaves.
    Remove {
        /// The member.
        id: NodeId,
    },
    /// A member leaves, and another one takes over its replicas.
    Replace {
        /// The member that leaves.
        old: NodeId,
        /// The member that takes over.
        new: NodeId,
    },
}

/// The planned change of one shard's voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// Its voters at present; while its configuration is joint, those after it.
    pub from: Vec<NodeId>,
    /// Its voters in the end.
    pub to: Vec<NodeId>,
}

impl Move {
    /// The nodes that get a replica.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(|node| !self.from.contains(node))
    }

    /// The nodes that give up theirs.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.from.iter().copied().filter(|node| !self.to.contains(node))
    }
}

/// The moves that would be due after a change of the members, by shard: those that the change
/// causes and those that are not finished yet. This only computes them.
///
/// # Errors
/// [`MetaError`], as the command itself would be refused.
pub fn plan(map: &ClusterMap, change: Change) -> Result<Vec<Move>, MetaError> {
    plan_with_zones(map, &Zones::default(), change)
}

/// [`plan`] for a cluster that may have zones. A node that is added has none yet.
///
/// # Errors
/// As there.
pub fn plan_with_zones(
    map: &ClusterMap,
    zones: &Zones,
    change: Change,
) -> Result<Vec<Move>, MetaError> {
    let (mut map, zones): (ClusterMap, &mut Zones) = (map.clone(), &mut zones.clone());
    match change {
        Change::Add => {
            let nobody = (Incarnation(0), Address(String::new()));
            insert_member(&mut map, zones, nobody.0, nobody.1)?;
        }
        Change::Remove { id } => remove_member(&mut map, zones, id)?,
        Change::Replace { old, new } => replace_member(&mut map, zones, old, new)?,
    }
    Ok(moves_of(map))
}

/// The moves that a new replication factor needs.
pub fn plan_replica_count(map: &ClusterMap, zones: &Zones, count: u32) -> Vec<Move> {
    let mut map = ClusterMap { replica_count: count, ..map.clone() };
    choose_goals(&mut map, &mut zones.clone(), None);
    moves_of(map)
}

fn moves_of(map: ClusterMap) -> Vec<Move> {
    let unsettled = map.shards.into_iter().filter(|entry| !entry.is_settled_on(&entry.goal));
    let to_move =
        |entry: ShardEntry| Move { shard: entry.shard, from: entry.voters, to: entry.goal };
    unsettled.map(to_move).collect()
}

/// Asks the ring for the goal of every shard, after the members have changed. `replacement` names a
/// member that leaves, and the one that takes over its replicas, except of shards of which it is to
/// have a replica anyway.
pub(crate) fn choose_goals(
    map: &mut ClusterMap,
    zones: &mut Zones,
    replacement: Option<(NodeId, NodeId)>,
) {
    let active: Vec<_> = map.active().collect();
    let goals = map.shards.iter().map(|entry| {
        let goal = entry.goal.clone();
        (entry.shard, replacement.map_or(goal, |(old, new)| base_of_replacement(entry, old, new)))
    });
    let goals: Vec<_> = goals.collect();
    let goals = match zones.eligible(map) {
        Some(nodes) => ring::rebalance_zones(&goals, &nodes, map.replica_count),
        None => ring::rebalance(&goals, &active, map.shard_count(), map.replica_count),
    };
    for (entry, (_, goal)) in map.shards.iter_mut().zip(goals) {
        entry.goal = goal;
    }
}

/// The basis for the goal of a shard when `new` replaces `old`: the old goal with `new` in the
/// place of `old`. If the shard was planned for `new` and its move has not begun, that plan is
/// given up first. So a node that has just joined has room for the replicas of the one that it
/// replaces.
fn base_of_replacement(entry: &ShardEntry, old: NodeId, new: NodeId) -> Vec<NodeId> {
    let is_begun = entry.target.is_some() || entry.participants().any(|node| node == new);
    let is_planned = entry.goal.contains(&new) && !is_begun;
    let mut base = if is_planned { entry.voters.clone() } else { entry.goal.clone() };
    if !base.contains(&new) {
        base.iter_mut().filter(|node| **node == old).for_each(|node| *node = new);
    }
    base
}

/// Gives and withdraws targets, drops members that have left, and chooses preferred leaders.
pub(crate) fn advance(map: &mut ClusterMap, zones: &mut Zones, kept: &[NodeId]) {
    end_targets(map);
    give_targets(map);
    drop_members(map, kept);
    zones.members.retain(|node, _| map.member(*node).is_some());
    prefer_leaders(map, zones);
}

/// Clears targets that are reached and withdraws those that name a member that does not stay.
fn end_targets(map: &mut ClusterMap) {
    let active: Vec<_> = map.active().collect();
    for entry in map.shards.iter_mut().filter(|entry| !entry.is_joint()) {
        let Some(target) = entry.target.take() else {
            continue;
        };
        if entry.is_settled_on(&target) {
            continue;
        }
        if target.iter().all(|node| active.contains(node)) {
            entry.target = Some(target);
        } else {
            withdraw(entry, &target);
        }
    }
}

fn withdraw(entry: &mut ShardEntry, target: &[NodeId]) {
    let known: Vec<_> = entry.participants().collect();
    entry.withdrawn.extend(target.iter().filter(|node| !known.contains(node)));
    entry.withdrawn.sort_unstable();
    entry.withdrawn.dedup();
}

/// Gives targets to the shards that need one most, up to [`MOVES_MAX`] in all.
fn give_targets(map: &mut ClusterMap) {
    let has_target = |entry: &&ShardEntry| entry.target.is_some();
    let free = MOVES_MAX.saturating_sub(map.shards.iter().filter(has_target).count());
    let needs_one = |entry: &&ShardEntry| {
        entry.target.is_none() && !entry.is_joint() && !entry.is_settled_on(&entry.goal)
    };
    let needy = map.shards.iter().filter(needs_one);
    let mut needy: Vec<_> = needy.map(|entry| (urgency(map, entry), entry.shard)).collect();
    needy.sort_unstable();
    for (_, shard) in needy.into_iter().take(free) {
        let entry = &mut map.shards[shard.0 as usize];
        entry.target = Some(entry.goal.clone());
    }
}

/// The priority of a shard for a target; the lowest value comes first.
///
/// The meta group comes first, because without it no shard can move. So it must be the first to
/// tolerate failures again. It is small, and does not keep the others waiting for long.
fn urgency(map: &ClusterMap, entry: &ShardEntry) -> u8 {
    let is_halfway = !entry.learners.is_empty() || !entry.withdrawn.is_empty();
    let lacks_replicas = entry.voters.len() < map.replica_count as usize
        || entry.voters.iter().any(|voter| !map.is_active(*voter));
    match (entry.shard == ShardId::META, is_halfway, lacks_replicas) {
        (true, _, _) => 0,
        (_, true, _) => 1,
        (_, _, true) => 2,
        (false, false, false) => 3,
    }
}

/// Drops the leaving members that no shard names.
fn drop_members(map: &mut ClusterMap, kept: &[NodeId]) {
    let ClusterMap { members, removed, shards, .. } = map;
    members.retain(|member| {
        let stays = !may_go(member, shards, kept);
        if !stays {
            let Member { id, incarnation, ref address, .. } = *member;
            removed.push(RemovedMember { id, incarnation, address: address.clone() });
        }
        stays
    });
    let excess = removed.len().saturating_sub(REMOVED_MAX);
    removed.drain(..excess);
}

/// Spreads leaders over the voters that stay, or over all voters of a shard if none stays. Those in the
/// preferred zone come first.
fn prefer_leaders(map: &mut ClusterMap, zones: &Zones) {
    let groups = map.shards.iter().map(|entry| {
        let stay = entry.voters.iter().copied().filter(|voter| map.is_active(*voter));
        let mut stay: Vec<_> = stay.collect();
        if stay.iter().any(|voter| zones.is_preferred(*voter)) {
            stay.retain(|voter| zones.is_preferred(*voter));
        }
        let voters = if stay.is_empty() { entry.voters.clone() } else { stay };
        Leadership { voters, leader: entry.leader }
    });
    let leaders = ring::spread_leaders(&groups.collect::<Vec<_>>());
    for (entry, leader) in map.shards.iter_mut().zip(leaders) {
        entry.leader = leader;
    }
}

/// Returns whether a member leaves, is named by no shard, and is not `kept` for its cells.
pub(crate) fn may_go(member: &Member, shards: &[ShardEntry], kept: &[NodeId]) -> bool {
    member.state != MemberState::Active
        && !kept.contains(&member.id)
        && !shards.iter().any(|it| it.names(member.id))
}

/// Makes a node a member under an id that was never used before.
pub(crate) fn insert_member(
    map: &mut ClusterMap,
    zones: &mut Zones,
    incarnation: Incarnation,
    address: Address,
) -> Result<NodeId, MetaError> {
    if map.members.len() >= MEMBERS_MAX {
        return Err(MetaError::TooManyMembers);
    }
    let id = map.next_node;
    // The largest number is never given, so that there is always one above those that were.
    map.next_node = NodeId(id.0.checked_add(1).ok_or(MetaError::IdsExhausted)?);
    map.members.push(Member { id, incarnation, address, state: MemberState::Active });
    choose_goals(map, zones, None);
    Ok(id)
}

/// Lets a member leave. One that leaves already goes on doing so.
pub(crate) fn remove_member(
    map: &mut ClusterMap,
    zones: &mut Zones,
    id: NodeId,
) -> Result<(), MetaError> {
    check_member(map, id)?;
    if map.active().all(|active| active == id) {
        return Err(MetaError::LastMember { id });
    }
    if map.is_active(id) {
        leave(map, id);
        choose_goals(map, zones, None);
    }
    Ok(())
}

/// Lets `old` leave in favour of `new`. If it leaves already, its replicas have found other places.
pub(crate) fn replace_member(
    map: &mut ClusterMap,
    zones: &mut Zones,
    old: NodeId,
    new: NodeId,
) -> Result<(), MetaError> {
    check_member(map, old)?;
    check_member(map, new)?;
    if old == new && !planted!(ReplacedByItself) {
        return Err(MetaError::SameMember { id: old });
    }
    if !map.is_active(new) {
        return Err(MetaError::LeavingMember { id: new });
    }
    if map.is_active(old) {
        leave(map, old);
        // Without a zone it could take nothing over. Its own `--zone` corrects this.
        if let Some(zone) = zones.members.get(&old).cloned() {
            zones.members.entry(new).or_insert(zone);
        }
        choose_goals(map, zones, Some((old, new)));
    }
    Ok(())
}

pub(super) fn check_member(map: &ClusterMap, id: NodeId) -> Result<(), MetaError> {
    if map.member(id).is_some() {
        Ok(())
    } else if map.is_removed(id) {
        Err(MetaError::RemovedMember { id })
    } else {
        Err(MetaError::UnknownMember { id })
    }
}

fn leave(map: &mut ClusterMap, id: NodeId) {
    let leaving = map.members.iter_mut().filter(|member| member.id == id);
    leaving.for_each(|member| member.state = MemberState::Leaving);
}
