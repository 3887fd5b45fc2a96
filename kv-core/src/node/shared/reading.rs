//! The beginning of a read at a leader, and the waits for a timestamp of all that writes nothing.
//! [`at_leader`](crate::node::reads::at_leader) has the reasons for these waits, and ends them.

use core::ops::Bound;

use kv_types::id::{LogIndex, RequestHandle, Round, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::wire::{ClientReply, Refusal};

use super::Core;
use super::replica::Replica;
use super::stamps::Reader;
use super::waiting::{Confirmation, LeaderQuery, Question, Timing, WaitingRead};
use crate::observe::Stage;

/// Limit on the reads that wait on one shard.
const READS_WAITING_MAX: usize = 65_536;

impl Core {
    /// Begins a read at the timestamp that a client has named.
    pub(crate) fn start_read_at(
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

    /// The same for a timestamp that the oracle has issued. Writes that ask for theirs from now on get later ones, so
    /// this node need not ask the oracle unless a write of the shard waits for its timestamp already.
    pub(crate) fn start_issued_read(
        &mut self,
        shard: ShardId,
        handle: RequestHandle,
        subject: Query,
        at: Timestamp,
    ) -> Result<(), Refusal> {
        if at == Timestamp::MAX || !self.has_no_unstamped_write(shard) {
            return self.start_read_at(shard, handle, subject, at);
        }
        self.admit_read(
            shard,
            LeaderQuery { at, ..LeaderQuery::newest(handle, subject, None) },
            true,
        )
    }

    /// Returns whether no write of a shard waits for its timestamp.
    pub(super) fn has_no_unstamped_write(&self, shard: ShardId) -> bool {
        planted!(IssuedReadPassesUnstamped, return true);
        self.replicas.get(&shard).is_some_and(|replica| replica.unstamped.is_empty())
    }

    /// Begins a read as leader of the shard.
    pub(crate) fn start_read(&mut self, shard: ShardId, query: LeaderQuery) -> Result<(), Refusal> {
        let is_seen = query.at <= self.stamps.used() || planted!(ReadAheadOfStamps);
        self.admit_read(shard, query, is_seen)
    }

    /// `is_seen` is true if all writes of the shard up to the timestamp of the read are in its log.
    fn admit_read(
        &mut self,
        shard: ShardId,
        query: LeaderQuery,
        is_seen: bool,
    ) -> Result<(), Refusal> {
        self.check_states(shard)?;
        let refusal = self.refusal(shard);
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
        } else if query.confirmation == Confirmation::Deferred {
            // Its locks were granted after all writes of its keys had been applied.
            let applied = replica.store_applied;
            self.await_round(shard, query, applied);
        } else {
            self.await_round(shard, query, committed);
        }
        Ok(())
    }

    /// Begins an earlier read again.
    pub(crate) fn restart_read(&mut self, shard: ShardId, query: LeaderQuery) {
        let handle = query.handle;
        if let Err(refusal) = self.start_read(shard, query) {
            self.reply(handle, ClientReply::Refused(refusal));
        }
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
            if query.confirmation == Confirmation::Deferred {
                // The queue is in the order of rounds.
                replica.reads.push_front(WaitingRead { query, round: Round(0), index });
            } else {
                replica.reads.push_back(WaitingRead { query, round, index });
            }
            self.reading.insert(shard);
            self.touched.insert(shard);
        }
    }

    /// Serves the reads that waited for writes of their keys, once those are proposed.
    pub(crate) fn release_fenced(&mut self, shard: ShardId) {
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

    /// Gets a timestamp for a client that is going to read at it.
    pub(crate) fn want_timestamp(&mut self, handle: RequestHandle) -> Result<(), Refusal> {
        self.recorder.enter(self.now, handle, Stage::Timestamp);
        self.stamps.add_reader(Reader::Client(handle))
    }

    /// Lets a read wait until this node has a timestamp above that of the read.
    pub(super) fn check_issued(
        &mut self,
        shard: ShardId,
        query: LeaderQuery,
    ) -> Result<(), Refusal> {
        self.recorder.enter(self.now, query.handle, Stage::Timestamp);
        self.stamps.add_reader(Reader::Check { shard, query })
    }

    /// Lets a question for a safe time wait for a timestamp. The question replaces an earlier one
    /// of the same node; a repetition has no effect.
    pub(crate) fn stamp_question(
        &mut self,
        shard: ShardId,
        question: Question,
    ) -> Result<(), Refusal> {
        let out = self.stamps.asked.iter().flat_map(|asked| &asked.readers);
        if out.chain(&self.stamps.readers).any(|reader| reader.is_as_new_as(shard, &question)) {
            return Ok(());
        }
        self.stamps.readers.retain(|reader| !reader.is_question_of(question.node, shard));
        self.stamps.add_reader(Reader::SafeTime { shard, question })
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
