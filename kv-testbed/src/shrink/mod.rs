//! Shrinking: from a failing run to a small one that fails the same check.
//!
//! Any change of a distributed run moves all later timing, so a smaller run often misses a bug that it could show.
//! But small runs are cheap, and the search tries very many. It has two stages:
//!
//! 1. The *setup* gets smaller (time, servers, clients, kinds of faults) while the seed still draws all else. A smaller
//!    setup is tried with several seeds.
//! 2. The run is recorded as a [`Script`], which [loses](edit) faults, operations and idle time.
//!
//! Effort is counted in messages, so the result depends on the machine only if the time limit ends a stage.

mod edit;

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use crate::check::{Check, CheckVerdict};
use crate::config::RunConfig;
use crate::fault::FaultKind;
use crate::parallel::in_order;
use crate::rng::{Rng, fork_seed};
use crate::run::Outcome;
use crate::script::{Script, Source};

/// Efforts that the first stage spends on one smaller setup, in its successive passes. One run is always made.
const EFFORTS: [u64; 3] = [0, 100_000, 500_000];
/// Effort without a gain after which the second stage ends.
const PATIENCE: u64 = 1_500_000;
/// The weight of a run that can be read at a glance. A larger one gets more patience.
const READABLE: Size = Size { faults: 4, operations: 20 };
/// The effort of a run beside its messages.
const EFFORT_OF_RUN: u64 = 500;
/// Seeds that a search draws are below this, so that they are easy to type.
const SEED_LIMIT: u64 = 1_000_000;
/// Longest time without news.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Everything that a run depends on, beside its seed and script.
pub trait Setup: Clone + Send + Sync {
    /// The configuration of its runs.
    fn config(&self, seed: u64) -> RunConfig;

    /// Does a run, on a fresh thread.
    fn run(&self, seed: u64, source: Source<'_>) -> Trial;

    /// Setups that are smaller in one way each, the larger steps first.
    fn smaller(&self) -> Vec<Self>;

    /// The same with a shorter safety phase, if that can be.
    fn shortened(&self, safety: u64) -> Option<Self>;

    /// Returns true if the failed check judges how much gets done, and so would fail for lack of work alone.
    fn needs_all_operations(&self) -> bool {
        false
    }

    /// Returns false if the failure follows from the setup rather than from a rare interleaving, like a missed
    /// throughput goal. A smaller setup that passes is then not worth trying with other seeds.
    fn depends_on_luck(&self) -> bool {
        true
    }

    /// Returns false if a failing run must not count, such as one that fails without the planted bug as well. No other
    /// run is under way meanwhile.
    fn confirms(&self, _seed: u64, _source: Source<'_>) -> bool {
        true
    }
}

/// What shrinking needs to know of a run.
#[derive(Clone, Debug, Default)]
pub struct Trial {
    /// All checks.
    pub checks: Vec<Check>,
    /// Simulated time, in nanoseconds.
    pub simulated: u64,
    /// Messages delivered.
    pub messages: u64,
    /// Its faults and operations.
    pub size: Size,
    /// Its script, if it was recorded.
    pub script: Script,
}

impl Trial {
    /// The trial of a finished run.
    pub fn of(outcome: Outcome, script: Script) -> Self {
        let Outcome { checks, simulated, messages, operations, faults, .. } = outcome;
        // These follow from other strikes.
        let strikes = faults
            .iter()
            .filter(|it| !matches!(it.0, FaultKind::LeaderCrash | FaultKind::TornWrite));
        let size = Size {
            faults: strikes.map(|(_, count)| count).sum(),
            operations: operations.ok + operations.failed + operations.unknown,
        };
        Self { checks, simulated, messages, size, script }
    }
}

/// The size of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Strikes of faults; each message that is struck counts.
    pub faults: u64,
    /// Operations, also those of the liveness phase.
    pub operations: u64,
}

impl Size {
    /// A fault takes as long to understand as several operations.
    fn weight(self) -> u64 {
        6 * self.faults + self.operations
    }
}

/// A run that fails.
#[derive(Clone, Debug)]
pub struct Failure<T> {
    /// Its setup.
    pub setup: T,
    /// Its seed.
    pub seed: u64,
    /// Its script; none: the seed draws all.
    pub script: Option<Script>,
    /// The check that fails.
    pub check: Check,
    /// Its size.
    pub size: Size,
    /// Its simulated time, in nanoseconds.
    pub simulated: u64,
}

/// The state of a search.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Runs so far.
    pub runs: u64,
    /// Time so far.
    pub spent: Duration,
    /// True if the best failure is a new one.
    pub is_gain: bool,
}

/// A run that may fail.
#[derive(Clone, Debug)]
struct Candidate<T> {
    setup: T,
    seed: u64,
    script: Option<Script>,
}

fn source(script: Option<&Script>) -> Source<'_> {
    script.map_or(Source::Seed, Source::Script)
}

impl<T: Setup> Failure<T> {
    /// Does a run, and returns its first failed check that is wanted.
    pub fn of(
        setup: T,
        seed: u64,
        script: Option<Script>,
        is_wanted: impl Fn(&Check) -> bool,
    ) -> Option<Self> {
        let trial: Trial = setup.run(seed, source(script.as_ref()));
        Candidate { setup, seed, script }.failure(trial, is_wanted)
    }

    /// The source of its faults and operations.
    pub fn source(&self) -> Source<'_> {
        source(self.script.as_ref())
    }

    /// Searches for about so long at most, with so many runs at a time. `watch` sees each better result, and the best
    /// one every few seconds, and may end the search.
    #[must_use]
    pub fn shrink(
        self,
        (limit, slots): (Duration, usize),
        watch: impl FnMut(&Self, Progress) -> ControlFlow<()>,
    ) -> Self {
        // These are verdicts about several runs, which no single run can fail again.
        if ["determinism", "validity"].contains(&self.check.name.as_str()) {
            return self;
        }
        let rng = Rng::fork(self.seed, "shrink", 0);
        let mut search = Search {
            best: self,
            watch,
            slots,
            began: now(),
            limit,
            told: Duration::ZERO,
            runs: 0,
            rng,
        };
        if search.best.script.is_none() {
            search.shrink_setup();
            search.record();
        }
        let has_faults: bool =
            search.best.script.as_ref().is_some_and(|script| !script.faults.is_empty());
        if has_faults || search.best.setup.depends_on_luck() {
            search.shrink_script();
        }
        search.best
    }
}

impl<T: Setup> Candidate<T> {
    fn failure(self, trial: Trial, is_wanted: impl Fn(&Check) -> bool) -> Option<Failure<T>> {
        let Trial { checks, simulated, mut size, .. } = trial;
        let check: Check =
            checks.into_iter().find(|it| it.verdict == CheckVerdict::Fail && is_wanted(it))?;
        let Self { setup, seed, script } = self;
        let script: Option<Script> = script.map(|it| it.fitted(&setup.config(seed), simulated));
        // A system counts only operations that have ended, and faults that have had an effect.
        let scripted: usize = script.iter().flat_map(|it| &it.operations).flatten().count();
        size.faults = size.faults.max(script.as_ref().map_or(0, |it| it.faults.len() as u64));
        size.operations = size.operations.max(scripted as u64);
        Some(Failure { setup, seed, script, check, size, simulated })
    }
}

struct Search<T, F> {
    best: Failure<T>,
    watch: F,
    slots: usize,
    began: Instant,
    limit: Duration,
    /// The time of the last news.
    told: Duration,
    runs: u64,
    rng: Rng,
}

#[expect(clippy::disallowed_methods, reason = "a person waits for the search, outside of any run")]
fn now() -> Instant {
    Instant::now()
}

impl<T: Setup, F: FnMut(&Failure<T>, Progress) -> ControlFlow<()>> Search<T, F> {
    fn has_time(&self, percent: u32) -> bool {
        now() - self.began < self.limit / 100 * percent
    }

    fn tell(&mut self, is_gain: bool) {
        let spent: Duration = now() - self.began;
        if is_gain || spent >= self.told + SILENCE_MAX {
            self.told = spent;
            if (self.watch)(&self.best, Progress { runs: self.runs, spent, is_gain }).is_break() {
                self.limit = Duration::ZERO;
            }
        }
    }

    /// Tries candidates until one is better, the effort is spent, or so many percent of the time have passed.
    /// Returns true if one was.
    fn attempt(
        &mut self,
        (effort, percent): (u64, u32),
        make: impl Fn(u64) -> Option<Candidate<T>> + Sync,
    ) -> bool {
        let (mut spent, mut next): (u64, u64) = (0, 0);
        while spent <= effort && self.has_time(percent) {
            let (first, mut found): (u64, Option<Failure<T>>) = (next, None);
            let run = |index: usize| {
                let candidate: Candidate<T> = make(first + index as u64)?;
                Some((
                    candidate.setup.run(candidate.seed, source(candidate.script.as_ref())),
                    candidate,
                ))
            };
            // Without effort to spend, a second run would be in vain.
            in_order(if effort == 0 { 1 } else { usize::MAX }, self.slots, run, |_, result| {
                (next, spent) = (next + 1, spent + EFFORT_OF_RUN);
                if let Some((trial, candidate)) = result {
                    (self.runs, spent) = (self.runs + 1, spent + trial.messages);
                    let best: &Failure<T> = &self.best;
                    let is_no_larger = |it: &Failure<T>| {
                        best.script.is_none() || it.size.weight() <= best.size.weight()
                    };
                    found = candidate
                        .failure(trial, |it| it.cause() == best.check.cause())
                        .filter(is_no_larger);
                }
                self.tell(false);
                let goes_on: bool = found.is_none() && spent <= effort && self.has_time(percent);
                if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            if let Some(found) = found.filter(|it| it.setup.confirms(it.seed, it.source())) {
                self.best = found;
                self.tell(true);
                return true;
            }
        }
        false
    }

    /// Tries a setup with the present seed, and then with others.
    fn attempt_setup(&mut self, setup: &T, effort: u64) -> bool {
        let (own, salt) = (self.best.seed, self.runs);
        self.attempt((effort, 50), |number| {
            let seed: u64 =
                if number == 0 { own } else { fork_seed(salt, "seed", number) % SEED_LIMIT };
            Some(Candidate { setup: setup.clone(), seed, script: None })
        })
    }

    fn shrink_setup(&mut self) {
        let efforts: &[u64] = if self.best.setup.depends_on_luck() { &EFFORTS } else { &[0] };
        for &effort in efforts {
            // After a gain the list is another one, whose beginning has just been tried.
            let mut index: usize = 0;
            loop {
                let setups: Vec<T> = [self.best.shorter(), self.best.setup.smaller()].concat();
                let Some(setup) = setups.get(index) else { break };
                index += usize::from(!self.attempt_setup(setup, effort));
            }
        }
    }

    fn record(&mut self) {
        let Failure { setup, seed, .. } = self.best.clone();
        let mut script: Script = setup.run(seed, Source::Recorded).script;
        script.operations =
            script.operations.filter(|all| !all.is_empty() && !setup.needs_all_operations());
        self.attempt((0, 100), |_| {
            Some(Candidate { setup: setup.clone(), seed, script: Some(script.clone()) })
        });
    }

    fn shrink_script(&mut self) {
        while let Some(edits) = edit::Edits::of(&self.best, &mut self.rng) {
            let Size { faults, operations } = self.best.size;
            let is_readable: bool = faults <= READABLE.faults && operations <= READABLE.operations;
            let patience: u64 = if is_readable { PATIENCE } else { 8 * PATIENCE };
            if !self.attempt((patience, 100), |number| edits.candidate(number)) {
                break;
            }
        }
    }
}

impl<T: Setup> Failure<T> {
    /// Its setup with less time.
    fn shorter(&self) -> Vec<T> {
        const STEP: u64 = 100_000_000;
        let safety: u64 = self.setup.config(self.seed).safety;
        // Some checks let the run continue after their violation.
        let used: u64 = safety.min(self.check.time().unwrap_or(self.simulated));
        let times =
            [used, used / 4, used / 2, used / 4 * 3].map(|time| time.next_multiple_of(STEP));
        times
            .into_iter()
            .filter(|time| *time < safety)
            .filter_map(|time| self.setup.shortened(time))
            .collect()
    }
}
