//! A client's knowledge for eventual keyspaces: their nodes, and its own writes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::eventual::{AHEAD_MS_MAX, Origin, Placement, Ticket};
use kv_types::id::{Address, KeyspaceId, Timestamp};
use kv_types::tables::SortedMap;
use kv_types::time::Instant;

/// The state of a router for eventual keyspaces.
#[derive(Debug, Default)]
pub(super) struct Homes {
    pub(super) placements: SortedMap<KeyspaceId, Placement>,
    /// The last time that each node has told, and its arrival.
    pub(super) clocks: SortedMap<Address, (Ticket, Instant)>,
    /// The nodes that have left a request unanswered, each with the time at which it was last tried.
    pub(super) silent: SortedMap<Address, Instant>,
    /// The last wall time that a node was sure of, and its arrival.
    pub(super) agreed: Option<(u64, Instant)>,
    seen: Timestamp,
    pub(super) client: Option<u64>,
    next_sequence: u64,
    open: BTreeSet<u64>,
    /// The number behind the last write that may have reached several nodes.
    single_from: u64,
}

/// The attempts of one call.
#[derive(Debug, Default)]
pub(super) struct Trip {
    /// For a write: its number.
    pub(super) sequence: Option<u64>,
    /// The nodes that have failed it, the last one last.
    pub(super) failed: Vec<Address>,
    /// The number of times that a node has corrected the epoch or the ticket.
    pub(super) corrected_count: u32,
}

impl Homes {
    /// Notes a version. One that a node has passed over came from a wrong clock, and would hide all others.
    pub(super) fn see(&mut self, version: Timestamp, is_write: bool) {
        let is_passed_over = is_write
            && version > Timestamp(0)
            && version.millis() + AHEAD_MS_MAX <= self.seen.millis();
        self.seen = if is_passed_over { version } else { self.seen.max(version) };
    }

    pub(super) fn begin_write(&mut self) -> u64 {
        self.next_sequence += 1;
        self.open.insert(self.next_sequence);
        self.next_sequence
    }

    pub(super) fn end_write(&mut self, sequence: u64, sent_count: u32) {
        self.open.remove(&sequence);
        if sent_count > 1 {
            self.single_from = self.single_from.max(sequence + 1);
        }
    }

    pub(super) fn origin(&self, sequence: u64) -> Origin {
        let single = self.single_from..self.open.first().copied().unwrap_or(0);
        Origin { client: self.client.unwrap_or(0), sequence, single, seen: self.seen }
    }

    /// A time on the clock of a node that is not later than `until`.
    pub(super) fn ticket(&self, node: &Address, now: Instant, until: Instant) -> Ticket {
        let Some((told, at)) = self.clocks.get(node) else { return Ticket::default() };
        let passed: Duration = until.saturating_since(*at);
        let agreed_ms = self
            .agreed
            .map(|(ms, at)| ms.saturating_add(now.saturating_since(at).as_millis() as u64));
        Ticket { agreed_ms, micros: told.micros.saturating_add(passed.as_micros() as u64), ..*told }
    }
}
