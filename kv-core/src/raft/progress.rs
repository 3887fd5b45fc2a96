//! The state of one follower as its leader knows it.
//!
//! In *replicate* mode entries are streamed without waiting for acknowledgements, within a window
//! of appends and of bytes. After a rejection, or if an acknowledgement does not come, the follower
//! is *probed* with empty appends until one matches. If the log no longer holds the entries that
//! the follower needs, it gets a *snapshot*, and nothing else until that has arrived.

use kv_types::id::LogIndex;
use kv_types::time::Instant;
use smallvec::SmallVec;

/// Limit on the appends on their way to one follower: enough to hide a round trip. While the window
/// is full, entries gather into larger appends.
pub(super) const IN_FLIGHT_MAX: usize = 8;

/// Limit on the bytes on their way to one follower. The append that reaches it may exceed it.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of heartbeats without an answer after which an append is taken for lost.
pub(super) const PATIENCE_HEARTBEATS: u32 = 2;

/// Facts about the whole log that an append tells the follower, and that its answer repeats.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderCommit {
    /// The commit index.
    pub(super) commit: LogIndex,
    /// Every voter holds the entries up to here.
    pub(super) held_by_all: LogIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The follower gets only empty appends, one at a time; `sent_at` is the time of the last one.
    Probe { sent_at: Option<Instant> },
    /// Entries are streamed to the follower.
    Replicate,
    /// The follower needs a snapshot, and gets nothing else.
    Snapshot,
}

/// An append on its way to a follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlight {
    first: LogIndex,
    last: LogIndex,
    bytes: usize,
}

/// - `matched < next`; `matched` shrinks within a term and a life of the follower's store only if
///   the follower rejects a probe of what it acknowledged.
/// - In replicate mode everything in `matched+1 .. next` is in flight.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) mode: Mode,
    /// The follower's log durably equals the leader's up to here.
    pub(super) matched: LogIndex,
    /// Next entry to send.
    pub(super) next: LogIndex,
    /// The commit index that the follower last told. May shrink: a restart forgets it, and answers
    /// may overtake one another.
    pub(super) commit: LogIndex,
    /// The `held_by_all` that the follower last told. May shrink, too.
    pub(super) held_by_all: LogIndex,
    /// Appends in flight, the oldest first.
    pub(super) in_flight: SmallVec<InFlight, 1>,
    /// Bytes of their entries.
    in_flight_bytes: usize,
    /// The leader's last entry when it sent the latest append; 0 once an append is acknowledged.
    pub(super) last_when_sent: LogIndex,
    /// The last time at which an append was sent into an empty window, or an acknowledgement came.
    pub(super) moved_at: Instant,
    /// The last time at which the follower answered as a follower in this term.
    pub(super) contact: Instant,
    /// The life of the follower's store to which the other fields refer.
    pub(super) life: u64,
    /// The entry that a suspect follower must hold and the others must commit; none if the follower
    /// is not suspect.
    pub(super) barrier: Option<LogIndex>,
}

impl Progress {
    /// A follower that is assumed to have all entries before `next`.
    pub(super) fn new(next: LogIndex, now: Instant) -> Self {
        Self {
            mode: Mode::Replicate,
            matched: LogIndex(0),
            next,
            commit: LogIndex(0),
            held_by_all: LogIndex(0),
            in_flight: SmallVec::new(),
            in_flight_bytes: 0,
            last_when_sent: LogIndex(0),
            moved_at: now,
            contact: now,
            life: 0,
            barrier: None,
        }
    }

    /// A follower of which only the life of its store is known.
    pub(super) fn in_another_life(
        next: LogIndex,
        now: Instant,
        life: u64,
        barrier: Option<LogIndex>,
    ) -> Self {
        let mode = Mode::Probe { sent_at: None };
        Self { mode, life, barrier, ..Self::new(next, now) }
    }

    /// The index up to which the follower counts for a majority; 0 while it is suspect.
    pub(super) fn counted(&self) -> LogIndex {
        match self.barrier {
            Some(_) => LogIndex(0),
            None => self.matched,
        }
    }

    /// Returns whether another append may be sent before the earlier ones are acknowledged. A
    /// follower with a full disk gets one append at a time, because it may ignore them.
    pub(super) fn window_is_open(&self, is_full: bool) -> bool {
        let in_flight_max = if is_full { 1 } else { IN_FLIGHT_MAX };
        self.mode == Mode::Replicate
            && self.in_flight.len() < in_flight_max
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
    }

    /// Returns whether entries have remained uncommitted since an append that has no answer.
    pub(super) fn is_awaited(&self, commit: LogIndex) -> bool {
        commit < self.last_when_sent
    }

    pub(super) fn on_sent(&mut self, last: LogIndex, bytes: usize, now: Instant) {
        if self.in_flight.is_empty() {
            self.moved_at = now;
        }
        self.in_flight.push(InFlight { first: self.next, last, bytes });
        self.in_flight_bytes += bytes;
        self.next = last.next();
    }

    pub(super) fn on_accepted(&mut self, matched: LogIndex, told: LeaderCommit, now: Instant) {
        self.matched = self.matched.max(matched);
        self.commit = told.commit;
        self.held_by_all = told.held_by_all;
        // A delayed acknowledgement can cover entries that were about to be sent again.
        let mut is_next_stale: bool = self.next <= self.matched;
        planted!(NextNotRaised, is_next_stale = false);
        if is_next_stale {
            self.next = self.matched.next();
        }
        assert!(self.matched < self.next, "what a follower has is not sent again");
        while let Some(front) = self.in_flight.first()
            && front.last <= self.matched
        {
            self.in_flight_bytes -= front.bytes;
            self.in_flight.remove(0);
            self.last_when_sent = LogIndex(0);
        }
        self.mode = Mode::Replicate;
        self.moved_at = now;
    }

    /// The oldest append in flight is taken for lost: probes for the entry before it.
    pub(super) fn probe_lost(&mut self) {
        let first = self.in_flight.first().map_or(self.next, |front| front.first);
        self.probe_from(first);
    }

    pub(super) fn probe_from(&mut self, next: LogIndex) {
        self.next = next.max(self.matched.next());
        self.stop_streaming();
        self.mode = Mode::Probe { sent_at: None };
    }

    /// A probe was rejected, so the follower holds entries up to `index` at most, even if it
    /// acknowledged more. This happens if its replica was removed and made anew within the term,
    /// and a late answer of the first replica arrived. If the rejection itself was late, the next
    /// probe corrects this; until then the follower counts for less than it could, which is
    /// harmless.
    pub(super) fn forget_beyond(&mut self, index: LogIndex) {
        self.matched = self.matched.min(index);
    }

    /// The log no longer holds the entries that the follower needs.
    pub(super) fn need_snapshot(&mut self) {
        self.stop_streaming();
        self.mode = Mode::Snapshot;
    }

    fn stop_streaming(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Panics if a promise of the type is broken; `last` is the leader's last entry.
    pub(super) fn check_invariants(&self, last: LogIndex) {
        assert!(self.matched < self.next, "what a follower has is not sent again");
        assert!(self.next <= last.next(), "only entries that exist are sent");
        assert!(self.in_flight.len() <= IN_FLIGHT_MAX, "the window limits the appends in flight");
        let bytes = self.in_flight.iter().map(|append| append.bytes);
        assert_eq!(self.in_flight_bytes, bytes.sum::<usize>(), "the window counts its bytes");
        let follows = |(a, b): (&InFlight, &InFlight)| a.last.next() == b.first;
        let appends = self.in_flight.iter().zip(self.in_flight.iter().skip(1));
        assert!(appends.into_iter().all(follows), "appends in flight leave no gap");
        let end = self.in_flight.last().map_or(self.next, |append| append.last.next());
        assert_eq!(self.next, end, "the next append follows those in flight");
    }
}
