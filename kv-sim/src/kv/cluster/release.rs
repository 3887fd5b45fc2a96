//! Releases that mix: which one each server runs.
//!
//! A server of an earlier release is a simulated one: the same program, which knows nothing beyond that
//! release's version of the protocol and its level. Whatever else reaches it fails the run, as it
//! would end a process of that release. A changed rule within a level shows only in the tests with
//! the real programs and data of the releases.
//!
//! Until the *switch* each life of a server draws its release, so servers go back and forth. From
//! then on only the newest is started. A data directory with the lock of a later level is refused by
//! the earlier release, and its operator starts the newest.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use kv_core::level::Level;
use kv_core::rng::Rng;
use kv_core::wire::VERSION_NEWEST;

use crate::engine::{Boot, ProcessId};
use crate::scenario::{EarlierRelease, Scenario};

/// A release of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct Release {
    /// None for this one, which may have the same numbers as the one before it.
    earlier: Option<EarlierRelease>,
    /// The newest version of the protocol that it speaks.
    pub(in crate::kv) protocol: u8,
    /// The highest level that it knows.
    pub(in crate::kv) newest: Level,
}

impl Release {
    /// This one.
    pub(in crate::kv) const NEWEST: Self =
        Self { earlier: None, protocol: VERSION_NEWEST, newest: Level::NEWEST };

    /// The release of a scenario's clients, and of its servers at the beginning.
    pub(in crate::kv) fn before(scenario: &Scenario) -> Self {
        let earlier = scenario.earlier_release;
        match earlier {
            Some(EarlierRelease::First) => Self { earlier, protocol: 8, newest: Level(0) },
            Some(EarlierRelease::Second) => Self { earlier, protocol: 9, newest: Level(1) },
            Some(EarlierRelease::Third) => Self { earlier, protocol: 10, newest: Level(2) },
            Some(EarlierRelease::Fourth) => Self { earlier, protocol: 11, newest: Level(3) },
            None => Self::NEWEST,
        }
    }

    /// Returns whether it keeps the file `RUNS`, which exposes copies of a data directory. That came with 0.3.0.
    pub(in crate::kv) fn has_runs(self) -> bool {
        !matches!(self.earlier, Some(EarlierRelease::First | EarlierRelease::Second))
    }
}

/// The share of the safety phase after which only the newest release is started, as a divisor.
const SWITCH: u64 = 3;

/// The versions that the servers speak now. A message is made for the process that runs when it is
/// sent: one that has taken the place of another never gets messages of the connection before.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Releases {
    versions: Arc<[AtomicU8]>,
    /// The highest version that each server has run.
    highest: Arc<[AtomicU8]>,
    /// Clients of the workload; behind them come operators.
    clients: u16,
    before: Release,
    switch_at: u64,
}

impl Releases {
    pub(in crate::kv) fn new(scenario: &Scenario, clients: u16) -> Self {
        let count = scenario.cluster.nodes + scenario.cluster.spares;
        let versions = (0..count).map(|_| AtomicU8::new(VERSION_NEWEST)).collect();
        let highest = (0..count).map(|_| AtomicU8::new(0)).collect();
        let (before, switch_at) = (Release::before(scenario), scenario.safety / SWITCH);
        Self { versions, highest, clients, before, switch_at }
    }

    /// The release that a server is started with.
    pub(in crate::kv) fn choose(&self, boot: &Boot) -> Release {
        let goes_back =
            || boot.now < self.switch_at && Rng::fork(boot.seed, "release").below(2) == 0;
        if boot.restart_count == 0 || goes_back() { self.before } else { Release::NEWEST }
    }

    /// Returns true if a server still runs the earlier release.
    pub(in crate::kv) fn is_outdated(&self, server: ProcessId) -> bool {
        self.version_of(server) < VERSION_NEWEST
    }

    /// Notes what a server runs from now on.
    pub(in crate::kv) fn set(&self, server: ProcessId, release: Release) {
        if let ProcessId::Server(index) = server {
            self.versions[usize::from(index)].store(release.protocol, Ordering::Relaxed);
            self.highest[usize::from(index)].fetch_max(release.protocol, Ordering::Relaxed);
        }
    }

    /// Returns true if a server has run a later release than it does now.
    pub(in crate::kv) fn is_downgraded(&self, server: ProcessId) -> bool {
        let ProcessId::Server(index) = server else { return false };
        self.version_of(server) < self.highest[usize::from(index)].load(Ordering::Relaxed)
    }

    /// The version on a connection to a process. Where releases mix, the first clients are of the earlier one.
    pub(in crate::kv) fn version_of(&self, process: ProcessId) -> u8 {
        match process {
            ProcessId::Server(index) => self.versions[usize::from(index)].load(Ordering::Relaxed),
            ProcessId::Client(index) if index < self.clients => self.before.protocol,
            ProcessId::Client(_) => VERSION_NEWEST,
        }
    }
}
