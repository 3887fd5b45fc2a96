//! The protocol of [eventual keyspaces](crate::eventual). It uses no leader, timestamp or session.
//!
//! A cell reaches a home in up to three ways: by a push after its write ([`serving`]), as a hint when
//! the home is back ([`pushing`]), and by the next pass ([`passes`]). Only passes are relied on: the
//! other two are faster, and may forget. A cluster that never had such a keyspace does none of this.

mod hosts;
mod log;
mod passes;
mod peer;
mod pushing;
mod serving;
mod upkeep;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::mem;
use core::time::Duration;

use super::Node;
use crate::eventual::{Body, Message, Progress, Refused};
use crate::id::{NodeId, RequestHandle};
use crate::keyspace::Catalog;
use crate::machine::{LocalCommand, LocalQuery, LocalSummary};
use crate::time::Instant;
use crate::wire::{ClientReply, PeerMessage, Refusal};
use hosts::Time;
use log::{Log, Purpose};
use peer::Peer;
use serving::Work;
use upkeep::Upkeep;

/// The interval at which all waits are looked at.
const TICK: Duration = Duration::from_millis(100);
/// The size of a push from which a node takes it that it is catching up.
const FLOOD_CELLS: usize = 128;

/// A node's part in eventual keyspaces.
///
/// - `peers` has the other hosts of `stored`, and `tick_at` is set, once that has a ring.
/// - `followed` and `progress` are at least those of `stored`: they include what is on its way there.
#[derive(Debug, Default)]
pub(super) struct Eventual {
    log: Log,
    stored: LocalSummary,
    /// The newest epoch.
    followed: u64,
    progress: Progress,
    round_since: Instant,
    peers: BTreeMap<NodeId, Peer>,
    work: BTreeMap<RequestHandle, Work>,
    /// The attempts whose tickets are still valid, by end, client and sequence.
    attempts: BTreeSet<(u64, u64, u64)>,
    /// The arrival of the last large push.
    flooded_at: Instant,
    time: Time,
    upkeep: Upkeep,
    message_count: u64,
    pub(super) tick_at: Option<Instant>,
    /// True if the end of the step may have something to write or to push.
    pub(super) is_touched: bool,
}

impl Eventual {
    fn epoch(&self) -> u64 {
        self.stored.catalog.ring.epoch
    }

    /// The number of cells that wait for other nodes: hints and strays.
    pub(super) fn backlog(&self) -> (u64, u64) {
        (
            self.peers.values().map(|peer| peer.hints.keys().len() as u64).sum(),
            self.stored.stray_count,
        )
    }
}

impl Node {
    /// The state of the node's own cells.
    pub fn local_summary(&self) -> &LocalSummary {
        &self.eventual.stored
    }

    /// Writes a catalog to the own disk if its ring is newer.
    pub(super) fn follow_ring(&mut self, catalog: &Arc<Catalog>) {
        if catalog.ring.epoch > self.eventual.followed {
            self.eventual.followed = catalog.ring.epoch;
            let (catalog, me, life) = (Arc::clone(catalog), self.config.id, self.identity.life);
            self.eventual.propose(LocalCommand::Follow { catalog, me, life }, Purpose::Nothing);
        }
    }

    /// Takes the state that the store has come to.
    fn on_local_summary(&mut self, summary: LocalSummary) {
        let (it, now) = (&mut self.eventual, self.now);
        let before = mem::replace(&mut it.stored, summary);
        (it.followed, it.progress) =
            (it.followed.max(it.epoch()), it.progress.join(it.stored.progress));
        if it.stored.progress.round != before.progress.round {
            it.round_since = now;
        }
        if it.epoch() != before.catalog.ring.epoch {
            let others = it.stored.catalog.ring.hosts().filter(|node| *node != self.config.id);
            it.peers = others
                .map(|node| (node, it.peers.remove(&node).unwrap_or_else(|| Peer::new(now))))
                .collect();
            it.peers.values_mut().for_each(Peer::forget_passes);
            it.upkeep.may_drop = true;
            self.tick_eventual();
        }
    }

    pub(super) fn tick_eventual(&mut self) {
        self.eventual.tick_at = Some(self.now + TICK);
        self.set_time();
        self.look_at_work();
        for node in self.eventual.peers.keys().copied().collect::<alloc::vec::Vec<NodeId>>() {
            self.look_at_flights(node);
            self.hand_over_hints(node);
            self.begin_pass(node);
        }
        self.end_round();
        self.send_beacons();
        self.keep_up();
        self.let_hosts_go();
    }

    /// Ends a step with one append, and one push for each peer.
    pub(super) fn settle_eventual(&mut self) {
        self.eventual.is_touched = false;
        self.append_local();
        while let Some((&node, _)) =
            self.eventual.peers.iter().find(|(_, peer)| peer.batch.is_some())
        {
            self.send_batch(node);
        }
    }

    pub(super) fn stop_eventual(&mut self, refusal: &Refusal) {
        let before = mem::take(&mut self.eventual);
        // The store still answers its reads.
        self.eventual.log.reads = before.log.reads;
        for handle in before.work.into_keys() {
            self.reply(handle, ClientReply::Refused(refusal.clone()));
        }
    }

    /// A number that no answer to an earlier process has.
    fn next_message(&mut self) -> u64 {
        self.eventual.message_count += 1;
        self.rounds.boot / 2 + self.eventual.message_count
    }

    fn tell(&mut self, node: NodeId, id: u64, body: Body) {
        let message =
            Message { epoch: self.eventual.epoch(), progress: self.eventual.progress, id, body };
        if self.links.contains_key(&node) {
            self.outbox.send(node, PeerMessage::Eventual(message.into()));
        }
    }

    pub(super) fn on_eventual_message(
        &mut self,
        from: NodeId,
        Message { epoch, progress, id, body }: Message,
    ) {
        let is_host =
            self.eventual.peers.get_mut(&from).map(|peer| peer.heard_at = self.now).is_some();
        // The rounds enter the log before the cells that depend on them.
        if is_host {
            self.learn_progress(progress);
        }
        let answer = Purpose::Answer(from, id);
        match body {
            Body::Catalog(catalog) => self.follow_ring(&catalog),
            Body::Beacon(beacon) => self.on_beacon(from, (epoch, id), beacon),
            // The rounds have not waited for any other node, so its cells may be deleted ones.
            _ if !is_host => {}
            Body::Push(cells) if self.eventual.log.has_room() && !self.disk.is_scarce => {
                if cells.cells.len() >= FLOOD_CELLS {
                    self.eventual.flooded_at = self.now;
                }
                self.eventual.propose(LocalCommand::Merge(cells, self.time_ms()), answer);
            }
            Body::Push(_) => self.tell(from, id, Body::Stored(Refused::All)),
            Body::Fetch(_) | Body::Compare(_) if !self.eventual.log.takes_reads() => {}
            Body::Fetch(key) => self.read_local(LocalQuery::Cells(alloc::vec![key]), answer),
            Body::Compare(probes) => self.read_local(LocalQuery::Judge(epoch, probes), answer),
            Body::Stored(_) | Body::Fetched(_) | Body::Compared(_) => {
                self.on_landed(from, id, body)
            }
        }
    }
}
