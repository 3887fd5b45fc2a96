//! The end of a transaction: preparing, deciding, and the outcome if an answer is missing.
//!
//! Only the anchor's commit decides. Before the request for it is sent, the transaction is
//! certainly not committed, even if all participants have prepared: the anchor aborts it when they
//! ask. Afterwards only the answer of the anchor tells the outcome.

use alloc::vec::Vec;
use core::mem;

use kv_types::id::{RequestId, ShardId, Timestamp};
use kv_types::txn::{AbortReason, OutcomeId};
use kv_types::wire::{Refusal, TxnRequest};

use super::Router;
use crate::transaction::Phase;
use crate::{Answer, CallError, CallId, TxnHandle};

impl Router {
    /// Begins the commit, if it has not begun.
    pub(super) fn commit(&mut self, handle: TxnHandle) {
        let Some(txn) = self.txns.get(&handle) else {
            return;
        };
        if txn.phase != Phase::Open {
            return;
        }
        // The transaction did nothing, so there is nothing to decide.
        if txn.anchor(1).is_none() {
            return self.end_unlogged(handle);
        }
        let Some((id, shard_count)) = self.identify(handle) else {
            return;
        };
        if self.commits_unlogged(handle, shard_count) || !self.has_checked(handle, shard_count) {
            return;
        }
        let Some(cluster) = self.map.as_ref().map(|map| map.cluster) else {
            return;
        };
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        let anchor = txn.anchor(shard_count).expect("a transaction that did something has one");
        // The request id is drawn once: if the commit is repeated, the anchor recognises it.
        let request = self.ids.request(id.session, anchor);
        txn.request = Some(request);
        txn.outcome = Some(OutcomeId::new(cluster, anchor, id, request));
        let mut parts = txn.parts(shard_count);
        planted!(
            UsedKeyFreed,
            parts.retain(|_, part| !part.writes.is_empty() || txn.drafts.wall.is_none())
        );
        let unused: Vec<ShardId> =
            txn.shards.keys().copied().filter(|it| !parts.contains_key(it)).collect();
        let part = parts.remove(&anchor).unwrap_or_default();
        txn.phase = Phase::Preparing {
            missing: parts.keys().copied().collect(),
            min_commit: Timestamp::default(),
            anchor,
            part,
            participants: parts.keys().copied().collect(),
        };
        // Their keys were named and never used.
        for shard in unused {
            self.send_step(handle, shard, TxnRequest::Rollback);
            self.txns.get_mut(&handle).map(|txn| txn.shards.remove(&shard));
        }
        for (shard, part) in parts {
            self.ids.count(shard);
            self.send_step(handle, shard, TxnRequest::Prepare { request, anchor, part });
        }
        self.decide_if_prepared(handle);
    }

    /// A participant has prepared.
    pub(super) fn on_prepared(&mut self, handle: TxnHandle, shard: ShardId, at: Timestamp) {
        let beat_at = self.now + super::transaction::BEAT_INTERVAL;
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        let Phase::Preparing { missing, min_commit, .. } = &mut txn.phase else {
            return;
        };
        missing.remove(&shard);
        *min_commit = at.max(*min_commit);
        if !txn.holds_locks() {
            txn.beat_at = beat_at;
        }
        txn.shards.entry(shard).or_default().is_prepared = true;
        self.watch(handle);
        self.decide_if_prepared(handle);
    }

    /// Asks the anchor to commit if all others have prepared.
    fn decide_if_prepared(&mut self, handle: TxnHandle) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        let Phase::Preparing { missing, min_commit, anchor, part, participants } = &mut txn.phase
        else {
            return;
        };
        // The anchor's entry is the commit point, so no participant may still be able to abort.
        let mut all_prepared: bool = missing.is_empty();
        planted!(AnchorBeforeParticipants, all_prepared = true);
        if !all_prepared {
            return;
        }
        let (anchor, min_commit) = (*anchor, *min_commit);
        let (part, participants) = (mem::take(part), mem::take(participants));
        let request = txn.request.expect("a transaction that prepares has its request");
        mark!(AllPrepared);
        txn.phase = Phase::Committing;
        let commit = TxnRequest::Commit { request, part, participants, min_commit };
        self.send_step(handle, anchor, commit);
    }

    /// The anchor has committed the transaction.
    pub(super) fn on_committed(&mut self, handle: TxnHandle, commit_ts: Timestamp) {
        let Some(txn) = self.txns.get(&handle) else {
            return;
        };
        let commit_ts = txn.has_writes().then_some(commit_ts);
        self.end_call(handle, Ok(Answer::Committed { commit_ts }));
        self.end(handle);
    }

    /// The deadline of a transaction's call has passed.
    pub(super) fn on_step_deadline(&mut self, handle: TxnHandle, last: Option<Refusal>) {
        let sent_count = self.commit_sent_count(handle);
        let steps = self.txns.get(&handle).into_iter().flat_map(|txn| &txn.steps);
        let mut refusals = steps.filter_map(|id| self.jobs.get(id)?.last_refusal.clone());
        let last = refusals.next().or(last);
        let Some(txn) = self.txns.get(&handle) else {
            return;
        };
        let request = txn.request.filter(|_| sent_count > 0);
        if let Some(request) = request {
            return self.leave(handle, request);
        }
        // If an earlier attempt of a batch was aborted, its reason says more than the missing
        // answer.
        let last_abort = txn.call.and_then(|call| self.jobs.get(&call)?.last_abort.clone());
        let error = match (&txn.phase, last_abort) {
            (Phase::Preparing { .. }, _) => CallError::Aborted(AbortReason::GivenUp),
            (Phase::Committing, None) if txn.shards.len() > 1 => {
                CallError::Aborted(AbortReason::GivenUp)
            }
            (Phase::Open | Phase::Confirming | Phase::Committing, Some(reason)) => {
                CallError::Aborted(reason)
            }
            (Phase::Open | Phase::Confirming | Phase::Committing, None) => {
                CallError::Unavailable { last }
            }
            (Phase::Aborted(reason), _) => CallError::Aborted(reason.clone()),
        };
        self.fail(handle, error);
    }

    /// Ends the transaction with an unknown outcome. It is not rolled back, because it may be
    /// committed.
    fn leave(&mut self, handle: TxnHandle, request: RequestId) {
        let id = self.txns.get(&handle).and_then(|txn| txn.outcome);
        self.ids.keep_unknown(request);
        self.end_call(handle, Err(CallError::UnknownOutcome { request, id }));
        self.end(handle);
    }

    /// The number of requests to commit that may have reached the anchor.
    fn commit_sent_count(&self, handle: TxnHandle) -> u32 {
        let steps = self.txns.get(&handle).into_iter().flat_map(|txn| &txn.steps);
        let jobs = steps.filter_map(|id| self.jobs.get(id));
        let is_commit = |request: &TxnRequest| matches!(request, TxnRequest::Commit { .. });
        let commits = jobs.filter(|job| job.step().is_some_and(|step| is_commit(&step.request)));
        commits.map(|job| job.arrived_max()).sum()
    }

    /// A node refused a step for a reason that no further attempt can mend.
    pub(super) fn on_step_fatal(&mut self, id: CallId, refusal: Refusal) {
        let Some((job, step)) = self.jobs.get(&id).and_then(|job| Some((job, job.step()?))) else {
            return;
        };
        let (handle, shard, session) = (step.handle, step.shard, step.txn.session);
        let is_expired = refusal == Refusal::SessionExpired;
        match step.request {
            TxnRequest::Beat | TxnRequest::Rollback => self.drop_step(id),
            // The gets of these keys will report the cause.
            TxnRequest::Fetch(_) if self.is_prefetching(handle) => {
                self.drop_step(id);
                self.go_on(handle);
            }
            TxnRequest::Commit { request, .. } if job.arrived_max() > 1 => {
                if matches!(refusal, Refusal::NoSpace { .. } | Refusal::Diverged { .. }) {
                    self.pause(id);
                } else {
                    self.leave(handle, request);
                }
            }
            TxnRequest::Lock { .. }
            | TxnRequest::Run(_)
            | TxnRequest::Fetch(_)
            | TxnRequest::Select(_)
            | TxnRequest::Scan { .. }
            | TxnRequest::Prepare { .. }
            | TxnRequest::Confirm
            | TxnRequest::Commit { .. } => {
                self.fail(handle, fatal_error(refusal, shard));
            }
        }
        if is_expired {
            self.lose_session(session);
        }
    }
}

/// The error for a transaction that was not committed because of a refusal.
fn fatal_error(refusal: Refusal, shard: ShardId) -> CallError {
    if refusal == Refusal::SessionExpired {
        CallError::Aborted(AbortReason::LocksLost { shard })
    } else if refusal == Refusal::Superseded {
        CallError::Aborted(AbortReason::GivenUp)
    } else {
        CallError::Refused(refusal)
    }
}
