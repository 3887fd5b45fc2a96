//! Timers of a group, and leases.

use core::time::Duration;

/// Timers of a node, equal for all its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Time between two signs of life of a leader. Default 100 ms.
    pub heartbeat: Duration,
    /// Shortest time without a leader after which a replica campaigns; at least three heartbeats.
    /// Default 1 s.
    pub election_min: Duration,
    /// Longest such time; at least one heartbeat longer than `election_min`. Default 2 s.
    pub election_max: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(1_000),
            election_max: Duration::from_millis(2_000),
        }
    }
}

/// One, in parts per million.
const MILLION: u32 = 1_000_000;

/// Safety margin by which a lease ends early, because neither timers nor rounding are exact.
const LEASE_MARGIN: Duration = Duration::from_millis(10);

/// Leases, which let leaders answer reads without asking other nodes, and rely on clocks (Raft
/// thesis 6.4.1). Must be equal on all nodes of a cluster.
///
/// A voter that confirms a leader votes for no other candidate for [`Timings::election_min`] by its
/// own clock. So a leader that a majority confirmed is the only one for [`LeaseConfig::length`] by
/// its own clock, counted from the moment at which it *asked* for the confirmation. This holds only
/// if every clock is as good as stated here; otherwise a read may miss a write that was
/// acknowledged before it. Writes never depend on leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseConfig {
    /// Largest rate at which the monotonic clock of any node may run fast or slow, in parts per
    /// million; at most [`LeaseConfig::DRIFT_MAX_PPM`]. A clock that stops or leaps, such as that
    /// of a suspended virtual machine, violates every bound.
    pub drift_max_ppm: u32,
}

impl LeaseConfig {
    /// Upper limit of `drift_max_ppm`.
    pub const DRIFT_MAX_PPM: u32 = 500_000;

    /// The length of a lease. It ends on the slowest possible clock of a leader before
    /// `election_min` has passed on the fastest possible clock of a voter.
    pub fn length(self, election_min: Duration) -> Duration {
        planted!(LeaseIgnoresDrift, return election_min);
        let ppm = self.drift_max_ppm.min(MILLION);
        planted!(LeaseAllowsForOneClock, return election_min * (MILLION - ppm) / MILLION);
        let length = election_min * (MILLION - ppm) / (MILLION + ppm);
        length.saturating_sub(LEASE_MARGIN)
    }
}
