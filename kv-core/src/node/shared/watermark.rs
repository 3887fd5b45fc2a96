//! The watermark of a shard: the timestamp below which nothing can be read any longer.
//!
//! The leader of a shard raises the watermark as it writes, with entries of their own.
//!
//! The retention is measured in real time, but the clock part of timestamps may run faster or
//! slower for a while ([`oracle`](crate::oracle)). So the leader remembers the times at which it
//! wrote at certain timestamps ([`Ages`]), and raises the watermark to the timestamp that it used
//! one retention ago. About older timestamps it knows only that their clock part never runs more
//! than half as fast again as time passes.

use alloc::collections::VecDeque;
use core::time::Duration;

use kv_types::id::Timestamp;
use kv_types::time::Instant;

/// The number of steps in which the watermark moves through one retention.
pub(super) const WATERMARK_STEPS: u32 = 8;

/// The timestamps at which the leader of a shard wrote, with the times of the writes.
///
/// - There is one for each step of the watermark, the oldest first. At most one is older than the
///   retention.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    written: VecDeque<(Instant, Timestamp)>,
}

impl Ages {
    /// Notes a write, and returns the timestamp that is as old as the retention. Between two writes
    /// the clock part is taken to have moved evenly.
    pub(super) fn note(
        &mut self,
        now: Instant,
        commit_ts: Timestamp,
        retention: Duration,
    ) -> Timestamp {
        let is_due = |(last, _): &(Instant, Timestamp)| now >= *last + retention / WATERMARK_STEPS;
        if self.written.back().is_none_or(is_due) {
            self.written.push_back((now, commit_ts));
        }
        let is_old = |written: Option<&(Instant, Timestamp)>| {
            written.is_some_and(|(at, _)| now >= *at + retention)
        };
        while is_old(self.written.get(1)) {
            self.written.pop_front();
        }
        let longest = millis(retention.saturating_add(retention / 2));
        let surely_old = Timestamp::at_millis(commit_ts.millis().saturating_sub(longest));
        let Some((at, written)) = self.written.front().filter(|it| is_old(Some(it))) else {
            return surely_old;
        };
        let (next_at, next) = self.written.get(1).copied().unwrap_or((now, commit_ts));
        let moved = next.millis().saturating_sub(written.millis());
        let passed = millis((now - retention).saturating_since(*at));
        let moved = moved * passed / millis(next_at.saturating_since(*at)).max(1);
        surely_old.max(Timestamp::at_millis(written.millis() + moved))
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
