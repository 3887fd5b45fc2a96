//! Writes of one key that run again as transactions, because they bring a value into a unique index.
//!
//! The shard has refused the write in its log, so no copy of it will ever run. The transaction takes one step, whose
//! result is the answer of the call, and commits. Like a batch it is tried again if it is aborted.

use core::mem;
use core::time::Duration;

use kv_types::id::Timestamp;
use kv_types::op::{WriteOp, WriteResult};
use kv_types::txn::Age;
use kv_types::values::Moment;

use super::Router;
use crate::job::{Goal, Stage};
use crate::{Answer, Call, CallError, CallId, TxnHandle, TxnOp};

impl Router {
    /// Turns a write that was refused into a transaction.
    pub(super) fn rerun(&mut self, call: CallId) {
        self.leave_throttle(call);
        self.set_stage(call, Stage::Parked);
        let Some(job) = self.jobs.get_mut(&call) else { return };
        job.request.take().into_iter().for_each(|request| self.ids.end(request));
        mem::take(&mut job.late)
            .iter()
            .for_each(|(correlation, _)| _ = self.correlations.remove(correlation));
        (job.is_rerun, job.question, job.sent_count, job.unsent_count) = (true, None, 0, 0);
        self.advance(call);
    }

    /// Begins an attempt of such a write.
    pub(super) fn advance_rerun(&mut self, call: CallId) {
        self.set_stage(call, Stage::Parked);
        let Some(job) = self.jobs.get(&call) else { return };
        // The call brings no age, and the router has no wall clock but that of the cluster.
        let (opened_ts, opened_at) = self.clock;
        let unix_time =
            Duration::from_millis(opened_ts.millis()) + job.called_at.saturating_since(opened_at);
        let handle: TxnHandle = self.begin_attempt(call, Age::from_unix_time(unix_time));
        self.watch(handle);
        self.advance(call);
    }

    /// Takes the end of a step. Returns the result of its call; none if that is such a write, and goes on.
    pub(super) fn after_step(
        &mut self,
        handle: TxnHandle,
        result: Result<Answer, CallError>,
    ) -> Option<Result<Answer, CallError>> {
        let Some((txn, call)) =
            self.txns.get_mut(&handle).and_then(|txn| txn.call.map(|call| (txn, call)))
        else {
            return Some(result);
        };
        let job = self.jobs.get(&call).filter(|job| job.is_rerun);
        let (Some(Goal::User(asked)), Ok(answer)) = (job.map(|job| &job.goal), &result) else {
            return Some(result);
        };
        if let Some(first) = txn.first_answer.take() {
            let Answer::Committed { commit_ts } = answer else { return Some(result) };
            return Some(answer_of(asked, first, *commit_ts).into_result());
        }
        if let (Call::Write(WriteOp::Cas { key, expect, value }), Answer::Got(found)) =
            (asked, answer)
            && expect.is_met(found.as_ref())
            && let Err(error) = txn.write(key.clone(), Some(value.clone()))
        {
            self.fail(handle, error);
            return None;
        }
        txn.first_answer = result.ok();
        self.advance(call);
        None
    }
}

/// The step that carries out a write.
pub(super) fn first_step(call: &Call) -> Option<TxnOp> {
    if let Call::Run { key, op, .. } | Call::Write(WriteOp::Update { key, op }) = call {
        return Some(TxnOp::Run { key: key.clone(), ops: alloc::vec![(**op).clone()] });
    }
    let Call::Write(op) = call.clone() else { return None };
    match op {
        WriteOp::Put { key, value } => Some(TxnOp::Put { key, value }),
        WriteOp::Cas { key, .. } => Some(TxnOp::GetForUpdate { key }),
        WriteOp::Delete { .. }
        | WriteOp::Update { .. }
        | WriteOp::Revise { .. }
        | WriteOp::Etcd { .. } => None,
    }
}

/// The answer of a write, from those of its step and its commit.
fn answer_of(call: &Call, first: Answer, commit_ts: Option<Timestamp>) -> Answer {
    if let Answer::Done(mut done) = first {
        done.moment =
            done.moment.map(|moment| Moment { at: commit_ts.unwrap_or(moment.at), ..moment });
        return if let Call::Write(_) = call {
            Answer::Written(WriteResult::Done(done))
        } else {
            Answer::Done(done)
        };
    }
    let Answer::Got(found) = first else {
        return Answer::Written(WriteResult::Put { version: commit_ts.unwrap_or_default() });
    };
    let version: Option<Timestamp> = commit_ts.or_else(|| Some(found?.version));
    Answer::Written(WriteResult::Cas { applied: commit_ts.is_some(), version })
}
