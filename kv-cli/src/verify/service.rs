//! How well the clients were served: stalls, latency, and which faults they noticed.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::args::VerifyArgs;

/// An operation has felt a fault if it takes this many times the median, and at least `SLOW_MIN`.
const SLOW_FACTOR: u32 = 10;
const SLOW_MIN: Duration = Duration::from_millis(100);

/// One operation, with its times since the start of the test.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) client: u64,
    pub(super) start: Duration,
    pub(super) end: Duration,
    pub(super) is_ok: bool,
    pub(super) is_write: bool,
}

/// The service of one workload.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Service {
    /// The longest time in which no write succeeded.
    write_stall: Duration,
    /// The longest time that one client kept trying without a success.
    client_stall: Duration,
    /// The median, 99th percentile and maximum latency of the successful operations.
    latencies: [Duration; 3],
    /// For each fault, true if an operation failed or was slow between its start and the next one's.
    pub(super) noticed: Vec<bool>,
}

impl Service {
    /// `attempts` are ordered by their ends, and `faults` are the starts of the rounds. After `load_end`
    /// no client begins a write, however long another one still waits.
    pub(super) fn of(attempts: &[Attempt], faults: &[Duration], load_end: Duration) -> Self {
        let mut service = Self { noticed: vec![false; faults.len()], ..Self::default() };
        let mut latencies: Vec<Duration> =
            attempts.iter().filter(|it| it.is_ok).map(|it| it.end - it.start).collect();
        latencies.sort_unstable();
        let percentile = |percent: usize| {
            latencies.get((latencies.len() * percent).div_ceil(100).max(1) - 1).copied()
        };
        service.latencies = [50, 99, 100].map(|percent| percentile(percent).unwrap_or_default());
        let slow = SLOW_MIN.max(service.latencies[0] * SLOW_FACTOR);

        let mut last_write = attempts.iter().map(|it| it.start).min().unwrap_or_default();
        let mut trying_since: BTreeMap<u64, Duration> = BTreeMap::new();
        for Attempt { client, start, end, is_ok, is_write } in attempts.iter().copied() {
            service.write_stall =
                service.write_stall.max(end.min(load_end).saturating_sub(last_write));
            let since = *trying_since.entry(client).or_insert(start);
            service.client_stall = service.client_stall.max(end - since);
            if is_ok {
                trying_since.remove(&client);
                last_write = if is_write { end } else { last_write };
            }
            if !is_ok || end - start > slow {
                let [first, last] =
                    [start, end].map(|time| faults.partition_point(|fault| *fault <= time));
                service.noticed[first.saturating_sub(1)..last].fill(true);
            }
        }
        service
    }

    /// The first limit that was exceeded, as a clause.
    pub(super) fn excess(&self, args: &VerifyArgs) -> Option<String> {
        let limits = [
            ("writes stalled for", self.write_stall, "--max-write-stall", args.max_write_stall),
            (
                "a client stalled for",
                self.client_stall,
                "--max-client-stall",
                args.max_client_stall,
            ),
            ("the p99 latency was", self.latencies[1], "--max-latency", args.max_latency),
        ];
        limits.into_iter().find_map(|(what, found, option, limit)| {
            let limit = limit.filter(|limit| found > *limit)?;
            Some(format!("{what} {found:.1?}, and {option} is {limit:?}"))
        })
    }

    pub(super) fn text(&self) -> String {
        let Self { write_stall, client_stall, latencies: [median, p99, max], .. } = self;
        format!(
            "longest stall {write_stall:.1?} for writes, {client_stall:.1?} for a client; latency p50 {median:.1?}, \
             p99 {p99:.1?}, max {max:.1?}"
        )
    }

    pub(super) fn json(&self) -> Json {
        let ms = |time: Duration| time.as_micros() as f64 / 1e3;
        let [median, p99, max] = self.latencies.map(ms);
        json!({
            "write_stall_ms": ms(self.write_stall), "client_stall_ms": ms(self.client_stall),
            "latency_p50_ms": median, "latency_p99_ms": p99, "latency_max_ms": max,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successes_of_reads_and_of_other_clients_hide_no_stall() {
        let ms = Duration::from_millis;
        let attempts = [
            (1, 0, 2, true, true),
            (2, 10, 20, false, true),
            (1, 500, 502, true, false),
            (2, 510, 520, false, false),
            (1, 900, 904, true, true),
            (2, 2_000, 2_006, true, false),
            (1, 2_010, 2_012, true, true),
        ];
        let attempts = attempts.map(|(client, start, end, is_ok, is_write)| Attempt {
            client,
            start: ms(start),
            end: ms(end),
            is_ok,
            is_write,
        });
        let expected = Service {
            write_stall: ms(1_108),
            client_stall: ms(1_996),
            latencies: [ms(2), ms(6), ms(6)],
            noticed: vec![true, false],
        };
        assert_eq!(Service::of(&attempts, &[ms(400), ms(800)], ms(3_000)), expected);
        assert_eq!(Service::of(&attempts, &[], ms(1_000)).write_stall, ms(902));
    }
}
