//! Safe times, up to which the replicas of a shard may be read.
//!
//! A *safe time* is a timestamp with an index of the log. All writes with timestamps up to the safe
//! time are in the log up to that index, and no other such write will ever come. So a replica that
//! has applied the index can read at the timestamp without asking any other node, and the result
//! never changes.
//!
//! Safe times are only found on request, so a shard without readers costs nothing. A replica asks
//! the leader ([`at_replica`](super::at_replica)), which may be on the same node.
//!
//! # The leader's answer
//!
//! 1. After the question has come, the leader requests a timestamp T from the oracle. So all writes
//!    that were acknowledged before the question are at or below T. Timestamps come in order. So
//!    once the node has T, all its work with lower timestamps is proposed.
//! 2. Then it waits for a confirmation that begins after that. This proves that no other leader was
//!    elected before T was issued. A later leader gets later timestamps, and so do the decisions
//!    about transactions that prepare under it. The leader also waits until everything that was
//!    proposed before T came is applied.
//! 3. Now T is safe unless a prepared transaction may commit at or below it. Such a transaction may
//!    already be decided and acknowledged without this leader knowing it. So the safe time ends
//!    below the least timestamp that such a transaction can take. Transactions that prepare later
//!    promise to commit above T, which this node has seen.
//!
//! The index is the last entry that the leader has applied when it answers. If the replica may not
//! know that this entry is committed, the leader tells it that, too.
//!
//! A question names the least safe time that is of use. While a prepared transaction is in the way,
//! the leader keeps the question. It drops the question when its leadership ends, or when the next
//! question of the same node comes. That node asks again until it is answered.
//!
//! **What this leaves out:** leases. A safe time costs a confirmation, but serves many reads.

use alloc::vec::Vec;
use core::mem;

use kv_types::id::{LogIndex, NodeId, Round, ShardId, Timestamp};
use kv_types::wire::{Elsewhere, PeerMessage, SafeTime, SafeTimeMessage};

use super::at_replica::ReplicaReads;
use crate::node::shared::Core;
use crate::node::shared::replica::Replica;
use crate::node::shared::waiting::{Question, WaitingQuestion};

/// Takes a question of another node, or an answer.
pub(crate) fn on_message(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    from: NodeId,
    message: SafeTimeMessage,
) {
    match message {
        SafeTimeMessage::Ask { shard, boot, number, at_least } => {
            on_question(
                core,
                replica_reads,
                shard,
                Question { node: from, boot, number, at_least },
            );
        }
        SafeTimeMessage::Answer { shard, boot, number, result } => {
            if boot == core.rounds.boot {
                replica_reads.on_safe_time(core, from, shard, number, result);
            }
        }
    }
}

/// Takes a question as leader of the shard, or names the leader. A question that cannot be kept
/// is not answered, and will be repeated.
pub(super) fn on_question(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    shard: ShardId,
    question: Question,
) {
    if !gives_safe_times(core, shard) {
        return send_elsewhere(core, replica_reads, shard, question);
    }
    let replica = core.replicas.get(&shard);
    let is_kept = replica.is_some_and(|it| {
        it.questions.iter().any(|waiting| waiting.question.is_at_least_as_new_as(&question))
    });
    if !is_kept {
        let _ = core.stamp_question(shard, question);
    }
}

/// Returns whether this node leads the shard as far as it knows, and may serve it.
fn gives_safe_times(core: &Core, shard: ShardId) -> bool {
    let leads = core.replicas.get(&shard).is_some_and(Replica::is_leader);
    leads && core.check_states(shard).is_ok()
}

/// Takes a question whose timestamp has come.
pub(crate) fn on_question_stamped(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    shard: ShardId,
    question: Question,
    issued: Timestamp,
) {
    let round = core.next_round();
    let leads = gives_safe_times(core, shard);
    let Some(replica) = core.replicas.get_mut(&shard).filter(|_| leads) else {
        return send_elsewhere(core, replica_reads, shard, question);
    };
    let passes = planted!(SafeTimeBeforeProposed);
    let index = if passes { LogIndex(0) } else { replica.group.last().index };
    if replica.questions.iter().any(|it| it.question.is_at_least_as_new_as(&question)) {
        return;
    }
    replica.questions.retain(|waiting| waiting.question.node != question.node);
    replica.questions.push(WaitingQuestion { question, issued, round, index });
    core.reading.insert(shard);
    core.touched.insert(shard);
}

/// Answers the questions about `shard` that are ready.
pub(crate) fn serve(core: &mut Core, replica_reads: &mut ReplicaReads, shard: ShardId) {
    if core.replicas.get(&shard).is_none_or(|replica| replica.questions.is_empty()) {
        return;
    }
    let confirmed = core.confirmed_round(shard);
    for (question, safe_time) in take_safe_times(core, shard, confirmed) {
        if let Some(replica) = core.replicas.get_mut(&shard) {
            replica.group.tell_commit(question.node);
            core.touched.insert(shard);
        }
        send_answer(core, replica_reads, shard, question, Ok(safe_time));
    }
}

fn take_safe_times(core: &mut Core, shard: ShardId, confirmed: Round) -> Vec<(Question, SafeTime)> {
    let Some(replica) = core.replicas.get_mut(&shard) else { return Vec::new() };
    let bound = replica.safe_bound();
    let applied = replica.store_applied;
    let mut answers = Vec::new();
    replica.questions.retain(|waiting| {
        let WaitingQuestion { question, issued, round, index } = waiting;
        let safe = bound.min(*issued);
        // A question for a timestamp that was not issued yet is answered at once, and will be
        // refused there.
        let is_of_use = safe >= question.at_least || question.at_least > *issued;
        let is_ready = *round <= confirmed && *index <= applied && is_of_use;
        if is_ready {
            answers.push((*question, SafeTime { safe, index: applied, issued: *issued }));
        }
        !is_ready
    });
    if replica.questions.is_empty() && replica.reads.is_empty() {
        core.reading.remove(&shard);
    }
    answers
}

/// Names another leader to all askers, because the leadership of `shard` has ended.
pub(crate) fn drop_questions(core: &mut Core, replica_reads: &mut ReplicaReads, shard: ShardId) {
    let replica = core.replicas.get_mut(&shard);
    let questions = replica.map(|it| mem::take(&mut it.questions)).unwrap_or_default();
    for waiting in questions {
        send_elsewhere(core, replica_reads, shard, waiting.question);
    }
}

fn send_elsewhere(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    shard: ShardId,
    question: Question,
) {
    let leader = core.replicas.get(&shard).and_then(|replica| replica.group.leader());
    send_answer(core, replica_reads, shard, question, Err(Elsewhere { leader }));
}

fn send_answer(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    shard: ShardId,
    question: Question,
    result: Result<SafeTime, Elsewhere>,
) {
    let Question { node, boot, number, .. } = question;
    if node == core.config.id {
        return replica_reads.on_safe_time(core, node, shard, number, result);
    }
    let answer = SafeTimeMessage::Answer { shard, boot, number, result };
    core.outbox.send(node, PeerMessage::SafeTime(answer));
}

impl Replica {
    /// The highest timestamp below all those at which prepared transactions may commit.
    fn safe_bound(&self) -> Timestamp {
        planted!(SafeTimePassesPrepared, return Timestamp::MAX);
        let prepared = self.locking.transactions.prepared.values();
        let least = prepared.map(|prepared| prepared.min_commit).min();
        least.map_or(Timestamp::MAX, |least| Timestamp(least.0.saturating_sub(1)))
    }
}
