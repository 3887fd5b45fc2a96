//! A client's share of the work, and its pace.
//!
//! In the liveness phase a client finishes its operation and stays idle for a while ([`quiet`]), in which the replicas
//! must converge without any new work. Then it does its share of the final requests, which write to every shard and
//! read the keys. This shows that every shard accepts writes again, and ends the history with the final state.

use std::time::Duration;

use crate::engine::{Boot, Draw as _, ProcessId, Rng};
use crate::scenario::Scenario;

/// Pause of the clients in the liveness phase: some elections long.
const QUIET: Duration = Duration::from_secs(10);

/// The pause where members change: changes that have begun must be complete first.
const QUIET_OF_CHANGES: Duration = Duration::from_secs(40);

/// Pause of the clients in the liveness phase of a scenario.
pub(in crate::kv) fn quiet(scenario: &Scenario) -> Duration {
    if scenario.membership().is_some() { QUIET_OF_CHANGES } else { QUIET }
}

/// One of several clients: its share of the work, and the values that it alone writes.
#[derive(Debug)]
pub(crate) struct Share {
    pub(crate) client: u64,
    pub(crate) client_count: u64,
    value_count: u64,
}

impl Share {
    pub(crate) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let ProcessId::Client(index) = boot.process else {
            unreachable!("a server is not a client");
        };
        let client_count = u64::from(scenario.workload.clients);
        Self { client: index.into(), client_count, value_count: 0 }
    }

    /// Returns true if the thing with this number falls to the client.
    pub(crate) fn has(&self, number: u64) -> bool {
        number % self.client_count == self.client
    }

    /// The shards that fall to the client, of so many.
    pub(crate) fn shards(&self, shard_count: u32) -> impl Iterator<Item = u32> {
        (1..=shard_count).filter(move |shard| self.has(u64::from(*shard)))
    }

    /// A value that is written once in a run.
    pub(crate) fn value(&mut self) -> u64 {
        self.value_count += 1;
        self.value_count * self.client_count + self.client
    }
}

/// The pauses that keep a client near `workload.rate_per_client`.
#[derive(Debug)]
pub(crate) struct Pace {
    pub(crate) rng: Rng,
    /// The mean pause in nanoseconds; none if each operation starts when the last has ended.
    pub(crate) interval: Option<u64>,
    /// The first pause is anywhere within the interval, so that clients do not start in lockstep.
    first: Option<u64>,
}

impl Pace {
    pub(crate) fn new(scenario: &Scenario, boot: &Boot, stream: &str) -> Self {
        let mut rng = Rng::fork(boot.seed, stream, 0);
        let interval: Option<u64> =
            scenario.workload.rate_per_client.map(|rate| (1e9 / rate) as u64);
        let first: Option<u64> = interval.map(|interval| rng.below(interval));
        Self { rng, interval, first }
    }

    /// Draws the nanoseconds until the next operation.
    pub(crate) fn pause(&mut self) -> u64 {
        let later = || self.interval.map(|interval| self.rng.around(interval));
        self.first.take().or_else(later).unwrap_or(0)
    }
}
