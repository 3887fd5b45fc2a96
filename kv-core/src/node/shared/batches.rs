//! The beginning of a [batched read](crate::node::reads::batched), and the conditions that it waits for.

use alloc::boxed::Box;
use alloc::vec::Vec;

use kv_types::id::{LogIndex, RequestHandle, Round, ShardId, Term, Timestamp};
use kv_types::index::Select;
use kv_types::op::Key;
use kv_types::read::{BATCH_KEYS_MAX, ReadTime};
use kv_types::ring;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, Refusal};

use super::Core;
use super::stamps::Reader;
use crate::observe::Stage;

/// Limit on the batches that wait on a node.
const WAITING_MAX: usize = 1_024;

/// A batched read as its client has asked for it.
#[derive(Debug)]
pub(crate) struct BatchQuery {
    pub(crate) handle: RequestHandle,
    pub(crate) subject: Subject,
    pub(crate) time: ReadTime,
}

/// The reads of a batch.
#[derive(Debug)]
pub(crate) enum Subject {
    /// A get for each key.
    Keys(Vec<Key>),
    /// The same index read for each shard.
    Index {
        /// The shards, without those that have failed the checks on arrival.
        shards: Vec<Option<ShardId>>,
        select: Box<Select>,
        /// True if the client has its timestamp from the oracle.
        is_issued: bool,
    },
}

/// A batch that waits for a confirmation of the leaderships, and for the entries that it must see.
#[derive(Debug)]
pub(crate) struct WaitingBatch {
    pub(crate) handle: RequestHandle,
    pub(crate) subject: Subject,
    /// For each read, the place of its shard in `shards`; none if it is skipped.
    pub(crate) places: Vec<Option<usize>>,
    pub(crate) shards: Vec<ShardWait>,
    /// The timestamp to read at; [`Timestamp::MAX`] stands for the newest versions.
    pub(crate) at: Timestamp,
    /// The first round that began after the batch arrived.
    pub(crate) round: Round,
    /// The number of first shards for which it has stopped waiting.
    pub(crate) ready_count: usize,
    pub(crate) since: Instant,
    /// The time at which it was found that some shards are ready while others are late.
    pub(crate) first_ready_at: Option<Instant>,
}

/// The leadership of one shard, and the entry that it must have applied.
#[derive(Debug)]
pub(crate) struct ShardWait {
    pub(crate) shard: ShardId,
    term: Term,
    pub(crate) index: LogIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Waiting,
    Ready {
        is_by_lease: bool,
    },
    /// The leadership has ended.
    Lost,
}

impl Core {
    /// Begins a batched index read. Returns the reply if all shards are skipped.
    pub(crate) fn start_index_batch(
        &mut self,
        handle: RequestHandle,
        mut shards: Vec<ShardId>,
        select: Box<Select>,
        is_issued: bool,
    ) -> Result<Option<ClientReply>, Refusal> {
        shards.truncate(select.batch_shards_max());
        // The schema must be checked before the timestamp is requested. A transaction that has prepared without
        // checking a unique index then has a `min_commit` below that timestamp, so a uniqueness probe cannot miss it.
        let passes = |shard: &ShardId| {
            // A node with a replica does not look at the epoch.
            matches!(self.check_select(*shard, Default::default(), &select), Ok(None))
        };
        let shards: Vec<_> = shards.into_iter().map(|shard| Some(shard).filter(passes)).collect();
        if shards.iter().all(Option::is_none) {
            self.recorder.requests.get_mut(&handle).into_iter().for_each(|watch| watch.weight = 0);
            return Ok(Some(ClientReply::Pages(Vec::new())));
        }
        let time = select.at.map_or(ReadTime::Fresh, ReadTime::At);
        let subject = Subject::Index { shards, select, is_issued };
        self.start_batch(BatchQuery { handle, subject, time })?;
        Ok(None)
    }

    /// Begins a batched read.
    pub(crate) fn start_batch(&mut self, query: BatchQuery) -> Result<(), Refusal> {
        if matches!(&query.subject, Subject::Keys(keys) if keys.len() > BATCH_KEYS_MAX) {
            let reason = alloc::format!("a batched read may have at most {BATCH_KEYS_MAX} keys");
            return Err(Refusal::InvalidStep { reason });
        } else if self.batches.len() >= WAITING_MAX {
            return Err(Refusal::Overloaded);
        }
        let at: Timestamp = match query.time {
            ReadTime::Newest => Timestamp::MAX,
            ReadTime::At(at) if at <= self.stamps.used() => at,
            ReadTime::At(at) if at < Timestamp::MAX && self.needs_no_oracle(&query.subject) => at,
            ReadTime::At(_) | ReadTime::Fresh => {
                self.recorder.enter(self.now, query.handle, Stage::Timestamp);
                return self.stamps.add_reader(Reader::Batch(query));
            }
        };
        let BatchQuery { handle, subject, .. } = query;
        let mut shards: Vec<ShardWait> = Vec::new();
        let places = match &subject {
            Subject::Keys(keys) => {
                keys.iter().map(|key| self.place_of(key, at, &mut shards)).collect()
            }
            Subject::Index { shards: asked, .. } => {
                asked.iter().map(|shard| self.place_of_shard((*shard)?, at, &mut shards)).collect()
            }
        };
        let round = if planted!(BatchUnconfirmed) { self.rounds.begun } else { self.next_round() };
        self.recorder.enter(self.now, handle, Stage::Majority);
        let (ready_count, since, first_ready_at) = (0, self.now, None);
        self.batches.push(WaitingBatch {
            handle,
            subject,
            places,
            shards,
            at,
            round,
            ready_count,
            since,
            first_ready_at,
        });
        Ok(())
    }

    /// Returns whether the rule of [`Core::start_issued_read`] holds for all shards of a batch.
    fn needs_no_oracle(&self, subject: &Subject) -> bool {
        let Subject::Index { shards, is_issued: true, .. } = subject else { return false };
        shards.iter().flatten().all(|shard| self.has_no_unstamped_write(*shard))
    }

    /// Begins an earlier batch again.
    pub(crate) fn restart_batch(&mut self, query: BatchQuery) {
        let handle: RequestHandle = query.handle;
        if let Err(refusal) = self.start_batch(query) {
            self.reply(handle, ClientReply::Refused(refusal));
        }
    }

    /// The place of a key's shard among those of its batch; none if a read of its own would be refused, or would wait
    /// for a write.
    fn place_of(&self, key: &Key, at: Timestamp, shards: &mut Vec<ShardWait>) -> Option<usize> {
        let shard: ShardId = ring::shard_of(key, self.map.as_ref()?.shard_count());
        let replica = self.replicas.get(&shard)?;
        // A node with a replica does not look at the epoch.
        self.check_placement(shard, Default::default(), key).ok()?;
        if at == Timestamp::MAX && replica.locking.table.is_being_written(key) {
            return None;
        }
        self.place_of_shard(shard, at, shards)
    }

    /// The place of a shard among those of its batch, to which it is added if necessary; none if this node cannot serve
    /// reads of the shard.
    fn place_of_shard(
        &self,
        shard: ShardId,
        at: Timestamp,
        shards: &mut Vec<ShardWait>,
    ) -> Option<usize> {
        shards.iter().position(|wait| wait.shard == shard).or_else(|| {
            let replica = self.replicas.get(&shard)?;
            self.check_states(shard).ok()?;
            let committed: LogIndex = replica.group.read_index()?;
            let index = if at == Timestamp::MAX { committed } else { replica.group.last().index };
            shards.push(ShardWait { shard, term: replica.group.term(), index });
            Some(shards.len() - 1)
        })
    }

    /// The state of one shard of a batch that waits for `round`.
    pub(crate) fn readiness(&self, wait: &ShardWait, round: Round) -> Readiness {
        let replica = self.replicas.get(&wait.shard);
        let Some(replica) = replica.filter(|it| it.is_leader() && it.group.term() == wait.term)
        else {
            return Readiness::Lost;
        };
        if replica.store_applied < wait.index {
            return Readiness::Waiting;
        }
        let is_by_lease: bool = self.confirmed_round(wait.shard) < round;
        match !is_by_lease || self.has_lease(wait.shard) {
            true => Readiness::Ready { is_by_lease },
            false => Readiness::Waiting,
        }
    }

    /// The shards for whose confirmation batches wait, each with the round, the earliest first.
    pub(crate) fn unconfirmed_for_batches(&self) -> impl Iterator<Item = (ShardId, Round)> {
        let waits = self.batches.iter().flat_map(|batch| {
            batch.shards[batch.ready_count..].iter().map(|wait| (wait.shard, batch.round))
        });
        waits.filter(|(shard, round)| {
            self.replicas.get(shard).is_some_and(|it| it.is_leader())
                && self.confirmed_round(*shard) < *round
        })
    }
}
