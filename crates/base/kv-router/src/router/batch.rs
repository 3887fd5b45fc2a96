//! Batches: writes that take effect together, in one call.
//!
//! A batch is a transaction that reads nothing: the coordinator commits at once, so no lock is held
//! while a user thinks. An aborted batch has changed nothing, and its writes do not depend on
//! reads. So the router itself tries again, with another transaction of the same age, until one
//! commits or the deadline of the call passes.

use kv_types::txn::Age;

use super::Router;
use crate::job::{Goal, Stage};
use crate::{Answer, Call, CallError, CallId, TxnHandle, TxnOptions};

impl Router {
    /// Begins an attempt of a batch. No other attempt may be under way.
    pub(super) fn advance_batch(&mut self, call: CallId) {
        let Some(job) = self.jobs.get(&call) else {
            return;
        };
        let Goal::User(Call::WriteBatch { age, writes }) = &job.goal else {
            return;
        };
        let (age, writes) = (*age, writes.clone());
        self.set_stage(call, Stage::Parked);
        let txn = self.begin_attempt(call, age);
        let Some(attempt) = self.txns.get_mut(&txn) else {
            return;
        };
        attempt.is_batch = true;
        if let Err(error) = writes.into_iter().try_for_each(|write| attempt.add_write(write)) {
            return self.fail(txn, error);
        }
        self.watch(txn);
        self.advance(call);
    }

    /// Begins a transaction for a call that the router commits and retries by itself.
    pub(super) fn begin_attempt(&mut self, call: CallId, age: Age) -> TxnHandle {
        let called_at = self.jobs.get(&call).map_or(self.now, |job| job.called_at);
        let elapsed = self.now.saturating_since(called_at);
        let handle =
            self.begin_with(self.now, TxnOptions { age, elapsed, defers_confirmation: true });
        if let Some(job) = self.jobs.get_mut(&call) {
            job.attempt = Some(handle);
        }
        if let Some(txn) = self.txns.get_mut(&handle) {
            txn.call = Some(call);
        }
        handle
    }

    /// Tries a batch again after a pause if its last attempt was aborted and there is time left.
    /// Returns whether it does.
    pub(super) fn retry_batch(&mut self, call: CallId, result: &Result<Answer, CallError>) -> bool {
        let Err(CallError::Aborted(reason)) = result else {
            return false;
        };
        let now = self.now;
        let Some(job) = self.jobs.get_mut(&call) else {
            return false;
        };
        if job.attempt.is_none() || job.is_settled || job.deadline <= now {
            return false;
        }
        job.attempt = None;
        job.last_abort = Some(reason.clone());
        self.pause(call);
        true
    }
}
