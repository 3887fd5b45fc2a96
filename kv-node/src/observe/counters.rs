//! Counters of the sockets and the disk. The core has counters of its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_core::observe::Histogram;

use crate::disk::DiskMetrics;

/// A count that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// The current count.
    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counts since the process started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Accepted connections, whatever became of them.
    pub(crate) accepted: Counter,
    /// Connections refused in the handshake, or for want of a slot.
    pub(crate) refused: Counter,
    /// Connections closed because the received bytes were no frame, or a frame that does not belong
    /// there.
    pub(crate) malformed: Counter,
    /// Connections closed because a frame or a handshake did not arrive, or a reply did not leave,
    /// in time.
    pub(crate) too_slow: Counter,
    /// Client connections closed because their replies were not taken while others waited for memory.
    pub(crate) overflowed: Counter,
    /// Quiet connections closed in favour of new ones.
    pub(crate) displaced: Counter,
    /// Frames to peers that were dropped because no connection could take them.
    pub(crate) dropped_frames: Counter,
    /// Frames of newer releases with content that this one does not know.
    pub(crate) unknown_frames: Counter,
    pub(crate) disk: Arc<DiskMetrics>,
    served: Mutex<Served>,
}

/// The requests at the ports for Redis and HTTP, by port and by command or route.
type Served = BTreeMap<[&'static str; 2], Tally>;

/// Requests of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) times: Histogram,
    pub(crate) error_count: u64,
}

impl Counters {
    pub(crate) fn served(&self) -> MutexGuard<'_, Served> {
        // Nothing panics while the lock is held.
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a request at a port.
    pub(crate) fn serve(
        &self,
        port_and_command: [&'static str; 2],
        time: Duration,
        is_error: bool,
    ) {
        let mut served = self.served();
        let tally: &mut Tally = served.entry(port_and_command).or_default();
        tally.times.record(time.as_nanos() as u64, 1);
        tally.error_count += u64::from(is_error);
    }

    /// The connections that the node refused or ended, by the reason.
    pub(crate) fn closed(&self) -> [(&'static str, u64); 5] {
        [
            ("refused", self.refused.value()),
            ("malformed", self.malformed.value()),
            ("too_slow", self.too_slow.value()),
            ("overflowed", self.overflowed.value()),
            ("displaced", self.displaced.value()),
        ]
    }
}
