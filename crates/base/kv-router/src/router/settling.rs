//! Settling the outcome of writes that would otherwise end without an answer.
//!
//! A write may wait at its leader for a lock, and begin long after its client has given up. So
//! shortly before the deadline the router asks for its outcome, with the same request as for a
//! transaction ([`Call::Outcome`]), under the request id of the write. The question goes through
//! the log of the shard:
//!
//! - If the write has not run, the question uses up its id, and no copy of the write ever runs. The
//!   call ends with [`CallError::Aborted`]: nothing was changed.
//! - If the write has run, the question is refused. The router then sends the write once more, and
//!   gets its result.
//!
//! If that is not answered either, the outcome is unknown. The commit of a transaction or batch is
//! settled in the same way, by its own name.

use core::time::Duration;

use kv_types::id::RequestId;
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, TxnId};
use kv_types::wire::{Refusal, TxnReply};

use super::Router;
use crate::call::Kind;
use crate::job::Job;
use crate::{Call, CallError, CallId, TxnHandle, TxnOp};

/// The largest share of a call's time that is kept for settling, as a divisor.
const PART: u32 = 5;

pub(super) fn writes_or_locks(call: &Call) -> bool {
    let Call::Txn { op, .. } = call else { return call.route().1 == Kind::Write };
    *op != TxnOp::Rollback
}

impl Router {
    /// Settles writes and commits that would otherwise end without an answer. This begins `time`
    /// before the deadline of a call, but takes at most a fifth of the call's time.
    #[must_use]
    pub fn settling(mut self, time: Duration) -> Self {
        self.settle_time = time;
        self
    }

    /// Settles the writes in flight now, and fails all other writes and transactions. A process calls this before it
    /// exits, so that a write that waits for a lock cannot take effect afterwards.
    pub fn stop_writing(&mut self, now: Instant) {
        (self.now, self.has_stopped_writing) = (self.now.max(now), true);
        for id in self.jobs_where(|job| job.call().is_some_and(writes_or_locks)) {
            let commit = self.step_of(id).and_then(|(handle, _)| self.commit_step(handle));
            let Some(job) = self.jobs.get_mut(&id) else { continue };
            if commit.is_none() && job.decisive_request().is_none() {
                job.deadline = self.now;
                self.give_up(id);
            } else if job.settle_at.is_some() {
                self.settle(id);
            }
        }
    }

    /// The time at which a call with this `deadline` is to be settled; none if the call changes
    /// nothing.
    pub(super) fn settle_at(&self, call: &Call, deadline: Instant) -> Option<Instant> {
        let time = self.settle_time.min(deadline.saturating_since(self.now) / PART);
        // The meta group answers no questions about outcomes, and nothing waits for locks there.
        let is_of_keys = !matches!(call, Call::ChangeKeyspace(_));
        (call.route().1 == Kind::Write && is_of_keys && !time.is_zero()).then(|| deadline - time)
    }

    /// Settles a call, if it was sent at all.
    pub(super) fn settle(&mut self, id: CallId) {
        let step = self.step_of(id).and_then(|(handle, _)| self.commit_step(handle));
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.settle_at = None;
        job.is_settled = true;
        let request = job.decisive_request();
        self.file(id);
        if let Some(RequestId { session, .. }) = request {
            let txn = self.ids.txn(session);
            self.ask_how_it_ended(id, txn);
        } else if let Some((step, txn)) = step {
            self.ask_how_it_ended(step, txn);
        }
    }

    /// The job that has asked the anchor to commit a transaction, with the transaction's id.
    fn commit_step(&self, handle: TxnHandle) -> Option<(CallId, TxnId)> {
        let commit = |job: &Job| job.decisive_request().and_then(|_| Some(job.step()?.txn));
        let steps = &self.txns.get(&handle)?.steps;
        steps.iter().find_map(|id| Some((*id, commit(self.jobs.get(id)?)?)))
    }

    fn ask_how_it_ended(&mut self, id: CallId, txn: TxnId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.question = Some(txn);
            mark!(OutcomeAsked);
        }
        self.send(id);
    }

    /// Handles the answer to the question about a write.
    pub(super) fn on_settled(&mut self, id: CallId, reply: &TxnReply) {
        // No other reply answers the question about a write.
        if matches!(reply, TxnReply::Aborted(_)) {
            let error: CallError = match self.jobs.get(&id).and_then(|job| job.last_refusal.clone())
            {
                Some(refusal @ Refusal::NoSpace { .. }) => CallError::Refused(refusal),
                last @ Some(Refusal::Other { code: Refusal::CORRUPT, .. }) => {
                    CallError::Unavailable { last }
                }
                Some(_) | None => CallError::Aborted(AbortReason::LockTimeout),
            };
            self.finish(id, Err(error));
        }
    }

    /// Handles a final refusal of the question about a write.
    pub(super) fn on_question_refused(&mut self, id: CallId, refusal: &Refusal) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if *refusal == Refusal::Superseded {
            // The write has run, and a copy of it is answered with the result.
            job.question = None;
            self.send(id);
        } else {
            let error = job.give_up();
            self.finish(id, Err(error));
        }
    }
}
