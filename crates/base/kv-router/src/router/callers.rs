//! Calls on behalf of users, and the refusals of their rights and limits.
//!
//! A port for Redis or HTTP has one router for all its users. Each call names its caller, and so do its requests; the
//! nodes judge them. The only answers that no node sees again are the kept rows of scans, so these are kept by caller.

use kv_types::access::Caller;
use kv_types::time::Instant;
use kv_types::wire::{ClientRequest, Refusal, RequestFrame, TxnRequest};

use super::Router;
use super::settling::writes_or_locks;
use crate::job::{Goal, Job, Stage};
use crate::{Call, CallError, CallId};

impl Router {
    /// [`Router::call`] on behalf of a caller. Only a node is believed that.
    pub fn call_as(
        &mut self,
        now: Instant,
        mut call: Call,
        deadline: Instant,
        caller: Caller,
    ) -> CallId {
        self.now = self.now.max(now);
        self.ahead.forget_old(self.now);
        // Only the router knows the number by which nodes recognize its writes to eventual keyspaces.
        if let Call::ChangeKeyspace(change) = &mut call {
            for owner in change.seal_owners() {
                *owner = *self.homes.client.get_or_insert_with(|| self.rng.next_u64());
            }
        }
        let settle_at = self.settle_at(&call, deadline);
        let is_rejected: bool = self.has_stopped_writing && writes_or_locks(&call);
        let job = Job::new(Goal::User(call), deadline);
        let id = self.insert_job(Job { settle_at, caller, called_at: self.now, ..job });
        match self.step_of(id) {
            _ if is_rejected => self.finish(id, Err(CallError::Unavailable { last: None })),
            Some((txn, op)) => self.start_step(id, txn, &op),
            None => self.advance(id),
        }
        id
    }

    /// The caller that a port names in the context of a request: the node itself for the upkeep that all users share.
    pub fn maker_of(&self, request: &RequestFrame) -> Caller {
        let job = |id: &CallId| self.jobs.get(id);
        let is_upkeep = |job: &Job| {
            job.is_own()
                || job
                    .step()
                    .is_some_and(|it| matches!(it.request, TxnRequest::Beat | TxnRequest::Rollback))
        };
        // A question for an outcome must be answered, even if the user has lost all rights since the write.
        let is_shared =
            matches!(request.body, ClientRequest::Meeting { .. } | ClientRequest::Outcome { .. });
        if is_shared
            || self
                .correlations
                .get(&request.correlation)
                .and_then(job)
                .is_some_and(|it| is_upkeep(it))
        {
            return Caller::Node;
        }
        self.caller_of(request)
            .and_then(|(call, _)| job(&call))
            .map_or(Caller::Nobody, |job| job.caller)
    }

    /// Ends a job whose caller lacks a right.
    pub(super) fn on_denied(&mut self, id: CallId, refusal: Refusal) {
        let Some(job) = self.jobs.get(&id) else { return };
        if job.is_own() {
            // Without a map or a session none of the jobs that wait for one can go on.
            self.remove_job(id);
            for parked in self.jobs_where(|job| job.stage == Stage::Parked && job.call().is_some())
            {
                self.jobs
                    .get_mut(&parked)
                    .into_iter()
                    .for_each(|job| job.denial = Some(refusal.clone().into()));
                self.give_up(parked);
            }
        } else if job.step().is_none() && job.request.is_some() && job.arrived_max() > 1 {
            planted!(RepetitionDenied, return self.on_final(id, refusal));
            // An earlier attempt may have run before the right was taken away.
            let can_ask: bool = job.settle_at.is_some();
            self.jobs
                .get_mut(&id)
                .into_iter()
                .for_each(|job| job.denial = Some(refusal.clone().into()));
            if can_ask { self.settle(id) } else { self.give_up(id) }
        } else {
            self.on_final(id, refusal);
        }
    }

    /// Ends a call of one request that is beyond its user's limit. Other work is slowed instead: it may take more
    /// requests than the limit allows at once.
    pub(super) fn on_limited(&mut self, id: CallId, refusal: Refusal) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        // This attempt has certainly not run.
        job.unsent_count += 1;
        match job.call().is_some()
            && (job.arrived_max() == 0 || job.request.is_none() && job.trip.is_none())
        {
            true => self.finish(id, Err(CallError::Refused(refusal))),
            false => self.pause(id),
        }
    }
}
