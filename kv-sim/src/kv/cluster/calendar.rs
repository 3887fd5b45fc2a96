//! Time that passes without being simulated, and wall clocks that a workload sets.
//!
//! Simulating a month would take too long. But nothing happens while all servers are down or suspended, so the calendar
//! just moves their wall clocks on. Their monotonic clocks do not see that time, as on a real machine.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kv_types::id::Timestamp;

use crate::engine::{ProcessId, Violation};
use crate::kv::cluster::wall_clocks::true_time;

/// The distance from true time within which cluster time counts as right.
pub(in crate::kv) const TOLERANCE_MS: u64 = 5_000;

/// A jump of true time, and the errors of the servers' clocks afterwards, in milliseconds.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Jump {
    pub(in crate::kv) length: Duration,
    pub(in crate::kv) errors: Vec<i64>,
}

/// The state that the servers, the workload and the check of timestamps share.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Calendar(Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub(in crate::kv) struct State {
    skipped: Duration,
    errors: Vec<i64>,
    down: BTreeSet<ProcessId>,
    last: Timestamp,
    /// The jump to make as soon as all servers are down.
    pub(in crate::kv) planned: Option<Jump>,
    /// The times that all servers have been down.
    pub(in crate::kv) outage_count: u64,
    /// False until the cluster has the format version that skips outages.
    pub(in crate::kv) is_checked: bool,
    /// True while the cluster cannot know how much time has passed.
    pub(in crate::kv) may_lag: bool,
    /// How far cluster time may be ahead beyond the tolerance.
    pub(in crate::kv) lead_ms: u64,
}

impl State {
    pub(in crate::kv) fn jump(&mut self, jump: Jump) {
        self.skipped += jump.length;
        self.errors = jump.errors;
    }

    pub(in crate::kv) fn has_wrong_clocks(&self) -> bool {
        self.errors.iter().any(|error| *error != 0)
    }

    /// The true Unix time in milliseconds, `now` nanoseconds into the run.
    pub(in crate::kv) fn unix_ms(&self, now: u64) -> u64 {
        true_time(now).millis() + self.skipped.as_millis() as u64
    }
}

impl Calendar {
    pub(in crate::kv) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// What a server's wall clock shows instead of `plain`.
    pub(in crate::kv) fn wall_time(&self, server: ProcessId, plain: Duration) -> Duration {
        let (ProcessId::Server(index), state) = (server, self.state()) else { return plain };
        let error_ms: i64 = state.errors.get(usize::from(index)).copied().unwrap_or(0);
        let (right, error) =
            (plain + state.skipped, Duration::from_millis(error_ms.unsigned_abs()));
        if error_ms < 0 { right - error } else { right + error }
    }

    pub(in crate::kv) fn on_boot(&self, server: ProcessId) {
        self.state().down.remove(&server);
    }

    pub(in crate::kv) fn on_crash(&self, server: ProcessId, server_count: usize) {
        let mut state = self.state();
        if !state.down.insert(server) || state.down.len() < server_count {
            return;
        }
        state.outage_count += 1;
        if let Some(jump) = state.planned.take() {
            state.jump(jump);
        }
        // The first majority to come back may include the wrong clock.
        state.may_lag |= state.has_wrong_clocks();
    }

    /// Checks the last timestamp that a server has issued against true time.
    pub(in crate::kv) fn on_issued(&self, now: u64, last: Timestamp) -> Result<(), Violation> {
        let mut state = self.state();
        if last <= state.last {
            return Ok(());
        }
        state.last = last;
        let (shown, right): (u64, u64) = (last.millis(), state.unix_ms(now));
        let is_behind: bool = shown + TOLERANCE_MS < right && !state.may_lag;
        let is_ahead: bool = shown > right + TOLERANCE_MS + state.lead_ms;
        if !state.is_checked || !(is_behind || is_ahead) {
            return Ok(());
        }
        let side: &str = if is_behind { "behind" } else { "ahead of" };
        let detail: String =
            format!("a timestamp is {} ms {side} true time", shown.abs_diff(right));
        Err(Violation { check: "clock-part", detail })
    }
}
