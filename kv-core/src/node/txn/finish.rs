//! The end of transactions that span shards, arranged between the leaders of these shards.
//!
//! The anchor tells the decision to the participants, at once and then again until each has
//! reported that it has applied the decision. Only then does the anchor forget it. A prepared
//! participant that hears nothing asks the anchor, and if there is no decision, the anchor decides
//! to abort.
//!
//! - A node that believes it leads a shard may have been deposed. A decision in its applied state
//!   is certain. But if there is none, it says so only after an entry in the log has made sure of
//!   it.
//! - Messages may be lost or arrive twice. The node that misses an answer repeats its message.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{NodeId, RequestId, ShardId};
use kv_types::machine::Command;
use kv_types::storage::Outcome;
use kv_types::txn::{AbortReason, Decision, TxnId, TxnOutcome};
use kv_types::wire::{PeerMessage, TxnMessage};

use super::planted;
use crate::node::shared::Core;
use crate::node::shared::locking::{DecisionDelivery, InDoubt};
use crate::node::shared::replica::Replica;
use crate::node::shared::waiting::Hold;

/// The silence after which a prepared participant asks the anchor: one missed beat of the
/// coordinator.
const DOUBT_MAX: Duration = Duration::from_millis(1_500);
/// The interval at which questions and decisions are repeated.
const REPEAT: Duration = Duration::from_millis(500);
/// Limit on the questions that the leader of a shard answers at a time.
const RESOLVING_MAX: usize = 4_096;
/// Limit on the decisions that one entry forgets.
const FORGET_MAX: usize = 1_024;

/// Takes a message about the end of a transaction, from another node or from another shard of
/// this one.
pub(crate) fn on_message(core: &mut Core, from: Option<NodeId>, message: TxnMessage) {
    match message {
        TxnMessage::Resolve { anchor, participant, txn, request } => {
            on_resolve(core, anchor, participant, txn, request);
        }
        TxnMessage::Finish { anchor, participant, txn, outcome } => {
            on_finish(core, from, (anchor, participant), txn, outcome);
        }
        TxnMessage::Finished { anchor, participant, txn } => {
            on_finished(core, anchor, participant, txn);
        }
        // These are for the detector of deadlocks.
        TxnMessage::Poll { .. } | TxnMessage::Waits { .. } | TxnMessage::Deadlock { .. } => {}
    }
}

/// Returns whether this node leads the shard, knows its past, and may serve it.
fn serves(core: &Core, shard: ShardId) -> bool {
    let replica = core.replicas.get(&shard);
    replica.is_some_and(Replica::knows_its_past) && core.check_states(shard).is_ok()
}

/// As anchor: a participant asks for the outcome of a transaction.
fn on_resolve(
    core: &mut Core,
    anchor: ShardId,
    participant: ShardId,
    txn: TxnId,
    request: RequestId,
) {
    if !serves(core, anchor) || participant == anchor {
        return;
    }
    let locking = &mut core.replicas.get_mut(&anchor).expect("it is served").locking;
    if let Some(decided) = locking.transactions.decided.get(&txn) {
        let outcome = TxnOutcome::Committed { commit_ts: decided.commit_ts };
        let message = TxnMessage::Finish { anchor, participant, txn, outcome };
        return tell_shard(core, participant, message, true);
    }
    // The coordinator is alive and will decide.
    if let Some(active) = locking.active.get_mut(&txn) {
        if !active.asked_by.contains(&(participant, request)) {
            active.asked_by.push((participant, request));
        }
        return;
    }
    planted!(FenceSkipped, return planted::deny_decision(core, anchor, participant, txn));
    if locking.resolving.len() >= RESOLVING_MAX || !locking.resolving.insert((txn, participant)) {
        return;
    }
    let command = Command::Decide { request, txn, decision: Decision::Abort };
    mark!(AbortPresumed);
    let hold = Hold::Resolve { txn, participant };
    if core.propose_holding(anchor, None, &command, hold).is_err()
        && let Some(replica) = core.replicas.get_mut(&anchor)
    {
        replica.locking.resolving.remove(&(txn, participant));
    }
}

/// Rolls an active transaction back, and answers the participants whose rollbacks came first. They would otherwise keep
/// their locks until they ask again, with everybody queued behind them.
pub(super) fn roll_back(core: &mut Core, shard: ShardId, txn: TxnId) {
    let replica = core.replicas.get_mut(&shard);
    let active = replica.and_then(|replica| replica.locking.active.get_mut(&txn));
    let asked_by = active.map(|active| mem::take(&mut active.asked_by)).unwrap_or_default();
    core.drop_transaction(shard, txn, AbortReason::GivenUp);
    for (participant, request) in asked_by {
        on_resolve(core, shard, participant, txn, request);
    }
}

/// As participant: the anchor tells its decision.
pub(super) fn on_finish(
    core: &mut Core,
    from: Option<NodeId>,
    (anchor, participant): (ShardId, ShardId),
    txn: TxnId,
    outcome: TxnOutcome,
) {
    if !serves(core, participant) || participant == anchor {
        return;
    }
    let now = core.now;
    let locking = &mut core.replicas.get_mut(&participant).expect("it is served").locking;
    let doubt = locking.doubts.entry(txn);
    let doubt = doubt.or_insert(InDoubt { since: now, quiet_since: now, is_finishing: false });
    // The anchor repeats its decision until it hears that the entry is applied.
    if doubt.is_finishing {
        return;
    }
    (doubt.is_finishing, doubt.quiet_since) = (true, now);
    mark!(FinishProposed);
    let command = Command::Finish { txn, outcome };
    let hold = Hold::Finish { txn, anchor, from };
    let result = core.propose_holding(participant, None, &command, hold);
    let locking = &mut core.replicas.get_mut(&participant).expect("it is served").locking;
    match (result, outcome) {
        (Ok(()), TxnOutcome::Committed { commit_ts }) => {
            locking.finished_ts = locking.finished_ts.max(commit_ts);
            core.raise_watermark(participant, commit_ts);
        }
        (Ok(()), TxnOutcome::Aborted) => {}
        // The entry was refused, so the next repetition must try again.
        (Err(_), _) => {
            locking.doubts.remove(&txn);
        }
    }
}

/// As anchor: a participant has applied the decision.
fn on_finished(core: &mut Core, anchor: ShardId, participant: ShardId, txn: TxnId) {
    if let Some(replica) = core.replicas.get_mut(&anchor)
        && let Some(delivery) = replica.locking.deliveries.get_mut(&txn)
    {
        delivery.left.remove(&participant);
    }
}

/// An entry that was proposed for a transaction is applied: tells the shards that wait for it.
pub(crate) fn on_ended(core: &mut Core, shard: ShardId, hold: &Hold, outcome: &Outcome) {
    match (hold, outcome) {
        (Hold::Resolve { txn, participant }, Outcome::Decided { outcome, .. }) => {
            let (anchor, participant, txn, outcome) = (shard, *participant, *txn, *outcome);
            let message = TxnMessage::Finish { anchor, participant, txn, outcome };
            tell_shard(core, participant, message, true);
        }
        // The request was given up or its session forgotten, so no decision to commit can
        // count.
        (Hold::Resolve { txn, participant }, Outcome::Superseded | Outcome::SessionExpired) => {
            let (anchor, participant, txn) = (shard, *participant, *txn);
            let outcome = TxnOutcome::Aborted;
            let message = TxnMessage::Finish { anchor, participant, txn, outcome };
            tell_shard(core, participant, message, true);
        }
        (Hold::Finish { txn, anchor, from }, _) => {
            let (anchor, participant, txn) = (*anchor, shard, *txn);
            let message = TxnMessage::Finished { anchor, participant, txn };
            match from {
                Some(from) => core.outbox.send(*from, PeerMessage::Txn(message)),
                None => on_message(core, None, message),
            }
        }
        (Hold::Txn(txn), Outcome::Decided { participants, .. }) if !participants.is_empty() => {
            tell_decision(core, shard, *txn);
        }
        _ => {}
    }
}

/// As participant: asks the anchor for the outcome of a prepared transaction.
pub(crate) fn resolve(core: &mut Core, shard: ShardId, txn: TxnId) {
    let Some(replica) = core.replicas.get(&shard) else { return };
    if let Some(prepared) = replica.locking.transactions.prepared.get(&txn) {
        let (anchor, participant, request) = (prepared.anchor, shard, prepared.request);
        let question = TxnMessage::Resolve { anchor, participant, txn, request };
        tell_shard(core, anchor, question, true);
    }
}

/// As participant: asks for the outcomes of all prepared transactions that were silent for
/// long.
pub(super) fn resolve_overdue(core: &mut Core, shard: ShardId) {
    let now = core.now;
    let replica = core.replicas.get_mut(&shard).expect("the shard was just listed");
    let mut overdue = Vec::new();
    for txn in replica.locking.transactions.prepared.keys() {
        let unheard = InDoubt { since: now, quiet_since: now, is_finishing: false };
        let doubt = replica.locking.doubts.entry(*txn).or_insert(unheard);
        // The coordinator may have crashed, and a prepared participant must not decide alone.
        let mut is_overdue: bool = now >= doubt.quiet_since + DOUBT_MAX;
        planted!(NeverAsks, is_overdue = false);
        if !doubt.is_finishing && is_overdue {
            doubt.quiet_since = doubt.quiet_since.max(now) - (DOUBT_MAX - REPEAT);
            overdue.push(*txn);
            mark!(AnchorAsked);
        }
    }
    planted!(AbortsAlone, return planted::abort_alone(core, shard, overdue));
    for txn in overdue {
        resolve(core, shard, txn);
    }
}

/// As anchor: repeats decisions to the participants that have not applied them, and forgets
/// those that all have applied.
pub(super) fn tell_decisions(core: &mut Core, shard: ShardId) {
    if !serves(core, shard) {
        return;
    }
    let replica = &core.replicas[&shard];
    let txns: Vec<_> = replica.locking.transactions.decided.keys().copied().collect();
    if txns.iter().any(|txn| !replica.locking.deliveries.contains_key(txn)) {
        mark!(DecisionFound);
    }
    let mut known: Vec<_> =
        txns.into_iter().filter(|txn| tell_decision(core, shard, *txn)).collect();
    known.truncate(FORGET_MAX);
    if !known.is_empty() {
        forget(core, shard, known);
    }
}

/// As anchor: tells a decision to the participants that have not applied it, if that is due.
/// Returns whether all have applied it and no entry forgets it yet.
fn tell_decision(core: &mut Core, shard: ShardId, txn: TxnId) -> bool {
    let now = core.now;
    let replica = core.replicas.get_mut(&shard).expect("its leader is here");
    let Some(decided) = replica.locking.transactions.decided.get(&txn) else { return false };
    let outcome = TxnOutcome::Committed { commit_ts: decided.commit_ts };
    let delivery = replica.locking.deliveries.entry(txn).or_insert_with(|| DecisionDelivery {
        left: decided.participants.iter().copied().collect(),
        told_at: None,
        is_forgetting: false,
    });
    // The decision is kept until every participant has applied it, because any other may still ask for it.
    let mut is_applied: bool = delivery.left.is_empty();
    planted!(DecisionForgottenEarly, is_applied |= delivery.told_at.is_some());
    if is_applied || delivery.told_at.is_some_and(|at| now < at + REPEAT) {
        return is_applied && !delivery.is_forgetting;
    }
    mark!(DecisionTold);
    let is_repeat = delivery.told_at.replace(now).is_some();
    if is_repeat {
        mark!(DecisionRepeated);
    }
    for participant in delivery.left.clone() {
        let message = TxnMessage::Finish { anchor: shard, participant, txn, outcome };
        tell_shard(core, participant, message, is_repeat);
    }
    false
}

fn forget(core: &mut Core, shard: ShardId, txns: Vec<TxnId>) {
    mark!(DecisionForgotten);
    let command = Command::Forget { txns: txns.clone() };
    let is_proposed = core.propose_holding(shard, None, &command, Hold::Nothing).is_ok();
    let Some(replica) = core.replicas.get_mut(&shard).filter(|_| is_proposed) else { return };
    for txn in txns {
        if let Some(delivery) = replica.locking.deliveries.get_mut(&txn) {
            delivery.is_forgetting = true;
        }
    }
}

/// Sends a message to the leader of a shard as far as it is known. If it is not, or `to_all` is
/// set, sends the message to all voters.
pub(super) fn tell_shard(core: &mut Core, shard: ShardId, message: TxnMessage, to_all: bool) {
    let replica = core.replicas.get(&shard);
    if replica.is_some_and(Replica::is_leader) {
        return on_message(core, None, message);
    }
    let known = replica.and_then(|replica| replica.group.leader());
    let known = known.or_else(|| core.hinted_leader(shard));
    if let Some(leader) = known.filter(|leader| core.links.contains_key(leader)) {
        core.outbox.send(leader, PeerMessage::Txn(message.clone()));
        if !to_all {
            return;
        }
    }
    let entry = core.map.as_ref().and_then(|map| map.entry(shard));
    let voters = entry.map(|entry| entry.voters.clone()).unwrap_or_default();
    for voter in voters {
        if Some(voter) != known && core.links.contains_key(&voter) {
            core.outbox.send(voter, PeerMessage::Txn(message.clone()));
        }
    }
}
