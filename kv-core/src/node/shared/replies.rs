//! Answers to requests, and the refusals of a node that cannot serve a shard.

use alloc::boxed::Box;

use kv_types::id::ShardId;
use kv_types::storage::StorageDamage;
use kv_types::txn::AbortReason;
use kv_types::wire::{ClientReply, ForwardMessage, PeerMessage, Refusal, TxnReply};

use super::Core;
use super::phase::Phase;
use super::waiting::ReplyTo;
use crate::node::Output;

pub(crate) fn aborted(reason: AbortReason) -> ClientReply {
    ClientReply::Txn(TxnReply::Aborted(reason))
}

impl Core {
    pub(crate) fn reply(&mut self, reply_to: impl Into<ReplyTo>, body: ClientReply) {
        match reply_to.into() {
            ReplyTo::Client(handle) => {
                if let ClientReply::Refused(Refusal::NotLeader { shard, .. }) = body
                    && self.awaits_successor(shard)
                {
                    return self.redirects.push((handle, shard));
                }
                self.end_timing(handle, &body);
                self.outbox.push(Output::Reply { handle, body });
            }
            ReplyTo::Nobody => {}
            ReplyTo::Node { node, boot, number } => {
                let message = ForwardMessage::Reply { boot, number, body };
                self.outbox.send(node, PeerMessage::Forward(message));
            }
        }
    }

    /// Returns whether this node is stopping, and the next leader of `shard` is about to be elected. A client that was
    /// redirected now would arrive too early, and back off for much longer than the election takes.
    pub(crate) fn awaits_successor(&self, shard: ShardId) -> bool {
        let recently = self.now - self.config.timings.election_min / 2;
        self.replicas.get(&shard).filter(|_| self.is_stopping).is_some_and(|replica| {
            let is_open: bool = replica.is_leader() || replica.group.leader().is_none();
            is_open && replica.asked.is_some_and(|(_, at)| at >= recently)
        })
    }

    /// Sends the redirects whose successors are known by now, or overdue.
    pub(crate) fn send_redirects(&mut self) {
        for (handle, shard) in core::mem::take(&mut self.redirects) {
            self.reply(handle, ClientReply::Refused(self.refusal(shard)));
        }
    }

    /// The reason for which this node cannot serve `shard`.
    pub(crate) fn refusal(&self, shard: ShardId) -> Refusal {
        if let Some(refusal) = self.refusal_of_suspect(shard) {
            return refusal;
        }
        let entry = self.map.as_ref().and_then(|map| map.entry(shard));
        match (self.replicas.get(&shard), entry) {
            (Some(replica), _) => Refusal::NotLeader { shard, hint: replica.group.leader() },
            (None, Some(entry)) => Refusal::WrongEpoch { entry: Box::new(entry.clone()) },
            (None, None) => Refusal::NotReady,
        }
    }

    /// The damage, until all of it is repaired.
    pub(crate) fn damage(&self) -> Option<&StorageDamage> {
        match &self.phase {
            Phase::Suspect(damage) => Some(damage),
            Phase::Forming(_) | Phase::Running | Phase::Wiped | Phase::Removed => {
                self.identity.repair.as_ref().map(|repair| &repair.damage)
            }
        }
    }

    /// The refusal for a shard that has no leader, if damage on this node may be the reason.
    fn refusal_of_suspect(&self, shard: ShardId) -> Option<Refusal> {
        let group = &self.replicas.get(&shard)?.group;
        let damage = self.damage()?.clone();
        let is_lost = group.is_suspect() && group.leader().is_none();
        is_lost.then_some(Refusal::Damaged { node: self.config.id, damage })
    }

    /// Tells a waiting client that the node serves nothing. Other nodes get no answer.
    pub(crate) fn refuse_damaged(&mut self, reply_to: ReplyTo) {
        if let (Some(damage), ReplyTo::Client(handle)) = (self.damage().cloned(), reply_to) {
            let refusal = Refusal::Damaged { node: self.config.id, damage };
            self.reply(handle, ClientReply::Refused(refusal));
        }
    }
}
