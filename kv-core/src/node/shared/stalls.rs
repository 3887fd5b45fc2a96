//! The times in which this process made no step although a timer was due, as in a throttled container.
//!
//! A measurement of half a second mostly falls between two such stalls. A node that is merely busy keeps making steps.

use core::time::Duration;

use kv_types::time::Instant;

/// Fewer stalls are no pattern.
const COUNT: usize = 3;
/// The time within which they must fall.
const WINDOW: Duration = Duration::from_secs(12);
/// A longer stall ends in an election anyway.
const LENGTH_MAX: Duration = Duration::from_secs(2);
/// Stalls that are closer together count as one.
const GAP_MAX: Duration = Duration::from_millis(110);

/// The start and the length of the last stalls, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Stalls([Option<(Instant, Duration)>; COUNT]);

impl Stalls {
    pub(super) fn note(&mut self, start: Instant, length: Duration) {
        // A few steps between two stalls, as on a slow CPU, do not get through the queue that has built up.
        if let Some((last_start, last_length)) = &mut self.0[COUNT - 1]
            && start < *last_start + *last_length + GAP_MAX
            && *last_length < LENGTH_MAX / 2
        {
            *last_length = (start + length).saturating_since(*last_start).min(LENGTH_MAX);
            return;
        }
        self.0.rotate_left(1);
        self.0[COUNT - 1] = Some((start, length.min(LENGTH_MAX)));
    }

    /// The mean time for which recent stalls have delayed a message that arrived at a random moment.
    pub(crate) fn mean_delay(&self, now: Instant) -> Duration {
        let Some((start, _)) = self.0[0].filter(|(start, _)| now < *start + WINDOW) else {
            return Duration::ZERO;
        };
        let sum: u128 = self.0.iter().flatten().map(|(_, it)| it.as_micros().pow(2) / 2).sum();
        Duration::from_micros((sum / now.saturating_since(start).as_micros().max(1)) as u64)
    }
}
