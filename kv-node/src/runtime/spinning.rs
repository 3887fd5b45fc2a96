//! Waiting for the next input without sleeping.
//!
//! Waking a thread on a processor that sleeps takes longer than a node needs for a read, above all in a virtual
//! machine. So while requests follow each other closely, the executor *spins* for a moment after each step: it looks
//! for input again and again, and lets everybody else run in between. Writes of several clients wait for the disk, and
//! gain nothing by that.

use std::future::pending;
use std::num::NonZero;
use std::time::Duration;

use kv_types::time::Instant;

use crate::runtime::clock::Clock;
use crate::runtime::scheduling::{Scheduling, give_way, pass};

/// The longest spin by default: about as long as a write takes in one place.
const USUAL: Duration = Duration::from_micros(500);
/// The time within which two steps must have taken requests. With fewer, most spins would be in vain.
const CLOSE: Duration = Duration::from_millis(10);
/// The time without spins after a write to the log for which several clients waited.
const WRITERS_MEMORY: Duration = Duration::from_millis(50);

/// The longest spin unless the operator names one. On a single processor a spin only takes time from others, and
/// beside busy programs it gives up the quick wake-up that [`Scheduling::Normal`] is chosen for.
pub(crate) fn usual(scheduling: Scheduling, processor_count: NonZero<usize>) -> Duration {
    let has_several = processor_count.get() > 1;
    if scheduling == Scheduling::Batch && has_several { USUAL } else { Duration::ZERO }
}

/// Decides whether the executor spins.
#[derive(Debug, Default)]
pub(crate) struct Spinning {
    longest: Duration,
    /// The last step that took requests.
    asked_at: Option<Instant>,
    /// The time until which requests count as close.
    close_until: Instant,
    /// The time until which several clients count as writing.
    writers_until: Instant,
}

impl Spinning {
    /// Spins that take at most so long.
    pub(crate) fn new(longest: Duration) -> Self {
        Self { longest, ..Self::default() }
    }

    /// Notes a step that takes requests.
    pub(crate) fn on_asked(&mut self, now: Instant) {
        if let Some(before) = self.asked_at.replace(now) {
            self.close_until = before + CLOSE;
        }
    }

    /// Notes a write to the log while several clients wait.
    pub(crate) fn on_shared_write(&mut self, now: Instant) {
        self.writers_until = now + WRITERS_MEMORY;
    }

    /// The end of a spin that begins now; none if the executor should sleep at once.
    pub(crate) fn end(&self, now: Instant) -> Option<Instant> {
        let is_due = (self.writers_until..self.close_until).contains(&now);
        (is_due && !self.longest.is_zero()).then(|| now + self.longest)
    }
}

/// Keeps the runtime awake until `end`, and never completes. Adds the time of the turns that have brought no work to
/// `spun`: not that of the first one, in which frames leave, nor that of the last one, in which others arrive.
pub(crate) async fn spin(clock: Clock, end: Option<Instant>, spun: &mut Duration) {
    let mut starts: [Option<Instant>; 3] = [None; 3];
    while let Some(now) = end.and_then(|end| Some(clock.now()).filter(|now| *now < end)) {
        if let [Some(_), Some(from), Some(to)] = starts {
            *spun += to.saturating_since(from);
        }
        starts = [starts[1], starts[2], Some(now)];
        pass().await;
        give_way().await;
    }
    pending().await
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    /// Returns whether there is a spin after a step with requests.
    fn spins_after(spinning: &mut Spinning, millis: u64) -> bool {
        spinning.on_asked(at(millis));
        spinning.end(at(millis)).is_some()
    }

    #[test]
    fn only_requests_in_close_succession_cause_spins() {
        let mut spinning = Spinning::new(USUAL);
        assert_eq!(spinning.end(at(0)), None, "idle");
        assert!(![0, 10, 20, 100].into_iter().any(|millis| spins_after(&mut spinning, millis)));
        assert!(spins_after(&mut spinning, 104));
        assert_eq!(spinning.end(at(109)), Some(at(109) + USUAL));
        assert_eq!(spinning.end(at(110)), None, "idle again");
    }

    #[test]
    fn writes_of_several_clients_end_the_spins_for_a_while() {
        let mut spinning = Spinning::new(USUAL);
        spinning.on_shared_write(at(0));
        assert_eq!((0..100).find(|millis| spins_after(&mut spinning, *millis)), Some(50));
    }

    #[tokio::test]
    async fn a_spin_keeps_its_task_awake_only_until_its_end() {
        let clock = Clock::start();
        let poll_count = async |end: Option<Instant>| {
            let mut spun = Duration::ZERO;
            let (mut spinning, mut count) = (Box::pin(spin(clock, end, &mut spun)), 0);
            let counted = poll_fn(|context| {
                count += 1;
                spinning.as_mut().poll(context)
            });
            let turns = tokio::spawn(async {
                for _ in 0..100 {
                    tokio::task::yield_now().await;
                }
            });
            tokio::select! {
                biased;
                () = counted => panic!("a spin never completes"),
                _ = turns => {}
            }
            drop(spinning);
            assert_eq!(spun.is_zero(), count < 5, "the time of a spin is counted");
            count
        };
        assert!(poll_count(None).await < 5 && poll_count(Some(clock.now())).await < 5);
        assert!(poll_count(Some(at(1_000_000))).await > 20);
    }

    #[test]
    fn no_spin_is_usual_on_one_processor_or_with_normal_scheduling() {
        let spins = |scheduling: Scheduling, count: usize| {
            let mut spinning = Spinning::new(usual(scheduling, NonZero::new(count).unwrap()));
            (0..9).any(|millis| spins_after(&mut spinning, millis))
        };
        assert!(spins(Scheduling::Batch, 2));
        assert!(!spins(Scheduling::Batch, 1));
        assert!(!spins(Scheduling::Normal, 2));
    }
}
