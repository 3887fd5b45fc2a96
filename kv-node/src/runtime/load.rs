//! The use of the processors, by which the core decides whether leaders stay together.

use std::num::NonZero;
use std::time::Duration;

use kv_types::time::Instant;
use kv_types::wire::Load;
use rustix::time::{ClockId, clock_gettime};

use crate::disk::DiskMetrics;

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// Sums of time since some moment.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    at: Instant,
    /// The processor time of the executor's thread, and the time in which that has only spun.
    executor: Duration,
    spun: Duration,
    /// The time in which the store has been busy with reads.
    reading: Duration,
    /// The processor time of the process.
    process: Duration,
    /// The idle time of all processors of the machine; none if the system does not tell it.
    idle: Option<Duration>,
}

impl Totals {
    fn read(at: Instant, spun: Duration, disk: &DiskMetrics) -> Self {
        let of = |clock: ClockId| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        let (executor, process) = (of(ClockId::ThreadCPUTime), of(ClockId::ProcessCPUTime));
        let idle = std::fs::read_to_string("/proc/stat").ok().and_then(|text| idle_time(&text));
        Self { at, executor, spun, reading: disk.read_load(), process, idle }
    }

    fn load_since(self, before: Self, processor_count: NonZero<usize>) -> Load {
        let time: Duration = self.at.saturating_since(before.at);
        let worked: Duration =
            self.executor.saturating_sub(before.executor).saturating_sub(self.spun - before.spun);
        // Either can be the limit of a node that leads all shards.
        let worked: Duration = worked.max(self.reading - before.reading);
        // A container may use less than the machine has, and other programs take their share of that.
        let own: Duration = (time * processor_count.get() as u32)
            .saturating_sub(self.process.saturating_sub(before.process));
        let idle = self.idle.zip(before.idle).map(|(now, before)| now.saturating_sub(before));
        Load {
            executor_percent: (100.0 * worked.div_duration_f64(time)).round() as u8,
            has_spare_processor: idle.unwrap_or(own).min(own) >= time.mul_f64(0.75),
        }
    }
}

/// The idle time in the first line of `/proc/stat`, which counts hundredths of a second (proc_stat(5)).
fn idle_time(text: &str) -> Option<Duration> {
    let count: u64 = text.strip_prefix("cpu ")?.split_whitespace().nth(3)?.parse().ok()?;
    Some(Duration::from_millis(count.saturating_mul(10)))
}

/// Measures the load. Only the executor's thread may call it.
#[derive(Debug)]
pub(crate) struct Meter {
    processor_count: NonZero<usize>,
    /// The time in which the executor has spun in vain.
    pub(crate) spun: Duration,
    last: Option<Totals>,
}

impl Meter {
    pub(crate) fn new(processor_count: NonZero<usize>) -> Self {
        Self { processor_count, spun: Duration::ZERO, last: None }
    }

    /// The load since the last one; none before it is due.
    pub(crate) fn take(&mut self, now: Instant, disk: &DiskMetrics) -> Option<Load> {
        if self.last.is_some_and(|last| now < last.at + INTERVAL) {
            return None;
        }
        let totals = Totals::read(now, self.spun, disk);
        Some(totals.load_since(self.last.replace(totals)?, self.processor_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spins_are_no_work_and_a_spare_processor_must_be_both_allowed_and_idle() {
        let load = |processor_count: usize, stat: &str| {
            let ms = Duration::from_millis;
            let before = Totals { idle: Some(ms(1_000)), ..Totals::default() };
            let (at, idle) = (Instant::ZERO + ms(2_000), idle_time(stat));
            let after = Totals {
                at,
                executor: ms(1_900),
                spun: ms(700),
                process: ms(3_000),
                idle,
                ..before
            };
            let load: Load = after.load_since(before, NonZero::new(processor_count).unwrap());
            (load.executor_percent, load.has_spare_processor)
        };
        assert_eq!(load(4, "cpu  9 9 9 300 9\ncpu0 1 1 1 1 1"), (60, true));
        assert_eq!(load(4, "cpu  900 900 900 200 900"), (60, false), "other programs are busy");
        assert_eq!(load(2, "cpu  9 9 9 900 9"), (60, false), "the container has no more");
        assert_eq!([load(2, "").1, load(4, "").1], [false, true], "another system");
    }

    #[test]
    fn a_store_that_is_busy_with_reads_counts_like_a_busy_executor() {
        let (at, reading) = (Instant::ZERO + INTERVAL, INTERVAL * 9 / 10);
        let after = Totals { at, executor: INTERVAL / 10, reading, ..Totals::default() };
        assert_eq!(after.load_since(Totals::default(), NonZero::<usize>::MIN).executor_percent, 90);
    }
}
