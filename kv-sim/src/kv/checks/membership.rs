//! Changes of the members, and their effect.

use std::collections::BTreeSet;

use kv_core::tables::SortedMap;
use kv_types::cluster::{ClusterMap, MemberState};
use kv_types::id::{NodeId, ShardId};

use crate::engine::{Check, MemberChange, Membership, ProcessId, World};
use crate::kv::checks::invariants::Invariants;
use crate::kv::cluster::replica::{Replica, server_at};
use crate::kv::note::OperatorEvent;
use crate::kv::system::KvSystem;

/// Results of the operators.
#[derive(Debug, Default)]
pub(in crate::kv) struct Changes {
    complete: SortedMap<MemberChange, u64>,
    returned: u64,
    refused: u64,
}

impl Changes {
    pub(in crate::kv) fn on_event(&mut self, event: OperatorEvent) {
        match event {
            OperatorEvent::Changed { change, returned } => {
                *self.complete.entry(change).or_default() += 1;
                self.returned += u64::from(returned);
            }
            OperatorEvent::Refused => self.refused += 1,
            OperatorEvent::Forced(_) => {}
        }
    }

    fn count(&self, change: MemberChange) -> u64 {
        self.complete.get(&change).copied().unwrap_or_default()
    }

    /// Changes that are complete.
    pub(in crate::kv) fn sum(&self) -> u64 {
        self.complete.values().sum()
    }

    /// Returns true if enough changed to prove anything.
    pub(in crate::kv) fn judge(&self, plan: &Membership, invariants: &Invariants) -> Check {
        let name = "changes";
        let kinds = plan.kinds.iter();
        let counts = kinds.map(|kind| format!("{} {}", kind.name(), self.count(*kind)));
        let counts: Vec<_> = counts.collect();
        let Self { returned, refused, .. } = self;
        let (moves, configurations) = (invariants.moves(), invariants.configurations());
        let detail = format!(
            "{}; {returned} servers rejoined, {refused} requests rejected; voters changed {moves} times, \
             through {configurations} configurations",
            counts.join(", ")
        );
        let is_missing = plan.kinds.iter().any(|kind| self.count(*kind) == 0);
        let is_short = plan.changes.is_some_and(|changes| self.sum() < u64::from(changes));
        // A timeline may exist to show that a change is rejected.
        let is_drawn: bool = plan.changes != Some(0);
        match is_drawn && (is_missing || is_short || moves < plan.moves_min) {
            true => Check::invalid(
                name,
                format!(
                    "too few: lower `faults.membership.interval_seconds` or raise \
                     `run.safety_seconds`: {detail}"
                ),
            ),
            false => Check::pass(name, detail),
        }
    }
}

/// Servers that run a node.
pub(in crate::kv) fn replicas<'a>(
    world: &'a World<'_, KvSystem>,
) -> impl Iterator<Item = (ProcessId, &'a Replica)> {
    world.servers().filter_map(|(server, machine)| Some((server, machine?.replica()?)))
}

/// The newest map of all servers.
pub(in crate::kv) fn newest_map<'a>(world: &'a World<'_, KvSystem>) -> Option<&'a ClusterMap> {
    let maps = replicas(world).filter_map(|(_, replica)| replica.node().map());
    maps.max_by_key(|map| map.version)
}

/// Checks that all changes are over: nothing moves, every member runs in its place, knows the
/// newest map and has exactly the replicas in the map, and no other server has any.
pub(in crate::kv) fn settled(world: &World<'_, KvSystem>) -> Result<(), String> {
    let map = newest_map(world).ok_or("no server has the shard map")?;
    if let Some(entry) = map.shards.iter().find(|entry| !entry.is_settled_on(&entry.goal)) {
        return Err(format!(
            "{} still moves from {:?} to {:?}",
            entry.shard, entry.voters, entry.goal
        ));
    }
    if let Some(member) = map.members.iter().find(|it| it.state == MemberState::Leaving) {
        return Err(format!("{} has not left", member.id));
    }
    for (server, replica) in replicas(world) {
        let node = replica.node().identity().node;
        let member = map.member(node).filter(|member| server_at(&member.address) == server);
        let held: BTreeSet<ShardId> =
            replica.node().status().shards.iter().map(|status| status.shard).collect();
        let names = |node: NodeId| {
            let named = map.shards.iter().filter(move |entry| entry.names(node));
            named.map(|entry| entry.shard).collect::<BTreeSet<_>>()
        };
        let expected = member.map(|_| names(node)).unwrap_or_default();
        if held != expected {
            return Err(format!("{node} on {server} has {held:?}, not {expected:?}"));
        }
        let version = replica.node().map().map(|map| map.version);
        if member.is_some() && version != Some(map.version) {
            return Err(format!("{node} has map {version:?}, not {}", map.version));
        }
    }
    let is_there = |id: NodeId| replicas(world).any(|(_, it)| it.node().identity().node == id);
    match map.members.iter().find(|member| !is_there(member.id)) {
        Some(member) => Err(format!("{} is not running", member.id)),
        None => Ok(()),
    }
}
