//! The clients of a measurement, each a thread.
//!
//! In an open loop every operation has a moment at which it is due, and its latency counts from there.
//! So a pause of the store shows in all operations that it delays, not only in those under way.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use kv_types::rng::Rng;

use super::zipf;
use crate::args::{BenchArgs, Ycsb};

/// The time for which an open loop may catch up after its end.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    Get,
    ReadModifyWrite,
    Transfer,
}

/// The results of all clients.
pub(super) struct Tally {
    /// The microseconds of the calls that succeeded, by [`Operation`].
    latencies: [Histogram<u64>; 4],
    /// The number of calls that succeeded, by client.
    success_counts: Vec<u64>,
    pub(super) failed_count: u64,
    pub(super) first_error: Option<String>,
    /// Operations that were due and never began.
    pub(super) missed_count: u64,
    pub(super) time: Duration,
}

impl Tally {
    /// The operations that have any latencies, by name.
    pub(super) fn series(&self) -> impl Iterator<Item = (&'static str, &Histogram<u64>)> {
        ["put", "get", "rmw", "transfer"]
            .into_iter()
            .zip(&self.latencies)
            .filter(|(_, it)| !it.is_empty())
    }

    /// The fewest successful calls of any one client. Zero means that a client has starved.
    pub(super) fn fewest_successes(&self) -> u64 {
        self.success_counts.iter().copied().min().unwrap_or(0)
    }

    fn note(&mut self, client: usize, result: Result<Operation, String>, time: Duration) {
        match result {
            Ok(operation) => {
                self.latencies[operation as usize] += time.as_micros().max(1) as u64;
                self.success_counts[client] += 1;
            }
            Err(error) => {
                self.failed_count += 1;
                self.first_error.get_or_insert(error);
            }
        }
    }
}

/// The next put or get, and the number of its key.
pub(super) fn draw(args: &BenchArgs, rng: &mut Rng) -> (Operation, u64) {
    let (reads, write): (u64, Operation) = match args.ycsb {
        None => (args.reads, Operation::Put),
        Some(Ycsb::A) => (50, Operation::Put),
        Some(Ycsb::B) => (95, Operation::Put),
        Some(Ycsb::F) => (50, Operation::ReadModifyWrite),
    };
    let operation: Operation = if rng.below(100) < reads { Operation::Get } else { write };
    match args.ycsb {
        None => (operation, rng.below(args.keys)),
        Some(_) => (operation, zipf::draw(args.keys, || rng.below(u64::MAX))),
    }
}

/// Runs the load. `operate` performs one random operation, and returns its kind or an error message.
pub(super) fn run(
    args: &BenchArgs,
    bar: &ProgressBar,
    operate: impl Fn(&mut Rng) -> Result<Operation, String> + Sync,
) -> io::Result<Tally> {
    let latencies =
        [3; 4].map(|digits| Histogram::new(digits).expect("up to five digits are allowed"));
    let tally = Mutex::new(Tally {
        latencies,
        success_counts: vec![0; args.clients as usize],
        failed_count: 0,
        first_error: None,
        missed_count: 0,
        time: args.time,
    });
    let total: Option<u64> =
        args.rate.map(|rate| rate.saturating_mul(args.time.as_millis() as u64).div_ceil(1_000));
    let end = args.time + args.rate.map_or(Duration::ZERO, |_| GRACE);
    // The clock starts when all threads exist, and not at all if one cannot be made.
    let (start, next): (OnceLock<Option<Instant>>, AtomicU64) = Default::default();
    let client = |id: u64| {
        let mut rng = Rng::fork(id, "bench");
        let Some(start) = start.wait() else { return };
        while start.elapsed() < end
            && let number = next.fetch_add(1, Ordering::Relaxed)
            && total.is_none_or(|total| number < total)
        {
            let due = args
                .rate
                .map_or_else(|| start.elapsed(), |rate| Duration::from_secs(number) / rate as u32);
            thread::sleep(due.saturating_sub(start.elapsed()));
            let result = operate(&mut rng);
            let latency = start.elapsed() - due;
            let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
            tally.note(id as usize, result, latency);
            tally.time = tally.time.max(start.elapsed());
            bar.set_position(start.elapsed().as_secs());
        }
    };
    thread::scope(|scope| {
        let spawn =
            |id: u64| thread::Builder::new().spawn_scoped(scope, move || client(id)).map(drop);
        let spawned = (0..args.clients).try_for_each(spawn);
        start.get_or_init(|| spawned.is_ok().then(Instant::now));
        spawned
    })?;
    let missed_count = total.unwrap_or(0).saturating_sub(next.into_inner());
    Ok(Tally { missed_count, ..tally.into_inner().unwrap_or_else(PoisonError::into_inner) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args() -> BenchArgs {
        let (rate, time, ycsb) = (Some(1_000), Duration::from_millis(100), None);
        BenchArgs {
            clients: 1,
            rate,
            time,
            reads: 0,
            ycsb,
            accounts: None,
            keys: 1,
            value_bytes: 0,
            plot: None,
        }
    }

    #[test]
    fn ycsb_workloads_have_their_mix_and_skew() {
        const DRAWS: u32 = 40_000;
        let sum: f64 = (1..=100).map(|rank: u32| f64::from(rank).powf(-0.99)).sum();
        for (ycsb, write, share) in [
            (Ycsb::A, Operation::Put, 0.5),
            (Ycsb::B, Operation::Put, 0.05),
            (Ycsb::F, Operation::ReadModifyWrite, 0.5),
        ] {
            let args = BenchArgs { ycsb: Some(ycsb), keys: 100, ..args() };
            let mut rng = Rng::fork(1, "bench");
            let drawn: Vec<(Operation, u64)> = (0..DRAWS).map(|_| draw(&args, &mut rng)).collect();
            let is_near = |count: usize, share: f64| {
                let expected: f64 = share * f64::from(DRAWS);
                (count as f64 - expected).abs() < 4.0 * expected.sqrt()
            };
            assert!(is_near(drawn.iter().filter(|it| it.0 == write).count(), share), "{ycsb:?}");
            for key in [0, 1, 9, 99] {
                let count: usize = drawn.iter().filter(|it| it.1 == key).count();
                assert!(is_near(count, (key as f64 + 1.0).powf(-0.99) / sum), "{key}: {count}");
            }
        }
    }

    #[test]
    fn a_client_without_a_success_is_reported() {
        let lucky = OnceLock::new();
        let serve_one_client = |_: &mut Rng| {
            let client = thread::current().id();
            let is_lucky = *lucky.get_or_init(|| client) == client;
            is_lucky.then_some(Operation::Transfer).ok_or_else(|| "aborted".to_owned())
        };
        let args = BenchArgs { clients: 2, ..args() };
        let tally = run(&args, &ProgressBar::hidden(), serve_one_client).unwrap();
        assert_eq!(tally.series().map(|(name, _)| name).collect::<Vec<_>>(), ["transfer"]);
        assert_eq!(tally.fewest_successes(), 0);
    }

    #[test]
    fn an_open_loop_counts_the_wait_behind_a_slow_store() {
        let slow = |_: &mut Rng| {
            thread::sleep(Duration::from_millis(51));
            Ok(Operation::Put)
        };
        let tally = run(&args(), &ProgressBar::hidden(), slow).unwrap();
        let [puts, ..] = &tally.latencies;
        assert!(tally.missed_count > 0 && puts.len() + tally.missed_count == 100);
        assert!(
            puts.max() >= puts.len() * 50_000,
            "each operation begins 50 ms later than the last"
        );
    }
}
