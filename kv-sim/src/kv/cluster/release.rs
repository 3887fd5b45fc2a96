//! Rolling upgrades: which release each server runs.
//!
//! The previous release is emulated: it is the same program, limited to the format version of that release. An entry of
//! a later version fails the run, as it would end a process of that release. A changed rule within a version shows only
//! in the tests with the real programs and data of the releases.
//!
//! Until the *switch* each life of a server draws its release, so servers go back and forth. From then on only the
//! current one is started. The previous release refuses a data directory with a later lock, and its operator then
//! starts the current one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_types::level::FormatLevel;
use kv_types::rng::Rng;

use crate::engine::{Boot, ProcessId};
use crate::scenario::Scenario;

/// A release of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) enum Release {
    Previous,
    Current,
}

impl Release {
    /// The highest level that it knows.
    pub(in crate::kv) fn newest(self) -> FormatLevel {
        match self {
            Self::Previous => FormatLevel::OLDEST,
            Self::Current => FormatLevel::NEWEST,
        }
    }
}

/// The share of the safety phase after which only the current release is started, as a divisor.
const SWITCH: u64 = 3;

/// The releases that the servers run now.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Releases {
    is_outdated: Arc<[AtomicBool]>,
    /// None if the scenario has no rolling upgrade.
    switch_at: Option<u64>,
}

impl Releases {
    pub(in crate::kv) fn new(scenario: &Scenario) -> Self {
        let count = scenario.cluster.nodes + scenario.cluster.spares;
        Self {
            is_outdated: (0..count).map(|_| AtomicBool::new(false)).collect(),
            switch_at: scenario.mixes_releases().then_some(scenario.safety / SWITCH),
        }
    }

    /// The release that a server is started with.
    pub(in crate::kv) fn choose(&self, boot: &Boot) -> Release {
        let Some(switch_at) = self.switch_at else { return Release::Current };
        let goes_back = boot.now < switch_at && Rng::fork(boot.seed, "release").below(2) == 0;
        if boot.restart_count == 0 || goes_back { Release::Previous } else { Release::Current }
    }

    /// Returns true if a server still runs the previous release.
    pub(in crate::kv) fn is_outdated(&self, server: ProcessId) -> bool {
        let ProcessId::Server(index) = server else { return false };
        self.is_outdated[usize::from(index)].load(Ordering::Relaxed)
    }

    /// Notes what a server runs from now on.
    pub(in crate::kv) fn set(&self, server: ProcessId, release: Release) {
        if let ProcessId::Server(index) = server {
            self.is_outdated[usize::from(index)]
                .store(release == Release::Previous, Ordering::Relaxed);
        }
    }
}
