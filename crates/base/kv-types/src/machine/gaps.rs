//! The periods in which a shard has written nothing, which retention does not count.
//!
//! Cluster time skips an outage. If that counted, the first write afterwards would end every snapshot, change feed
//! cursor and hold at once, before their owners had a chance to come back. A shard finds the gaps in its own log, so no
//! write can overtake the news of a step. A shard with much to free sweeps twice a minute, and so has no gaps.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::Timestamp;

/// The longest pause between two writes that counts as time.
const PAUSE_MS_MAX: u64 = 60_000;
/// The most gaps that a shard remembers.
const GAPS_MAX: usize = 16;

/// The times of two consecutive writes, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

/// The gaps of a shard, in order. They are shared, because the node gets a copy with every batch of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps(Option<Arc<Vec<Gap>>>);

impl Gap {
    /// The gap between two consecutive writes, if they are far enough apart.
    pub(super) fn between(earlier: Timestamp, later: Timestamp) -> Option<Self> {
        let gap = Self { from_ms: earlier.millis(), to_ms: later.millis() };
        planted!(RetentionCountsGap, return None);
        (gap.from_ms > 0 && gap.to_ms > gap.from_ms + PAUSE_MS_MAX).then_some(gap)
    }
}

impl Gaps {
    pub(super) fn all(&self) -> &[Gap] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Adds the newest gap, and forgets those that ended before `needed_from`.
    pub(super) fn add(&mut self, gap: Gap, needed_from: Timestamp) {
        let gaps = Arc::make_mut(self.0.get_or_insert_default());
        gaps.retain(|old| old.to_ms >= needed_from.millis());
        // Not the oldest, or a few sparse writes after an outage would push it out.
        let shortest = (0..gaps.len()).min_by_key(|at| gaps[*at].to_ms - gaps[*at].from_ms);
        if let Some(shortest) = shortest.filter(|_| gaps.len() >= GAPS_MAX) {
            gaps.remove(shortest);
        }
        gaps.push(gap);
    }

    /// The time `ms` before `newest`, not counting gaps. It never decreases as `newest` and the gaps grow.
    pub(super) fn before(&self, newest: Timestamp, ms: u64) -> Timestamp {
        Timestamp::at_millis(rewind(self.all().iter(), newest.millis(), ms))
    }

    /// The first millisecond that is `ms` after `since`, not counting gaps.
    pub(super) fn after(&self, since: Timestamp, ms: u64) -> u64 {
        let mut end_ms = since.millis().saturating_add(ms);
        for gap in self.all() {
            if gap.from_ms < end_ms {
                let skipped_ms = gap.to_ms.saturating_sub(gap.from_ms.max(since.millis()));
                end_ms = end_ms.saturating_add(skipped_ms);
            }
        }
        end_ms
    }

    /// The highest watermark that keeps `ms` of history for a write at `next`, which follows the one at `newest`. None
    /// if no gap lies within that history.
    pub fn watermark_max(&self, newest: Timestamp, next: Timestamp, ms: u64) -> Option<Timestamp> {
        let coming = Gap::between(newest, next);
        let floor_ms = rewind(self.all().iter().chain(&coming), next.millis(), ms);
        (floor_ms < next.millis().saturating_sub(ms)).then(|| Timestamp::at_millis(floor_ms))
    }
}

fn rewind<'a>(gaps: impl DoubleEndedIterator<Item = &'a Gap>, now_ms: u64, ms: u64) -> u64 {
    let mut floor_ms = now_ms.saturating_sub(ms);
    for gap in gaps.rev() {
        if floor_ms >= gap.to_ms {
            break;
        }
        floor_ms = floor_ms.saturating_sub(gap.to_ms - gap.from_ms);
    }
    floor_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn at(minutes: u64) -> Timestamp {
        Timestamp::at_millis(minutes * MINUTE)
    }

    /// The gaps of a shard that has written at these minutes.
    fn gaps_of(minutes: impl IntoIterator<Item = u64>) -> Gaps {
        let minutes = Vec::from_iter(minutes);
        let mut gaps = Gaps::default();
        for gap in minutes.windows(2).filter_map(|pair| Gap::between(at(pair[0]), at(pair[1]))) {
            gaps.add(gap, Timestamp(0));
        }
        gaps
    }

    #[test]
    fn floor_stands_still_during_a_gap() {
        let gaps = gaps_of([100, 1_000, 1_001, 1_002, 2_000]);
        assert_eq!(gaps.before(at(2_000), 10 * MINUTE), at(92));
        assert_eq!(gaps.before(at(2_009), 10 * MINUTE), at(1_001));
        assert_eq!(gaps.before(at(2_011), 10 * MINUTE), at(2_001));
        assert_eq!(gaps.after(at(92), 10 * MINUTE), 1_002 * MINUTE);
        assert_eq!(gaps.after(at(500), 10 * MINUTE), 2_008 * MINUTE, "from within a gap");
        assert_eq!(gaps.watermark_max(at(2_011), at(2_012), 10 * MINUTE), None);
        assert_eq!(gaps.watermark_max(at(2_012), at(9_000), 10 * MINUTE), Some(at(2_002)));
    }

    #[test]
    fn sparse_writes_do_not_push_an_outage_out() {
        let gaps = gaps_of([100].into_iter().chain((5_000..5_100).step_by(2)));
        assert_eq!(gaps.all().len(), GAPS_MAX);
        assert!(gaps.before(at(5_098), 100 * MINUTE) < at(100));
    }
}
