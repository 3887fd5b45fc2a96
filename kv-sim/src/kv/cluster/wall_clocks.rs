//! The true time of a run, and the wall clocks of the servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kv_types::id::Timestamp;
use kv_types::time::Instant;

use crate::engine::{Boot, FaultKind, FaultSpec, ProcessId};
use crate::kv::cluster::calendar::Calendar;
use crate::scenario::Scenario;

/// The time since 1970 at which a run begins.
pub(in crate::kv) const UNIX_EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The error of the one wall clock that is far off.
pub(in crate::kv) const WRONG_BY: Duration = Duration::from_secs(3_600);

/// The wall clock of a server.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct WallClock {
    /// What it shows when the server's monotonic clock shows zero.
    pub(in crate::kv) epoch: Duration,
    /// The nanoseconds by which the timeline has set it ahead.
    pub(in crate::kv) error: Arc<AtomicI64>,
    pub(in crate::kv) calendar: Option<(Calendar, ProcessId)>,
}

impl WallClock {
    pub(in crate::kv) fn at(&self, now: Instant) -> Duration {
        let nanos: u64 = self.epoch.as_nanos() as u64 + now.as_nanos();
        let plain =
            Duration::from_nanos(nanos.saturating_add_signed(self.error.load(Ordering::Relaxed)));
        self.calendar
            .as_ref()
            .map_or(plain, |(calendar, server)| calendar.wall_time(*server, plain))
    }
}

pub(in crate::kv) fn true_time(now: u64) -> Timestamp {
    Timestamp::at_millis((UNIX_EPOCH + Duration::from_nanos(now)).as_millis() as u64)
}

pub(in crate::kv) fn has_wrong_clocks(scenario: &Scenario) -> bool {
    scenario.faults.iter().any(|it| {
        matches!(it.kind(), FaultKind::ClockDrift | FaultKind::ClockFreeze | FaultKind::ClockJump)
    })
}

/// A server, and the wall time at which its clock shows zero if it is far off.
pub(in crate::kv) fn draw_wrong_clock(count: u16, seed: u64) -> (ProcessId, Duration) {
    let server = ProcessId::Server((seed / 2 % u64::from(count)) as u16);
    (server, if seed.is_multiple_of(2) { UNIX_EPOCH - WRONG_BY } else { UNIX_EPOCH + WRONG_BY })
}

/// The wall time at which the clock of a server shows zero.
pub(in crate::kv) fn unix_epoch(scenario: &Scenario, boot: &Boot) -> Duration {
    // A timeline, whose faults are declared with the length of the run as their interval, sets the clocks itself.
    let is_random = |fault: &FaultSpec| match *fault {
        FaultSpec::ClockDrift { interval, .. }
        | FaultSpec::ClockFreeze { interval, .. }
        | FaultSpec::ClockJump { interval, .. } => interval != scenario.safety,
        _ => false,
    };
    match scenario.is_eventual()
        && scenario.faults.iter().any(is_random)
        && boot.process == ProcessId::Server(0)
    {
        true if boot.seed.is_multiple_of(3) => UNIX_EPOCH - WRONG_BY,
        true => UNIX_EPOCH + WRONG_BY,
        false => UNIX_EPOCH,
    }
}
