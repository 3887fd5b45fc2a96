//! The scripts that were too slow for the gate's thread.
//!
//! The cause may have been one large input or a busy machine, so a script is tried on the gate's thread again after
//! some runs on workers. Their number grows with each failed try, so a script that is always slow wastes few attempts.

use std::collections::BTreeMap;

/// The most scripts that are remembered.
const COUNT_MAX: usize = 4_096;
/// The runs on workers after the first failure, which is also the factor for each further one, and their maximum.
const RUNS_FACTOR: u32 = 8;
const RUNS_MAX: u32 = 4_096;

struct Backoff {
    runs: u32,
    runs_left: u32,
}

/// Scripts by their digests, and functions by their names.
#[derive(Default)]
pub(crate) struct SlowScripts(BTreeMap<String, Backoff>);

impl SlowScripts {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the next run belongs on a worker.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|backoff| backoff.runs_left > 0)
    }

    pub(crate) fn note_too_slow(&mut self, name: &str) {
        if self.0.len() >= COUNT_MAX && !self.0.contains_key(name) {
            self.0.pop_first();
        }
        let backoff: &mut Backoff =
            self.0.entry(name.into()).or_insert(Backoff { runs: 1, runs_left: 0 });
        // Concurrent runs that fail together count once.
        if backoff.runs_left == 0 {
            backoff.runs = RUNS_MAX.min(backoff.runs * RUNS_FACTOR);
            backoff.runs_left = backoff.runs;
        }
    }

    pub(crate) fn note_finished(&mut self, name: &str, was_on_worker: bool) {
        match self.0.get_mut(name) {
            Some(backoff) if was_on_worker => {
                backoff.runs_left = backoff.runs_left.saturating_sub(1)
            }
            Some(Backoff { runs_left: 0, .. }) => _ = self.0.remove(name),
            _ => {}
        }
    }
}
