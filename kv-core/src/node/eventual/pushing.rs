//! Questions to other hosts: batches of cells, their repetition, and hints for those that are away.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use kv_types::eventual::{Body, Cells, Refused};
use kv_types::id::{NodeId, RequestHandle};
use kv_types::machine::LocalQuery;

use super::Eventual;
use super::log::Purpose;
use super::peer::{Batch, Errand, Flight};
use crate::node::shared::Core;

/// The size at which a batch leaves.
const BATCH_BYTES: usize = 128 * 1024;
/// The unanswered bytes from which a host gets hints instead of pushes.
const FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most hints in one push.
const HINT_KEYS: usize = 512;

impl Eventual {
    /// Sends cells at the end of the step. Returns false if the host is away or behind.
    pub(super) fn push(
        &mut self,
        core: &mut Core,
        node: NodeId,
        cells: &Cells,
        waiting: Option<RequestHandle>,
    ) -> bool {
        let is_full = |it: &Batch| {
            it.bytes >= BATCH_BYTES
                || cells.cells.keys().any(|key| it.cells.cells.contains_key(key))
        };
        if self.peers.get(&node).and_then(|peer| peer.batch.as_ref()).is_some_and(is_full) {
            self.send_batch(core, node);
        }
        let peer = self.peers.get_mut(&node);
        let Some(peer) =
            peer.filter(|it| it.is_reachable(core.now) && it.flight_bytes < FLIGHT_BYTES_MAX)
        else {
            self.add_hints(core, node, cells);
            return false;
        };
        let empty = || Batch {
            cells: Cells { cells: BTreeMap::new(), ..*cells },
            bytes: 0,
            waiting: Vec::new(),
        };
        let batch = peer.batch.get_or_insert_with(empty);
        batch.cells.round = batch.cells.round.min(cells.round);
        batch.cells.cells.extend(cells.cells.iter().map(|(key, cell)| (key.clone(), cell.clone())));
        batch.bytes += cells.size();
        batch.waiting.extend(waiting);
        self.is_touched = true;
        true
    }

    pub(super) fn send_batch(&mut self, core: &mut Core, node: NodeId) {
        if let Some(batch) = self.peers.get_mut(&node).and_then(|peer| peer.batch.take()) {
            self.ask_host(core, node, Body::Push(batch.cells), Errand::Writes(batch.waiting));
        }
    }

    pub(super) fn ask_host(&mut self, core: &mut Core, node: NodeId, body: Body, errand: Errand) {
        let (id, again_at) = (self.next_message(core), core.now + core.config.compare_pause / 2);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let bytes = if let Body::Push(cells) = &body { cells.size() } else { 0 };
        peer.flight_bytes += bytes;
        peer.flights
            .insert(id, Flight { body: body.clone(), bytes, errand, begun_at: core.now, again_at });
        self.tell(core, node, id, body);
    }

    /// Repeats questions with growing pauses, or gives them up if the host is away.
    pub(super) fn look_at_flights(&mut self, core: &mut Core, node: NodeId) {
        let (now, work) = (core.now, &self.work);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.hints.forget_old(now);
        peer.flights.retain(
            |_, it| !matches!(it.errand, Errand::Read(handle) if !work.contains_key(&handle)),
        );
        if !peer.is_reachable(now) {
            (peer.pass, peer.flight_bytes) = (None, 0);
            let flights = mem::take(&mut peer.flights).into_values();
            return flights.for_each(|flight| {
                self.end_flight(core, node, flight, Body::Stored(Refused::All))
            });
        }
        let due = peer.flights.iter_mut().filter(|(_, flight)| flight.again_at <= now).map(
            |(id, flight)| {
                flight.again_at =
                    now + now.saturating_since(flight.begun_at).min(core.config.compare_pause * 4);
                (*id, flight.body.clone())
            },
        );
        for (id, body) in due.collect::<Vec<(u64, Body)>>() {
            self.tell(core, node, id, body);
        }
    }

    /// Takes an answer.
    pub(super) fn on_landed(&mut self, core: &mut Core, node: NodeId, id: u64, answer: Body) {
        if let Some(peer) = self.peers.get_mut(&node)
            && let Some(flight) = peer.flights.remove(&id)
        {
            peer.flight_bytes -= flight.bytes;
            // A host with a full disk falls behind for as long as that lasts, so it must not answer alone.
            peer.has_filled &= answer != Body::Stored(Refused::All);
            self.end_flight(core, node, flight, answer);
        }
    }

    fn end_flight(&mut self, core: &mut Core, node: NodeId, flight: Flight, answer: Body) {
        match (&flight.errand, &flight.body, &answer) {
            (Errand::Writes(_) | Errand::Hints, Body::Push(cells), Body::Stored(Refused::All))
                if !planted!(LostPushLeavesNoHint) =>
            {
                self.add_hints(core, node, cells)
            }
            (.., Body::Stored(Refused::Keys(keys))) if !keys.is_empty() => {
                self.lower_versions(core, keys)
            }
            _ => {}
        }
        match (flight.errand, answer) {
            (Errand::Writes(waiting), Body::Stored(refused)) => {
                waiting.into_iter().for_each(|handle| self.on_pushed(core, handle, node, &refused));
            }
            (Errand::Read(handle), Body::Fetched(cells)) => {
                self.on_fetched(core, handle, node, cells)
            }
            (Errand::Pass(number), answer) => self.on_pass_answer(core, node, number, answer),
            (Errand::Hints, answer) => {
                let Some(peer) = self.peers.get_mut(&node) else { return };
                peer.is_handing_over = false;
                if answer == Body::Stored(Refused::All) {
                    peer.refuses_until = core.now + core.config.compare_pause;
                }
                self.hand_over_hints(core, node);
            }
            (Errand::Writes(_) | Errand::Read(_), _) => {}
        }
    }

    fn add_hints(&mut self, core: &mut Core, node: NodeId, cells: &Cells) {
        let (catalog, Some(peer)) = (&self.stored.catalog, self.peers.get_mut(&node)) else {
            return;
        };
        let its = cells.cells.keys().filter(|key| catalog.homes_of(key).contains(&node));
        its.for_each(|key| peer.hints.add(core.now, key));
    }

    pub(super) fn hand_over_hints(&mut self, core: &mut Core, node: NodeId) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let is_ready = peer.is_reachable(core.now) && core.now >= peer.refuses_until;
        if is_ready && !peer.is_handing_over && !peer.hints.keys().is_empty() {
            peer.is_handing_over = true;
            mark!(HintsHandedOver);
            let keys = peer.hints.keys().iter().take(HINT_KEYS).cloned().collect();
            self.read_local(core, LocalQuery::Cells(keys), Purpose::Hints(node));
        }
    }

    pub(super) fn push_hints(&mut self, core: &mut Core, node: NodeId, mut cells: Cells) {
        let (catalog, Some(peer)) = (&self.stored.catalog, self.peers.get_mut(&node)) else {
            return;
        };
        cells.cells.keys().for_each(|key| peer.hints.remove(key));
        cells.cells.retain(|key, _| catalog.homes_of(key).contains(&node));
        self.ask_host(core, node, Body::Push(cells), Errand::Hints);
    }
}
