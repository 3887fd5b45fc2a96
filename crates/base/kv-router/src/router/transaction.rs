//! Transactions while they read and write: steps, beats, and giving up.
//!
//! Each request of a transaction to a shard is a job of its own, and the call of the user stays
//! parked until they are answered. The end of the transaction ends all of these jobs and the call.
//! Only rollbacks outlive a transaction: they free locks that would otherwise expire a little
//! later.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{SessionId, ShardId};
use kv_types::op::{Found, Key, Value};
use kv_types::read::Run;
use kv_types::ring;
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age, Grant, LockMode, TxnId};
use kv_types::wire::{TxnReply, TxnRequest};

use super::confirming::{depends_on_unconfirmed_reads, released};
use super::rerun::first_step;
use super::{NEVER, Router};
use crate::job::{Goal, Stage};
use crate::transaction::{Phase, Step, Transaction};
use crate::{Answer, Call, CallError, CallId, TxnHandle, TxnOp, TxnOptions};

/// Time between two beats, which tell a shard that a transaction with locks there is alive. Locks
/// expire after three missing beats.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a call after which a transaction is rolled back.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Attempts of a rollback. If all fail, the locks expire because their beats are missing.
const ROLLBACK_ATTEMPTS_MAX: u32 = 3;
/// The time for all attempts of a rollback.
const ROLLBACK_TIME_MAX: Duration = Duration::from_secs(4);

impl Router {
    /// Begins a transaction of the given age, without a request. Its steps are [`Call::Txn`]s.
    ///
    /// The transaction ends with a commit, a rollback, or the first step that fails for another
    /// reason than [`CallError::NoTransaction`]. After 60 s without a step it is rolled back, and
    /// the next step fails with [`AbortReason::TooOld`].
    pub fn begin(&mut self, now: Instant, age: Age) -> TxnHandle {
        self.begin_with(now, TxnOptions::new(age))
    }

    /// Like [`Router::begin`], with options.
    pub fn begin_with(&mut self, now: Instant, mut options: TxnOptions) -> TxnHandle {
        planted!(RetryLosesElapsedTime, options.elapsed = Duration::ZERO);
        self.now = self.now.max(now);
        self.last_txn += 1;
        let handle = TxnHandle(self.last_txn);
        let watch = self.add_job(Goal::Watch(handle), NEVER);
        self.txns.insert(handle, Transaction::new(options, self.now, watch, self.now + IDLE_MAX));
        self.watch(handle);
        handle
    }

    /// Keeps the values that a transaction writes from expiring within it, as in a script of Redis. Stored values need
    /// no such rule: a transaction that has seen one is aborted if it expires before the commit.
    pub fn stop_time(&mut self, handle: TxnHandle) {
        self.txns.get_mut(&handle).into_iter().for_each(|txn| txn.is_time_stopped = true);
    }

    /// Starts a step that the user has called.
    pub(super) fn start_step(&mut self, id: CallId, handle: TxnHandle, op: &TxnOp) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return self.finish(id, Err(CallError::NoTransaction));
        };
        let is_rollback = *op == TxnOp::Rollback;
        if txn.phase == Phase::Committing {
            return self.finish(id, Err(CallError::NoTransaction));
        }
        if let Phase::Aborted(reason) = &txn.phase {
            let error = CallError::Aborted(reason.clone());
            self.end(handle);
            return self.finish(id, if is_rollback { Ok(Answer::RolledBack) } else { Err(error) });
        }
        if txn.call.is_some() {
            // The user did not wait for the last step, and cannot know its result.
            let error = CallError::Aborted(AbortReason::GivenUp);
            self.fail(handle, error.clone());
            return self.finish(id, if is_rollback { Ok(Answer::RolledBack) } else { Err(error) });
        }
        txn.call = Some(id);
        if let Err(error) = txn.admit(op) {
            return self.fail(handle, error);
        }
        self.watch(handle);
        self.advance(id);
    }

    /// Takes the next action of a step, unless it waits for an answer.
    pub(super) fn advance_step(&mut self, handle: TxnHandle, op: TxnOp) {
        if self.txns.get(&handle).is_some_and(|txn| txn.withheld.is_some()) {
            return self.commit(handle);
        }
        match op {
            TxnOp::Get { key } => self.read(handle, key, LockMode::Shared),
            TxnOp::GetForUpdate { key } => self.read(handle, key, LockMode::Exclusive),
            TxnOp::Put { key, value } => self.buffer(handle, key, Some(value)),
            TxnOp::Delete { key } => self.buffer(handle, key, None),
            TxnOp::Scan { range, limit } => self.scan_locking(handle, range, limit),
            TxnOp::Select(select) => self.select_locking(handle, select),
            TxnOp::Run { key, ops } => self.try_out(handle, key, ops),
            TxnOp::Lock { keys, wall } => self.lock_all(handle, &keys, wall),
            TxnOp::Prefetch { keys } => self.follow_plan(handle, &keys, true),
            TxnOp::Discard => self.discard(handle, Ok(Answer::RolledBack)),
            TxnOp::IgnoreExpiry(ignores) => self.ignore_expiry(handle, ignores),
            TxnOp::Remove { key } => self.remove(handle, key),
            TxnOp::WriteAll(_) => self.buffer_all(handle, &op),
            TxnOp::Commit => self.commit(handle),
            TxnOp::Rollback => {
                self.roll_back(handle);
                self.end_call(handle, Ok(Answer::RolledBack));
                self.end(handle);
            }
        }
    }

    fn buffer(&mut self, handle: TxnHandle, key: Key, value: Option<Value>) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        match txn.write(key, value) {
            Ok(()) => self.end_call(handle, Ok(Answer::Buffered)),
            Err(error) => self.fail(handle, error),
        }
    }

    fn buffer_all(&mut self, handle: TxnHandle, op: &TxnOp) {
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        match txn.add(op) {
            Ok(()) => self.end_call(handle, Ok(Answer::Buffered)),
            Err(error) => self.fail(handle, error),
        }
    }

    fn read(&mut self, handle: TxnHandle, key: Key, mode: LockMode) {
        if !self.knows_strings(handle, |chunked| *chunked == key) {
            return;
        }
        let Some(txn) = self.txns.get(&handle) else {
            return;
        };
        if let Err(error) = txn.check_string(&key) {
            return self.fail(handle, error.into());
        }
        if let Some(found) = txn.known(&key, mode) {
            return self.end_call(handle, Ok(Answer::Got(found)));
        }
        if self.has_main_step(handle) {
            return;
        }
        let Some((_, shard_count)) = self.identify(handle) else {
            return;
        };
        let shard = ring::shard_of(&key, shard_count);
        self.send_step(handle, shard, TxnRequest::Lock { key, mode });
    }

    /// Returns whether the call waits for the answer to a request; beats do not count.
    pub(super) fn has_main_step(&self, handle: TxnHandle) -> bool {
        let steps = self.txns.get(&handle).into_iter().flat_map(|txn| &txn.steps);
        let mut jobs = steps.filter_map(|id| self.jobs.get(id));
        jobs.any(|job| job.step().is_none_or(|step| step.request != TxnRequest::Beat))
    }

    /// The id of the transaction, and the number of shards. If the session or the map is missing,
    /// it is fetched, and the parked call goes on once it is there.
    pub(super) fn identify(&mut self, handle: TxnHandle) -> Option<(TxnId, u32)> {
        let Some(shard_count) = self.map.as_ref().map(|map| map.shard_count()) else {
            self.fetch_map();
            return None;
        };
        let txn = self.txns.get_mut(&handle)?;
        if let Some(id) = txn.id {
            return Some((id, shard_count));
        }
        let Some(session) = self.ids.session else {
            self.open_session();
            return None;
        };
        let id = self.ids.txn(session);
        txn.id = Some(id);
        Some((id, shard_count))
    }

    /// Sends a request of the transaction to a shard.
    pub(super) fn send_step(&mut self, handle: TxnHandle, shard: ShardId, request: TxnRequest) {
        let deadline = match request {
            TxnRequest::Lock { .. }
            | TxnRequest::Run(_)
            | TxnRequest::Fetch(_)
            | TxnRequest::Select(_)
            | TxnRequest::Scan { .. }
            | TxnRequest::Prepare { .. }
            | TxnRequest::Confirm
            | TxnRequest::Commit { .. } => NEVER,
            TxnRequest::Beat => self.now + BEAT_INTERVAL,
            TxnRequest::Rollback => self.now + ROLLBACK_TIME_MAX,
        };
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        let id = txn.id.expect("a transaction is named before its first request");
        let grant = txn.shards.entry(shard).or_default().grant;
        let is_rollback = request == TxnRequest::Rollback;
        let step = Step {
            handle,
            txn: id,
            age: txn.age,
            began_at: txn.began_at,
            defers_confirmation: txn.defers_confirmation,
            shard,
            grant,
            request,
            until: txn.until,
            checked: txn.checked,
        };
        let job = self.add_job(Goal::Step(step), deadline);
        if let Some(txn) = self.txns.get_mut(&handle)
            && !is_rollback
        {
            txn.steps.insert(job);
        }
        self.advance(job);
    }

    /// Returns whether the step may be sent again if this attempt fails.
    pub(super) fn may_retry(&self, id: CallId) -> bool {
        let Some((job, step)) = self.jobs.get(&id).and_then(|job| Some((job, job.step()?))) else {
            return true;
        };
        match step.request {
            TxnRequest::Lock { .. }
            | TxnRequest::Run(_)
            | TxnRequest::Fetch(_)
            | TxnRequest::Select(_)
            | TxnRequest::Scan { .. }
            | TxnRequest::Prepare { .. }
            | TxnRequest::Confirm
            | TxnRequest::Commit { .. } => true,
            TxnRequest::Beat => false,
            TxnRequest::Rollback => job.sent_count < ROLLBACK_ATTEMPTS_MAX,
        }
    }

    /// Handles the answer to a step.
    pub(super) fn on_step_reply(&mut self, id: CallId, reply: TxnReply) {
        let Some(step) = self.jobs.get(&id).and_then(|job| job.step()) else {
            return;
        };
        let (handle, shard) = (step.handle, step.shard);
        let is_for_itself: bool = self.txns.get(&handle).is_some_and(|txn| txn.asks_for_itself);
        match (step.request.clone(), reply) {
            (TxnRequest::Lock { key, mode }, TxnReply::Locked { grant, found }) => {
                self.drop_step(id);
                self.on_locked(handle, shard, grant, (key, mode, found));
            }
            (TxnRequest::Run(run), TxnReply::Tried { grant, trial }) if is_for_itself => {
                self.drop_step(id);
                if self.take_grant(handle, shard, grant).is_some() {
                    self.on_field(handle, *run, trial.done);
                }
            }
            (TxnRequest::Select(select), TxnReply::Scanned { grant, page }) => {
                self.on_scanned(id, select.shape.keys(), grant, page);
            }
            (TxnRequest::Run(run), TxnReply::Tried { grant, trial }) => {
                self.drop_step(id);
                let Run { key, ops, .. } = *run;
                match self.take_grant(handle, shard, grant).map(|txn| txn.keep(key, ops, *trial)) {
                    Some(Ok(done)) => self.end_call(handle, Ok(Answer::Done(done.into()))),
                    Some(Err(error)) => self.fail(handle, error),
                    None => {}
                }
            }
            (
                TxnRequest::Fetch(fetch),
                TxnReply::Fetched { grant, fetched } | TxnReply::FetchedAt { grant, fetched, .. },
            ) => {
                self.drop_step(id);
                self.on_fetched((handle, shard, grant), &fetch.keys, *fetched);
            }
            (TxnRequest::Fetch(_), TxnReply::Busy) => {
                self.drop_step(id);
                self.on_busy(handle, shard);
            }
            (TxnRequest::Scan { range, .. }, TxnReply::Scanned { grant, page }) => {
                self.on_scanned(id, range, grant, page);
            }
            (TxnRequest::Prepare { .. }, TxnReply::Prepared { min_commit }) => {
                self.drop_step(id);
                self.on_prepared(handle, shard, min_commit);
            }
            (TxnRequest::Commit { .. }, TxnReply::Committed { commit_ts }) => {
                self.on_committed(handle, commit_ts);
            }
            (TxnRequest::Confirm, TxnReply::Alive) => {
                self.drop_step(id);
                self.end_if_confirmed(handle);
            }
            (TxnRequest::Rollback, _) | (TxnRequest::Beat, TxnReply::Alive) => self.drop_step(id),
            (request, TxnReply::Aborted(reason)) => {
                // If the router itself settled the commit, the transaction had waited for a lock,
                // and was not given up.
                let is_settled = self.jobs.get(&id).is_some_and(|job| job.question.is_some());
                let reason = match is_settled && reason == AbortReason::GivenUp {
                    true => AbortReason::LockTimeout,
                    false => reason,
                };
                self.drop_step(id);
                self.on_aborted(handle, shard, &request, reason);
            }
            (
                TxnRequest::Lock { .. }
                | TxnRequest::Run(_)
                | TxnRequest::Fetch(_)
                | TxnRequest::Select(_)
                | TxnRequest::Scan { .. }
                | TxnRequest::Prepare { .. }
                | TxnRequest::Commit { .. },
                TxnReply::Waiting { grant },
            ) => self.on_waiting(id, grant),
            // These do not answer the request, and are ignored.
            (TxnRequest::Beat | TxnRequest::Confirm, TxnReply::Waiting { .. })
            | (
                TxnRequest::Lock { .. }
                | TxnRequest::Run(_)
                | TxnRequest::Fetch(_)
                | TxnRequest::Select(_)
                | TxnRequest::Scan { .. }
                | TxnRequest::Prepare { .. }
                | TxnRequest::Commit { .. }
                | TxnRequest::Confirm
                | TxnRequest::Beat,
                TxnReply::Locked { .. }
                | TxnReply::Scanned { .. }
                | TxnReply::Tried { .. }
                | TxnReply::Fetched { .. }
                | TxnReply::FetchedAt { .. }
                | TxnReply::Busy
                | TxnReply::Alive
                | TxnReply::RolledBack
                | TxnReply::Prepared { .. }
                | TxnReply::Committed { .. },
            ) => {}
        }
    }

    /// The leader of a shard asks if a waiting step is still wanted. The step is then repeated with
    /// the grant of that leader, unless the transaction has locks under another grant of this
    /// shard.
    fn on_waiting(&mut self, id: CallId, grant: Grant) {
        let Some(step) = self.jobs.get(&id).and_then(|job| job.step()) else {
            return;
        };
        let (handle, shard) = (step.handle, step.shard);
        let beat_at = self.now + BEAT_INTERVAL;
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        if !txn.holds_locks() {
            txn.beat_at = beat_at;
        }
        if *txn.shards.entry(shard).or_default().grant.get_or_insert(grant) != grant {
            return;
        }
        if let Some(step) = self.jobs.get_mut(&id).and_then(|job| job.step_mut()) {
            step.grant = Some(grant);
        }
        self.note_leader(id, true);
        self.note_queued(id);
        self.watch(handle);
        self.send(id);
    }

    pub(super) fn note_queued(&mut self, id: CallId) {
        self.jobs.get_mut(&id).into_iter().for_each(|job| job.is_queued = true);
    }

    fn on_locked(
        &mut self,
        handle: TxnHandle,
        shard: ShardId,
        grant: Grant,
        (key, mode, found): (Key, LockMode, Option<Found>),
    ) {
        let Some(txn) = self.take_grant(handle, shard, grant) else {
            return;
        };
        txn.see(key, mode, found.clone());
        match txn.asks_for_itself {
            true => self.go_on(handle),
            false => self.end_call(handle, Ok(Answer::Got(found))),
        }
    }

    /// A shard has locked something. If the transaction had another grant of this shard, the locks
    /// under that one are lost, and the transaction is aborted.
    pub(super) fn take_grant(
        &mut self,
        handle: TxnHandle,
        shard: ShardId,
        grant: Grant,
    ) -> Option<&mut Transaction> {
        let beat_at = self.now + BEAT_INTERVAL;
        let txn = self.txns.get_mut(&handle)?;
        if !txn.holds_locks() {
            txn.beat_at = beat_at;
        }
        let touched = txn.shards.entry(shard).or_default();
        let before = *touched.grant.get_or_insert(grant);
        if before != grant {
            let reason = match before.is_of_term_of(grant) {
                true => AbortReason::LocksLost { shard },
                false => AbortReason::LeaderChanged { shard },
            };
            self.fail(handle, CallError::Aborted(reason));
            return None;
        }
        self.txns.get_mut(&handle)
    }

    /// A shard says that the transaction is aborted. This does not count as the answer to a beat
    /// during the commit, because the beat may arrive after the commit has freed the locks.
    fn on_aborted(
        &mut self,
        handle: TxnHandle,
        shard: ShardId,
        request: &TxnRequest,
        reason: AbortReason,
    ) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        if *request == TxnRequest::Beat && txn.phase == Phase::Committing {
            return;
        }
        txn.shards.remove(&shard);
        self.abort(handle, reason);
    }

    /// Rolls the transaction back, and tells the user the reason: at once if a call waits for its
    /// answer, else with the next call.
    pub(super) fn abort(&mut self, handle: TxnHandle, reason: AbortReason) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        if txn.call.is_some() {
            return self.fail(handle, CallError::Aborted(reason));
        }
        txn.phase = Phase::Aborted(reason);
        self.roll_back(handle);
        self.watch(handle);
    }

    /// Ends a transaction that was certainly not committed, and its call if one waits for its
    /// answer.
    pub(super) fn fail(&mut self, handle: TxnHandle, error: CallError) {
        if self.txns.get(&handle).is_some_and(|txn| depends_on_unconfirmed_reads(txn, &error)) {
            return self.discard(handle, Err(error));
        }
        self.roll_back(handle);
        self.end_call(handle, Err(error));
        self.end(handle);
    }

    /// Drops all unanswered requests, and frees the locks on all shards.
    pub(super) fn roll_back(&mut self, handle: TxnHandle) {
        self.drop_steps(handle);
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        let shards: Vec<_> = txn.shards.keys().copied().collect();
        for shard in shards {
            self.send_step(handle, shard, TxnRequest::Rollback);
        }
        if let Some(txn) = self.txns.get_mut(&handle) {
            txn.shards.clear();
        }
    }

    /// Answers the call that waits. The transaction goes on.
    pub(super) fn end_call(&mut self, handle: TxnHandle, result: Result<Answer, CallError>) {
        let withheld = self.txns.get_mut(&handle).and_then(|txn| txn.withheld.take());
        let Some(result) = self.after_step(handle, released(withheld, result)) else { return };
        let idle_until = self.now + IDLE_MAX;
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        txn.idle_until = idle_until;
        if let Some(call) = txn.call.take()
            && !self.retry_unpredicted(call, &result)
            && !self.retry_batch(call, &result)
        {
            self.finish(call, result);
        }
        self.watch(handle);
    }

    /// Forgets the transaction.
    pub(super) fn end(&mut self, handle: TxnHandle) {
        self.drop_steps(handle);
        let Some(txn) = self.txns.remove(&handle) else {
            return;
        };
        assert!(txn.call.is_none(), "a transaction ends after its call");
        self.remove_job(txn.watch);
        txn.request.into_iter().for_each(|request| self.ids.end(request));
    }

    pub(super) fn drop_steps(&mut self, handle: TxnHandle) {
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        for id in mem::take(&mut txn.steps) {
            self.remove_job(id);
        }
    }

    /// Ends the job of a step, which is done or not needed any more.
    pub(super) fn drop_step(&mut self, id: CallId) {
        let Some(job) = self.remove_job(id) else {
            return;
        };
        let txn = job.step().and_then(|step| self.txns.get_mut(&step.handle));
        if let Some(txn) = txn {
            txn.steps.remove(&id);
        }
    }

    /// Sets the timer for the next beat or the end of the idle time.
    pub(super) fn watch(&mut self, handle: TxnHandle) {
        let Some(txn) = self.txns.get(&handle) else {
            return;
        };
        let idle_until = if txn.call.is_some() { NEVER } else { txn.idle_until };
        let beat_at = if txn.holds_locks() { txn.beat_at } else { NEVER };
        let until = idle_until.min(beat_at);
        self.set_stage(txn.watch, Stage::Pausing { until });
    }

    /// Sends beats, or gives the transaction up if it was idle for too long.
    pub(super) fn on_watch(&mut self, handle: TxnHandle) {
        let now = self.now;
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        if txn.call.is_none() && txn.idle_until <= now {
            // The user still holds the handle, and learns of this with the next step.
            txn.idle_until = NEVER;
            txn.forget_content();
            let reason = match &txn.phase {
                Phase::Aborted(reason) => reason.clone(),
                Phase::Open | Phase::Preparing { .. } | Phase::Confirming | Phase::Committing => {
                    AbortReason::TooOld
                }
            };
            return self.abort(handle, reason);
        }
        if txn.holds_locks() && txn.beat_at <= now {
            txn.beat_at = now + BEAT_INTERVAL;
            let holders = txn.shards.iter().filter(|(_, touched)| touched.holds_locks());
            let shards: Vec<_> = holders.map(|(shard, _)| *shard).collect();
            for shard in shards {
                self.send_step(handle, shard, TxnRequest::Beat);
            }
        }
        self.watch(handle);
    }

    /// The session is gone, and with it the ids of its transactions, which are aborted. A
    /// transaction whose commit was sent still waits for the outcome. Does nothing if another
    /// session has taken its place.
    pub(super) fn lose_session(&mut self, session: SessionId) {
        if self.ids.session.take_if(|current| *current == session).is_none() {
            return;
        }
        let is_lost = |txn: &Transaction| {
            let is_decided = matches!(txn.phase, Phase::Committing | Phase::Aborted(_));
            txn.id.is_some_and(|id| id.session == session) && !is_decided
        };
        let lost = self.txns.iter().filter(|(_, txn)| is_lost(txn));
        let lost: Vec<_> =
            lost.map(|(handle, txn)| (*handle, txn.shards.keys().next().copied())).collect();
        for (handle, shard) in lost {
            let shard = shard.unwrap_or(ShardId::META);
            self.abort(handle, AbortReason::LocksLost { shard });
        }
    }

    /// The transaction and operation, if the job is a step that the user has called. A batch counts
    /// as a commit.
    pub(super) fn step_of(&self, id: CallId) -> Option<(TxnHandle, TxnOp)> {
        let job = self.jobs.get(&id)?;
        if let Some(Call::Txn { txn, op }) = job.call() {
            return Some((*txn, op.clone()));
        }
        let attempt: TxnHandle = job.attempt?;
        let is_first =
            job.is_rerun && self.txns.get(&attempt).is_some_and(|txn| txn.first_answer.is_none());
        let first: Option<TxnOp> = job.call().filter(|_| is_first).and_then(first_step);
        Some((attempt, first.unwrap_or(TxnOp::Commit)))
    }
}
