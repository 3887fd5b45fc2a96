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

use crate::id::{ShardId, Timestamp};
use crate::machine::Command;
use crate::node::Node;
use crate::tables::{Prefetch, prefetch};
use crate::time::Instant;

/// The number of steps in which the watermark moves through one retention.
const WATERMARK_STEPS: u32 = 8;

impl Node {
    /// Raises the watermark after a write at `commit_ts`, if the watermark lags by a step. The
    /// first write that this node sees only sets the start, so a new leader adds no entry.
    pub(in crate::node) fn raise_watermark(&mut self, shard: ShardId, commit_ts: Timestamp) {
        let retention = self.config.retention;
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        let watermark = replica.ages.note(self.now, commit_ts, retention);
        let step = millis(retention / WATERMARK_STEPS).max(1);
        if replica.watermark == Timestamp(0) {
            replica.watermark = watermark;
        } else if watermark.millis() >= replica.watermark.millis().saturating_add(step) {
            let payload = Command::RaiseWatermark { watermark }.encode();
            if replica.group.propose(self.now, payload.into()).is_ok() {
                replica.watermark = watermark;
                self.touched.insert(shard);
            }
        }
    }
}

/// The timestamps at which the leader of a shard wrote, with the times of the writes.
///
/// - There is one for each step of the watermark, the oldest first. At most one is older than the
///   retention.
#[derive(Debug, Default)]
pub(in crate::node) struct Ages {
    written: VecDeque<(Instant, Timestamp)>,
}

impl Prefetch for Ages {
    fn prefetch_parts(&self) {
        self.written.back().into_iter().for_each(prefetch);
    }
}

impl Ages {
    /// Notes a write, and returns the timestamp that is as old as the retention. Between two writes
    /// the clock part is taken to have moved evenly.
    fn note(&mut self, now: Instant, commit_ts: Timestamp, retention: Duration) -> Timestamp {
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

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
