//! A node's knowledge of another host, and its open business with it. None of it is durable.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use kv_types::eventual::{Beacon, Body, Cells, Probe, Span, Unfilled};
use kv_types::id::{LogIndex, RequestHandle};
use kv_types::op::Key;
use kv_types::time::Instant;

/// The silence after which a host counts as away.
const SILENCE: Duration = Duration::from_millis(1_500);
/// Limits on the hints for one host. A pass finds the keys that they leave out.
const HINT_BYTES_MAX: usize = 32 * 1024 * 1024;
const HINT_AGE_MAX: Duration = Duration::from_hours(3);

/// Another host.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) heard_at: Instant,
    pub(super) news: Option<CommitNotices>,
    /// The last beacon for it without the clocks, and the time of the next one.
    pub(super) told: (Beacon, Instant),
    /// The cells of this step.
    pub(super) batch: Option<Batch>,
    /// The unanswered questions by id, and the size of their cells.
    pub(super) flights: BTreeMap<u64, Flight>,
    pub(super) flight_bytes: usize,
    pub(super) hints: Hints,
    /// True while hints are read or pushed.
    pub(super) is_handing_over: bool,
    /// The time until which hints stay, after it has refused some.
    pub(super) refuses_until: Instant,
    pub(super) pass: Option<Pass>,
    /// The beginning of the last pass in which it took everything.
    pub(super) passed: Option<Begun>,
    /// True if a pass has come to its end, with gaps or without, and the host has not refused a push since.
    pub(super) has_filled: bool,
    pub(super) pass_at: Instant,
    /// The passes in a row that have given way.
    pub(super) yield_count: u32,
    /// The ranges that it has given up, and the time of that report.
    pub(super) unfilled: (Vec<Unfilled>, Instant),
}

impl Peer {
    /// A host that counts as present until it has had time to speak.
    pub(super) fn new(heard_at: Instant) -> Self {
        Self { heard_at, ..Self::default() }
    }

    pub(super) fn is_heard(&self, now: Instant) -> bool {
        now < self.heard_at + SILENCE
    }

    pub(super) fn is_reachable(&self, now: Instant) -> bool {
        self.is_heard(now) && self.news.is_none_or(|news| !news.beacon.is_deaf)
    }

    /// The last beacon, if it is of this epoch.
    pub(super) fn beacon(&self, epoch: u64) -> Option<Beacon> {
        Some(self.news.filter(|news| news.epoch == epoch)?.beacon)
    }

    /// Passes hold for one ring, and for one process of the host, which may have lost its disk since.
    pub(super) fn forget_passes(&mut self) {
        (self.pass, self.passed, self.has_filled) = (None, None, false);
        (self.pass_at, self.told.1) = (Instant::ZERO, Instant::ZERO);
    }
}

/// A beacon that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitNotices {
    pub(super) beacon: Beacon,
    pub(super) epoch: u64,
    pub(super) id: u64,
    pub(super) at: Instant,
}

/// A push in the making, and the writes that wait for it.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) cells: Cells,
    pub(super) bytes: usize,
    pub(super) waiting: Vec<RequestHandle>,
}

/// The reason for a question.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Errand {
    Writes(Vec<RequestHandle>),
    Read(RequestHandle),
    Hints,
    Pass(u64),
}

/// A question, which is repeated until it is answered or the host is away.
#[derive(Debug)]
pub(super) struct Flight {
    pub(super) body: Body,
    pub(super) bytes: usize,
    pub(super) errand: Errand,
    pub(super) begun_at: Instant,
    pub(super) again_at: Instant,
}

/// The keys of writes that a home has missed. The cells are read when it is back, so a hint never
/// brings an old value.
#[derive(Debug, Default)]
pub(super) struct Hints {
    keys: BTreeSet<Key>,
    bytes: usize,
    since: Instant,
}

impl Hints {
    pub(super) fn keys(&self) -> &BTreeSet<Key> {
        &self.keys
    }

    fn size(key: &Key) -> usize {
        key.bytes.len() + 96
    }

    pub(super) fn add(&mut self, now: Instant, key: &Key) {
        self.since = if self.keys.is_empty() { now } else { self.since };
        // The copy lets go of the frame in which the key came.
        if self.bytes < HINT_BYTES_MAX
            && self.keys.insert(Key { bytes: Bytes::copy_from_slice(&key.bytes), ..*key })
        {
            self.bytes += Self::size(key);
        }
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.bytes -= if self.keys.remove(key) { Self::size(key) } else { 0 };
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.bytes,
            self.keys.iter().map(Self::size).sum::<usize>(),
            "hints are counted"
        );
    }

    pub(super) fn forget_old(&mut self, now: Instant) {
        if now >= self.since + HINT_AGE_MAX {
            *self = Self::default();
        }
    }
}

/// The state of the own store at the beginning of a pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Begun {
    pub(super) round: u64,
    pub(super) index: LogIndex,
    pub(super) at: Instant,
}

/// A pass. It has one read or one question open at a time.
#[derive(Debug, Default)]
pub(super) struct Pass {
    pub(super) number: u64,
    pub(super) begun: Begun,
    /// The spans that differ.
    pub(super) spans: Vec<Span>,
    /// The probes that have no answer.
    pub(super) probes: Vec<(Probe, Option<Key>)>,
    /// The cells that the host wants.
    pub(super) keys: BTreeSet<Key>,
    /// The number of cells that the host did not want, since the last one that it wanted.
    pub(super) miss_count: usize,
    /// True if the host has refused any.
    pub(super) has_gap: bool,
}
