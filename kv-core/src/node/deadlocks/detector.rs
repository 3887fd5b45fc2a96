//! Deadlocks across nodes, at the leader of the meta group.
//!
//! The detector *polls* every node that has reported waits. All waits on a cycle must have existed at the same moment;
//! otherwise a transaction would be aborted that was about to go on. So it counts only waits that were reported before
//! it sent a poll, and again in answer to that poll. Each of them existed when the poll was sent, because a wait that
//! ended and began again has another number.
//!
//! While new waits appear, a poll follows as soon as the last one is answered. Otherwise there is one per tick.
//!
//! Without a meta leader such a deadlock lasts until one of the waits times out.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::NodeId;
use kv_types::time::Instant;
use kv_types::txn::TxnId;
use kv_types::wire::{PeerMessage, TxnMessage, Wait};

use super::{cycles, on_deadlock, pause};
use crate::node::shared::Core;

/// The time to wait for answers to a poll.
const ANSWER_MAX: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(super) struct Detector {
    /// The number of the last poll, and the time at which it was sent.
    poll: u64,
    asked_at: Instant,
    /// The nodes that have waits.
    polled: BTreeSet<NodeId>,
    /// The nodes that have not answered the last poll.
    unanswered: BTreeSet<NodeId>,
    /// The answers to the poll before it.
    before: BTreeSet<Wait>,
    /// The answers to the last poll, until all are in.
    after: BTreeSet<Wait>,
    /// True if a wait was reported since the last poll that has not been seen twice.
    has_new_waits: bool,
    /// The time of the next poll, if that does not wait for the tick.
    pub(super) poll_at: Option<Instant>,
}

impl Detector {
    pub(super) fn is_polling(&self) -> bool {
        !self.polled.is_empty()
    }

    /// Takes the answer to a poll, or a report that a node has sent by itself.
    pub(super) fn on_waits(&mut self, core: &mut Core, from: NodeId, poll: u64, waits: Vec<Wait>) {
        if !core.is_meta_leader() {
            return;
        }
        if waits.is_empty() {
            self.polled.remove(&from);
        } else {
            self.polled.insert(from);
        }
        self.has_new_waits |= waits.iter().any(|wait| !self.before.contains(wait));
        if poll == self.poll && self.unanswered.remove(&from) {
            self.after.extend(waits);
            if self.unanswered.is_empty() {
                self.break_cycles(core);
            }
        }
        // One node breaks its own cycles.
        let mut hurries = self.has_new_waits && self.unanswered.is_empty() && self.polled.len() > 1;
        planted!(PollsWaitForTick, hurries = false);
        if hurries {
            self.poll_at.get_or_insert_with(|| core.now + pause(self.before.len()));
        }
    }

    /// Begins the next poll, or repeats the last one. Returns its number if this node has to answer it too.
    pub(super) fn poll(&mut self, core: &mut Core) -> Option<u64> {
        self.poll_at = None;
        if !core.is_meta_leader() {
            *self = Self::default();
            return None;
        }
        // The poll or its answer may be lost. An answer to a second copy is just as good: a wait that was reported
        // before the first copy and is in this answer existed all the time.
        let mut repeats = !self.unanswered.is_empty() && core.now < self.asked_at + ANSWER_MAX;
        planted!(PollNotAwaited, repeats = false);
        if !repeats {
            self.begin_poll(core);
        }
        let (own_id, poll) = (core.config.id, self.poll);
        for node in self.unanswered.iter().filter(|node| **node != own_id) {
            core.outbox.send(*node, PeerMessage::Txn(TxnMessage::Poll { poll }));
        }
        self.unanswered.contains(&own_id).then_some(poll)
    }

    fn begin_poll(&mut self, core: &mut Core) {
        if !self.unanswered.is_empty() {
            // A node that does not answer must not hide the deadlocks among the others.
            self.break_cycles(core);
        }
        let silent_since = core.now - core.config.timings.election_max;
        let is_silent = |node: &NodeId| {
            let heard_at = core.links.get(node).and_then(|link| link.heard_at);
            *node != core.config.id && heard_at.is_none_or(|at| at < silent_since)
        };
        self.polled.retain(|node| !is_silent(node));
        self.poll += 1;
        self.asked_at = core.now;
        self.has_new_waits = false;
        self.unanswered.clone_from(&self.polled);
    }

    /// Looks for cycles among the waits that were reported both before the last poll and in answer to it.
    fn break_cycles(&mut self, core: &mut Core) {
        planted!(StaleWaitCounts, self.after.extend(&self.before));
        planted!(OnePollSuffices, self.before.extend(&self.after));
        let after = mem::take(&mut self.after);
        for cycle in cycles(after.intersection(&self.before)) {
            self.tell_victim(core, cycle);
        }
        self.before = after;
    }

    /// Tells all nodes with waits to abort the first transaction of the cycle. One of them leads the shard on which it
    /// waits.
    fn tell_victim(&self, core: &mut Core, cycle: Vec<TxnId>) {
        mark!(DeadlockFound);
        let own_id = core.config.id;
        for node in self.polled.iter().filter(|node| **node != own_id) {
            core.outbox
                .send(*node, PeerMessage::Txn(TxnMessage::Deadlock { cycle: cycle.clone() }));
        }
        on_deadlock(core, &cycle);
    }
}
