//! The way of calls through the [throttles](crate::throttle).
//!
//! Calls on one key and batches need a place in a window. The steps of transactions do not: they hold locks,
//! for which the calls in the window may wait.

use kv_types::id::{Address, NodeId};
use kv_types::ring;
use kv_types::wire::Refusal;

use super::Router;
use crate::call::Target;
use crate::job::{Passage, Stage};
use crate::throttle::{QUEUED_SHARE, Throttle};
use crate::{Call, CallId};

impl Router {
    /// The node whose window a job needs: the leader of its shard, if that is known.
    fn throttled_node(&self, id: CallId) -> Option<NodeId> {
        let call = self
            .jobs
            .get(&id)
            .filter(|job| job.passage == Passage::Before && job.question.is_none())?
            .call()?;
        let key = match (call, call.route().0) {
            // Its time says nothing about the load.
            (Call::Meeting(_), _) => return None,
            (Call::WriteBatch { writes, .. }, _) => &writes.first()?.key,
            (_, Target::Key(key) | Target::Replica(key, _)) => key,
            _ => return None,
        };
        let shard = self.map.as_ref().map(|map| ring::shard_of(key, map.shard_count()));
        Some(shard.and_then(|shard| self.leaders.get(&shard).copied()).unwrap_or(NodeId::UNKNOWN))
    }

    /// Returns whether a job may go on. If not, it waits in line.
    pub(super) fn passes_throttle(&mut self, id: CallId) -> bool {
        let node = self.throttled_node(id);
        let Some(job) = self.jobs.get_mut(&id) else { return false };
        if let Some(node) = node {
            job.passage =
                match self.throttles.entry(node).or_default().enter(self.now, id, job.deadline) {
                    true => Passage::In(node, self.now),
                    false => Passage::Waits(node),
                };
        }
        let waits = matches!(job.passage, Passage::Waits(_)) && job.question.is_none();
        if waits {
            self.set_stage(id, Stage::Parked);
        }
        !waits
    }

    /// Frees the place of a job that has found no leader, and makes it need another one. Else all calls in line
    /// would pass during an election, and reach the new leader at once.
    pub(super) fn return_to_throttle(&mut self, id: CallId) {
        if let Some(job) = self.jobs.get_mut(&id)
            && let Passage::In(node, _) = job.passage
        {
            job.passage = Passage::Before;
            self.throttles.entry(node).or_default().leave_unserved();
        }
    }

    /// Frees the place of a job whose first attempt has ended.
    pub(super) fn leave_throttle(&mut self, id: CallId) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        match core::mem::replace(&mut job.passage, Passage::Behind) {
            Passage::Waits(node) => self.throttles.entry(node).or_default().leave_line(id),
            Passage::In(node, since) => {
                let time = job.deadline.saturating_since(since).min(self.config.attempt_timeout);
                let is_welcome = !matches!(job.last_refusal, Some(Refusal::Overloaded));
                let patience = is_welcome.then_some(time / QUEUED_SHARE);
                self.throttles.entry(node).or_default().leave(self.now, since, patience);
            }
            Passage::Before => job.passage = Passage::Before,
            Passage::Behind => {}
        }
    }

    /// Starts the calls for which there is room now.
    pub(super) fn move_lines(&mut self) {
        while let Some((node, id)) = self.next_unthrottled() {
            self.jobs.get_mut(&id).expect("a job that ends leaves its line").passage =
                Passage::In(node, self.now);
            self.advance(id);
        }
    }

    fn next_unthrottled(&mut self) -> Option<(NodeId, CallId)> {
        self.throttles
            .iter_mut()
            .find_map(|(node, throttle)| Some((*node, throttle.next(self.now)?)))
    }

    pub(super) fn throttle_at(&mut self, address: &Address) -> Option<&mut Throttle> {
        let member = self.map.as_ref()?.members.iter().find(|member| member.address == *address)?;
        Some(self.throttles.entry(member.id).or_default())
    }

    /// Returns whether breaker and budget let a job send to a node. They hold back only retries after a pause.
    pub(super) fn may_send(&mut self, id: CallId, to: &Address) -> bool {
        let Some(job) = self.jobs.get(&id) else { return false };
        if !matches!(job.stage, Stage::Pausing { .. })
            || job.call().is_none()
            || job.question.is_some()
        {
            return true;
        }
        let (now, is_free) = (self.now, !job.met_load);
        self.throttle_at(to).is_none_or(|throttle| throttle.lets_retry(now))
            && (is_free || self.retries.take(now))
    }
}
