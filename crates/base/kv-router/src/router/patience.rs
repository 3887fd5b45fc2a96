//! A limit on the time for which a call waits for a leader.
//!
//! Libraries give up after some seconds, and send their command again. If the first copy still waited here, both would
//! run once there is a leader. A call that waits for a lock or for a busy node is not concerned: its deadline holds.

use core::time::Duration;

use kv_types::time::Instant;

use super::Router;
use crate::job::{Goal, Job, Stage};
use crate::{Call, CallId};

/// The time between two looks at a call that has outlasted its patience for another reason.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

impl Router {
    /// Gives a call up as at its deadline, if it waits for a leader after `time` from now. Drain
    /// [`Router::poll_output`] afterwards.
    pub fn limit_leader_wait(&mut self, now: Instant, call: CallId, time: Duration) {
        self.now = self.now.max(now);
        if time.is_zero() {
            self.on_patience_timeout(call);
            self.move_lines();
        } else {
            self.be_patient(call, time);
        }
    }

    pub(super) fn note_leader(&mut self, id: CallId, has_leader: bool) {
        self.jobs.get_mut(&id).into_iter().for_each(|job| job.lacks_leader = !has_leader);
    }

    pub(super) fn on_patience_timeout(&mut self, call: CallId) {
        if self.waits_for_leader(call) {
            // A batch is tried again until its deadline.
            self.jobs.get_mut(&call).into_iter().for_each(|job| job.deadline = self.now);
            self.give_up(call)
        } else {
            self.be_patient(call, LOOK_INTERVAL)
        }
    }

    fn be_patient(&mut self, call: CallId, time: Duration) {
        let until: Instant = self.now + time;
        self.jobs.get_mut(&call).into_iter().for_each(|job| job.patient_until = Some(until));
        self.file(call);
    }

    /// Returns whether the call lacks a leader, or one of the jobs for which it is parked.
    fn waits_for_leader(&self, call: CallId) -> bool {
        let Some(job) = self.jobs.get(&call) else { return false };
        if job.stage != Stage::Parked {
            // A node holds such a request until there is a meta leader, instead of refusing it.
            let lacks_timestamp: bool =
                job.failure_count > 0 && matches!(job.call(), Some(Call::Timestamp));
            return job.lacks_leader || lacks_timestamp;
        }
        let lacks = |id: &CallId| self.jobs.get(id).is_some_and(|job| job.lacks_leader);
        let handle =
            if let Some(Call::Txn { txn, .. }) = job.call() { Some(*txn) } else { job.attempt };
        if let Some(txn) =
            handle.and_then(|it| self.txns.get(&it)).filter(|it| !it.steps.is_empty())
        {
            return txn.steps.iter().any(lacks);
        }
        let is_part = |job: &Job| matches!(&job.goal, Goal::Part(part) if part.call == call);
        job.lacks_leader
            || self.own.iter().any(lacks)
            || (self.scans.contains_key(&call) && self.jobs_where(is_part).iter().any(lacks))
    }
}
