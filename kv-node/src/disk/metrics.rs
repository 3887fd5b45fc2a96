//! What the disk's threads measure, for Prometheus and for the node's own decisions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kv_core::observe::Histogram;
use kv_storage::lsm::TreeStats;
use kv_storage::vfs::ReadObserver;

/// The mean wait for a read from which on it pays to hand reads to other threads. The page cache takes a tenth of it,
/// and a fast SSD three times as much.
const SLOW_READ_NANOS: u64 = 30_000;
/// The weight of one read in that mean, as a divisor.
const MEAN_READ_COUNT: u64 = 32;
/// The most that one read adds to the mean. A thread that is preempted once must not make the disk look slow.
const WAIT_NANOS_MAX: u64 = 500_000;
/// The bytes that a read from the page cache copies in a nanosecond.
const COPIED_BYTES_PER_NANO: u64 = 2;

/// The measurements since the process started.
#[derive(Debug, Default)]
pub(crate) struct DiskMetrics {
    tree: Mutex<TreeStats>,
    read_times: Mutex<Histogram>,
    mean_wait_nanos: AtomicU64,
    read_load_nanos: AtomicU64,
}

impl DiskMetrics {
    /// The state of the LSM tree, about a second old at most.
    pub(crate) fn tree(&self) -> TreeStats {
        self.tree.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_tree(&self, stats: TreeStats) {
        *self.tree.lock().unwrap_or_else(PoisonError::into_inner) = stats;
    }

    /// The durations of all reads of files.
    pub(crate) fn read_times(&self) -> Histogram {
        *self.read_times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether recent reads have had to wait for a drive.
    pub(super) fn are_reads_slow(&self) -> bool {
        self.mean_wait_nanos.load(Ordering::Relaxed) > SLOW_READ_NANOS
    }

    /// The time for which reads have kept the engine's thread or all readers busy. Only leaders serve reads, so this
    /// load can be spread; that of applies and compactions is the same on all replicas.
    pub(crate) fn read_load(&self) -> Duration {
        Duration::from_nanos(self.read_load_nanos.load(Ordering::Relaxed))
    }

    pub(super) fn add_read_load(&self, time: Duration) {
        self.read_load_nanos.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}

impl ReadObserver for DiskMetrics {
    fn on_read(&self, bytes: usize, time: Duration) {
        let nanos = time.as_nanos() as u64;
        self.read_times.lock().unwrap_or_else(PoisonError::into_inner).record(nanos, 1);
        let wait: u64 =
            nanos.saturating_sub(bytes as u64 / COPIED_BYTES_PER_NANO).min(WAIT_NANOS_MAX);
        let add = |mean: u64| (mean * (MEAN_READ_COUNT - 1) + wait) / MEAN_READ_COUNT;
        self.mean_wait_nanos.update(Ordering::Relaxed, Ordering::Relaxed, add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_slow_while_several_have_waited() {
        let metrics = DiskMetrics::default();
        let is_slow_after = |count: u32, bytes: usize, micros: u64| {
            (0..count).for_each(|_| metrics.on_read(bytes, Duration::from_micros(micros)));
            metrics.are_reads_slow()
        };
        assert!(!is_slow_after(100, 1 << 20, 300), "a large read takes time to copy");
        assert!(!is_slow_after(1, 4_096, 50_000));
        assert!(is_slow_after(3, 4_096, 500));
        assert!(!is_slow_after(100, 4_096, 3));
    }
}
