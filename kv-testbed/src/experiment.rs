//! The short way from a protocol to a shrunk failure and its picture.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::{fmt, panic, thread};

use crate::config::RunConfig;
use crate::run::{Options, Outcome, Recording, run_with};
use crate::script::Source;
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
    /// The first of these seeds that fails a check.
    pub fn find(&self, mut seeds: Range<u64>) -> Option<Failure<Self>> {
        seeds.find_map(|seed| Failure::of(self.clone(), seed, None, |_| true))
    }

    fn run_alone(&self, seed: u64, options: Options<'_>) -> (Outcome, Recording) {
        let config: RunConfig = self.config(seed);
        let body = || {
            let system: S = (self.system)(&config);
            let (finished, recording) =
                run_with(options, &config, system, Tracer::new(None), &AtomicU64::new(0));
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

impl<S: System> Setup for Experiment<S> {
    fn config(&self, seed: u64) -> RunConfig {
        RunConfig { seed, ..self.config.clone() }
    }

    fn run(&self, seed: u64, source: Source<'_>) -> Trial {
        let (outcome, recording) = self.run_alone(seed, Options { source, ..Options::default() });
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
        let (mut outcome, recording) = self.setup.run_alone(self.seed, options);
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
