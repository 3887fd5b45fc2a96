//! The time that a peer takes to answer rounds. Safety never depends on it.

use core::time::Duration;

use kv_types::id::Round;
use kv_types::time::Instant;

/// The weight of the past in the smoothed round trip, as in TCP (RFC 6298).
const WEIGHT: u64 = 8;

/// The answers of one peer, measured for one round at a time.
#[derive(Debug, Default)]
pub(crate) struct Echo {
    asked: Option<(Round, Instant)>,
    round_trip_nanos: u64,
    latest: Duration,
}

impl Echo {
    pub(crate) fn on_asked(&mut self, now: Instant, round: Round) {
        self.asked.get_or_insert((round, now));
    }

    pub(crate) fn on_answer(&mut self, now: Instant, round: Round) {
        // The answer to a later round ends the wait too, but the time would be that of a loss.
        if let Some((asked, at)) = self.asked.take_if(|(asked, _)| *asked <= round)
            && asked == round
        {
            let nanos = now.as_nanos() - at.as_nanos();
            self.latest = Duration::from_nanos(nanos);
            self.round_trip_nanos = (self.round_trip_nanos * (WEIGHT - 1) + nanos) / WEIGHT;
        }
    }

    pub(crate) fn unanswered_since(&self) -> Option<Instant> {
        self.asked.map(|(_, at)| at)
    }

    /// The smoothed round trip, or the age of the unanswered round if that is longer.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        now.saturating_since(self.unanswered_since().unwrap_or(now)).max(self.round_trip())
    }

    /// Like [`Echo::delay`], but without any smoothing.
    pub(crate) fn current_delay(&self, now: Instant) -> Duration {
        now.saturating_since(self.unanswered_since().unwrap_or(now)).max(self.latest)
    }

    /// Like [`Echo::delay`], but at least the latest round trip. The average follows a growing queue too slowly,
    /// because each sample takes longer than the one before.
    pub(crate) fn worst_delay(&self, now: Instant) -> Duration {
        self.delay(now).max(self.latest)
    }

    /// The time for which an unanswered message is more likely queued than lost. Rounds wait in the same queue.
    pub(crate) fn timeout(&self, now: Instant) -> Duration {
        2 * self.delay(now)
    }

    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_nanos(self.round_trip_nanos)
    }
}
