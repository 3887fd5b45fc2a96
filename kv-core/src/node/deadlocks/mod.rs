//! Deadlock detection.
//!
//! Each leader knows the waits on its shards. A cycle among the waits of one node is found in the step that closes it
//! ([`local`]). For all others, a node reports lasting waits to the leader of the meta group ([`detector`]). The
//! youngest transaction on a cycle is aborted ([`deadlock`]).
//!
//! # Unconfirmed waits
//!
//! A late copy of a step may wait at the present leader of a shard, although the coordinator got its answer from an
//! earlier leader long ago. If that wait counted, a transaction could be aborted because of another one that waits for
//! nothing. So a wait counts only once the coordinator has shown the grant of this leader. For a first lock on the
//! shard, the leader sends the grant and asks for the step again.
//!
//! **May touch:** the locks of replicas, to read them and to abort a victim.

mod detector;
mod local;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age, TxnId};
use kv_types::wire::{PeerMessage, TxnMessage, Wait};

use super::shared::Core;
use super::shared::locking::{Locking, Owner};
use crate::deadlock::{self, EDGES_MAX};
use detector::Detector;
use local::LocalWaits;

/// The shortest wait that is reported. Most waits end sooner, when a transaction commits.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// What each reported wait adds to the pause before the next report or poll. It is several times the CPU time of that
/// wait, so long queues cannot keep a node busy.
const PAUSE_PER_WAIT: Duration = Duration::from_micros(10);
/// The time after a poll in which a node does not repeat a report by itself.
const POLLED_LATELY: Duration = Duration::from_millis(500);

/// The waits of this node, its contact with the detector, and the detector itself.
#[derive(Debug, Default)]
pub(crate) struct Deadlocks {
    local: LocalWaits,
    /// The time at which to report new waits.
    report_at: Option<Instant>,
    /// The waits of the last report or answer.
    reported: BTreeSet<Wait>,
    /// The time at which this node was last polled, if it had waits to report.
    polled_at: Option<Instant>,
    detector: Detector,
}

impl Deadlocks {
    /// Returns whether this node is the detector and polls any nodes.
    pub(super) fn is_detecting(&self) -> bool {
        self.detector.is_polling()
    }

    /// The time of the next report or poll that does not wait for the tick.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.report_at.into_iter().chain(self.detector.poll_at).min()
    }

    /// Breaks the deadlocks on this node that this step has closed on a shard.
    pub(super) fn on_locks_changed(&mut self, core: &mut Core, shard: ShardId) {
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        let mut changed = mem::take(&mut replica.locking.changed);
        changed.dedup();
        for txn in changed {
            if !self.local.update(core, shard, txn) {
                continue;
            }
            self.local.break_cycles(core, shard, txn);
            if self.report_at.is_none() && !leads_all_shards(core) {
                self.report_at = Some(core.now + pause(self.reported.len()));
            }
        }
    }

    /// Sends the report and the poll that are due.
    pub(super) fn on_timeout(&mut self, core: &mut Core) {
        if self.report_at.take_if(|at| *at <= core.now).is_some() {
            self.report(core, false);
        }
        if self.detector.poll_at.is_some_and(|at| at <= core.now) {
            self.poll(core);
        }
    }

    /// The backstop for lost messages, a new detector, and cycles beyond the limit of the local search.
    pub(super) fn on_tick(&mut self, core: &mut Core) {
        let mut is_polled = self.polled_at.is_some_and(|at| core.now < at + POLLED_LATELY);
        planted!(DeposedDetectorTrusted, is_polled = self.polled_at.is_some());
        self.report(core, !is_polled);
        self.poll(core);
    }

    /// Reports the waits of this node if the detector lacks one, or if `repeats`.
    fn report(&mut self, core: &mut Core, repeats: bool) {
        self.local.forget_ended(core);
        let has_recent = self.local.confirm_waits_before(core, core.now - WAIT_MIN);
        let waits = self.local.confirmed(core);
        if has_recent && !leads_all_shards(core) {
            self.report_at = Some(core.now + pause(waits.len()));
        }
        if waits.is_empty() || (!repeats && waits.is_subset(&self.reported)) {
            return;
        }
        let detector =
            if core.is_meta_leader() { Some(core.config.id) } else { core.meta_leader() };
        if let Some(detector) = detector {
            self.send_waits(core, detector, 0, waits);
        }
    }

    fn poll(&mut self, core: &mut Core) {
        if let Some(poll) = self.detector.poll(core) {
            self.on_poll(core, core.config.id, poll);
        }
    }

    /// The detector asks for the waits on this node's shards.
    pub(super) fn on_poll(&mut self, core: &mut Core, from: NodeId, poll: u64) {
        let waits = self.local.confirmed(core);
        // A node without waits is not polled again.
        self.polled_at = (!waits.is_empty()).then_some(core.now);
        self.send_waits(core, from, poll, waits);
    }

    fn send_waits(&mut self, core: &mut Core, to: NodeId, poll: u64, waits: BTreeSet<Wait>) {
        self.reported = waits;
        let waits = self.reported.iter().copied().collect();
        if to == core.config.id {
            self.on_waits(core, to, poll, waits);
        } else {
            core.outbox.send(to, PeerMessage::Txn(TxnMessage::Waits { poll, waits }));
        }
    }

    /// As detector: takes the report of a node.
    pub(super) fn on_waits(
        &mut self,
        core: &mut Core,
        from: NodeId,
        poll: u64,
        mut waits: Vec<Wait>,
    ) {
        waits.truncate(EDGES_MAX);
        self.detector.on_waits(core, from, poll, waits);
    }
}

/// The pause after a report or poll with so many waits.
fn pause(wait_count: usize) -> Duration {
    WAIT_MIN + PAUSE_PER_WAIT * wait_count.min(EDGES_MAX) as u32
}

/// Returns whether every deadlock is on this node, as it is while the leaders are gathered.
fn leads_all_shards(core: &Core) -> bool {
    let data_shards = core.replicas.iter().filter(|(shard, _)| **shard != ShardId::META);
    let led_count = data_shards.filter(|(_, replica)| replica.is_leader()).count();
    core.map.as_ref().is_some_and(|map| led_count == map.shard_count() as usize)
}

/// The cycles among waits that existed at the same time, each with its victim first.
fn cycles<'a>(waits: impl Iterator<Item = &'a Wait> + Clone) -> Vec<Vec<TxnId>> {
    // Most of a long queue blocks nobody, and so can be on no cycle.
    let mut blockers = BTreeSet::new();
    blockers.extend(waits.clone().map(|wait| wait.holder));
    let waits = waits.filter(|wait| blockers.contains(&wait.waiter));
    let mut ages = BTreeMap::new();
    ages.extend(waits.clone().map(|wait| (wait.waiter, wait.age)));
    planted!(OldestGivesWay, ages.values_mut().for_each(|age| *age = Age(!age.0)));
    let edges = waits.map(|wait| (wait.waiter, wait.holder));
    let found = deadlock::find_victims(edges, |txn| ages.get(&txn).copied().unwrap_or_default());
    let mut cycles: Vec<Vec<TxnId>> = found.into_iter().map(|cycle| cycle.members).collect();
    planted!(
        EverybodyGivesWay,
        cycles = cycles.iter().flat_map(|cycle| rotations(cycle)).collect()
    );
    cycles
}

/// `EverybodyGivesWay`: the cycle with each of its members as the victim.
fn rotations(cycle: &[TxnId]) -> impl Iterator<Item = Vec<TxnId>> {
    (0..cycle.len()).map(|at| [&cycle[at..], &cycle[..at]].concat())
}

/// Aborts the first transaction of a cycle if it waits here for the second. Otherwise the cycle is gone already.
pub(super) fn on_deadlock(core: &mut Core, cycle: &[TxnId]) {
    let [victim, holder, ..] = *cycle else { return };
    let waiting = core
        .replicas
        .iter()
        .filter(|(_, replica)| blockers(&replica.locking, victim).contains(&holder));
    let shards: Vec<ShardId> = waiting.map(|(shard, _)| *shard).collect();
    for shard in shards {
        core.drop_transaction(shard, victim, AbortReason::Deadlock { cycle: cycle.to_vec() });
    }
}

/// The transactions for which one waits on a shard. A write of a single key holds no locks elsewhere, so a transaction
/// behind such a write waits for those that block the write.
fn blockers(locking: &Locking, txn: TxnId) -> Vec<TxnId> {
    let mut seen = locking.table.next_blockers(Owner::Txn(txn));
    let mut left: Vec<Owner> = seen.iter().copied().collect();
    let mut blockers = Vec::new();
    while let Some(owner) = left.pop() {
        match owner {
            Owner::Txn(holder) => blockers.extend((holder != txn).then_some(holder)),
            Owner::Write(_) => {
                planted!(WaitBehindWriteHidden, continue);
                let next = locking.table.next_blockers(owner);
                left.extend(next.into_iter().filter(|owner| seen.insert(*owner)));
            }
        }
    }
    blockers
}
