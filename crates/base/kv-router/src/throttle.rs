//! The limits of a client at each node: a window for new calls, a breaker, and a budget for retries.
//!
//! A node that gets more than it can do spends its time on requests that nobody waits for any more, and
//! retries add to them. So calls beyond the window wait in the client, where giving them up costs nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use kv_types::time::Instant;

use super::CallId;

/// The least, the first and the largest number of new calls that a node has of one client.
const WINDOW_MIN: usize = 16;
const WINDOW_FIRST: usize = 64;
const WINDOW_MAX: usize = 768;

/// The number of timely answers for which a full window grows by one.
const ANSWERS_PER_PLACE: usize = 16;

/// The part of its time, or of an attempt, that a call may spend in the queues of a node, as a divisor.
pub(super) const QUEUED_SHARE: u32 = 3;

/// The number of failed attempts, with no reply between them, that opens the breaker.
const FAILURES_MAX: u32 = 5;

/// The time between two retries at a node whose breaker is open, and in which the budget grows by one.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The time after a failed attempt for which the leader is looked for elsewhere: a silent node takes a whole
/// attempt, and the others name the leader.
const SHUNNED_FOR: Duration = Duration::from_secs(3);

/// The most retries that the budget holds.
const RETRIES_MAX: u32 = 100;

/// The window, its queue and the breaker for one node.
#[derive(Debug)]
pub(super) struct Throttle {
    /// Calls in their first attempt.
    out: usize,
    /// The limit of those, in answers.
    window: usize,
    narrowed_at: Instant,
    /// The shortest time of a call: what it takes without a queue.
    quickest: Duration,
    /// Calls that wait, each with the time at which half of its own is over.
    line: BTreeMap<CallId, Instant>,
    /// Calls that have waited beyond that.
    stale: BTreeSet<CallId>,
    failure_count: u32,
    failed_at: Instant,
    probe_at: Instant,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            out: 0,
            window: WINDOW_FIRST * ANSWERS_PER_PLACE,
            narrowed_at: Instant::ZERO,
            quickest: Duration::MAX,
            line: BTreeMap::new(),
            stale: BTreeSet::new(),
            failure_count: 0,
            failed_at: Instant::ZERO,
            probe_at: Instant::ZERO,
        }
    }
}

impl Throttle {
    fn has_room(&self) -> bool {
        planted!(WindowIgnored, return true);
        self.out < self.window / ANSWERS_PER_PLACE
    }

    /// Lets a call in, or puts it in line. Returns whether it is in.
    pub(super) fn enter(&mut self, now: Instant, call: CallId, deadline: Instant) -> bool {
        let is_in = self.has_room();
        match is_in {
            true => self.out += 1,
            false => _ = self.line.insert(call, now + deadline.saturating_since(now) / 2),
        }
        is_in
    }

    /// Lets the next call in, if there is room. A call that has little time left would likely be work for
    /// nothing, so it comes last.
    pub(super) fn next(&mut self, now: Instant) -> Option<CallId> {
        if !self.has_room() {
            return None;
        }
        while let Some(first) = self.line.first_entry().filter(|first| *first.get() < now) {
            planted!(StaleCallsFirst, break);
            self.stale.insert(first.remove_entry().0);
        }
        let call = self.line.pop_first().map(|(call, _)| call).or_else(|| self.stale.pop_last())?;
        self.out += 1;
        Some(call)
    }

    pub(super) fn leave_line(&mut self, call: CallId) {
        self.line.remove(&call);
        self.stale.remove(&call);
    }

    /// The first attempt of a call that came in at `since` has ended. It should have waited for at most
    /// `patience` in the queues of the node; none if the node refused it as one too many.
    pub(super) fn leave(&mut self, now: Instant, since: Instant, patience: Option<Duration>) {
        let taken = now.saturating_since(since);
        self.quickest = self.quickest.min(taken);
        // This comes first: even the quickest call is slow at a node that has begun to lead under overload.
        if patience.is_some_and(|patience| taken >= patience * QUEUED_SHARE) {
            // It had no answer at all. Halving would take a whole attempt each time, while the queues grow.
            self.window = WINDOW_MIN * ANSWERS_PER_PLACE;
        } else if patience.is_some_and(|patience| taken <= self.quickest * 3 + patience) {
            // It was in time: a write takes three round trips where a refusal takes one.
            self.window +=
                usize::from(!self.has_room() && self.window < WINDOW_MAX * ANSWERS_PER_PLACE);
        } else if since >= self.narrowed_at && self.out > WINDOW_MIN {
            // Calls that began under the wider window say nothing about this one.
            self.narrowed_at = now;
            self.window = (self.window / 2).max(WINDOW_MIN * ANSWERS_PER_PLACE);
        }
        self.out -= 1;
    }

    /// A call has found no leader, which says nothing about the load.
    pub(super) fn leave_unserved(&mut self) {
        self.out -= 1;
    }

    pub(super) fn on_reply(&mut self) {
        self.failure_count = 0;
    }

    /// Returns whether the search for a leader should try other nodes.
    pub(super) fn is_shunned(&self, now: Instant) -> bool {
        self.failure_count > 0 && now < self.failed_at + SHUNNED_FOR
    }

    pub(super) fn on_failure(&mut self, now: Instant) {
        self.failed_at = now;
        self.failure_count = self.failure_count.saturating_add(1);
    }

    /// Returns whether the breaker lets a retry pass. An open one lets single ones pass, as probes.
    pub(super) fn lets_retry(&mut self, now: Instant) -> bool {
        let passes = self.failure_count < FAILURES_MAX || now >= self.probe_at;
        if passes {
            self.probe_at = now + RETRY_INTERVAL;
        }
        passes
    }
}

/// The retries that a client may make after timeouts and refusals for overload. Time earns 50 a second, an
/// answer a tenth of one, and the answer to a retry two, so that the budget returns quickly with the nodes.
#[derive(Debug, Default)]
pub(super) struct RetryBudget {
    /// The time at which the budget is whole again.
    whole_at: Instant,
}

impl RetryBudget {
    /// Takes one retry, if there is one.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        let has_one = self.whole_at < now + RETRY_INTERVAL * RETRIES_MAX;
        if has_one {
            self.whole_at = self.whole_at.max(now) + RETRY_INTERVAL;
        }
        has_one
    }

    pub(super) fn on_answer(&mut self, now: Instant, was_retried: bool) {
        let earned = if was_retried { RETRY_INTERVAL * 2 } else { RETRY_INTERVAL / 10 };
        self.whole_at = now + self.whole_at.saturating_since(now).saturating_sub(earned);
    }
}
