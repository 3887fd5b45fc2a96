//! Reads at the leader of a shard: of the newest versions, and at a timestamp.
//!
//! # Common conditions
//!
//! Every read waits for a confirmation of the leadership that began after the read came, and until
//! the store has applied the entries that the read must see. If a prepared transaction writes
//! anything that is read, the read waits for its decision and then begins again.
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
//! ([`TimestampRequests::used`](crate::node::timestamps::asking::TimestampRequests::used)). So the
//! read waits only for transactions that prepared earlier with a lower promise.
//!
//! These reads take no locks, and no write ever waits for them.
//!
//! # Reads of values that expire
//!
//! No node judges expiry by its own clock. A read of the newest versions that meets an expiry gets a
//! new timestamp, and begins again as a read at that one. The timestamp was issued while the client
//! waited, so the read is linearizable.

use core::ops::Bound;

use crate::id::{LogIndex, RequestHandle, Round, ShardId, Timestamp};
use crate::machine::{Answer, Query};
use crate::node::replica::Replica;
use crate::node::waiting::{LeaderQuery, Timing, WaitingRead};
use crate::node::{Node, Output};
use crate::observe::Stage;
use crate::op::Page;
use crate::storage::{Read, StorageRequest};
use crate::wire::{ClientReply, Refusal, TxnReply};

/// Limit on the reads that wait on one shard.
const READS_WAITING_MAX: usize = 65_536;

/// A read that the store is working on.
#[derive(Debug)]
pub(in crate::node) struct ServedRead {
    pub(in crate::node) shard: ShardId,
    pub(in crate::node) query: LeaderQuery,
    /// True if the read was served because of a lease.
    pub(in crate::node) is_by_lease: bool,
}

impl ServedRead {
    /// The reply to the client: the answer of the store, with the grant of the transaction if it
    /// has locked the keys.
    pub(in crate::node) fn reply(self, answer: Answer, until: Option<u64>) -> ClientReply {
        let LeaderQuery { locked, rest, .. } = self.query;
        let reply = match (locked, answer) {
            (Some(grant), Answer::Found(found)) => TxnReply::Locked { grant, found },
            (Some(grant), Answer::Tried(trial)) => TxnReply::Tried { grant, trial },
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

impl Node {
    /// Begins a read at the timestamp that a client has named.
    pub(in crate::node) fn start_read_at(
        &mut self,
        shard: ShardId,
        handle: RequestHandle,
        subject: Query,
        at: Timestamp,
    ) -> Result<(), Refusal> {
        if at == Timestamp::MAX {
            return Err(Refusal::FutureTimestamp { at, newest: self.stamps.used() });
        }
        self.start_read(shard, LeaderQuery { at, ..LeaderQuery::newest(handle, subject, None) })
    }

    /// Begins a read as leader of the shard.
    pub(in crate::node) fn start_read(
        &mut self,
        shard: ShardId,
        query: LeaderQuery,
    ) -> Result<(), Refusal> {
        self.check_states(shard)?;
        let refusal = self.refusal(shard);
        let is_seen = query.at <= self.stamps.used() || planted!(ReadAheadOfStamps);
        let Some(replica) = self.replicas.get_mut(&shard) else { return Err(refusal) };
        let committed = replica.group.read_index().ok_or(refusal)?;
        let waiting = replica.reads.len() + replica.fenced.len() + replica.locking.blocked.len();
        if waiting >= READS_WAITING_MAX {
            return Err(Refusal::Overloaded);
        }
        if query.timing == Timing::Wanted {
            planted!(ExpiryByReadersClock, return self.read_by_own_clock(shard, query));
            return self.check_issued(shard, query);
        } else if query.is_of_the_past() {
            if !is_seen {
                return self.check_issued(shard, query);
            }
            let proposed = replica.group.last().index;
            let passes = planted!(ReadPassesProposed);
            self.await_round(shard, query, if passes { committed } else { proposed });
        } else if replica.is_being_written(&query) {
            self.recorder.enter(self.now, query.handle, Stage::Timestamp);
            replica.fenced.push_back((replica.registered_count, query));
            self.release_fenced(shard);
        } else {
            self.await_round(shard, query, committed);
        }
        Ok(())
    }

    /// Lets a read wait for the next confirmation, and until an entry is applied.
    fn await_round(&mut self, shard: ShardId, query: LeaderQuery, index: LogIndex) {
        let round = if planted!(RoundBegunBefore) { self.rounds.begun } else { self.next_round() };
        let index = if planted!(ReadBeforeApplied) { LogIndex(0) } else { index };
        if let Some(replica) = self.replicas.get_mut(&shard) {
            // A read behind a write that is not durable here waits for this node's disk, too.
            let is_unsynced = index > replica.group.persisted_index();
            let stage = if is_unsynced { Stage::Sync } else { Stage::Majority };
            self.recorder.enter(self.now, query.handle, stage);
            replica.reads.push_back(WaitingRead { query, round, index });
            self.reading.insert(shard);
            self.touched.insert(shard);
        }
    }

    /// Serves the reads that waited for writes of their keys, once those are proposed.
    fn release_fenced(&mut self, shard: ShardId) {
        while let Some(replica) = self.replicas.get_mut(&shard) {
            let proposed_count = replica.proposed_count();
            let index = replica.group.last().index;
            if replica.fenced.front().is_none_or(|(fence, _)| *fence > proposed_count) {
                return;
            }
            if let Some((_, query)) = replica.fenced.pop_front() {
                self.await_round(shard, query, index);
            }
        }
    }

    /// Serves the reads of `shard` that are ready.
    pub(in crate::node) fn serve_reads(&mut self, shard: ShardId) {
        self.release_fenced(shard);
        if !self.reading.contains(&shard) {
            return;
        }
        let confirmed = self.confirmed_round(shard);
        let has_lease = self.has_lease(shard);
        let released = if has_lease { Round(u64::MAX) } else { confirmed };
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        for WaitingRead { query, round, index } in replica.take_ready_reads(released) {
            if query.locked.is_none()
                && let obstacle @ Some(_) = replica.locking.doubt_about(&query)
            {
                self.recorder.block(self.now, query.handle, obstacle);
                replica.locking.blocked.push(query);
                continue;
            }
            self.recorder.enter(self.now, query.handle, Stage::Read);
            let is_by_lease = round > confirmed;
            self.served
                .insert(query.handle, ServedRead { shard, query: query.clone(), is_by_lease });
            let LeaderQuery { handle, subject: query, at: timestamp, .. } = query;
            let read = Read { handle, shard, at_least: index, timestamp, query };
            self.outbox.push(Output::Store(StorageRequest::Read(read)));
        }
        if replica.reads.is_empty() && replica.questions.is_empty() {
            self.reading.remove(&shard);
        }
    }

    /// A transaction has ended, so the reads that waited for its decision begin again.
    pub(in crate::node) fn start_unblocked(&mut self, shard: ShardId) {
        let replica = self.replicas.get_mut(&shard);
        let unblocked = replica.map(|it| it.locking.take_unblocked()).unwrap_or_default();
        for query in unblocked {
            self.restart_read(shard, query);
        }
    }

    /// Begins an earlier read again.
    pub(in crate::node) fn restart_read(&mut self, shard: ShardId, query: LeaderQuery) {
        let handle = query.handle;
        if let Err(refusal) = self.start_read(shard, query) {
            self.reply(handle, ClientReply::Refused(refusal));
        }
    }
}

impl Replica {
    /// Returns whether a write of the requested key is registered or proposed, and not applied.
    fn is_being_written(&self, query: &LeaderQuery) -> bool {
        let (key, Bound::Included(_)) = query.subject.bounds() else { return false };
        query.locked.is_none()
            && self.locking.table.is_being_written(key)
            && !planted!(ReadPassesInFlight)
    }

    /// The number of times that registered work was proposed, given up, or registered again. In the
    /// last case its timestamp will be above those of all writes that were acknowledged so far.
    fn proposed_count(&self) -> u64 {
        self.registered_count - self.unstamped.len() as u64
    }
}
