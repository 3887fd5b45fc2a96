//! Effects of a refusal on the job, and on the router's map and leaders.

use kv_types::cluster::{MetaError, ShardEntry};
use kv_types::id::{NodeId, ShardId};
use kv_types::txn::AbortReason;
use kv_types::values::ErrorKind;
use kv_types::wire::{Refusal, RefusalClass};

use super::Router;
use crate::job::{Goal, Stage};
use crate::{CallError, CallId};

impl Router {
    /// Handles a refusal.
    pub(super) fn on_refused(&mut self, id: CallId, refusal: Refusal) {
        if let Some(job) = self.jobs.get_mut(&id) {
            // The last attempt may come too late only because the earlier ones have used the time up.
            let is_late: bool = matches!(refusal, Refusal::Other { code: Refusal::TOO_LATE, .. });
            if !is_late || job.last_refusal.is_none() {
                job.last_refusal = Some(refusal.clone());
            }
            job.met_load = refusal == Refusal::Overloaded;
            if let Refusal::Other { code: Refusal::LIMITED, .. } = refusal {
                return self.on_limited(id, refusal);
            } else if job.trip.is_some() {
                return self.on_eventual_refusal(id, refusal);
            }
        }
        if self.jobs.get(&id).is_some_and(|job| job.asks_any_replica()) {
            self.avoid_asked(id);
        }
        self.note_leader(
            id,
            !matches!(refusal, Refusal::NotLeader { hint: None, .. } | Refusal::NotReady),
        );
        match refusal {
            Refusal::Other { code: Refusal::DENIED | Refusal::NO_LOGIN, .. } => {
                self.on_denied(id, refusal)
            }
            Refusal::NotLeader { shard, hint } => self.on_not_leader(id, shard, hint),
            Refusal::WrongEpoch { entry } => self.on_wrong_epoch(id, *entry),
            // The node may never become ready: the leader at that address may be gone, and another
            // node may have begun there.
            Refusal::NotReady if self.may_retry(id) => self.on_attempt_failed(id),
            Refusal::NotReady
            | Refusal::Meta(MetaError::NotFormed)
            | Refusal::Overloaded
            | Refusal::Malformed { .. }
            | Refusal::Unanswered { .. }
            | Refusal::Other { class: RefusalClass::AgainHere | RefusalClass::Unknown, .. } => {
                self.pause(id);
            }
            Refusal::Other { class: RefusalClass::AgainElsewhere, .. } => {
                self.avoid_asked(id);
                self.pause(id);
            }
            Refusal::Damaged { node, .. } => {
                self.leaders.retain(|_, leader| *leader != node);
                if let Some(job) = self.jobs.get_mut(&id) {
                    job.avoided = Some(node);
                }
                self.pause(id);
            }
            Refusal::Removed { node } => {
                self.leaders.retain(|_, leader| *leader != node);
                self.map = None;
                self.pause(id);
            }
            refusal @ (Refusal::NoSpace { .. }
            | Refusal::Diverged { .. }
            | Refusal::SessionExpired
            | Refusal::Superseded
            | Refusal::TooLarge { .. }
            | Refusal::WrongShard { .. }
            | Refusal::Meta(_)
            | Refusal::QuorumRisk { .. }
            | Refusal::Transfer { .. }
            | Refusal::InvalidStep { .. }
            | Refusal::SnapshotTooOld { .. }
            | Refusal::FutureTimestamp { .. }
            | Refusal::Member { .. }
            | Refusal::Other { class: RefusalClass::Final, .. }) => self.on_final(id, refusal),
        }
    }

    /// Handles a refusal after which no further attempt can be expected to succeed.
    pub(super) fn on_final(&mut self, id: CallId, refusal: Refusal) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // A full disk, or a shard that no node serves, ends the call at once, unless an earlier
        // attempt may have taken effect.
        let may_pass = matches!(refusal, Refusal::NoSpace { .. } | Refusal::Diverged { .. });
        if job.step().is_some() {
            self.on_step_fatal(id, refusal);
        } else if job.question.is_some() {
            self.on_question_refused(id, &refusal);
        } else if let Goal::Probe(probe) = &job.goal {
            // The index was dropped while the read waited.
            let is_gone =
                matches!(refusal, Refusal::Other { code, .. } if code == ErrorKind::NoIndex as u16);
            self.fail(
                probe.handle,
                if is_gone {
                    CallError::Aborted(AbortReason::GivenUp)
                } else {
                    CallError::Refused(refusal)
                },
            );
        } else if let Goal::Moment(handle) = job.goal {
            self.fail(handle, CallError::Refused(refusal));
        } else if let Goal::Part(part) = &job.goal {
            self.end_scan(part.call, Err(CallError::Refused(refusal)));
        } else if let Some(error) = job.call().and_then(|call| call.refused(&refusal)) {
            self.finish(id, Err(error));
        } else if refusal == Refusal::SessionExpired {
            self.on_session_expired(id);
        } else if refusal == Refusal::Superseded {
            self.give_up(id);
        } else if may_pass && job.arrived_max() > 1 {
            self.pause(id);
        } else {
            self.finish(id, Err(CallError::Refused(refusal)));
        }
    }

    /// Keeps the next attempt away from the node that was asked last.
    pub(super) fn avoid_asked(&mut self, id: CallId) {
        let (Some(job), Some(map)) = (self.jobs.get_mut(&id), &self.map) else { return };
        if let Some((node, _)) = job.replica {
            self.proximity.on_failure(node, self.now);
        }
        if let Stage::Sent { to, .. } = &job.stage {
            let asked = map.members.iter().find(|member| member.address == *to);
            job.avoided = asked.map(|member| member.id).or(job.avoided);
        }
    }

    /// Sends the request again at once, if it may be repeated.
    fn repeat(&mut self, id: CallId) {
        if self.may_retry(id) { self.send(id) } else { self.drop_step(id) }
    }

    fn on_not_leader(&mut self, id: CallId, shard: ShardId, hint: Option<NodeId>) {
        self.return_to_throttle(id);
        let asks_any = self.jobs.get(&id).is_some_and(|job| job.asks_any_replica());
        let known = match hint {
            Some(node) => self.leaders.insert(shard, node),
            // A replica that knows no leader may be cut off, which says nothing about the leader.
            None if asks_any => None,
            None => self.leaders.remove(&shard),
        };
        hint.into_iter().for_each(|node| self.check_known(node));
        let is_first = self.jobs.get(&id).is_some_and(|job| job.failure_count == 0);
        if self.map.is_none() {
            self.pause(id);
        } else if is_first && (asks_any || (hint.is_some() && hint != known)) {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.failure_count += 1;
            }
            // Each timeout makes the router forget a leader, so under overload many calls come this way.
            if self.passes_throttle(id) {
                self.repeat(id);
            }
        } else {
            self.pause(id);
            // Another node may have begun where the leader was.
            self.doubt_map(id);
        }
    }

    /// Forgets the map if the node is not in it, so that a newer one is fetched.
    fn check_known(&mut self, node: NodeId) {
        if self.map.as_ref().is_some_and(|map| map.member(node).is_none()) {
            self.map = None;
        }
    }

    fn on_wrong_epoch(&mut self, id: CallId, entry: ShardEntry) {
        self.leaders.remove(&entry.shard);
        entry.voters.iter().for_each(|voter| self.check_known(*voter));
        let slot = self.map.as_mut().and_then(|map| map.shards.get_mut(entry.shard.0 as usize));
        if let Some(slot) = slot
            && slot.epoch < entry.epoch
        {
            *slot = entry;
            self.repeat(id);
        } else {
            self.pause(id);
        }
    }

    /// The shard has forgotten the session: the next write opens another one.
    fn on_session_expired(&mut self, id: CallId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let error = job.give_up();
        mark!(SessionExpired);
        let is_unsure = job.arrived_max() > 1;
        let session = job.request.map(|request| request.session);
        session.into_iter().for_each(|session| self.lose_session(session));
        if is_unsure {
            return self.finish(id, Err(error));
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        (job.sent_count, job.unsent_count) = (0, 0);
        job.request.take().into_iter().for_each(|request| self.ids.end(request));
        // The pause keeps a client whose sessions never last from flooding the meta group.
        self.pause(id);
    }
}
