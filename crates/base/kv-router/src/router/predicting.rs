//! Puts that are expected to bring a new value into a unique index, and so begin as transactions.
//!
//! Only the shard knows whether a put changes the indexed value. If it does, the shard rejects the put in its log, and
//! the router [reruns](super::rerun) it as a transaction. After a streak of such puts, the router skips the first try.
//!
//! The prediction must not change a put's result. A put that keeps its value needs no other shard and no permission to
//! read the index, and it cannot cause a duplicate. So a predicted transaction commits only if its value is new and
//! nothing goes wrong. Otherwise it is withdrawn, the streak ends, and the put is sent as a plain write after all.

use kv_types::access::Caller;
use kv_types::op::WriteOp;
use kv_types::txn::AbortReason;
use kv_types::wire::TxnRequest;

use super::Router;
use crate::job::{Goal, Job};
use crate::{Answer, Call, CallError, CallId, TxnHandle};

/// The number of rejected puts in a row after which the next ones are predicted. A right prediction saves three round
/// trips and a wrong one wastes four, so inserts that alternate with updates must not make a streak.
const STREAK_MIN: u8 = 3;

/// The last puts under one unique index, all of which had new values.
#[derive(Debug)]
pub(super) struct Streak {
    /// Another user of a frontend may lack the permission to probe, and must not be audited for trying.
    caller: Caller,
    length: u8,
}

impl Router {
    /// The id of the unique index over the key of a put; none for any other job.
    fn unique_index_of(&self, job: &Job) -> Option<u32> {
        let Some(Call::Write(WriteOp::Put { key, .. })) = job.call() else { return None };
        self.schema.enforced().find(|index| index.shape.covers(key)).map(|index| index.id)
    }

    /// Turns a put that has not been sent into a transaction if it continues a streak.
    pub(super) fn predict(&mut self, id: CallId) {
        if self.streaks.is_empty() {
            return;
        }
        // A write with a request id may have arrived, and only its rejection proves that no copy of it will run.
        let Some(job) = self.jobs.get(&id).filter(|job| job.request.is_none() && !job.is_rerun)
        else {
            return;
        };
        let streak = self.unique_index_of(job).and_then(|index| self.streaks.get(&index));
        if streak.is_some_and(|streak| streak.caller == job.caller && streak.length >= STREAK_MIN)
            && let Some(job) = self.jobs.get_mut(&id)
        {
            job.is_rerun = true;
            job.is_predicted = true;
        }
    }

    /// Extends or ends a streak with a call that has succeeded.
    pub(super) fn count_streak(&mut self, job: &Job) {
        let Some(index) = self.unique_index_of(job) else { return };
        let earlier = self.streaks.remove(&index).filter(|streak| streak.caller == job.caller);
        if job.is_rerun {
            let length = earlier.map_or(1, |streak| streak.length.saturating_add(1));
            self.streaks.insert(index, Streak { caller: job.caller, length });
        }
    }

    /// Aborts a transaction if it is a prediction. Returns whether it was one.
    pub(super) fn withdraw_prediction(&mut self, handle: TxnHandle) -> bool {
        let call = self.txns.get(&handle).and_then(|txn| txn.call);
        let is_predicted =
            call.and_then(|call| self.jobs.get(&call)).is_some_and(|job| job.is_predicted);
        if is_predicted {
            self.fail(handle, CallError::Aborted(AbortReason::GivenUp));
        }
        is_predicted
    }

    /// Withdraws a prediction instead of retrying its claim or probe, because the put may not need that shard. Returns
    /// whether it did.
    pub(super) fn withdraw_instead_of_retry(&mut self, id: CallId) -> bool {
        let handle = match self.jobs.get(&id).map(|job| &job.goal) {
            Some(Goal::Probe(probe)) => probe.handle,
            Some(Goal::Step(step))
                if matches!(step.request, TxnRequest::Lock { .. } | TxnRequest::Fetch(_)) =>
            {
                step.handle
            }
            _ => return false,
        };
        self.withdraw_prediction(handle)
    }

    /// Sends a put as a plain write if its predicted transaction has failed without effect. Returns whether it does.
    pub(super) fn retry_unpredicted(
        &mut self,
        call: CallId,
        result: &Result<Answer, CallError>,
    ) -> bool {
        let Some(job) = self.jobs.get(&call).filter(|job| job.is_predicted) else { return false };
        if matches!(result, Ok(_) | Err(CallError::UnknownOutcome { .. })) {
            return false;
        }
        let may_retry = !job.is_settled && job.deadline > self.now && !self.has_stopped_writing;
        if let Some(index) = self.unique_index_of(job) {
            self.streaks.remove(&index);
        }
        let Some(job) = self.jobs.get_mut(&call).filter(|_| may_retry) else { return false };
        job.is_predicted = false;
        job.is_rerun = false;
        job.attempt = None;
        self.advance(call);
        true
    }
}
