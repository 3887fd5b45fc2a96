//! Limits of a search.
//!
//! A search counts its steps, so that a verdict under a limit of steps is the same on every
//! machine. A caller that would rather limit the time reads its own clock and calls [`Stop::stop`]
//! from another thread: nothing in this library reads a clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::report::Verdict;
use crate::transactions::level::Level;

/// Steps of one search beyond one for each operation, unless [`Options`] set another number.
///
/// Real histories need few, since a wrong turn shows after a handful of steps; this many take some
/// seconds and less than a gigabyte.
pub const BUDGET_STEPS_DEFAULT: u64 = 5_000_000;

/// Limits of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Steps that the search of one key may take beyond one for each of its operations; `None` for
    /// no limit.
    /// Steps are counted, not time, so that the verdict is the same everywhere.
    pub budget_steps: Option<u64>,
    /// Ends the search from outside; never used by default.
    pub stop: Stop,
    /// The level of isolation that transactions are held to.
    pub level: Level,
}

impl Default for Options {
    fn default() -> Self {
        let (budget_steps, stop) = (Some(BUDGET_STEPS_DEFAULT), Stop::default());
        Self { budget_steps, stop, level: Level::StrictSerializable }
    }
}

impl Options {
    /// The same options with at most so many steps.
    pub(crate) fn with_steps_max(&self, steps: u64) -> Self {
        let steps = self.budget_steps.unwrap_or(u64::MAX).min(steps);
        Self { budget_steps: (steps < u64::MAX).then_some(steps), ..self.clone() }
    }

    /// Steps that one search of so many operations may take.
    pub(crate) fn steps(&self, operations: usize) -> Steps {
        let left =
            self.budget_steps.map_or(u64::MAX, |steps| steps.saturating_add(operations as u64));
        Steps { left, kept_bytes: 0, stop: self.stop.clone() }
    }
}

/// The fewest steps that each of several things is given at first.
const SHARE_STEPS: u64 = 50_000;

/// Factor by which the steps for each of them grow after every failed round.
const SHARE_FACTOR: u64 = 8;

/// The steps of the first round, which finds the obvious violations.
const GLANCE_STEPS: u64 = 2_000;

/// Decides `count` things, by their numbers, so that no hard one takes the time of the others.
///
/// All of them are tried with few steps, the undecided ones with more, and so on up to the limit, until the searches
/// are stopped, or until one is violated, which settles the verdict. The last result of `decide` counts.
pub(crate) fn share<T>(
    count: usize,
    options: &Options,
    mut decide: impl FnMut(usize, &Options) -> (T, Verdict),
) -> Vec<T> {
    let limit = options.budget_steps.unwrap_or(u64::MAX);
    // A single thing shares with no other. The rounds before the last one cost a seventh of that together.
    let mut rounds: Vec<u64> = vec![limit];
    let mut steps = limit / SHARE_FACTOR;
    while count > 1 && steps >= SHARE_STEPS {
        rounds.push(steps);
        steps /= SHARE_FACTOR;
    }
    rounds.extend((count > 1 && limit > GLANCE_STEPS).then_some(GLANCE_STEPS));
    let mut next_round = || rounds.pop().map(|steps| options.with_steps_max(steps));
    let first = next_round().expect("there is a last round");
    let (mut found, mut verdicts): (Vec<T>, Vec<Verdict>) =
        (0..count).map(|number| decide(number, &first)).unzip();
    let mut is_settled = verdicts.contains(&Verdict::Violated);
    while let Some(round) = next_round() {
        for number in 0..count {
            if verdicts[number] == Verdict::Unknown && !is_settled && !options.stop.is_stopped() {
                (found[number], verdicts[number]) = decide(number, &round);
                is_settled = verdicts[number] == Verdict::Violated;
            }
        }
    }
    found
}

/// Ends all searches that hold a copy of it, whatever is left of their steps.
///
/// A check that is stopped answers soon, and everything that is undecided by then is unknown.
#[derive(Debug, Clone, Default)]
pub struct Stop(Arc<Limits>);

#[derive(Debug, Default)]
struct Limits {
    is_stopped: AtomicBool,
    bytes_max: Option<u64>,
    has_reached_memory_limit: AtomicBool,
}

impl Stop {
    /// Also ends each search that keeps more than about so many bytes, instead of the default of 256 MiB.
    #[must_use]
    pub fn with_memory_limit(bytes: u64) -> Self {
        Self(Arc::new(Limits { bytes_max: Some(bytes), ..Limits::default() }))
    }

    /// Returns true if a search has ended for lack of memory.
    #[must_use]
    pub fn has_reached_memory_limit(&self) -> bool {
        self.0.has_reached_memory_limit.load(Ordering::Relaxed)
    }

    /// Returns true, and remembers that, if a search may not keep so many bytes.
    pub(crate) fn is_too_much(&self, bytes: u64) -> bool {
        let is_too_much = bytes > self.0.bytes_max.unwrap_or(KEPT_BYTES_MAX);
        if is_too_much {
            self.0.has_reached_memory_limit.store(true, Ordering::Relaxed);
        }
        is_too_much
    }

    /// Ends the searches.
    pub fn stop(&self) {
        // Nothing else is handed over with the flag, so its order among other accesses is free.
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Returns true if the searches shall end.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Relaxed)
    }
}

/// Two are the same if stopping one stops the other.
impl PartialEq for Stop {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Stop {}

/// Approximate limit for the configurations that a search keeps, in bytes. Beyond it the search is
/// given up as if it had no steps left, since states can be as large as the history.
const KEPT_BYTES_MAX: u64 = 1 << 28;

/// The steps that a search has left.
#[derive(Debug)]
pub(crate) struct Steps {
    left: u64,
    kept_bytes: u64,
    stop: Stop,
}

impl Steps {
    /// Pays for one step; `false` if there is none left.
    pub(crate) fn take(&mut self) -> bool {
        if self.stop.is_stopped() {
            self.left = 0;
        }
        let is_paid = self.left > 0;
        self.left = self.left.saturating_sub(1);
        is_paid
    }

    /// Pays for memory that is kept; there are no steps left if that is too much.
    pub(crate) fn keep(&mut self, bytes: usize) {
        self.kept_bytes = self.kept_bytes.saturating_add(bytes as u64);
        if self.stop.is_too_much(self.kept_bytes) {
            self.left = 0;
        }
    }

    /// Notes that some memory is free again.
    pub(crate) fn release(&mut self, bytes: usize) {
        self.kept_bytes = self.kept_bytes.saturating_sub(bytes as u64);
    }

    /// Notes that all memory that was paid for is free again.
    pub(crate) fn let_go(&mut self) {
        self.kept_bytes = 0;
    }

    /// Pays for several steps at once.
    pub(crate) fn pay(&mut self, count: u64) {
        self.left = self.left.saturating_sub(count);
    }

    /// Number of steps that are left.
    pub(crate) fn left(&self) -> u64 {
        self.left
    }

    /// Returns true if the next step cannot be paid, or the search was stopped.
    pub(crate) fn is_over(&self) -> bool {
        self.left == 0 || self.stop.is_stopped()
    }

    /// Returns true if the next one cannot be paid.
    pub(crate) fn is_spent(&self) -> bool {
        self.left == 0
    }

    /// Takes out at most `count` of them, for a part of the search.
    pub(crate) fn part(&mut self, count: u64) -> Self {
        if self.stop.is_stopped() {
            self.left = 0;
        }
        let left = self.left.min(count);
        self.left -= left;
        Self { left, kept_bytes: 0, stop: self.stop.clone() }
    }
}

#[cfg(test)]
mod tests {
    //! What would go wrong: one hard key takes the time of all others, which are then unknown.

    use super::*;

    /// Things that need so many steps each, with a clock that stops the check after so many in all.
    /// Returns which are decided.
    fn decided(needs: &[u64], time: u64) -> Vec<bool> {
        let options = Options { budget_steps: None, ..Options::default() };
        let mut spent = 0;
        share(needs.len(), &options, |number, options| {
            let mut steps = options.steps(0);
            let is_done = (0..needs[number]).all(|_| {
                spent += 1;
                if spent == time {
                    options.stop.stop();
                }
                steps.take()
            });
            (is_done, if is_done { Verdict::Holds } else { Verdict::Unknown })
        })
    }

    #[test]
    fn a_hard_one_leaves_time_to_the_others() {
        assert_eq!(decided(&[u64::MAX, 1_000, 300_000], 2_000_000), [false, true, true]);
        assert_eq!(decided(&[u64::MAX], 2_000_000), [false]);
        assert_eq!(decided(&[1_000_000], 2_000_000), [true]);
        assert!(decided(&[], 1).is_empty());
    }

    #[test]
    fn each_gets_all_steps_if_it_needs_them() {
        let options = Options { budget_steps: Some(1_000_000), ..Options::default() };
        let mut last = [0; 2];
        let found = share(2, &options, |number, options| {
            last[number] = options.budget_steps.unwrap();
            (last[number], [Verdict::Unknown, Verdict::Holds][number])
        });
        assert_eq!((found, last), (vec![1_000_000, GLANCE_STEPS], [1_000_000, GLANCE_STEPS]));
    }

    #[test]
    fn a_violation_ends_the_spending() {
        let found = share(2, &Options::default(), |number, options| {
            (options.budget_steps, [Verdict::Unknown, Verdict::Violated][number])
        });
        assert_eq!(found, [Some(GLANCE_STEPS); 2]);
    }
}
