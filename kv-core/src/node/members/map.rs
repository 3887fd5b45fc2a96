//! The map of the cluster, and the links and replicas that follow from it.
//!
//! The log of the meta group decides about members and targets. Its leader sends every new map to
//! all nodes, and the version of the map once a second; a node that is behind answers by asking for
//! the map. A node that the meta leader cannot reach learns the version by gossip, and asks another
//! node ([`gossip`]), also one that it does not know.
//! The newest map is durable as part of the node's identity. So a
//! restarted node finds the present members, even if none of those that formed the cluster is left.
//!
//! # Replicas come and go
//!
//! A replica is created when a leader sends something for a shard that this node does not have. It
//! is empty and knows no voters, so it cannot campaign, and learns its members from the log or a
//! snapshot.
//!
//! A replica is removed when the map has a newer configuration of the shard than the replica's own
//! log, or the same one, and this configuration does not name the node. It was then committed
//! without the node, and the replica knows no later one that brings it back. The replica's promises
//! stay for ever: its term, its vote, and the end of its log. They are durable before any of its
//! data are given up. A candidate that does not know the newer configuration may still ask for its
//! vote, and the candidate's entries may have been committed with the replica's help.
//!
//! # Removed nodes
//!
//! Every node gossips with the members that it knows. So a removed node finds out even if it has
//! nothing else to say: any member that it talks to tells it, and then it does nothing more. The
//! members that it knows may have been removed as well, and other nodes may run at their addresses.
//! Those tell it, too, because a newer map of the own cluster is believed whichever node sends it.
//! The news is durable, so the next process knows it without asking.
//!
//! If no member hears a node, because the node or all others have moved, its driver asks as a
//! client does ([`Arrival::Found`](crate::node::Arrival::Found)).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use kv_types::cluster::ClusterMap;
use kv_types::id::{AppendId, LogId, LogIndex, NodeId, ShardId, Term};
use kv_types::machine::{Command, MetaCommand};
use kv_types::ring;
use kv_types::storage::{HardState, RecoveredGroup, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, MapMessage, MapView, PeerMessage, Refusal};

use super::gossip;
use super::upgrade::Upgrade;
use crate::node::shared::Core;
use crate::node::shared::link::Link;
use crate::node::shared::phase::Phase;
use crate::node::shared::replica::Removing;
use crate::node::{Event, Output};
use crate::raft::Role;

/// The interval at which the meta leader sends the version of its map, in heartbeats.
const TELL_MAP_HEARTBEATS: u32 = 10;

/// The duties of the meta leader for the map.
#[derive(Debug, Default)]
pub(crate) struct Maps {
    /// True if the log of the meta group is known to hold the map.
    pub(crate) is_bootstrapped: bool,
    /// The term in which this node, as meta leader, proposed the map.
    bootstrap_term: Term,
    /// As meta leader: the time at which the version of the map was last sent.
    told_at: Instant,
}

impl Maps {
    /// Starts the replicas that the node has stored, and those that it got when the cluster was formed.
    pub(crate) fn start_groups(
        &mut self,
        core: &mut Core,
        recovered: BTreeMap<ShardId, RecoveredGroup>,
    ) {
        let record = core.identity.cluster.as_ref().expect("a running node belongs to a cluster");
        let initial = ring::initial_map(record);
        core.phase = Phase::Running;
        let map = core.identity.map.clone().unwrap_or_else(|| initial.clone());
        self.is_bootstrapped = map.version > LogIndex(0);
        for member in map.members.iter().filter(|member| member.id != core.config.id) {
            core.links.insert(member.id, Link::new(member.incarnation));
        }
        let me = core.config.id;
        // A store that began anew does not remember which replicas were removed.
        let is_here = |shard| {
            let entry = map.entry(shard).filter(|_| core.identity.life > 0);
            entry.is_none_or(|entry| entry.names(me))
        };
        let mine = initial.shards.iter();
        let mine = mine.filter(|entry| entry.voters.contains(&me) && is_here(entry.shard));
        let mut groups = BTreeMap::new();
        groups.extend(mine.map(|entry| (entry.shard, RecoveredGroup::default())));
        core.map = Some(map);
        groups.extend(recovered);
        for (shard, group) in groups {
            if group.is_removed && group.entries.is_empty() {
                core.removed.insert(shard, group.hard_state);
            } else if group.hard_state.quarantine > group.hard_state.life {
                let life = core.identity.replica_life();
                give_up(core, shard, group.hard_state.quarantined(life));
            } else {
                core.add_replica(shard, group);
            }
        }
    }

    /// As leader of the meta group: makes sure that its log holds the map.
    pub(crate) fn bootstrap(&mut self, core: &mut Core, shard: ShardId) {
        let is_due = shard == ShardId::META && !self.is_bootstrapped;
        let Some(record) = core.identity.cluster.as_ref().filter(|_| is_due).cloned() else {
            return;
        };
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        let knows_its_past =
            replica.group.read_index().is_some_and(|index| index <= replica.store_applied);
        let term = replica.group.term();
        if knows_its_past && self.bootstrap_term != term {
            let command = Command::Meta(MetaCommand::Bootstrap { record });
            // A leader accepts nothing during a transfer. Then its successor proposes, or itself in a later step.
            if replica.group.propose(core.now, command.encode().into()).is_ok() {
                self.bootstrap_term = term;
                core.touched.insert(shard);
            }
        }
    }

    /// As meta leader: returns whether it is time to tell the version of the map again, and notes that.
    pub(crate) fn take_turn(&mut self, core: &mut Core) -> bool {
        let pause = core.config.timings.heartbeat * TELL_MAP_HEARTBEATS;
        let is_due: bool = core.is_meta_leader() && core.now >= self.told_at + pause;
        if is_due {
            self.told_at = core.now;
        }
        is_due
    }
}

/// Goes by a newer map in which this node is a member, and passes it on as meta leader.
pub(crate) fn adopt(core: &mut Core, upgrade: &mut Upgrade, mut map: ClusterMap) {
    upgrade.keep_addresses(core, &mut map);
    let before = core.map.replace(map);
    follow_members(core);
    let map = core.map.clone().expect("it was just learned");
    if core.is_meta_leader() {
        let known = before.iter().chain([&map]).flat_map(|map| &map.members);
        let nodes: BTreeSet<NodeId> = known.map(|member| member.id).collect();
        for node in nodes.into_iter().filter(|node| *node != core.config.id) {
            core.outbox.send(node, PeerMessage::Map(MapMessage::Map(map.clone())));
        }
    }
    if before.is_none_or(|before| before.members != map.members) {
        core.store_map(map.clone());
    }
    core.outbox.push(Output::Event(Event::MapChanged { version: map.version }));
}

/// Keeps a link to every other member.
fn follow_members(core: &mut Core) {
    let Some(map) = &core.map else { return };
    let me = core.config.id;
    let members = map.members.iter().filter(|member| member.id != me);
    let members: Vec<_> = members.map(|member| (member.id, member.incarnation)).collect();
    // A link takes its knowledge with it, so the groups must learn it first.
    let left = core.links.iter();
    let left = left.filter(|(node, link)| !members.contains(&(**node, link.incarnation)));
    let led: Vec<_> = left.flat_map(|(_, link)| link.their_shards()).collect();
    led.into_iter().for_each(|shard| core.sync_contact(shard));
    core.links.retain(|node, link| members.contains(&(*node, link.incarnation)));
    for (node, incarnation) in members {
        core.links.entry(node).or_insert_with(|| Link::new(incarnation));
    }
    gossip::follow_members(core);
    core.is_leads_stale = true;
}

/// The shards of the replicas that the map does not give to this node.
pub(crate) fn superfluous_replicas(core: &Core) -> Vec<ShardId> {
    let (Some(map), me) = (&core.map, core.config.id) else { return Vec::new() };
    let superfluous = core.replicas.iter().filter(|(shard, replica)| {
        // A replica without a configuration is empty: a late message has created it.
        let own = replica.group.configuration();
        let is_gone = |epoch| epoch > own.epoch || (epoch == own.epoch && !own.is_member(me));
        let entry = map.entry(**shard);
        let stays = replica.is_leader() && planted!(RemovedLeaderStays);
        entry.is_some_and(|entry| is_gone(entry.epoch) && !entry.names(me) && !stays)
    });
    superfluous.map(|(shard, _)| *shard).collect()
}

/// Removes a replica for which nothing waits, and returns the part of its state that must stay.
pub(crate) fn take_replica(core: &mut Core, shard: ShardId) -> Option<HardState> {
    let replica = core.replicas.remove(&shard)?;
    replica.filed_deadline.map(|at| core.deadlines.remove(&(at, shard)));
    for link in core.links.values_mut() {
        link.unsettle(shard);
        link.untold.remove(&shard);
    }
    core.commit_notices.forget(shard);
    let (term, role) = (replica.group.term(), Role::Follower);
    if replica.is_leader() {
        core.outbox.push(Output::Event(Event::RoleChanged { shard, term, role }));
    }
    core.is_leads_stale = true;
    Some(replica.group.hard_state_without_log())
}

/// Gives up the stored data of a shard that has no replica here, except for `hard_state`.
pub(crate) fn give_up(core: &mut Core, shard: ShardId, hard_state: HardState) {
    let append = core.write_hard_state(shard, hard_state);
    core.removing.insert(shard, Removing { hard_state, append });
    mark!(ReplicaGivenUp);
}

/// The append `id` is durable: removes the shards whose promises it holds.
pub(crate) fn give_up_removed(core: &mut Core, id: AppendId) {
    for (shard, _) in core.removing.iter().filter(|(_, removing)| removing.append == id) {
        core.outbox.push(Output::Store(StorageRequest::RemoveShard { shard: *shard }));
    }
}

/// The applied state of a removed replica is gone. Now its log may go, too, except for the hard
/// state.
pub(crate) fn on_shard_removed(core: &mut Core, shard: ShardId) {
    if let Some(Removing { hard_state, .. }) = core.removing.remove(&shard) {
        core.removed.insert(shard, hard_state);
        let floor = LogId::default();
        core.outbox.push(Output::Store(StorageRequest::Release { shard, floor }));
    }
}

/// Ends all activity of a removed node.
pub(crate) fn stay_removed(core: &mut Core) {
    core.phase = Phase::Removed;
    core.outbox.push(Output::Event(Event::Removed));
}

/// Tells all nodes the version of the newest map.
pub(crate) fn tell_version(core: &mut Core) {
    let version = core.map_version();
    let nodes: Vec<_> = core.links.keys().copied().collect();
    for node in nodes {
        core.outbox.send(node, PeerMessage::Map(MapMessage::Version { version }));
    }
}

/// Sends the map, also to removed nodes.
pub(crate) fn send(core: &mut Core, to: NodeId) {
    if let Some(map) = core.map.clone() {
        core.outbox.send(to, PeerMessage::Map(MapMessage::Map(map)));
    }
}

pub(crate) fn view(core: &Core) -> ClientReply {
    let Some(mut map) = core.map.clone() else {
        return ClientReply::Refused(Refusal::NotReady);
    };
    for member in &mut map.members {
        member.address = core.address(member.id).unwrap_or_default();
    }
    let leader = |shard: ShardId| match core.replicas.get(&shard) {
        Some(replica) => replica.group.leader(),
        None => core.hinted_leader(shard),
    };
    let shards = map.shards.iter().map(|entry| entry.shard);
    let leaders = shards.filter_map(|shard| Some((shard, leader(shard)?))).collect();
    ClientReply::Map(MapView { map, leaders })
}
