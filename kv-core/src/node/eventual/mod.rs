//! The protocol of [eventual keyspaces](kv_types::eventual). It uses no leader, timestamp or session.
//!
//! A cell reaches a home in up to three ways: by a push after its write ([`serving`]), as a hint when
//! the home is back ([`pushing`]), and by the next pass ([`passes`]). Only passes are relied on: the
//! other two are faster, and may forget. A cluster that never had such a keyspace does none of this.
//!
//! **May touch:** the local log and its reads; the log of the meta group, to let a host go.

mod absence;
mod hosts;
mod invariants;
mod log;
mod losses;
mod passes;
mod peer;
mod pushing;
mod serving;
mod upkeep;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::mem;
use core::time::Duration;

use kv_types::eventual::{Body, Cell, Cells, Message, Progress, Refused};
use kv_types::id::{KeyspaceId, NodeId, RequestHandle};
use kv_types::keyspace::Catalog;
use kv_types::machine::{LocalCommand, LocalQuery, LocalSummary};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, PeerMessage, Refusal};

use super::shared::Core;
use crate::tables::SortedMap;
use absence::Moves;
use log::{Log, Purpose};
use peer::Peer;
use serving::Work;

/// The interval at which all waits are looked at.
const TICK: Duration = Duration::from_millis(100);
/// The size of a push from which a node takes it that it is catching up.
const FLOOD_CELLS: usize = 128;

/// The time of versions and expiries.
#[derive(Debug, Default)]
pub(crate) struct Time {
    /// The median of the hosts' clocks and its moment, while the own clock is wrong.
    borrowed: Option<(u64, Instant)>,
    /// The same at the last tick, if there was one. The own clock may have been set since then.
    median: Option<(u64, Instant)>,
    /// True if most hosts agree. Only then may the time destroy anything that no client touches.
    pub(crate) is_sure: bool,
}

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
    peers: SortedMap<NodeId, Peer>,
    moves: Moves,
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
    /// The state of the own cells.
    pub(super) fn summary(&self) -> &LocalSummary {
        &self.stored
    }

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

/// The state of the upkeep.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    /// True while an entry is on its way.
    is_busy: bool,
    /// True if a pass or a ring has come since the last walk over the strays began.
    pub(crate) may_drop: bool,
    /// The place at which that walk goes on.
    drop_from: Option<(KeyspaceId, u64)>,
}

impl Eventual {
    /// Writes a catalog to the own disk if its ring is newer.
    pub(super) fn follow_ring(&mut self, core: &mut Core, catalog: &Arc<Catalog>) {
        if catalog.ring.epoch > self.followed {
            self.followed = catalog.ring.epoch;
            let (catalog, me, life) = (Arc::clone(catalog), core.config.id, core.identity.life);
            self.propose(LocalCommand::Follow { catalog, me, life }, Purpose::Nothing);
        }
    }

    /// Takes the state that the store has come to.
    fn on_local_summary(&mut self, core: &mut Core, summary: LocalSummary) {
        let now = core.now;
        let before = mem::replace(&mut self.stored, summary);
        (self.followed, self.progress) =
            (self.followed.max(self.epoch()), self.progress.join(self.stored.progress));
        if self.stored.progress.round != before.progress.round {
            self.round_since = now;
        }
        self.track_moves(core, &before);
        if self.epoch() != before.catalog.ring.epoch {
            let others = self.stored.catalog.ring.hosts().filter(|node| *node != core.config.id);
            self.peers = others
                .map(|node| (node, self.peers.remove(&node).unwrap_or_else(|| Peer::new(now))))
                .collect();
            self.peers.values_mut().for_each(Peer::forget_passes);
            self.upkeep.may_drop = true;
            self.tick(core);
        }
    }

    pub(super) fn tick(&mut self, core: &mut Core) {
        self.tick_at = Some(core.now + TICK);
        self.set_time(core);
        self.look_at_work(core);
        for node in self.peers.keys().copied().collect::<alloc::vec::Vec<NodeId>>() {
            self.look_at_flights(core, node);
            self.hand_over_hints(core, node);
            self.begin_pass(core, node);
        }
        self.watch_new_replicas(core);
        self.confirm_losses(core);
        self.end_round(core);
        self.send_beacons(core);
        self.keep_up(core);
        self.let_hosts_go(core);
    }

    /// Ends a step with one append, and one push for each peer.
    pub(super) fn settle(&mut self, core: &mut Core) {
        self.is_touched = false;
        self.append_local(core);
        while let Some((&node, _)) = self.peers.iter().find(|(_, peer)| peer.batch.is_some()) {
            self.send_batch(core, node);
        }
    }

    pub(super) fn stop(&mut self, core: &mut Core, refusal: &Refusal) {
        let before = mem::take(self);
        // The store still answers its reads.
        self.log.reads = before.log.reads;
        for handle in before.work.into_keys() {
            core.reply(handle, ClientReply::Refused(refusal.clone()));
        }
    }

    /// A number that no answer to an earlier process has.
    fn next_message(&mut self, core: &mut Core) -> u64 {
        self.message_count += 1;
        core.rounds.boot / 2 + self.message_count
    }

    fn tell(&mut self, core: &mut Core, node: NodeId, id: u64, body: Body) {
        let message = Message { epoch: self.epoch(), progress: self.progress, id, body };
        if core.links.contains_key(&node) {
            core.outbox.send(node, PeerMessage::Eventual(message.into()));
        }
    }

    pub(super) fn on_message(
        &mut self,
        core: &mut Core,
        from: NodeId,
        Message { epoch, progress, id, body }: Message,
    ) {
        let is_host = self.peers.get_mut(&from).map(|peer| peer.heard_at = core.now).is_some();
        // The rounds enter the log before the cells that depend on them.
        if is_host {
            self.learn_progress(progress);
        }
        let answer = Purpose::Answer(from, id);
        match body {
            Body::Catalog(catalog) => self.follow_ring(core, &catalog),
            Body::Beacon(beacon) => self.on_beacon(core, from, (epoch, id), beacon),
            // The rounds have not waited for any other node, so its cells may be deleted ones.
            _ if !is_host => {}
            Body::Losses(losses) => self.on_losses(core, from, *losses),
            Body::Push(cells)
                if self.log.has_room() && (!core.disk.is_scarce || are_deletes(&cells)) =>
            {
                if cells.cells.len() >= FLOOD_CELLS {
                    self.flooded_at = core.now;
                }
                self.propose(LocalCommand::Merge(cells, self.time_ms(core)), answer);
            }
            Body::Push(_) => self.tell(core, from, id, Body::Stored(Refused::All)),
            Body::Fetch(_) | Body::Compare(_) if !self.log.takes_reads() => {}
            Body::Fetch(key) => self.read_local(core, LocalQuery::Cell(key), answer),
            Body::Compare(probes) => {
                self.read_local(core, LocalQuery::Judge(epoch, probes), answer)
            }
            Body::Stored(_) | Body::Fetched(_) | Body::Compared(_) => {
                self.on_landed(core, from, id, body)
            }
        }
    }
}

/// Returns whether a push only frees space, so that a disk without room must take it.
fn are_deletes(push: &Cells) -> bool {
    push.cells.values().all(|bytes| Cell::decode(bytes, 0).is_some_and(|cell| !cell.has_value()))
}
