//! The map of the cluster, and the links and replicas that follow from it.
//!
//! The log of the meta group decides about members and targets. Its leader sends every new map to
//! all nodes, and the version of the map once a second; a node that is behind answers by asking for
//! the map. A node that the meta leader cannot reach learns the version by gossip, and asks another
//! node ([`gossip`](super::gossip)). The newest map is durable as part of the node's identity. So a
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
//! client does ([`Input::Found`](crate::node::Input::Found)).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::cluster::ClusterMap;
use crate::id::{AppendId, LogId, LogIndex, NodeId, ShardId};
use crate::machine::{Command, MetaCommand};
use crate::node::contact::link::Link;
use crate::node::replica::Replica;
use crate::node::{Event, Node, Output, Phase};
use crate::raft::{Configuration, Group, GroupConfig, Role};
use crate::ring;
use crate::rng::Rng;
use crate::storage::{HardState, RecoveredGroup, StorageRequest};
use crate::wire::{MapMessage, PeerFrame, PeerMessage};

/// The interval at which the meta leader sends the version of its map, in heartbeats.
const TELL_MAP_HEARTBEATS: u32 = 10;

/// A replica that is being given up.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Removing {
    /// The part of its state that stays.
    hard_state: HardState,
    /// The append that makes this part durable. Only then the rest may go.
    append: AppendId,
}

impl Node {
    /// The members of `shard` as long as its log has not named others.
    pub(in crate::node) fn initial_configuration(&self, shard: ShardId) -> Configuration {
        let record = self.identity.cluster.as_ref().expect("a running node belongs to a cluster");
        let map = ring::initial_map(record);
        let voters = map.entry(shard).map(|entry| entry.voters.clone()).unwrap_or_default();
        Configuration::initial(voters)
    }

    /// Creates a replica of `shard` from its stored state.
    pub(in crate::node) fn add_replica(&mut self, shard: ShardId, mut recovered: RecoveredGroup) {
        let configuration = match recovered.configuration.take() {
            Some(configuration) => configuration,
            None if recovered.is_removed => Configuration::default(),
            None => self.initial_configuration(shard),
        };
        let config = GroupConfig {
            shard,
            me: self.config.id,
            configuration,
            timings: self.config.timings,
            has_leases: self.config.lease.is_some(),
            limits: self.config.limits,
            life: self.identity.replica_life(),
        };
        let transactions = core::mem::take(&mut recovered.transactions);
        let level = recovered.level;
        self.replica_count += 1;
        let label = alloc::format!("{shard}/{}", self.replica_count);
        let mut group = Group::new(config, recovered, Rng::fork(self.start.seed, &label), self.now);
        group.set_scarce(self.disk.is_scarce);
        group.set_full_disks(self.full_disks());
        self.replicas.insert(shard, Replica::new(group, transactions, level));
        self.touched.insert(shard);
    }

    /// Creates an empty replica, because a leader sends something for a shard that this node does
    /// not have.
    pub(in crate::node) fn add_empty_replica(&mut self, shard: ShardId) {
        let is_known = self.map.as_ref().is_some_and(|map| map.entry(shard).is_some());
        if is_known && !self.replicas.contains_key(&shard) && !self.removing.contains_key(&shard) {
            // The log begins anew, without the entries that were committed then.
            let hard_state = self.removed.get(&shard).copied().unwrap_or_default();
            let hard_state = HardState { commit: LogIndex(0), ..hard_state };
            // A suspect replica may get the log from its first entry on. Then nothing tells it the
            // initial members, and it needs them; it cannot campaign before it has the whole log.
            let is_removed = !hard_state.is_suspect(self.identity.replica_life());
            let recovered = RecoveredGroup { hard_state, is_removed, ..RecoveredGroup::default() };
            self.add_replica(shard, recovered);
        }
    }

    /// Starts the replicas that the node has stored, and those that it got when the cluster was
    /// formed.
    pub(in crate::node) fn start_replicas(&mut self, recovered: BTreeMap<ShardId, RecoveredGroup>) {
        let record = self.identity.cluster.as_ref().expect("a running node belongs to a cluster");
        let initial = ring::initial_map(record);
        self.phase = Phase::Running;
        let map = self.identity.map.clone().unwrap_or_else(|| initial.clone());
        self.is_bootstrapped = map.version > LogIndex(0);
        for member in map.members.iter().filter(|member| member.id != self.config.id) {
            self.links.insert(member.id, Link::new(member.incarnation));
        }
        let me = self.config.id;
        // A store that began anew does not remember which replicas were removed.
        let is_here = |shard| {
            let entry = map.entry(shard).filter(|_| self.identity.life > 0);
            entry.is_none_or(|entry| entry.names(me))
        };
        let mine = initial.shards.iter();
        let mine = mine.filter(|entry| entry.voters.contains(&me) && is_here(entry.shard));
        let mut groups: BTreeMap<_, RecoveredGroup> =
            mine.map(|entry| (entry.shard, RecoveredGroup::default())).collect();
        self.map = Some(map);
        groups.extend(recovered);
        for (shard, group) in groups {
            if shard == ShardId::LOCAL {
                self.replay_local(group);
            } else if group.is_removed && group.entries.is_empty() {
                self.removed.insert(shard, group.hard_state);
            } else if group.hard_state.quarantine > group.hard_state.life {
                let life = self.identity.replica_life();
                self.give_up(shard, group.hard_state.quarantined(life));
            } else {
                self.add_replica(shard, group);
            }
        }
        self.start_gossip();
    }

    /// As leader of the meta group: makes sure that its log holds the map.
    pub(in crate::node) fn bootstrap_map(&mut self, shard: ShardId) {
        let is_due = shard == ShardId::META && !self.is_bootstrapped;
        let Some(record) = self.identity.cluster.as_ref().filter(|_| is_due).cloned() else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let knows_its_past =
            replica.group.read_index().is_some_and(|index| index <= replica.store_applied);
        let term = replica.group.term();
        if knows_its_past && self.bootstrap_term != term {
            let command = Command::Meta(MetaCommand::Bootstrap { record });
            let proposed = replica.group.propose(self.now, command.encode().into());
            assert!(proposed.is_ok(), "only a leader has a read index");
            self.bootstrap_term = term;
            self.touched.insert(shard);
        }
    }

    /// Takes a map if it is newer than the known one.
    pub(in crate::node) fn learn_map(&mut self, mut map: ClusterMap) {
        self.is_bootstrapped = true;
        let held = self.map.as_ref();
        if held.is_some_and(|held| held.cluster != map.cluster || held.version >= map.version) {
            return;
        }
        if map.is_removed(self.config.id) {
            return self.become_removed(map);
        }
        self.keep_addresses(&mut map);
        let before = self.map.replace(map);
        self.follow_members();
        let map = self.map.clone().expect("it was just learned");
        if self.is_meta_leader() {
            let known = before.iter().chain([&map]).flat_map(|map| &map.members);
            let nodes: BTreeSet<NodeId> = known.map(|member| member.id).collect();
            for node in nodes.into_iter().filter(|node| *node != self.config.id) {
                self.outbox.send(node, PeerMessage::Map(MapMessage::Map(map.clone())));
            }
        }
        if before.is_none_or(|before| before.members != map.members) {
            self.store_map(map.clone());
        }
        self.outbox.push(Output::Event(Event::MapChanged { version: map.version }));
        self.remove_replicas();
        self.touched.extend(self.replicas.keys().copied());
    }

    /// Makes a map durable, for the next process of the node.
    pub(super) fn store_map(&mut self, map: ClusterMap) {
        self.identity.map = Some(map);
        self.outbox.push(Output::Store(StorageRequest::StoreIdentity(self.identity.clone())));
    }

    /// The driver has found this map at a member of some cluster. It had asked because this node
    /// hears from no other.
    pub(in crate::node) fn on_found(&mut self, map: ClusterMap) {
        if let Phase::Forming(_) = self.phase {
            return self.on_cluster_found(&map);
        }
        let is_ours = self.map.as_ref().is_some_and(|held| held.cluster == map.cluster);
        if !is_ours || !matches!(self.phase, Phase::Running) {
            return;
        }
        let members = map.members.clone();
        // A map without a version was computed from the record of the cluster, and brings no news.
        if map.version > self.map_version() {
            self.learn_map(map);
        }
        for member in members {
            let link = self.links.get(&member.id);
            if link.is_some_and(|link| link.heard_at.is_none()) {
                self.on_moved(member.id, member.address);
            }
        }
    }

    /// Keeps a link to every other member.
    fn follow_members(&mut self) {
        let Some(map) = &self.map else { return };
        let me = self.config.id;
        let members = map.members.iter().filter(|member| member.id != me);
        let members: Vec<_> = members.map(|member| (member.id, member.incarnation)).collect();
        // A link takes its knowledge with it, so the groups must learn it first.
        let left = self.links.iter();
        let left = left.filter(|(node, link)| !members.contains(&(**node, link.incarnation)));
        let led: Vec<_> = left.flat_map(|(_, link)| link.their_shards()).collect();
        led.into_iter().for_each(|shard| self.sync_contact(shard));
        self.links.retain(|node, link| members.contains(&(*node, link.incarnation)));
        for (node, incarnation) in members {
            self.links.entry(node).or_insert_with(|| Link::new(incarnation));
        }
        self.follow_members_by_gossip();
        self.is_leads_stale = true;
    }

    /// Removes the replicas that the map does not give to this node.
    fn remove_replicas(&mut self) {
        let (Some(map), me) = (&self.map, self.config.id) else { return };
        let superfluous = self.replicas.iter().filter(|(shard, replica)| {
            // A replica without a configuration is empty: a late message has created it.
            let own = replica.group.configuration();
            let is_gone = |epoch| epoch > own.epoch || (epoch == own.epoch && !own.is_member(me));
            let entry = map.entry(**shard);
            let stays = replica.is_leader() && planted!(RemovedLeaderStays);
            entry.is_some_and(|entry| is_gone(entry.epoch) && !entry.names(me) && !stays)
        });
        let superfluous: Vec<_> = superfluous.map(|(shard, _)| *shard).collect();
        superfluous.into_iter().for_each(|shard| self.remove_replica(shard));
    }

    fn remove_replica(&mut self, shard: ShardId) {
        if let Some(hard_state) = self.drop_replica(shard) {
            self.give_up(shard, hard_state);
            self.outbox.push(Output::Event(Event::ReplicaRemoved { shard }));
        }
    }

    /// Ends a replica, and returns the part of its state that must stay.
    pub(in crate::node) fn drop_replica(&mut self, shard: ShardId) -> Option<HardState> {
        self.refuse_waiting(shard);
        self.refuse_levels(shard);
        let replica = self.replicas.remove(&shard)?;
        replica.filed_deadline.map(|at| self.deadlines.remove(&(at, shard)));
        for link in self.links.values_mut() {
            link.unsettle(shard);
            link.untold.remove(&shard);
        }
        self.news.forget(shard);
        self.snapshots.forget(shard);
        let (term, role) = (replica.group.term(), Role::Follower);
        if replica.is_leader() {
            self.outbox.push(Output::Event(Event::RoleChanged { shard, term, role }));
        }
        self.is_leads_stale = true;
        Some(replica.group.hard_state_without_log())
    }

    /// Gives up the stored data of a shard that has no replica here, except for `hard_state`.
    pub(in crate::node) fn give_up(&mut self, shard: ShardId, hard_state: HardState) {
        let append = self.write_hard_state(shard, hard_state);
        self.removing.insert(shard, Removing { hard_state, append });
    }

    /// The append `id` is durable: removes the shards whose promises it holds.
    pub(in crate::node) fn give_up_removed(&mut self, id: AppendId) {
        for (shard, _) in self.removing.iter().filter(|(_, removing)| removing.append == id) {
            self.outbox.push(Output::Store(StorageRequest::RemoveShard { shard: *shard }));
        }
    }

    /// The applied state of a removed replica is gone. Now its log may go, too, except for the hard
    /// state.
    pub(in crate::node) fn on_shard_removed(&mut self, shard: ShardId) {
        if let Some(Removing { hard_state, .. }) = self.removing.remove(&shard) {
            self.removed.insert(shard, hard_state);
            let floor = LogId::default();
            self.outbox.push(Output::Store(StorageRequest::Release { shard, floor }));
        }
    }

    /// `map` says that this node is no longer a member. It will never be one again under this id.
    fn become_removed(&mut self, map: ClusterMap) {
        let shards: Vec<_> = self.replicas.keys().copied().collect();
        shards.into_iter().for_each(|shard| self.refuse_waiting(shard));
        self.outbox.drop_messages();
        self.stop_taking_part();
        self.store_map(map);
        self.stay_removed();
    }

    /// Returns whether an earlier process of this node learned that the node was removed.
    pub(in crate::node) fn was_removed(&self) -> bool {
        self.identity.map.as_ref().is_some_and(|map| map.is_removed(self.config.id))
    }

    /// Ends all activity of a removed node.
    pub(in crate::node) fn stay_removed(&mut self) {
        self.phase = Phase::Removed;
        self.outbox.push(Output::Event(Event::Removed));
    }

    /// Returns whether this node leads the meta group.
    pub(in crate::node) fn is_meta_leader(&self) -> bool {
        self.replicas.get(&ShardId::META).is_some_and(Replica::is_leader)
    }

    /// As meta leader: now and then tells all nodes the version of the newest map.
    pub(in crate::node) fn tell_map_version(&mut self) {
        let pause = self.config.timings.heartbeat * TELL_MAP_HEARTBEATS;
        if !self.is_meta_leader() || self.now < self.map_told_at + pause {
            return;
        }
        self.map_told_at = self.now;
        self.remove_replicas();
        let version = self.map_version();
        let nodes: Vec<_> = self.links.keys().copied().collect();
        for node in nodes {
            self.outbox.send(node, PeerMessage::Map(MapMessage::Version { version }));
        }
    }

    /// Takes a frame that comes from no member, or was meant for another node. A removed sender is
    /// told so, and a sender with a newer map is believed.
    pub(in crate::node) fn on_frame_of_stranger(&mut self, frame: PeerFrame) {
        if let Phase::Forming(_) = self.phase {
            return self.on_frame_of_unlisted(frame);
        }
        let ours = self.identity.cluster.as_ref().map(|cluster| cluster.id);
        if ours.is_none() || frame.cluster != ours || !matches!(self.phase, Phase::Running) {
            return;
        }
        if self.map.as_ref().is_some_and(|map| map.is_removed(frame.from)) {
            return self.send_map(frame.from);
        }
        if frame.to != self.config.id {
            return;
        }
        for message in frame.messages {
            if let PeerMessage::Map(MapMessage::Map(map)) = message {
                self.learn_map(map);
            }
        }
    }

    /// Takes a message about maps.
    pub(in crate::node) fn on_map_message(&mut self, from: NodeId, message: MapMessage) {
        let own = self.map_version();
        match message {
            MapMessage::Version { version } => {
                self.meta_leader = Some(from);
                // The answer is also a sign of life, by which the meta leader knows the reachable
                // nodes.
                self.outbox.send(from, PeerMessage::Map(MapMessage::Have { version: own }));
                if version < own {
                    self.send_map(from);
                } else if version == own {
                    // A message that came after this map may have created a replica that the map
                    // does not have.
                    self.remove_replicas();
                }
            }
            MapMessage::Have { version } if version < own => self.send_map(from),
            MapMessage::Have { .. } => {}
            MapMessage::Map(map) => self.learn_map(map),
            MapMessage::Placed { shard, configuration } => {
                self.on_placed(shard, configuration);
            }
        }
    }

    /// Sends the map, also to removed nodes.
    pub(super) fn send_map(&mut self, to: NodeId) {
        if let Some(map) = self.map.clone() {
            self.outbox.send(to, PeerMessage::Map(MapMessage::Map(map)));
        }
    }
}
