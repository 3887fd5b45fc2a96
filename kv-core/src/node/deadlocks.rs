//! Finding deadlocks, at the leader of the meta group.
//!
//! Each leader knows the waits on its shards. When a wait lasts, its node reports it to the
//! detector, which from then on *polls* every node with such waits. All waits on a cycle must have
//! existed at the same moment; otherwise a transaction would be aborted that was about to go on. So
//! the detector counts only waits that were reported before it sent a poll, and again in answer to
//! that poll. Each of them existed when the poll was sent, because a wait that ended and began
//! again has another number.
//!
//! # Waits without a coordinator
//!
//! A late copy of a step may wait at the present leader of a shard, although the coordinator got
//! its answer from an earlier leader long ago. If that wait counted, a transaction could be aborted
//! because of another one that waits for nothing. So each coordinator is asked once whether it
//! still waits. The wait counts only after the coordinator has repeated the step with the grant of
//! this leader, which it can only know from this leader's question.
//!
//! The youngest transaction on a cycle gives way ([`deadlock`]).
//!
//! Without a meta leader a deadlock lasts until one of the waits takes too long.
//!
//! **May touch:** the locks of replicas, to read them and to abort a victim.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::shared::Core;
use super::shared::locking::{Locking, Owner};
use super::shared::replica::Replica;
use super::shared::waiting::WaitingStep;
use crate::deadlock;
use crate::deadlock::EDGES_MAX;
use crate::id::{NodeId, ShardId};
use crate::time::Instant;
use crate::txn::{AbortReason, Age, TxnId};
use crate::wire::{PeerMessage, TxnMessage, Wait};

/// The shortest wait that is reported.
const WAIT_MIN: Duration = Duration::from_millis(50);
/// The time to wait for answers to a poll.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// The time after a poll in which a node does not report by itself.
const POLLED_LATELY: Duration = Duration::from_millis(500);

impl Deadlocks {
    /// `StaleWaitCounts`: takes every wait that was ever reported for one that lasts.
    pub(super) fn recall_waits(&mut self) {
        self.after.extend(&self.before);
        self.before.clone_from(&self.after);
    }
}

/// The state of the detector, and the last contact of this node with it.
#[derive(Debug, Default)]
pub(crate) struct Deadlocks {
    /// As detector: the number of the last poll.
    poll: u64,
    /// As detector: the nodes that are polled.
    polled: BTreeSet<NodeId>,
    /// As detector: the nodes that have not answered the last poll.
    unanswered: BTreeSet<NodeId>,
    asked_at: Instant,
    /// As detector: the waits that were reported before the last poll.
    pub(crate) before: BTreeSet<Wait>,
    /// As detector: the waits that were reported in answer to it.
    pub(crate) after: BTreeSet<Wait>,
    /// The time at which this node was last polled, if it had waits to report.
    polled_at: Option<Instant>,
}

impl Deadlocks {
    /// Returns whether this node is the detector and polls any nodes.
    pub(super) fn is_detecting(&self) -> bool {
        !self.polled.is_empty()
    }

    /// Reports lasting waits to the detector, unless it polls this node.
    pub(super) fn report_waits(&mut self, core: &mut Core) {
        let was_polled =
            |at: Instant| core.now < at + POLLED_LATELY || planted!(DeposedDetectorTrusted);
        if self.polled_at.is_some_and(was_polled) {
            return;
        }
        let waits = waits(core, core.now - WAIT_MIN);
        if waits.is_empty() {
            return;
        }
        if core.is_meta_leader() {
            self.on_waits(core, None, 0, waits);
        } else if let Some(leader) = core.meta_leader() {
            core.outbox.send(leader, PeerMessage::Txn(TxnMessage::Waits { poll: 0, waits }));
        }
    }

    /// The detector asks for the waits on this node's shards.
    pub(super) fn on_poll(&mut self, core: &mut Core, from: Option<NodeId>, poll: u64) {
        let waits = waits(core, core.now);
        // A node without waits is not polled again.
        self.polled_at = (!waits.is_empty()).then_some(core.now);
        match from {
            Some(from) => {
                core.outbox.send(from, PeerMessage::Txn(TxnMessage::Waits { poll, waits }))
            }
            None => self.on_waits(core, None, poll, waits),
        }
    }

    /// As detector: takes the report of a node.
    pub(super) fn on_waits(
        &mut self,
        core: &mut Core,
        from: Option<NodeId>,
        poll: u64,
        waits: Vec<Wait>,
    ) {
        if !core.is_meta_leader() {
            return;
        }
        let from = from.unwrap_or(core.config.id);
        if waits.is_empty() {
            self.polled.remove(&from);
        } else {
            self.polled.insert(from);
        }
        if poll == self.poll {
            self.unanswered.remove(&from);
            self.after.extend(waits.into_iter().take(EDGES_MAX));
        }
    }

    /// As detector: looks for cycles among the waits that were reported both before the last poll
    /// and in answer to it, and polls again.
    pub(super) fn find(&mut self, core: &mut Core) {
        if !core.is_meta_leader() {
            *self = Self { polled_at: self.polled_at, ..Default::default() };
            return;
        }
        let is_open: bool = !self.unanswered.is_empty() && !planted!(PollNotAwaited);
        if is_open && core.now < self.asked_at + ANSWER_MAX {
            // The poll or its answer may be lost. An answer to a second copy is just as good: a
            // wait that was reported before the first copy and is in this answer existed all the
            // time.
            return self.send_poll(core, self.unanswered.clone());
        }
        let silent_since = core.now - core.config.timings.election_max;
        let is_silent = |node: &NodeId| {
            let heard_at = core.links.get(node).and_then(|link| link.heard_at);
            *node != core.config.id && heard_at.is_none_or(|at| at < silent_since)
        };
        self.polled.retain(|node| !is_silent(node));
        planted!(StaleWaitCounts, self.recall_waits());
        let after = mem::take(&mut self.after);
        let mut lasting = mem::replace(&mut self.before, after.clone());
        lasting.retain(|wait| after.contains(wait));
        planted!(OnePollSuffices, lasting.extend(after));
        let ages: BTreeMap<TxnId, Age> =
            lasting.iter().map(|wait| (wait.waiter, wait.age)).collect();
        let edges = lasting.iter().map(|wait| (wait.waiter, wait.holder));
        let age = |txn| ages.get(&txn).copied().unwrap_or_default();
        let age = |txn| if planted!(OldestGivesWay) { Age(!age(txn).0) } else { age(txn) };
        for cycle in deadlock::find_victims(edges, age) {
            planted!(EverybodyGivesWay, self.tell_other_victims(core, &cycle.members));
            self.tell_victim(core, cycle.members);
        }
        self.poll_again(core);
    }

    fn poll_again(&mut self, core: &mut Core) {
        self.poll += 1;
        self.asked_at = core.now;
        self.unanswered.clone_from(&self.polled);
        self.send_poll(core, self.polled.clone());
    }

    fn send_poll(&mut self, core: &mut Core, nodes: BTreeSet<NodeId>) {
        let poll = self.poll;
        for node in nodes {
            if node == core.config.id {
                self.on_poll(core, None, poll);
            } else {
                core.outbox.send(node, PeerMessage::Txn(TxnMessage::Poll { poll }));
            }
        }
    }

    /// Tells all nodes with waits to abort the first transaction of the cycle. One of them leads
    /// the shard on which it waits.
    fn tell_victim(&mut self, core: &mut Core, cycle: Vec<TxnId>) {
        mark!(DeadlockFound);
        for node in self.polled.clone() {
            if node != core.config.id {
                let message = TxnMessage::Deadlock { cycle: cycle.clone() };
                core.outbox.send(node, PeerMessage::Txn(message));
            }
        }
        on_deadlock(core, &cycle);
    }

    /// `EverybodyGivesWay`: tells all but the first transaction of a cycle to give way.
    fn tell_other_victims(&mut self, core: &mut Core, cycle: &[TxnId]) {
        for at in 1..cycle.len() {
            let mut cycle = cycle.to_vec();
            cycle.rotate_left(at);
            self.tell_victim(core, cycle);
        }
    }
}

/// The waits on this node's shards that began by `begun_until`.
fn waits(core: &Core, begun_until: Instant) -> Vec<Wait> {
    let led = core.replicas.values().filter(|replica| replica.is_leader());
    let waits = led.flat_map(|replica| waits_of(&replica.locking, begun_until));
    waits.take(EDGES_MAX).collect()
}

/// Aborts the first transaction of the cycle if it waits here.
pub(super) fn on_deadlock(core: &mut Core, cycle: &[TxnId]) {
    let Some(victim) = cycle.first() else { return };
    let waits = |replica: &Replica| {
        let active = replica.locking.active.get(victim);
        replica.is_leader() && active.is_some_and(|active| active.waiting.is_some())
    };
    let shards = core.replicas.iter().filter(|(_, replica)| waits(replica));
    let shards: Vec<ShardId> = shards.map(|(shard, _)| *shard).collect();
    for shard in shards {
        let reason = AbortReason::Deadlock { cycle: cycle.to_vec() };
        core.drop_transaction(shard, *victim, reason);
    }
}

/// The waits of the transactions on one shard. A write of a single key holds no locks elsewhere. So
/// a transaction that waits for such a write waits for the transactions that hold up the write.
fn waits_of(locking: &Locking, begun_until: Instant) -> Vec<Wait> {
    let mut waits = Vec::new();
    for (txn, active) in &locking.active {
        let counts = |it: &&WaitingStep| it.is_confirmed && it.since <= begun_until;
        let Some(waiting) = active.waiting.as_ref().filter(counts) else { continue };
        let mut seen = BTreeSet::new();
        let mut left: Vec<Owner> = locking.table.waits_of(Owner::Txn(*txn)).into_iter().collect();
        while let Some(owner) = left.pop() {
            match owner {
                Owner::Txn(holder) if holder != *txn => {
                    let (waiter, age, number) = (*txn, active.age, waiting.number);
                    waits.push(Wait { waiter, age, holder, number });
                }
                Owner::Write(_) if seen.insert(owner) && !planted!(WaitBehindWriteHidden) => {
                    left.extend(locking.table.waits_of(owner));
                }
                Owner::Txn(_) | Owner::Write(_) => {}
            }
        }
    }
    waits
}
