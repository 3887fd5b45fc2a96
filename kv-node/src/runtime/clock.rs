//! The clocks of a node: the monotonic one by which the core goes, and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_core::node::Start;
use kv_types::time::Instant;

/// A day.
pub(crate) const DAY: Duration = Duration::from_hours(24);

/// The core's clock: time since the process started the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(tokio::time::Instant);

impl Clock {
    /// Starts at zero.
    pub(crate) fn start() -> Self {
        Self(tokio::time::Instant::now())
    }

    /// The current time.
    pub(crate) fn now(self) -> Instant {
        Instant::ZERO + self.0.elapsed()
    }

    /// Parameters of a node that starts now.
    pub(crate) fn node_start(self, seed: u64) -> Start {
        Start { seed, now: self.now(), unix_time: unix_time() }
    }

    /// The same moment on tokio's clock.
    pub(crate) fn at(self, at: Instant) -> tokio::time::Instant {
        self.0 + at.saturating_since(Instant::ZERO)
    }
}

/// Time on the wall clock since 1970, or zero before. Only ages depend on it.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
