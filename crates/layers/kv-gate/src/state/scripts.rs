//! The scripts that a gate remembers, and the limit on those that run.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kv_task::TaskId;

use super::interpreters::Interpreters;
use super::slow_scripts::SlowScripts;
use crate::lua::Program;

/// The most bytes of the scripts that a gate remembers.
const KNOWN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The scripts and interpreters of a gate.
#[derive(Default)]
pub(crate) struct Scripts {
    /// Programs by their digests, and these by their age.
    known: BTreeMap<String, Program>,
    order: VecDeque<String>,
    known_bytes: usize,
    pub(crate) idle: Interpreters,
    pub(crate) slow: SlowScripts,
    /// Each permit has a copy, and so has a job that goes on after its time.
    permits: Arc<()>,
    /// The tasks that wait for a permit, in the order in which they get one.
    pub(crate) waiting: VecDeque<TaskId>,
}

/// The right to use an interpreter.
#[derive(Clone, Debug)]
pub(crate) struct ScriptPermit {
    _count: Arc<()>,
}

impl Scripts {
    pub(crate) fn known(&self, digest: &str) -> Option<Program> {
        self.known.get(digest).cloned()
    }

    pub(crate) fn remember(&mut self, program: &Program) {
        if self.known.insert(program.digest.clone(), program.clone()).is_none() {
            self.order.push_back(program.digest.clone());
            self.known_bytes += program.size();
        }
        while self.known_bytes > KNOWN_BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known_bytes -= self.known.remove(&oldest).map_or(0, |program| program.size());
        }
    }

    pub(crate) fn forget_all(&mut self) {
        (self.known, self.order, self.known_bytes) = Default::default();
    }

    /// A permit for a task, if it has waited longest and fewer than `count_max` are in use.
    pub(crate) fn permit(&self, task: TaskId, count_max: usize) -> Option<ScriptPermit> {
        // The count includes the copy that lies here.
        (Arc::strong_count(&self.permits) <= count_max && self.waiting.front() == Some(&task))
            .then(|| ScriptPermit { _count: Arc::clone(&self.permits) })
    }
}
