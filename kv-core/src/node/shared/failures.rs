//! The failures of a peer. A node that fails again and again, or is half cut off, must wait ever longer for
//! leaderships, because each failure of a leader costs an election.

use core::time::Duration;

use kv_types::time::Instant;

/// The most doublings of the pause.
const COUNT_MAX: u32 = 5;
/// The time without a failure after which the earlier ones are forgotten.
const MEMORY: Duration = Duration::from_secs(900);

/// The failures of one peer.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    count: u32,
    /// The time of the first frame after the last failure; none before that frame.
    back_at: Option<Instant>,
}

impl Failures {
    /// Notes a sign of a failure. All signs until the next frame belong to the same one.
    pub(crate) fn note(&mut self, now: Instant) {
        if let Some(back_at) = self.back_at.take() {
            self.count = if now < back_at + MEMORY { COUNT_MAX.min(self.count + 1) } else { 1 };
        }
    }

    pub(super) fn on_heard(&mut self, now: Instant) {
        self.back_at.get_or_insert(now);
    }

    /// Returns whether the peer was heard after its last failure.
    pub(crate) fn is_back(&self) -> bool {
        self.back_at.is_some()
    }

    /// Returns whether the peer has been there for `pause`, doubled with each failure.
    pub(crate) fn are_past(&self, now: Instant, pause: Duration) -> bool {
        self.back_at.is_some_and(|at| now >= at + pause * (1 << self.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_limit_and_is_forgotten() {
        let (mut failures, mut now) = (Failures::default(), Instant::ZERO);
        let mut seconds_after_failure = |calm: Duration| {
            now = now + calm;
            failures.note(now);
            failures.note(now);
            now = now + Duration::from_secs(1_000);
            assert!(!failures.are_past(now, Duration::ZERO), "it is still away");
            failures.on_heard(now);
            (0..).find(|it| {
                failures.are_past(now + Duration::from_secs(*it), Duration::from_secs(10))
            })
        };
        let seconds =
            [0, 1, 1, 1, 1, 1, 1, 900].map(Duration::from_secs).map(&mut seconds_after_failure);
        // A peer that was never heard has not failed.
        assert_eq!(seconds, [10, 20, 40, 80, 160, 320, 320, 20].map(Some));
    }
}
