//! The counts from which metrics are made.

use super::histogram::{Histogram, add_each, total};
use super::kinds::{Ending, Operation, Stage};
use super::report::Second;

/// The work of a node over some time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The times of requests from arrival to answer, by [`Operation`].
    pub durations: [Histogram; Operation::COUNT],
    /// The requests by [`Operation`] and [`Ending`].
    pub endings: [[u64; Ending::COUNT]; Operation::COUNT],
    /// The times by [`Stage`], of the requests that spent any time in it.
    pub stages: [Histogram; Stage::COUNT],
    /// The times from handing out an append until it is durable.
    pub syncs: Histogram,
    /// The number of leaderships that the node has won or taken over.
    pub election_count: u64,
    /// The number of slow requests.
    pub slow_count: u64,
}

impl Totals {
    #[doc(hidden)]
    pub fn add(&mut self, other: &Self) {
        let own = self.durations.iter_mut().chain(&mut self.stages);
        own.zip(other.durations.iter().chain(&other.stages)).for_each(|(sum, more)| sum.add(more));
        self.endings.iter_mut().zip(&other.endings).for_each(|(sums, more)| add_each(sums, more));
        self.syncs.add(&other.syncs);
        self.election_count += other.election_count;
        self.slow_count += other.slow_count;
    }

    /// The short form for the history.
    #[doc(hidden)]
    pub fn summary(&self) -> Second {
        let mut latency = Histogram::default();
        self.durations.iter().for_each(|durations| latency.add(durations));
        Second {
            operations: self.endings.iter().map(|endings| total(endings)).collect(),
            endings: (0..Ending::COUNT).map(|at| total(&self.endings.map(|it| it[at]))).collect(),
            stage_micros: self.stages.iter().map(Histogram::sum_micros).collect(),
            latency,
            syncs: self.syncs,
            election_count: self.election_count,
        }
    }
}
