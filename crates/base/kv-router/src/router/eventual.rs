//! Calls in eventual keyspaces.
//!
//! They go to the first node in the order of their shard that answers, so that the clients of a healthy
//! cluster see each other's writes. A node that was silent gets no more calls until it has answered a
//! probe: a cut costs one timeout, and not one for each call.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::cluster::ClusterMap;
use kv_types::eventual::{Reply, Request, Subject, Ticket};
use kv_types::id::{Address, RequestId, SessionId, Timestamp};
use kv_types::wire::{ClientRequest, Refusal, RefusalClass, RequestFrame};

use super::Router;
use crate::job::{Goal, Stage};
use crate::{Answer, Call, CallError, CallId, RouterOutput};

/// The longest time for which a write is repeated: well within the rounds in which nodes recognize it.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The corrections that a first call needs: one for the ring, and one for the ticket of its home.
const CORRECTIONS: u32 = 2;

impl Router {
    pub(super) fn send_eventual(&mut self, id: CallId, subject: Subject) {
        let to = self.home_for(id, &subject);
        let (homes, Some(job)) = (&mut self.homes, self.jobs.get_mut(&id)) else { return };
        let trip = job.trip.get_or_insert_default();
        // Tickets that run out on the way, behind large values on a slow link, must get longer.
        let until = self.now
            + self.config.attempt_timeout
                * trip.corrected_count.saturating_sub(CORRECTIONS).clamp(1, 8);
        // A node tells two attempts apart by their tickets.
        let until = until + Duration::from_micros(job.sent_count.into());
        if subject.is_update() && trip.sequence.is_none() {
            homes.client.get_or_insert_with(|| self.rng.next_u64());
            trip.sequence = Some(homes.begin_write());
            job.deadline = job.deadline.min(self.now + RETRY_TIME_MAX);
        }
        let write = trip
            .sequence
            .map(|sequence| (homes.origin(sequence), homes.ticket(&to, self.now, until)));
        let epoch = homes.placements.get(&subject.key().keyspace).map_or(0, |it| it.ring.epoch);
        self.send_to(
            id,
            to,
            ClientRequest::Eventual(Request::Work { epoch, subject, write }.into()),
            until,
        );
        self.probe_silent();
    }

    /// The nodes that may serve a subject, best first.
    fn candidates<'a>(&'a self, map: &'a ClusterMap, subject: &Subject) -> Vec<&'a Address> {
        match self.homes.placements.get(&subject.key().keyspace) {
            Some(placement) => {
                let mut nodes = placement.ring.preference(subject.shard(map.shard_count()));
                if let Subject::Page { .. } = subject {
                    nodes.truncate(placement.replica_count as usize);
                }
                nodes.into_iter().filter_map(|node| Some(&map.member(node)?.address)).collect()
            }
            None => self.config.endpoints.iter().chain(&self.members).collect(),
        }
    }

    fn home_for(&mut self, id: CallId, subject: &Subject) -> Address {
        let (Some(map), Some(job)) = (&self.map, self.jobs.get(&id)) else {
            return self.any_endpoint(id);
        };
        let order: Vec<&Address> = self.candidates(map, subject);
        let failed = job.trip.as_ref().map_or(&[][..], |trip| &trip.failed);
        let rank = |node: &&Address| {
            (failed.iter().position(|it| it == *node), self.homes.silent.contains_key(*node))
        };
        // All nodes of an old ring may have left, and then any other one tells the new ring.
        let is_lost = failed.len() >= order.len() && job.failure_count % 2 == 1;
        let wished =
            if let Some(Call::Eventual(_, node)) = job.call() { node.as_ref() } else { None };
        wished
            .into_iter()
            .chain(order)
            .min_by_key(rank)
            .filter(|_| !is_lost)
            .cloned()
            .unwrap_or_else(|| self.any_endpoint(id))
    }

    /// Asks the silent nodes for anything, now and then. No call waits for the answer.
    fn probe_silent(&mut self) {
        self.homes
            .silent
            .retain(|node, _| self.members.contains(node) || self.config.endpoints.contains(node));
        for (to, tried_at) in self.homes.silent.iter_mut() {
            if self.now >= *tried_at + self.config.attempt_timeout {
                (*tried_at, self.last_correlation) = (self.now, self.last_correlation + 1);
                let request =
                    RequestFrame { correlation: self.last_correlation, body: ClientRequest::Map };
                self.outputs.push_back(RouterOutput::Send { to: to.clone(), request });
            }
        }
    }

    /// Goes on with the next node: at once until all have failed, and then with pauses.
    pub(super) fn try_next_home(&mut self, id: CallId, is_silent: bool) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let (Stage::Sent { to, .. }, Some(trip)) = (&job.stage, &mut job.trip) else { return };
        let is_first = !trip.failed.contains(to);
        trip.failed.retain(|node| node != to);
        trip.failed.push(to.clone());
        if is_silent {
            self.homes.silent.insert(to.clone(), self.now);
        }
        if is_first {
            return self.advance(id);
        }
        self.pause(id);
        self.doubt_map(id);
    }

    pub(super) fn on_eventual_refusal(&mut self, id: CallId, refusal: Refusal) {
        let lacks_replica = matches!(refusal, Refusal::Other { code: Refusal::NO_REPLICA, .. });
        let is_hopeless = lacks_replica && !self.has_untried_node(id);
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let may_have_run = matches!(
            refusal,
            Refusal::Other { class: RefusalClass::Unknown, .. }
                | Refusal::Damaged { .. }
                | Refusal::Removed { .. }
        );
        job.unsent_count += u32::from(!may_have_run);
        // After a pause, all nodes have been asked for room.
        let is_final = (matches!(refusal, Refusal::NoSpace { .. }) && job.failure_count > 0)
            || matches!(refusal, Refusal::Other { class: RefusalClass::Final, .. })
            || matches!(refusal, Refusal::TooLarge { .. } | Refusal::InvalidStep { .. });
        if is_hopeless {
            // These keyspaces are chosen for not waiting, and a cache can treat this error as a miss.
            let unavailable = CallError::Unavailable { last: Some(refusal) };
            self.finish(id, Err(self.eventual_doubt(id).unwrap_or(unavailable)));
        } else if !is_final {
            self.try_next_home(id, false);
        } else if let Goal::Part(part) = &job.goal {
            let call = part.call;
            self.end_scan(call, Err(CallError::Refused(refusal)));
        } else {
            self.finish(id, Err(self.eventual_doubt(id).unwrap_or(CallError::Refused(refusal))));
        }
    }

    /// Returns whether a node that is not silent has yet to be asked, besides the one that has just answered.
    fn has_untried_node(&self, id: CallId) -> bool {
        let (Some(map), Some(job)) = (&self.map, self.jobs.get(&id)) else { return false };
        let (Stage::Sent { to, .. }, Some(trip), Some(subject)) =
            (&job.stage, &job.trip, job.subject())
        else {
            return false;
        };
        let is_tried = |node: &Address| node == to || trip.failed.contains(node);
        let order: Vec<&Address> = self.candidates(map, &subject);
        order.into_iter().any(|node| !is_tried(node) && !self.homes.silent.contains_key(node))
    }

    /// The error of a write that an earlier attempt may have carried out.
    pub(super) fn eventual_doubt(&self, id: CallId) -> Option<CallError> {
        let sequence =
            self.jobs.get(&id).filter(|job| job.arrived_max() > 0)?.trip.as_ref()?.sequence?;
        let session = SessionId { opened_ts: Timestamp(0), nonce: self.homes.client? };
        Some(CallError::UnknownOutcome {
            request: RequestId { session, sequence, acked_below: 0 },
            id: None,
        })
    }

    pub(super) fn on_eventual_reply(
        &mut self,
        id: CallId,
        (from, clock): (&Address, Ticket),
        reply: Reply,
    ) {
        self.homes.clocks.insert(from.clone(), (clock, self.now));
        self.homes.agreed = clock.agreed_ms.map(|ms| (ms, self.now)).or(self.homes.agreed);
        let Reply::Again(placement) = reply else {
            if let Reply::Served(served) = &reply {
                let is_write =
                    self.jobs.get(&id).and_then(|job| job.trip.as_ref()?.sequence).is_some();
                self.homes.see(served.effect.version, is_write);
            }
            return self.finish(id, Ok(Answer::Eventual(reply.into())));
        };
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let (Some(subject), Some(trip)) = (job.subject(), &mut job.trip) else { return };
        (job.unsent_count, trip.corrected_count) = (job.unsent_count + 1, trip.corrected_count + 1);
        let is_stuck = trip.corrected_count > 2 * CORRECTIONS;
        if self
            .map
            .as_ref()
            .is_some_and(|map| placement.ring.hosts().any(|node| map.member(node).is_none()))
        {
            self.fetch_map();
        }
        let known = self.homes.placements.entry(subject.key().keyspace).or_default();
        if placement.ring.epoch > known.ring.epoch {
            *known = placement;
        }
        if is_stuck { self.pause(id) } else { self.advance(id) }
    }
}
