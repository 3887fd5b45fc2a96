//! The timestamp oracle: one order for all writes of all shards.
//!
//! The leader of the meta group issues [`Timestamp`]s. Each is above all earlier ones, whichever
//! leader issued them, so a later request gets a higher timestamp. The clock only decides how far a
//! timestamp is above the last one: a clock that jumps, stands still or goes back changes no order.
//!
//! # The bound
//!
//! No timestamp above the *bound* is issued, and the bound is replicated: it is part of the meta
//! group's state, raised by entries of its log ([`Raise`]). A leader issues only from the interval
//! by which an entry of its own term raised the bound ([`Issuer`]). Earlier leaders issued only at
//! or below the lower end of that interval, because this entry comes after all of theirs. So no two
//! leaders issue the same timestamp, and a new leader starts above every timestamp that the earlier
//! ones issued or could still issue.
//!
//! A raise takes the bound ahead of the clock part by up to [`AHEAD`]. So there is one raise every
//! few seconds while timestamps are needed. An idle leader raises it once a minute, or its idle time would look like
//! an outage after a restart.
//!
//! # The clock part
//!
//! Expiry and retention depend on the clock part of timestamps, so it must move with real time,
//! without stops or leaps. But any wall clock may be wrong, and after an outage of all nodes its
//! length is unknown. So the clock part follows the leader's wall clock at a bounded speed
//! ([`Pace`]): it runs one and a half times as fast as time if it is behind, and half as fast if it
//! is ahead. The leader takes the median of all members in place of a wall clock that is far from it. A wrong clock
//! moves it away only slowly, and a right one brings it back.
//!
//! A new leader continues from the bound and from the time of the last raise: it may catch up at
//! once with the time that has passed since then. A process knows that time only if it has seen the
//! raise, so a follower that has just started is shown a new one.
//!
//! A raise moves the bound by at most twice the time that has passed, on the proposer's monotonic
//! clock, since the last raise; that time is rounded up if the clock part has reached the bound. The
//! first raise of a term counts the first [`AHEAD`] of that time only once:
//! the last leader may have issued for so long, at the speed of time, and the next one may start at the new
//! bound at once. So however often leaders change, in any period in which no wall clock is set back, the clock
//! part moves by at most twice its length plus [`AHEAD`].
//!
//! The first raise of a cluster takes the wall clock as it is, because there is no earlier bound. If that clock
//! was wrong, the clock part returns to the right time in the same way.
//!
//! # Outages
//!
//! Catching up takes twice as long as the outage, and meanwhile users see the wrong time. So from level 4 on, a raise
//! also carries the time on which a majority of the voters' clocks agree, and may *step* over the outage.
//! [`cluster_time`](kv_types::cluster_time) has the rules. The interval of such a raise starts after the step, so order
//! still rests on the bound alone.
//!
//! # When a timestamp may be issued
//!
//! A node that believes itself to be the leader may not issue at once: another leader may have been
//! elected, and have issued higher timestamps already. So each request waits until a majority has
//! confirmed the leadership after the request was made. The [`node`](crate::node) takes care of
//! that.
//!
//! **What this leaves out:** clocks of users; hybrid logical clocks, which need no leader but a
//! bound on the deviation of all clocks.

use core::time::Duration;

pub use kv_types::oracle::{AHEAD, COUNT_MAX, Raise};
use kv_types::oracle::{UNIX_MS_MAX, millis};

use kv_types::id::{Term, Timestamp};
use kv_types::revision;
use kv_types::time::Instant;

/// [`AHEAD`] for the time in which the clock part is ahead of the clock. It is smaller, because each
/// change of leaders moves the clock part further ahead by as much.
const AHEAD_MIN: Duration = Duration::from_secs(1);
/// The most timestamps that a node requests at once, so that they fit into the [revisions](revision) of a millisecond.
pub(crate) const REQUEST_MAX: u32 = 1_024;
/// The bound is raised when the clock part is closer to it than this.
const LOW: Duration = Duration::from_millis(500);
/// The readings of a node's clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// The monotonic one.
    pub(crate) now: Instant,
    /// The wall clock: the time since 1970.
    pub(crate) wall: Duration,
}

impl Clocks {
    /// The raise that a leader proposes at the beginning of its term, when it may not know the
    /// bound. It covers the clock part at the wall clock, or as near to it as the clock part may
    /// get.
    pub(crate) fn first_raise(self, elapsed: Duration) -> Raise {
        let advance_max =
            elapsed.saturating_add(elapsed.saturating_sub(AHEAD)).min(fastest(elapsed));
        Raise { advance_max_ms: millis(advance_max), ..Raise::new(millis(self.wall), elapsed) }
    }
}

/// The clock part, which follows the wall clock at a bounded speed.
#[derive(Clone, Copy, Debug)]
struct Pace {
    /// The last reading of the clock part.
    shown: Duration,
    /// The time of that reading.
    at: Instant,
}

/// The most that the clock part may move while `elapsed` passes.
fn fastest(elapsed: Duration) -> Duration {
    elapsed.saturating_add(elapsed / 2)
}

impl Pace {
    /// Continues from a bound that was raised at `since`. The clock part was then below the bound,
    /// by up to [`AHEAD`].
    fn resume(bound: Timestamp, since: Instant, clocks: Clocks) -> Self {
        let wall = believed(clocks.wall);
        let lowest = Duration::from_millis(bound.millis());
        let moved = fastest(clocks.now.saturating_since(since));
        let highest = lowest.saturating_add(moved).saturating_sub(AHEAD).max(lowest);
        let shown = if planted!(OracleStartsBelow) { wall } else { wall.clamp(lowest, highest) };
        Self { shown, at: clocks.now }
    }

    /// Begins below the first bound of a cluster. The wall clock may have been set since that bound was proposed: above
    /// the bound nothing could be issued, and from far below it the next leader would leap.
    fn begin(bound: Timestamp, clocks: Clocks) -> Self {
        let highest: Duration = Duration::from_millis(bound.millis());
        Self { shown: clocks.wall.clamp(highest.saturating_sub(AHEAD), highest), at: clocks.now }
    }

    /// Moves the clock part on, and returns its reading.
    fn follow(&mut self, clocks: Clocks) -> Duration {
        let elapsed = clocks.now.saturating_since(self.at);
        let lowest = self.shown.saturating_add(elapsed / 2);
        let highest = self.shown.saturating_add(fastest(elapsed));
        let wall = clocks.wall;
        let followed = if planted!(ClockPartStands) { wall } else { wall.clamp(lowest, highest) };
        let shown = believed(followed);
        *self = Self { shown, at: clocks.now };
        shown
    }
}

/// The reading of a wall clock, up to the highest one that is accepted.
fn believed(wall: Duration) -> Duration {
    wall.min(Duration::from_millis(UNIX_MS_MAX))
}

/// Issues timestamps at one leader of the meta group in one term.
///
/// - Every new timestamp is above `last` and at most `bound`.
/// - All of that interval belongs to this term, because `last` began as the bound before the term's
///   first raise.
#[derive(Debug)]
pub(crate) struct Issuer {
    term: Term,
    last: Timestamp,
    bound: Timestamp,
    pace: Pace,
    /// True if anything was issued.
    has_issued: bool,
}

impl Issuer {
    /// Begins to issue in `term`, after an entry of this leader raised the bound from `before`; the
    /// raise to `before` was at `since`, and this one was proposed at `proposed_at`.
    pub(crate) fn new(
        term: Term,
        (before, bound): (Timestamp, Timestamp),
        (since, proposed_at): (Instant, Instant),
        clocks: Clocks,
    ) -> Self {
        let last = if planted!(OracleStartsBelow) { Timestamp(0) } else { before };
        let mut pace: Pace = match before {
            Timestamp(0) => Pace::begin(bound, clocks),
            _ => Pace::resume(before, since, clocks),
        };
        // The wall clock may have been corrected since the proposal. Beyond this the next raise would not reach the
        // clock part, and nothing could be issued until further ones had caught up with it.
        let reach: Duration = Duration::from_millis(bound.millis())
            .saturating_add(fastest(clocks.now.saturating_since(proposed_at)));
        if !planted!(ClockPartOutrunsBound) {
            pace.shown = pace.shown.min(reach);
        }
        let mut issuer = Self { term, last, bound: before, pace, has_issued: false };
        issuer.on_raised(bound);
        issuer
    }

    /// The term in which this leader issues.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Another raise of this leader was applied.
    pub(crate) fn on_raised(&mut self, bound: Timestamp) {
        assert!(bound > self.bound, "the bound grows with every raise, for millennia");
        self.bound = bound;
    }

    /// The highest timestamp that this leader may issue.
    pub(crate) fn bound(&self) -> Timestamp {
        self.bound
    }

    /// Continues after a timestamp below the bound, unless it is past already.
    pub(crate) fn skip_to(&mut self, start: Timestamp, clocks: Clocks) {
        assert!(start < self.bound, "a step stays within the bound");
        self.has_issued &= self.last >= start;
        self.last = self.last.max(start);
        let shown = self.pace.follow(clocks);
        self.pace.shown = shown.max(Duration::from_millis(start.millis()));
    }

    /// The clock part, without issuing anything.
    pub(crate) fn shown(&self, clocks: Clocks) -> Duration {
        let mut pace = self.pace;
        pace.follow(clocks)
    }

    /// The last timestamp that was issued.
    pub(crate) fn last_issued(&self) -> Option<Timestamp> {
        self.has_issued.then_some(self.last)
    }

    /// Issues `count` timestamps in a row and returns the first; none until the bound is raised.
    pub(crate) fn issue(&mut self, clocks: Clocks, count: u32) -> Option<Timestamp> {
        assert!(count > 0 && count <= COUNT_MAX, "a request asks for some timestamps");
        let clock = Timestamp::at_millis(millis(self.pace.follow(clocks)));
        let next = self.last.after(1);
        let ignores_clock = clock > self.bound && planted!(ClockPartStands);
        let mut first = if ignores_clock { next } else { next.max(clock) };
        let last_revision: Timestamp =
            Timestamp::at_millis(first.millis()).after(revision::PER_MILLISECOND - 1);
        let mut overflows: bool = count <= REQUEST_MAX && !fits(first, count, last_revision);
        planted!(RevisionCounterOverflows, overflows = false);
        if overflows {
            first = Timestamp::at_millis(first.millis() + 1);
        }
        if !fits(first, count, self.bound) {
            return None;
        }
        (self.last, self.has_issued) = (first.after(u64::from(count) - 1), true);
        Some(first)
    }

    /// Returns whether the clock part is so near to the bound that it should be raised.
    pub(crate) fn is_low(&mut self, clocks: Clocks) -> bool {
        let near = self.pace.follow(clocks).saturating_add(LOW);
        Timestamp::at_millis(millis(near).max(self.last.millis() + 2)) > self.bound
    }

    /// The next raise, `elapsed` after the last one.
    pub(crate) fn raise(&mut self, clocks: Clocks, elapsed: Duration) -> Raise {
        let shown = self.pace.follow(clocks);
        let lowest = shown.saturating_sub(AHEAD - AHEAD_MIN);
        // A raise counts whole milliseconds. Rounded down, quick ones would gain less than the clock part does.
        let is_behind: bool = Timestamp::at_millis(millis(shown)) >= self.bound;
        let elapsed: Duration = elapsed.saturating_add(Duration::from_millis(is_behind.into()));
        Raise::new(millis(clocks.wall.clamp(lowest, shown)), elapsed)
    }
}

fn fits(first: Timestamp, count: u32, bound: Timestamp) -> bool {
    first.after(u64::from(count) - 1) <= bound
}

#[cfg(test)]
mod tests;
