//! Beginnings and ends that concern all parts: of a replica, when the [map] or a verdict on
//! its state says so, and of the node's whole part in the cluster, when it is removed or its data are damaged.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use kv_types::cluster::{ClusterMap, Member};
use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::storage::{HardState, RecoveredGroup, Reopen, StorageDamage, StorageReply};
use kv_types::wire::{ClientReply, MapMessage, PeerFrame, PeerMessage, Refusal};

use crate::gossip::GossipMessage;
use crate::node::members::{formation, gossip, handover, map, zones};
use crate::node::shared::notices::CommitNotices;
use crate::node::shared::pacing::PendingBytes;
use crate::node::shared::phase::Phase;
use crate::node::timestamps::oracle::Oracle;
use crate::node::{Arrival, Event, Node, Output};

impl Node {
    /// Begins to run as a member, with the replicas that the node has stored.
    pub(crate) fn start_replicas(&mut self, mut recovered: BTreeMap<ShardId, RecoveredGroup>) {
        let local: Option<RecoveredGroup> = recovered.remove(&ShardId::LOCAL);
        self.maps.start_groups(&mut self.core, recovered);
        local.into_iter().for_each(|local| self.eventual.replay(&mut self.core, local));
        gossip::start(&mut self.core);
    }

    /// Takes a map if it is newer than the known one.
    pub(super) fn learn_map(&mut self, map: ClusterMap) {
        self.maps.is_bootstrapped = true;
        if self.check_rival(&map) {
            return;
        }
        let held = self.core.map.as_ref();
        if held.is_some_and(|held| held.cluster != map.cluster || held.version >= map.version) {
            return;
        }
        if map.is_removed(self.core.config.id) {
            return self.become_removed(map);
        }
        map::adopt(&mut self.core, &mut self.upgrade, map);
        self.remove_replicas();
        self.core.touched.extend(self.core.replicas.keys().copied());
    }

    /// Returns whether a map is that of a second recovery, and then sees to it that one of the two clusters stops.
    /// Neither may take the other's map, and give up its data.
    fn check_rival(&mut self, map: &ClusterMap) -> bool {
        let Some(held) = self.core.map.as_ref().filter(|held| held.is_rival_of(map)) else {
            return false;
        };
        let removed = map.members.iter().find(|member| held.is_removed(member.id));
        let member: &Member = removed.expect("a rival has a member that this cluster has removed");
        let yields: bool = held.yields_to(map);
        let event = Event::RivalFound { address: member.address.clone(), yields };
        self.core.outbox.push(Output::Event(event));
        // It may know no address of this cluster.
        if !yields {
            map::send(&mut self.core, member.id);
        }
        true
    }

    /// The driver has found this map at a member of some cluster. It had asked because this node
    /// hears from no other, or to look for a rival.
    pub(crate) fn on_found(&mut self, map: ClusterMap) {
        if let Phase::Forming(_) = self.core.phase {
            return formation::on_cluster_found(&mut self.core, &map);
        }
        let is_ours = self.core.map.as_ref().is_some_and(|held| held.cluster == map.cluster);
        if !is_ours || !matches!(self.core.phase, Phase::Running) || self.check_rival(&map) {
            return;
        }
        let members = map.members.clone();
        // A map without a version was computed from the record of the cluster, and brings no news.
        if map.version > self.core.map_version() {
            self.learn_map(map);
        }
        for member in members {
            let link = self.core.links.get(&member.id);
            if link.is_some_and(|link| link.heard_at.is_none()) {
                gossip::on_moved(&mut self.core, member.id, member.address);
            }
        }
    }

    /// Takes a frame that comes from no member, or was meant for another node. A removed sender is
    /// told so, one that has joined unnoticed is asked for its map, and a newer map is believed.
    pub(super) fn on_frame_of_stranger(&mut self, frame: PeerFrame) {
        if let Phase::Forming(_) = self.core.phase {
            return formation::on_frame_of_unlisted(&mut self.core, frame);
        }
        let ours = self.core.identity.cluster.as_ref().map(|cluster| cluster.id);
        if ours.is_none() || frame.cluster != ours || !matches!(self.core.phase, Phase::Running) {
            return;
        }
        if self.core.map.as_ref().is_some_and(|map| map.is_removed(frame.from)) {
            let is_rival = |message: &PeerMessage| {
                let PeerMessage::Map(MapMessage::Map(map)) = message else { return false };
                self.check_rival(map)
            };
            if !frame.messages.iter().any(is_rival) {
                map::send(&mut self.core, frame.from);
            }
            return;
        }
        if frame.to != self.core.config.id {
            return;
        }
        for message in frame.messages {
            if let PeerMessage::Map(MapMessage::Map(map)) = message {
                self.learn_map(map);
            } else if let PeerMessage::Gossip(GossipMessage::Digest { address, .. }) = message {
                gossip::ask_stranger(&mut self.core, frame.from, address);
            }
            if !matches!(self.core.phase, Phase::Running) {
                break;
            }
        }
    }

    /// Takes only the news of its own removal from a frame that does not count otherwise. A node that has just started
    /// must learn that before it forms a quorum with others that were removed along with it.
    pub(super) fn look_for_removal(&mut self, frame: PeerFrame) {
        for message in frame.messages {
            if let PeerMessage::Map(MapMessage::Map(map)) = message
                && map.is_removed(self.core.config.id)
            {
                return self.learn_map(map);
            }
        }
    }

    /// Takes a message about maps.
    pub(super) fn on_map_message(&mut self, from: NodeId, message: MapMessage) {
        let own = self.core.map_version();
        match message {
            MapMessage::Version { version } => {
                self.core.meta_leader = Some(from);
                zones::report(&mut self.core, from);
                // The answer is also a sign of life, by which the meta leader knows the reachable
                // nodes.
                self.core.outbox.send(from, PeerMessage::Map(MapMessage::Have { version: own }));
                if version < own {
                    map::send(&mut self.core, from);
                } else if version == own {
                    // A message that came after this map may have created a replica that the map
                    // does not have.
                    self.remove_replicas();
                }
            }
            MapMessage::Have { version } if version < own => map::send(&mut self.core, from),
            MapMessage::Have { .. } => {}
            MapMessage::Map(map) => self.learn_map(map),
            MapMessage::Placed { shard, configuration } => {
                self.moves.on_placed(&mut self.core, shard, configuration);
            }
        }
    }

    /// Removes the replicas that the map does not give to this node.
    pub(super) fn remove_replicas(&mut self) {
        for shard in map::superfluous_replicas(&self.core) {
            if let Some(hard_state) = self.drop_replica(shard) {
                map::give_up(&mut self.core, shard, hard_state);
                self.core.outbox.push(Output::Event(Event::ReplicaRemoved { shard }));
            }
        }
    }

    /// Ends a replica, and returns the part of its state that must stay.
    fn drop_replica(&mut self, shard: ShardId) -> Option<HardState> {
        self.refuse_waiting(shard);
        self.replica_reads.refuse_waiting(&mut self.core, shard);
        self.snapshots.forget(shard);
        let hard_state: Option<HardState> = map::take_replica(&mut self.core, shard);
        if shard == ShardId::META {
            // While the replica still led, the node's own requests went back to its own oracle.
            self.oracle.close(&mut self.core);
        }
        hard_state
    }

    /// `map` says that this node is no longer a member. It will never be one again under this id.
    fn become_removed(&mut self, map: ClusterMap) {
        let shards: Vec<_> = self.core.replicas.keys().copied().collect();
        shards.into_iter().for_each(|shard| self.refuse_waiting(shard));
        self.core.outbox.drop_messages();
        self.stop_taking_part();
        self.core.store_map(map);
        map::stay_removed(&mut self.core);
        mark!(Removed);
    }

    /// Gives up a replica if there is a checkpoint at which its state is not that of the majority.
    pub(super) fn quarantine(&mut self, shard: ShardId, checkpoint: Option<LogIndex>) {
        let Some(index) = checkpoint else { return };
        planted!(DivergenceIgnored, return);
        mark!(Quarantined);
        let event = Event::Diverged { shard, index, is_decided: true };
        self.core.outbox.push(Output::Event(event));
        if let Some(hard_state) = self.drop_replica(shard) {
            let hard_state = hard_state.quarantined(self.core.identity.replica_life());
            map::give_up(&mut self.core, shard, hard_state);
        }
    }

    /// Gives up everything that depends on stored data.
    pub(crate) fn become_suspect(&mut self, damage: StorageDamage) {
        self.stop_and_reopen(Reopen::Rebuild(damage));
    }

    pub(super) fn stop_and_reopen(&mut self, reopen: Reopen) {
        let damage: StorageDamage = reopen.damage().clone();
        mark!(DamageFound);
        let wishes = handover::last_wishes(&mut self.core);
        self.core.outbox.drop_messages();
        wishes.into_iter().for_each(|(to, wish)| self.core.outbox.send(to, wish));
        self.core.phase = Phase::Suspect(damage.clone());
        let shards: Vec<ShardId> = self.core.replicas.keys().copied().collect();
        for shard in shards {
            let replica = self.core.replicas.get_mut(&shard).expect("the shard was just listed");
            let waiters = replica.take_waiting();
            waiters.into_iter().for_each(|reply_to| self.core.refuse_damaged(reply_to));
        }
        self.stop_taking_part();
        self.core.outbox.push(Output::Event(match reopen {
            Reopen::Rebuild(_) => Event::Damaged(damage),
            Reopen::Replay(_) => Event::Interrupted(damage),
        }));
        if self.core.identity.cluster.is_some() {
            self.core.outbox.push(Output::Reopen(reopen));
        }
    }

    /// Forgets all replicas and peers.
    fn stop_taking_part(&mut self) {
        self.forwards.give_up_all(&mut self.core);
        self.core.pending_bytes = PendingBytes::new(self.core.config.pending_bytes_max);
        let refusal = match self.core.damage().cloned() {
            Some(damage) => Refusal::Damaged { node: self.core.config.id, damage },
            None => Refusal::Removed { node: self.core.config.id },
        };
        let batches = core::mem::take(&mut self.core.batches).into_iter().map(|it| it.handle);
        for handle in batches.chain(self.core.stamps.clear()).chain(self.replica_reads.clear()) {
            self.core.reply(handle, ClientReply::Refused(refusal.clone()));
        }
        self.eventual.stop(&mut self.core, &refusal);
        self.oracle = Oracle::new(self.core.now);
        self.core.replicas.clear();
        self.core.links.clear();
        self.snapshots.clear();
        self.core.touched.clear();
        self.core.reading.clear();
        self.core.commit_notices = CommitNotices::default();
        self.core.deadlines.clear();
        self.sweeps = Default::default();
        self.moves.slowness = Default::default();
        self.core.rounds.heartbeat_at = None;
        self.core.gossip = None;
    }

    /// Ignores all but the reads that the store was still working on, whose clients wait.
    pub(crate) fn on_arrival_while_suspect(&mut self, arrival: Arrival) {
        let Arrival::Stored(StorageReply::Read { handle, result }) = arrival else { return };
        self.blocking.feeds.reading.remove(&handle);
        match self.eventual.reads(handle) {
            true => self.eventual.on_read(&mut self.core, handle, result),
            false => self.core.refuse_damaged(handle.into()),
        }
    }
}
