//! Quality of service as clients see it: throughput, latency and stalls.
//!
//! Errors must not improve the figures, although they often come faster than results. So a client that gets an error
//! is treated as if it retried: it keeps waiting until an operation that it starts afterwards succeeds.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use serde::Serialize;

use crate::process::ProcessId;

/// The longest startup that is left out of the figures of a whole run, in nanoseconds.
const STARTUP_MAX: u64 = 5_000_000_000;

/// How a client's operation ended, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Completion {
    /// It succeeded.
    Ok,
    /// It failed without any effect.
    Failed,
    /// It may have had an effect.
    Unknown,
}

/// One completed operation, in true time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) client: ProcessId,
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) completion: Completion,
    pub(crate) is_write: bool,
}

/// The operations that clients started in the safety phase.
#[derive(Clone, Debug, Default)]
pub struct ServiceLog {
    /// In order of completion.
    samples: Vec<Sample>,
    /// For each operation, when its client began and ceased to wait; sorted by the former.
    waits: Vec<(u64, u64, ProcessId)>,
    end: u64,
    /// The same for the writes alone, if there are other operations too.
    writes: Option<Box<Self>>,
}

/// The quality of service during a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Service {
    /// Successful operations per second.
    pub throughput: f64,
    /// The median latency of the operations in progress during the period, if there were any.
    pub p50_ms: Option<f64>,
    /// Their 99th percentile.
    pub p99_ms: Option<f64>,
    /// Their maximum: the longest that any one client has waited for a success.
    pub latency_max_ms: Option<f64>,
    /// The longest time in which clients were waiting and no operation succeeded.
    pub stall_ms: f64,
    /// When that stall began.
    pub stall_at_seconds: f64,
    /// Operations that succeeded.
    pub ok: u64,
    /// Operations that failed without any effect.
    pub failed: u64,
    /// Operations that ended with an unknown outcome.
    pub unknown: u64,
    /// Like the stall, but only a successful write ends it.
    pub write_stall_ms: f64,
    /// The client that has waited for `latency_max_ms`, counted from 1.
    pub slowest_client: Option<u16>,
}

impl ServiceLog {
    /// `samples` are in order of completion, and the safety phase ended at `end`.
    pub(crate) fn new(mut samples: Vec<Sample>, end: u64) -> Self {
        samples.retain(|sample| sample.start < end);
        let mut waits: Vec<(u64, u64, ProcessId)> = Vec::with_capacity(samples.len());
        let mut unserved: BTreeMap<ProcessId, VecDeque<&Sample>> = BTreeMap::new();
        for sample in &samples {
            let errors: &mut VecDeque<&Sample> = unserved.entry(sample.client).or_default();
            if sample.completion == Completion::Ok {
                let retried: usize = errors.partition_point(|error| error.end <= sample.start);
                waits.extend(errors.drain(..retried).map(|it| (it.start, sample.end, it.client)));
                waits.push((sample.start, sample.end, sample.client));
            } else {
                errors.push_back(sample);
            }
        }
        waits.extend(unserved.values().flatten().map(|it| (it.start, it.end.max(end), it.client)));
        waits.sort_unstable();
        let writes: Vec<Sample> = samples.iter().copied().filter(|it| it.is_write).collect();
        let writes = (writes.len() < samples.len()).then(|| Self::new(writes, end).into());
        Self { samples, waits, end, writes }
    }

    /// The safety phase without the startup, whose first election would otherwise be the longest stall of most runs.
    pub fn whole_run(&self) -> Range<u64> {
        let first: Option<&Sample> =
            self.samples.iter().find(|sample| sample.completion == Completion::Ok);
        first.filter(|sample| sample.end < self.end).map_or(0, |sample| sample.end.min(STARTUP_MAX))
            ..self.end
    }

    /// The figures for a period of true time, in nanoseconds.
    pub fn during(&self, period: &Range<u64>) -> Service {
        let mut service = Service::default();
        let mut successes: Vec<u64> = Vec::new();
        for sample in &self.samples {
            // A call that times out after the safety phase still counts against its last moment.
            let error_count = u64::from(period.contains(&sample.end.min(self.end - 1)));
            match sample.completion {
                Completion::Ok => {
                    successes.extend(period.contains(&sample.end).then_some(sample.end))
                }
                Completion::Failed => service.failed += error_count,
                Completion::Unknown => service.unknown += error_count,
            }
        }
        let waits =
            self.waits.iter().filter(|(from, to, _)| *from < period.end && *to >= period.start);
        let mut latencies: Vec<u64> = waits.clone().map(|(from, to, _)| to - from).collect();
        let slowest_client = match waits.clone().max_by_key(|(from, to, _)| to - from) {
            Some((.., ProcessId::Client(index))) => Some(index + 1),
            _ => None,
        };
        let of_writes: f64 = self.writes.as_ref().map_or(0.0, |it| it.during(period).stall_ms);
        latencies.sort_unstable();
        let percentile = |percent: usize| {
            let rank: usize = (latencies.len() * percent).div_ceil(100);
            Some(latencies[rank.checked_sub(1)?] as f64 / 1e6)
        };
        let clipped = waits.map(|&(from, to, _)| (from.max(period.start), to.min(period.end)));
        let (stall, stall_at) = longest_stall(clipped, &successes);
        Service {
            throughput: successes.len() as f64 * 1e9
                / period.end.saturating_sub(period.start).max(1) as f64,
            p50_ms: percentile(50),
            p99_ms: percentile(99),
            latency_max_ms: percentile(100),
            stall_ms: stall as f64 / 1e6,
            stall_at_seconds: stall_at as f64 / 1e9,
            ok: successes.len() as u64,
            write_stall_ms: of_writes.max(stall as f64 / 1e6),
            slowest_client,
            ..service
        }
    }

    /// The start, end and figures of consecutive periods, for a chart. Empty if nothing was recorded.
    pub(crate) fn series(&self) -> Vec<(u64, u64, Service)> {
        const POINTS: u64 = 120;
        let point = |index: u64| {
            let (from, to) = (self.end / POINTS * index, self.end / POINTS * (index + 1));
            (from, to, self.during(&(from..to)))
        };
        if self.samples.is_empty() { Vec::new() } else { (0..POINTS).map(point).collect() }
    }
}

/// The length and start of the longest time that `waits` cover and no success interrupts. Both inputs are sorted.
fn longest_stall(waits: impl Iterator<Item = (u64, u64)>, successes: &[u64]) -> (u64, u64) {
    let mut successes = successes.iter().copied().peekable();
    let (mut since, mut covered, mut longest): (u64, u64, (u64, u64)) = (0, 0, (0, 0));
    for (from, to) in waits {
        if from > covered {
            since = from;
        }
        covered = covered.max(to);
        while let Some(success) = successes.next_if(|at| *at <= covered) {
            longest = longest.max((success.saturating_sub(since), since));
            since = since.max(success);
        }
        longest = longest.max((covered.saturating_sub(since), since));
    }
    longest
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((p50, p99)) = self.p50_ms.zip(self.p99_ms) else {
            return f.write_str("no operations were measured");
        };
        write!(
            f,
            "{:.1} operations/s, p50 {p50:.1} ms, p99 {p99:.1} ms, longest stall {:.0} ms (at {:.1} s)",
            self.throughput, self.stall_ms, self.stall_at_seconds
        )?;
        write!(f, ", of writes {:.0} ms", self.write_stall_ms)?;
        match self.latency_max_ms.zip(self.slowest_client) {
            Some((wait, client)) => write!(f, ", of one client {wait:.0} ms (c{client})"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Completion::{Failed, Ok, Unknown};
    use super::*;

    const MS: u64 = 1_000_000;

    /// Measures a period of a one-second run. Each operation has a client, a start and an end in milliseconds.
    fn measure(operations: &[(u16, u64, u64, Completion)], period: Range<u64>) -> Service {
        let samples = operations.iter().map(|&(client, start, end, completion)| Sample {
            client: ProcessId::Client(client),
            start: start * MS,
            end: end * MS,
            completion,
            is_write: client == 2,
        });
        ServiceLog::new(samples.collect(), 1_000 * MS).during(&(period.start * MS..period.end * MS))
    }

    #[test]
    fn idle_time_is_no_stall_and_any_success_ends_one() {
        let service = measure(&[(0, 0, 10, Ok), (1, 820, 830, Ok), (0, 800, 900, Ok)], 0..1_000);
        assert_eq!((service.stall_ms, service.stall_at_seconds), (70.0, 0.83));
        assert_eq!(
            (service.throughput, service.p50_ms, service.p99_ms),
            (3.0, Some(10.0), Some(100.0))
        );
    }

    #[test]
    fn fast_errors_count_as_waiting_until_the_next_success() {
        let operations = [(0, 100, 101, Failed), (0, 300, 301, Failed), (0, 590, 600, Ok)];
        let service = measure(&operations, 0..1_000);
        assert_eq!(
            (service.ok, service.failed, service.p50_ms, service.stall_ms),
            (1, 2, Some(300.0), 500.0)
        );
        let window = measure(&operations, 400..500);
        assert_eq!((window.failed, window.p99_ms, window.stall_ms), (0, Some(500.0), 100.0));
    }

    #[test]
    fn reads_hide_neither_stalled_writes_nor_a_stalled_client() {
        let reads = (0..9).map(|step| (0, step * 100, step * 100 + 100, Ok));
        let operations: Vec<_> = reads.chain([(2, 100, 900, Ok), (1, 50, 950, Ok)]).collect();
        let service = measure(&operations, 0..1_000);
        assert_eq!((service.stall_ms, service.write_stall_ms), (100.0, 800.0));
        assert_eq!((service.latency_max_ms, service.slowest_client), (Some(900.0), Some(2)));
    }

    #[test]
    fn a_timeout_after_the_safety_phase_counts() {
        let service = measure(&[(1, 1_100, 1_200, Failed), (0, 600, 5_600, Unknown)], 0..1_000);
        assert_eq!(
            (service.failed, service.unknown, service.p99_ms, service.stall_ms),
            (0, 1, Some(5_000.0), 400.0)
        );
    }
}
