//! The short way from a protocol to a shrunk failure and its picture.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::{fmt, panic, thread};

use crate::check::{Check, CheckVerdict};
use crate::config::RunConfig;
use crate::determinism::{TraceLog, check_determinism};
use crate::run::{Options, Outcome, Recording, run_with};
use crate::script::{Script, Source};
use crate::shrink::{Failure, Setup, Trial};
use crate::system::System;
use crate::trace::Tracer;

/// A system under a configuration.
pub struct Experiment<S> {
    /// Its seed is replaced by that of each run.
    pub config: RunConfig,
    /// Makes the system of a run. Shrinking asks for fewer servers and clients, down to one.
    pub system: fn(&RunConfig) -> S,
}

impl<S: System> Experiment<S> {
    /// The first of these seeds that fails a check. It is run twice, and fails the check `determinism` if the runs
    /// differ.
    ///
    /// If no operation succeeds in any run, the first seed fails the check `validity`. If all runs are inconclusive for
    /// another reason, such as being short, that is a warning on standard error.
    pub fn find(&self, seeds: Range<u64>) -> Option<Failure<Self>> {
        let (mut has_valid_run, mut has_success): (bool, bool) = (false, false);
        let mut first_invalid: Option<Failure<Self>> = None;
        for seed in seeds {
            let outcome: Outcome = self.run_alone(seed, Options::default(), None).0;
            let first = |verdict| outcome.checks.iter().find(|check| check.verdict == verdict);
            let Trial { size, simulated, .. } = Trial::of(outcome.clone(), Script::default());
            let failure =
                |check| Failure { setup: self.clone(), seed, script: None, check, size, simulated };
            if let Some(check) = first(CheckVerdict::Fail) {
                let again = |log: Option<&TraceLog>| {
                    self.run_alone(seed, Options::default(), log).0.trace_hash
                };
                return Some(failure(match check_determinism(&outcome.trace_hash, again) {
                    Ok(()) => check.clone(),
                    Err(why) => Check::fail(
                        "determinism",
                        format!("{why}\n{} failed: {}", check.name, check.detail),
                    ),
                }));
            }
            has_success |= outcome.operations.ok > 0;
            match first(CheckVerdict::Invalid) {
                Some(check) => {
                    _ = first_invalid
                        .get_or_insert_with(|| failure(Check::fail("validity", advice(check))))
                }
                None => has_valid_run = true,
            }
        }
        let invalid: Failure<Self> = first_invalid.filter(|_| !has_valid_run)?;
        if has_success {
            eprintln!(
                "warning: every run was inconclusive; seed {}: {}",
                invalid.seed, invalid.check.detail
            );
            return None;
        }
        Some(invalid)
    }

    fn run_alone(
        &self,
        seed: u64,
        options: Options<'_>,
        log: Option<&TraceLog>,
    ) -> (Outcome, Recording) {
        let config: RunConfig = self.config(seed);
        let body = || {
            let system: S = (self.system)(&config);
            let tracer = Tracer::new(log.map(|log| Box::new(log.clone()) as _));
            let (finished, recording) =
                run_with(options, &config, system, tracer, &AtomicU64::new(0));
            (finished.outcome, recording)
        };
        thread::scope(|scope| scope.spawn(body).join())
            .unwrap_or_else(|it| panic::resume_unwind(it))
    }

    fn with(&self, change: impl FnOnce(&mut RunConfig)) -> Self {
        let mut other: Self = self.clone();
        change(&mut other.config);
        other
    }
}

/// Why a run was invalid. The engine's advice names the keys of scenario files, which a [`RunConfig`] lacks.
fn advice(check: &Check) -> String {
    let reason = |text: &str| match text.split_once(": ") {
        Some((what, advice)) if check.name == "validity" && !advice.starts_with("implement") => {
            let field: &str = if what.contains("declared") || what.contains("leader") {
                "change it in `RunConfig::faults`, or raise `RunConfig::safety`"
            } else if what.contains("operations") {
                "raise `RunConfig::clients` or `RunConfig::safety`, and count them in `System::operations`"
            } else {
                "raise `RunConfig::safety`"
            };
            format!("{what}: {field}")
        }
        _ => text.to_owned(),
    };
    check.detail.split("; ").map(reason).collect::<Vec<String>>().join("; ")
}

impl<S: System> Setup for Experiment<S> {
    fn config(&self, seed: u64) -> RunConfig {
        RunConfig { seed, ..self.config.clone() }
    }

    fn run(&self, seed: u64, source: Source<'_>) -> Trial {
        let (outcome, recording) =
            self.run_alone(seed, Options { source, ..Options::default() }, None);
        Trial::of(outcome, recording.script)
    }

    fn smaller(&self) -> Vec<Self> {
        let RunConfig { servers, clients, ref faults, .. } = self.config;
        let fewer = |count: u16| {
            [count / 2, count.saturating_sub(2), count.saturating_sub(1)]
                .into_iter()
                .filter(|it| *it > 0)
        };
        ((0..faults.len()).map(|index| self.with(|config| drop(config.faults.remove(index)))))
            .chain(fewer(servers).map(|count| self.with(|config| config.servers = count)))
            .chain(fewer(clients).map(|count| self.with(|config| config.clients = count)))
            .collect()
    }

    fn shortened(&self, safety: u64) -> Option<Self> {
        Some(self.with(|config| config.safety = safety))
    }
}

impl<S: System> Failure<Experiment<S>> {
    /// Does the run again, and writes its picture: a page for a browser.
    pub fn write_page(&self, out: &mut dyn Write, title: &str) -> io::Result<()> {
        let options = Options { source: self.source(), is_filmed: true, ..Options::default() };
        let (mut outcome, recording) = self.setup.run_alone(self.seed, options, None);
        outcome.checks.sort_by_key(|check| check.name != self.check.name);
        let film = recording.film.expect("the run was filmed");
        film.write_page(out, (title, &format!("seed {}", self.seed)), &outcome.checks)
    }
}

impl<S> Clone for Experiment<S> {
    fn clone(&self) -> Self {
        Self { config: self.config.clone(), system: self.system }
    }
}

impl<S> fmt::Debug for Experiment<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Experiment").field("config", &self.config).finish_non_exhaustive()
    }
}
