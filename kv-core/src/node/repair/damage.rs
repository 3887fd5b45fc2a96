//! Nodes whose stored data are damaged.
//!
//! Such a node may have made promises that depend on the lost data: a vote, an entry that a
//! majority counted, a value that a client has read. So the node becomes *suspect*: it does not
//! vote, lead, confirm, acknowledge or serve. To the others it looks like a stopped node; clients
//! learn what is damaged and where. Its last messages tell other nodes to take over its leaderships
//! ([`handover`](crate::node::members::handover)).
//!
//! # Repair
//!
//! The node asks its driver to open the store anew ([`Output::Reopen`]). The store first notes the
//! damage in the identity, durably. Then it sets all damaged data aside and begins an empty store
//! in another *life* ([`Identity::life`]). The node takes part again, but each replica is suspect
//! until a leader has cleared it; [`raft`](crate::raft) has the protocol, and the reasons for which
//! it is sound. The node reports its suspect replicas with every confirmation
//! ([`Confirmation::suspect`]), and leaders send them the missing entries or a snapshot. Meanwhile
//! requests for a shard without a leader are refused with the damage, because the data may be lost.
//!
//! The repair ends when all replicas that the map gives to the node are durably whole. Then the
//! data that were set aside are removed. The life stays: the node may have had any shard before, so
//! a replica that comes to it later begins suspect, too.
//!
//! A node without a cluster cannot be repaired, and stays as it is.
//!
//! [`Confirmation::suspect`]: crate::wire::Confirmation::suspect

use crate::cluster::Identity;
use crate::id::ShardId;
use crate::node::contact::news::News;
use crate::node::timestamps::oracle::Oracle;
use crate::node::waiting::Asker;
use crate::node::writes::PendingBytes;
use crate::node::{Event, Input, Node, Output, Phase, Replica};
use crate::storage::{StorageDamage, StorageReply, StorageRequest};
use crate::wire::{ClientReply, Refusal};

impl Node {
    /// The damage, until all of it is repaired.
    pub(in crate::node) fn damage(&self) -> Option<&StorageDamage> {
        match &self.phase {
            Phase::Suspect(damage) => Some(damage),
            Phase::Forming(_) | Phase::Running | Phase::Wiped | Phase::Removed => {
                self.identity.repair.as_ref().map(|repair| &repair.damage)
            }
        }
    }

    /// Gives up everything that depends on stored data.
    pub(in crate::node) fn become_suspect(&mut self, damage: StorageDamage) {
        let wishes = self.last_wishes();
        self.outbox.drop_messages();
        wishes.into_iter().for_each(|(to, wish)| self.outbox.send(to, wish));
        self.phase = Phase::Suspect(damage.clone());
        let shards: alloc::vec::Vec<_> = self.replicas.keys().copied().collect();
        for shard in shards {
            let replica = self.replicas.get_mut(&shard).expect("the shard was just listed");
            let askers = replica.take_waiting();
            askers.into_iter().for_each(|asker| self.refuse_damaged(asker));
        }
        self.stop_taking_part();
        self.outbox.push(Output::Event(Event::Damaged(damage.clone())));
        if self.identity.cluster.is_some() {
            self.outbox.push(Output::Reopen(damage));
        }
    }

    /// Forgets all replicas and peers.
    pub(in crate::node) fn stop_taking_part(&mut self) {
        self.give_up_forwards();
        self.pending_bytes = PendingBytes::new(self.config.pending_bytes_max);
        let refusal = match self.damage().cloned() {
            Some(damage) => Refusal::Damaged { node: self.config.id, damage },
            None => Refusal::Removed { node: self.config.id },
        };
        for handle in self.stamps.clear().into_iter().chain(self.levels.clear()) {
            self.reply(handle, ClientReply::Refused(refusal.clone()));
        }
        self.stop_eventual(&refusal);
        self.oracle = Oracle::new(self.now);
        self.replicas.clear();
        self.links.clear();
        self.snapshots.clear();
        self.touched.clear();
        self.reading.clear();
        self.news = News::default();
        self.deadlines.clear();
        self.sweeps = Default::default();
        self.rounds.heartbeat_at = None;
        self.hints = None;
    }

    pub(in crate::node) fn handle_while_suspect(&mut self, input: Input) {
        let Some(damage) = self.damage().cloned() else { return };
        match input {
            Input::Timeout | Input::Receive(_) | Input::Found(_) | Input::Link { .. } => {}
            Input::Request { handle, body } => {
                let refusal = Refusal::Damaged { node: self.config.id, damage };
                self.refuse_request(handle, &body, refusal);
            }
            Input::Stored(StorageReply::Read { handle, result }) if self.eventual.reads(handle) => {
                self.on_local_read(handle, result);
            }
            Input::Stored(StorageReply::Read { handle, .. }) => self.refuse_damaged(handle.into()),
            Input::Stored(_) => {}
        }
    }

    /// Tells a waiting client that the node serves nothing. Other nodes get no answer.
    pub(in crate::node) fn refuse_damaged(&mut self, asker: Asker) {
        if let (Some(damage), Asker::Client(handle)) = (self.damage().cloned(), asker) {
            let refusal = Refusal::Damaged { node: self.config.id, damage };
            self.reply(handle, ClientReply::Refused(refusal));
        }
    }

    /// The refusal for a shard that has no leader, if damage on this node may be the reason.
    pub(in crate::node) fn refusal_of_suspect(&self, shard: ShardId) -> Option<Refusal> {
        let group = &self.replicas.get(&shard)?.group;
        let damage = self.damage()?.clone();
        let is_lost = group.is_suspect() && group.leader().is_none();
        is_lost.then_some(Refusal::Damaged { node: self.config.id, damage })
    }

    /// Ends the repair once all replicas that the map gives to this node are whole.
    pub(in crate::node) fn end_repair(&mut self) {
        let (Phase::Running, Some(_), Some(map)) = (&self.phase, &self.identity.repair, &self.map)
        else {
            return;
        };
        let me = self.config.id;
        let mut mine = map.shards.iter().filter(|entry| entry.participants().any(|it| it == me));
        if !mine.all(|entry| self.replicas.get(&entry.shard).is_some_and(|it| self.is_whole(it))) {
            return;
        }
        let identity = Identity { repair: None, ..self.identity.clone() };
        self.identity = identity.clone();
        self.outbox.push(Output::Store(StorageRequest::StoreIdentity(identity)));
        self.outbox.push(Output::Event(Event::Repaired));
    }

    fn is_whole(&self, replica: &Replica) -> bool {
        replica.whole_since.is_some_and(|append| self.outbox.is_durable(append))
    }
}
