//! The work that waits for timestamps, and the requests for them; [`asking`](crate::node::timestamps::asking) has the
//! rules.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{NodeId, RequestHandle, ShardId, Term, Timestamp};
use kv_types::time::Instant;
use kv_types::wire::{Receipt, Refusal};

use super::batches::BatchQuery;
use super::replica::Replicas;
use super::waiting::{LeaderQuery, Question};

/// Limit on the requests under way.
pub(crate) const OUT_MAX: usize = 4;
/// The least time to wait for an answer: several times as long as a healthy oracle in one place
/// takes, and a fraction of an election.
const PATIENCE_MIN: Duration = Duration::from_millis(50);
/// The longest time to wait for an answer.
const PATIENCE_MAX: Duration = Duration::from_secs(2);
/// Limit on the readers that wait.
const READERS_MAX: usize = 65_536;
/// The time to wait for an answer, as a multiple of the time that the last one took.
const PATIENCE_FACTOR: u32 = 4;

/// Work that needs a timestamp and writes nothing.
#[derive(Debug)]
pub(crate) enum Reader {
    /// A client that is going to read at the timestamp.
    Client(RequestHandle),
    /// A read at a timestamp, which must be below the new one, or a read that wants the new one.
    Check { shard: ShardId, query: LeaderQuery },
    /// The same for a batch.
    Batch(BatchQuery),
    /// A question of a replica for a safe time.
    SafeTime { shard: ShardId, question: Question },
}

impl Reader {
    /// The client request that waits; none if a node does.
    fn handle(&self) -> Option<RequestHandle> {
        match self {
            Self::Client(handle) => Some(*handle),
            Self::Check { query, .. } => Some(query.handle),
            Self::Batch(query) => Some(query.handle),
            Self::SafeTime { .. } => None,
        }
    }

    /// Returns whether this is a question about the shard `about` that is as new as `other`.
    pub(super) fn is_as_new_as(&self, about: ShardId, other: &Question) -> bool {
        match self {
            Self::Client(_) | Self::Check { .. } | Self::Batch(_) => false,
            Self::SafeTime { shard, question } => {
                *shard == about && question.is_at_least_as_new_as(other)
            }
        }
    }

    /// Returns whether this is an earlier question of `node` about the same shard.
    pub(super) fn is_question_of(&self, node: NodeId, about: ShardId) -> bool {
        match self {
            Self::Client(_) | Self::Check { .. } | Self::Batch(_) => false,
            Self::SafeTime { shard, question } => (question.node, *shard) == (node, about),
        }
    }
}

/// A request for timestamps that is under way.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) number: u64,
    /// The shards that get timestamps, each with its term and the number of timestamps.
    pub(crate) shards: Vec<(ShardId, Term, u32)>,
    /// The readers, which share the first timestamp.
    pub(crate) readers: Vec<Reader>,
    pub(crate) count: u32,
    pub(crate) since: Instant,
    /// True if the request went to all nodes.
    pub(crate) is_repeated: bool,
    /// The time at which the request is sent again.
    pub(crate) repeat_at: Instant,
    /// The time at which the request is abandoned.
    pub(crate) until: Instant,
}

/// The timestamp requests of this node: those under way, and the work that still needs one.
///
/// - A request covers the oldest work of each shard in `asked` that no earlier request covers.
#[derive(Debug, Default)]
pub(crate) struct TimestampRequests {
    pub(crate) last_number: u64,
    /// The requests under way, the oldest first.
    pub(crate) asked: VecDeque<Asked>,
    /// Shards with work that no request covers.
    pub(crate) waiting: BTreeSet<ShardId>,
    /// Readers that no request covers.
    pub(crate) readers: Vec<Reader>,
    /// The number of times in a row that requests were abandoned because no answer came.
    pub(crate) failure_count: u32,
    /// The time that the last answer with timestamps took.
    pub(crate) took: Duration,
    /// The last known meta leader.
    leader: Option<NodeId>,
    /// The number of requests that the oracle had received, according to its last answer.
    pub(crate) receipt: Option<Receipt>,
    /// True if the last answer came through another node, because this one cannot reach the leader
    /// or hear it.
    pub(crate) is_roundabout: bool,
    /// The last timestamp that this node was given.
    pub(crate) used: Timestamp,
}

impl TimestampRequests {
    /// The time at which the oldest request is sent again or abandoned.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.asked.front().map(|asked| asked.until.min(asked.repeat_at))
    }

    /// Notes the current meta leader. Requests to its predecessor are probably lost, and that node's response time says
    /// nothing about this one, so they are retried soon.
    pub(crate) fn follow(&mut self, now: Instant, leader: NodeId) {
        if self.leader.replace(leader).is_some_and(|earlier| earlier != leader) {
            self.took = Duration::ZERO;
            for asked in &mut self.asked {
                asked.repeat_at = asked.repeat_at.min(now + PATIENCE_MIN);
            }
        }
    }

    /// The place of a request among those that are under way.
    pub(crate) fn place_of(&self, number: u64) -> Option<usize> {
        self.asked.iter().position(|asked| asked.number == number || planted!(AbandonedAnswerUsed))
    }

    /// The time after which an answer is late.
    pub(crate) fn usual_patience(&self) -> Duration {
        PATIENCE_MIN.max(self.took * PATIENCE_FACTOR).min(PATIENCE_MAX)
    }

    /// The time for which the next request is kept after that.
    pub(crate) fn patience(&self) -> Duration {
        (self.usual_patience() * (1 << self.failure_count.min(8))).min(PATIENCE_MAX)
    }

    /// The number of pieces of a shard's work that the requests under way cover.
    pub(crate) fn asked_for(&self, shard: ShardId, term: Term) -> usize {
        let of = |asked: &Asked| {
            let mut shards = asked.shards.iter();
            let found = shards.find(|(it, of, _)| (*it, *of) == (shard, term));
            found.map_or(0, |(_, _, count)| *count as usize)
        };
        self.asked.iter().map(of).sum()
    }

    /// Panics if a promise of the type is broken.
    pub(crate) fn check_invariants(&self, replicas: &Replicas) {
        assert!(self.asked.len() <= OUT_MAX, "few requests are out at a time");
        let readers = self.asked.iter().flat_map(|asked| &asked.readers).chain(&self.readers);
        assert!(readers.count() <= READERS_MAX, "the readers that wait are bounded");
        // Requests of a leadership that has ended stay until they are answered or abandoned.
        for (shard, replica) in replicas.iter().filter(|(_, replica)| replica.is_leader()) {
            let asked = self.asked_for(*shard, replica.group.term());
            let work = replica.unstamped.len();
            assert!(asked <= work, "timestamps are asked for work that waits");
            assert_eq!(work > asked, self.waiting.contains(shard), "other work is asked for next");
        }
    }

    /// Forgets a shard in which nothing waits.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.waiting.remove(&shard);
    }

    /// The highest timestamp that this node was given. All later ones are higher.
    pub(crate) fn used(&self) -> Timestamp {
        self.used
    }

    /// Forgets all work, and returns the clients among the readers. Answers to earlier requests
    /// will not count.
    pub(crate) fn clear(&mut self) -> Vec<RequestHandle> {
        let asked = self.asked.iter_mut().flat_map(|asked| mem::take(&mut asked.readers));
        let readers: Vec<_> = asked.chain(mem::take(&mut self.readers)).collect();
        *self = Self { last_number: self.last_number, used: self.used, ..Self::default() };
        readers.into_iter().filter_map(|reader| reader.handle()).collect()
    }

    pub(super) fn add_reader(&mut self, reader: Reader) -> Result<(), Refusal> {
        let asked: usize = self.asked.iter().map(|asked| asked.readers.len()).sum();
        if self.readers.len() + asked >= READERS_MAX {
            return Err(Refusal::Overloaded);
        }
        self.readers.push(reader);
        Ok(())
    }
}
