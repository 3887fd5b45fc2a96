//! Frames of other nodes, filtered by sender, and each message handed to its part.

use core::mem;

use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::storage::StorageRequest;
use kv_types::wire::repair::RepairMessage;
use kv_types::wire::{
    Confirmation, ForwardMessage, OracleMessage, PeerFrame, PeerMessage, RaftMessage, TxnMessage,
};

use super::stamps;
use crate::node::contact::confirm;
use crate::node::members::{formation, gossip, handover, zones};
use crate::node::reads::safe_time;
use crate::node::repair::{divergence, ranges, thawing};
use crate::node::shared::phase::Phase;
use crate::node::shared::waiting::ReplyTo;
use crate::node::txn::finish;
use crate::node::{Event, IgnoreReason, Node, Output, deadlocks};

impl Node {
    pub(crate) fn on_frame(&mut self, frame: PeerFrame) {
        match (self.core.reason_to_ignore(&frame), &self.core.phase) {
            (Some(reason), _) => {
                self.core.ignored_frame_count += 1;
                let from = frame.from;
                self.core.outbox.push(Output::Event(Event::FrameIgnored { from, reason }));
                match reason {
                    IgnoreReason::UnknownSender | IgnoreReason::WrongReceiver => {
                        self.on_frame_of_stranger(frame);
                    }
                    // A wiped node must learn that its disk was wiped.
                    IgnoreReason::WrongIncarnation if frame.cluster.is_none() => {
                        formation::on_frame_of_outsider(&mut self.core, frame);
                    }
                    IgnoreReason::WrongIncarnation | IgnoreReason::WrongCluster => {}
                }
            }
            (None, Phase::Forming(_)) => {
                for message in &frame.messages {
                    if let PeerMessage::Clock { unix_ms } = message {
                        self.core.on_clock(frame.from, *unix_ms);
                    }
                }
                formation::on_frame(&mut self.core, frame);
            }
            (None, Phase::Running) if frame.cluster.is_none() => {
                formation::on_frame_of_outsider(&mut self.core, frame)
            }
            (None, Phase::Running) => {
                if !self.copies.check_run(&mut self.core, &frame) {
                    return self.look_for_removal(frame);
                }
                self.moves.watchdog.on_frame(&mut self.core, frame.from);
                if let Some(link) = self.core.links.get_mut(&frame.from) {
                    link.on_heard(self.core.now);
                }
                for message in frame.messages {
                    self.on_peer_message(frame.from, message);
                    // A map may have removed this node, which must not take the rest.
                    if !matches!(self.core.phase, Phase::Running) {
                        break;
                    }
                }
            }
            (None, Phase::Wiped | Phase::Removed | Phase::Suspect(_)) => {}
        }
    }

    fn on_peer_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            message if self.moves.watchdog.ignores(&self.core, from, &message) => {}
            PeerMessage::Formation(_) | PeerMessage::Run(_) => {}
            PeerMessage::Watchdog(message) => {
                self.moves.watchdog.on_message(&mut self.core, from, message)
            }
            PeerMessage::Clock { unix_ms } => self.core.on_clock(from, unix_ms),
            PeerMessage::Confirm { boot, round, version, leads } => {
                confirm::on_confirm(&mut self.core, from, boot, round, version, leads);
                self.moves.watchdog.on_confirm(&mut self.core, from, boot);
            }
            PeerMessage::Confirmed(confirmation) => self.on_confirmation(from, confirmation),
            PeerMessage::Map(message) => self.on_map_message(from, message),
            PeerMessage::Snapshot(message) => {
                self.snapshots.on_message(&mut self.core, from, message)
            }
            PeerMessage::Repair(message) => match *message {
                RepairMessage::Fetch(range) => ranges::on_fetch(&mut self.core, from, range),
                RepairMessage::AskSize(shard) => self
                    .core
                    .outbox
                    .push(Output::Store(StorageRequest::Measure { to: from, shard })),
                RepairMessage::Size(size) => {
                    self.snapshots.eviction.on_size(&mut self.core, from, size)
                }
                RepairMessage::Copy(copy) => self.range_repair.on_copy(&mut self.core, from, copy),
                RepairMessage::AskToYield(candidacy) => {
                    thawing::on_candidacy(&mut self.core, candidacy)
                }
                RepairMessage::Yielded(candidacy) => {
                    self.thawing.on_yielded(&mut self.core, from, candidacy)
                }
                RepairMessage::WantSnapshot(shard) => {
                    self.snapshots.requests.on_request(&mut self.core, from, shard)
                }
            },
            PeerMessage::Forward(ForwardMessage::Request { boot, number, request }) => {
                self.execute(ReplyTo::Node { node: from, boot, number }, request);
            }
            PeerMessage::Forward(ForwardMessage::Reply { boot, number, body }) => {
                self.forwards.on_reply(&mut self.core, from, (boot, number), body);
            }
            PeerMessage::Gossip(message) => gossip::on_message(&mut self.core, from, message),
            PeerMessage::Txn(TxnMessage::Poll { poll }) => {
                self.deadlocks.on_poll(&mut self.core, from, poll)
            }
            PeerMessage::Txn(TxnMessage::Waits { poll, waits }) => {
                self.deadlocks.on_waits(&mut self.core, from, poll, waits)
            }
            PeerMessage::Txn(TxnMessage::Deadlock { cycle }) => {
                deadlocks::on_deadlock(&mut self.core, &cycle)
            }
            PeerMessage::Txn(message) => finish::on_message(&mut self.core, Some(from), message),
            PeerMessage::Oracle(message) => self.on_stamps_message(from, message),
            PeerMessage::SafeTime(message) => {
                safe_time::on_message(&mut self.core, &mut self.replica_reads, from, message)
            }
            PeerMessage::Schema(message) => self.schemas.on_message(&mut self.core, from, message),
            PeerMessage::Access(message) => self.rights.on_message(&mut self.core, from, message),
            PeerMessage::Leaders(message) => {
                self.moves.spreading.on_message(&mut self.core, from, message)
            }
            PeerMessage::OwnZone(zone) => zones::on_report(&mut self.core, from, zone),
            PeerMessage::Zones(all) => zones::learn(&mut self.core, all),
            PeerMessage::Probe(probe) => self.moves.slowness.on_probe(&mut self.core, from, probe),
            PeerMessage::ProbeReply(reply) => {
                // Before the paused requests arrive: a transfer would have to wait for them to be replicated.
                if self.moves.slowness.on_reply(&mut self.core, from, reply) {
                    handover::balance_leaders(&mut self.core, &self.moves.spreading);
                }
            }
            PeerMessage::Keyspace(message) => {
                self.catalogs.on_message(&mut self.core, from, message);
                self.eventual.follow_ring(&mut self.core, &self.catalogs.newest());
            }
            PeerMessage::Eventual(message) => {
                self.eventual.on_message(&mut self.core, from, *message)
            }
            PeerMessage::Traced { shard, index, parent } => {
                self.core.on_traced(shard, index, parent)
            }
            PeerMessage::Level(message) => self.upgrade.on_message(&mut self.core, from, message),
            PeerMessage::Diverged { shard, term, index, majority } => {
                let verdict: Option<LogIndex> =
                    divergence::on_diverged(&mut self.core, from, shard, term, index, majority);
                self.quarantine(shard, verdict);
            }
            // A store that falls behind would fill the memory. The leader sends the entries again.
            PeerMessage::Raft { message: RaftMessage::Append { entries, .. }, shard }
                if !entries.is_empty()
                    && (self.core.is_store_behind() || self.core.is_stalled_for_long(shard)) => {}
            PeerMessage::Raft { shard, message } => {
                if matches!(message, RaftMessage::Append { .. }) {
                    self.core.add_empty_replica(shard);
                }
                // With leases, any message may end what this replica knows about its leader.
                if matches!(message, RaftMessage::Vote { .. }) || self.core.config.lease.is_some() {
                    self.core.sync_contact(shard);
                }
                if let Some(replica) = self.core.replicas.get_mut(&shard) {
                    replica.group.on_message(self.core.now, from, message);
                    self.core.touched.insert(shard);
                }
            }
        }
    }

    /// A peer confirms leaderships, and adds the hashes of its states.
    fn on_confirmation(&mut self, from: NodeId, mut confirmation: Confirmation) {
        let states = mem::take(&mut confirmation.states);
        let has_meta_forgotten: bool = confirmation.unheard.contains(&ShardId::META);
        if !confirm::on_confirmed(&mut self.core, from, confirmation) {
            return;
        }
        if has_meta_forgotten {
            self.oracle.show_raise(&mut self.core);
        }
        for (shard, state) in states {
            let verdict: Option<LogIndex> =
                divergence::on_peer_state(&mut self.core, from, shard, state);
            self.quarantine(shard, verdict);
        }
        // The confirmation may be the one for which reads and requests for timestamps wait.
        self.core.touched.extend(self.core.reading.iter().copied());
        if self.oracle.is_busy() {
            self.core.touched.insert(ShardId::META);
        }
    }

    /// Takes a request for timestamps of another node, or an answer.
    fn on_stamps_message(&mut self, from: NodeId, message: OracleMessage) {
        if let Some((number, issued)) = self.oracle.on_message(&mut self.core, from, message) {
            stamps::hand_out(&mut self.core, &mut self.replica_reads, Some(from), number, issued);
        }
    }
}
