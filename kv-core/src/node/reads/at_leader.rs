//! Reads at the leader of a shard: of the newest versions, and at a timestamp.
//!
//! # Common conditions
//!
//! Every read waits for a confirmation of the leadership that began after the read came, and until
//! the store has applied the entries that the read must see. If a prepared transaction writes
//! anything that is read, the read waits for its decision and then begins again. Only a transaction
//! can [defer](kv_types::wire::TxnStep::defers_confirmation) the confirmation, and does so for every fetch.
//!
//! # Reads of the newest versions
//!
//! Such a read must see everything that was committed when it came. If a write of the key is on its
//! way, the read also waits for that, although no client knows of the write yet. The write may have
//! a lower timestamp than a write elsewhere that was acknowledged before the read came. A snapshot
//! between the two timestamps has only the first write. If this read saw only the second one, no
//! single order of the writes would explain both.
//!
//! # Reads at a timestamp
//!
//! The result of a read at a timestamp must never change. So the read waits until no more entries
//! with a timestamp at or below its own can be proposed, and then for those that were:
//!
//! 1. It waits until this node has a timestamp above that of the read. Timestamps come in order, so
//!    all earlier requests have been answered by then, or their answers will never be used. This
//!    also proves that the timestamp of the read was issued, and not made up by a client.
//! 2. Then it waits for a confirmation. No other leader has proposed such an entry either, because
//!    the next leader requests its timestamps later. It also waits for all entries that were
//!    proposed by then.
//!
//! A transaction that prepares later is decided at a later timestamp, because the anchor requests
//! the timestamp only after all participants have prepared. Each preparation promises that the
//! decision will be above all timestamps that this node has seen
//! ([`TimestampRequests::used`](crate::node::shared::stamps::TimestampRequests::used)). So the
//! read waits only for transactions that prepared earlier with a lower promise.
//!
//! These reads take no locks, and no write ever waits for them.
//!
//! # Reads of values that expire
//!
//! No node judges expiry by its own clock. A read of the newest versions that meets an expiry gets a
//! new timestamp, and begins again as a read at that one. The timestamp was issued while the client
//! waited, so the read is linearizable.
//!
//! Locks do not stop expiry or its garbage collection. A transaction that has read an expiring value
//! cannot commit after that expiry, so it is aborted instead of getting an answer from a later time,
//! which could contradict its earlier reads.

use kv_types::id::{RequestHandle, Round, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::op::Page;
use kv_types::read::Answer;
use kv_types::rng::Rng;
use kv_types::storage::{Read, StorageRequest};
use kv_types::txn::AbortReason;
use kv_types::values::{Op, SetOp};
use kv_types::wire::{ClientReply, TxnReply};

use super::batched::BatchedReads;
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::replies::aborted;
use crate::node::shared::waiting::{Confirmation, LeaderQuery, WaitingRead};
use crate::observe::Stage;
use crate::tables::SerialMap;

/// The reads at leaders that the store is working on.
#[derive(Debug, Default)]
pub(crate) struct LeaderReads {
    pub(crate) served: SerialMap<RequestHandle, ServedRead>,
    pub(crate) batched: BatchedReads,
}

/// A read that the store is working on.
#[derive(Debug)]
pub(crate) struct ServedRead {
    pub(crate) shard: ShardId,
    pub(crate) query: LeaderQuery,
    /// True if the read was served because of a lease.
    pub(crate) is_by_lease: bool,
}

impl ServedRead {
    /// The reply to the client: the answer of the store, with the grant of the transaction if it
    /// has locked the keys.
    pub(crate) fn reply(
        self,
        core: &mut Core,
        mut answer: Answer,
        until: Option<u64>,
    ) -> ClientReply {
        let LeaderQuery { locked, rest, subject, mut expiry, confirmation, .. } = self.query;
        if confirmation == Confirmation::Only {
            return ClientReply::Txn(TxnReply::Alive);
        }
        planted!(ExpiryShownMidway, expiry = None);
        planted!(LeaderIgnoresReadExpiry, expiry = None);
        if let Some((txn, _)) =
            expiry.filter(|(_, at)| *at <= core.newest_time(self.shard).millis())
        {
            core.drop_transaction(self.shard, txn, AbortReason::GivenUp);
            return aborted(AbortReason::GivenUp);
        }
        // A random pick has run with a seed in its timestamp, but the client's session needs the real one.
        if let (Query::Run(run), Answer::Tried(trial)) = (subject, &mut answer) {
            trial.done.moment = run.moment;
        }
        let reply = match (locked, answer) {
            (Some(grant), Answer::Found(found)) => TxnReply::Locked { grant, found },
            (Some(grant), Answer::Tried(trial)) => TxnReply::Tried { grant, trial },
            (Some(grant), Answer::Fetched(fetched)) => {
                let level =
                    core.replicas.get(&self.shard).map_or(core.level, |replica| replica.level);
                TxnReply::FetchedAt { grant, fetched, level }
            }
            (Some(grant), Answer::Page(page)) => {
                TxnReply::Scanned { grant, page: Page { next: page.next.or(rest), ..page } }
            }
            (_, answer) => return answer.into(),
        };
        match until {
            Some(until) => ClientReply::TxnUntil(reply, until),
            None => ClientReply::Txn(reply),
        }
    }
}

impl LeaderReads {
    /// Serves the reads of `shard` that are ready.
    pub(crate) fn serve(&mut self, core: &mut Core, shard: ShardId) {
        core.release_fenced(shard);
        if !core.reading.contains(&shard) {
            return;
        }
        let confirmed = core.confirmed_round(shard);
        let has_lease = core.has_lease(shard);
        let released = if has_lease { Round(u64::MAX) } else { confirmed };
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        for WaitingRead { query, round, index } in replica.take_ready_reads(released) {
            if query.locked.is_none()
                && let obstacle @ Some(_) = replica.locking.doubt_about(&query)
            {
                core.recorder.block(core.now, query.handle, obstacle);
                replica.locking.blocked.push(query);
                continue;
            }
            core.recorder.enter(core.now, query.handle, Stage::Read);
            let is_by_lease = round > confirmed;
            self.served
                .insert(query.handle, ServedRead { shard, query: query.clone(), is_by_lease });
            let LeaderQuery { handle, subject: mut query, at: timestamp, .. } = query;
            seed_random_pick(&mut query, &mut core.rng);
            let read = Read { handle, shard, at_least: index, timestamp, query };
            core.outbox.push(Output::Store(StorageRequest::Read(read)));
        }
        if replica.reads.is_empty() && replica.questions.is_empty() {
            core.reading.remove(&shard);
        }
    }
}

/// A transaction has ended, so the reads that waited for its decision begin again.
pub(crate) fn start_unblocked(core: &mut Core, shard: ShardId) {
    let replica = core.replicas.get_mut(&shard);
    let unblocked = replica.map(|it| it.locking.take_unblocked()).unwrap_or_default();
    for query in unblocked {
        core.restart_read(shard, query);
    }
}

/// Gives a random pick a seed of its own.
///
/// The seed is the operation's timestamp, which all reads of a snapshot share. Expiry depends only on its
/// millisecond, and the version to read is chosen separately, so the counter bits are free to vary.
fn seed_random_pick(query: &mut Query, rng: &mut Rng) {
    if let Query::Run(run) = query
        && matches!(run.ops[..], [Op::Set(SetOp::Random(_))])
        && let Some(moment) = &mut run.moment
    {
        let counter: u64 = rng.below(1 << Timestamp::COUNTER_BITS);
        moment.at = Timestamp::at_millis(moment.at.millis()).after(counter);
    }
}
