//! Requests for timestamps, and the work that waits for them.
//!
//! Every write is *registered* at the leader of its shard, gets a commit timestamp, and is
//! proposed. One request to the oracle covers everything that the node's shards have registered
//! before; later work goes with the next request.
//!
//! # Rules
//!
//! - A timestamp serves only work that was registered before the request was sent. So it is above
//!   the timestamps of all writes that were answered before the work arrived.
//! - A few requests are under way at a time. A request is abandoned if it is not answered for some
//!   time, or if a later one is answered first. All its work is then requested again, and a late
//!   answer is dropped. So a shard's writes are proposed in the order of their timestamps.
//! - A leader uses only timestamps that it requested in its own term, after it had applied the
//!   no-op of that term. So they are above the timestamps of all entries that earlier leaders
//!   proposed.
//!
//! # Receivers of a request
//!
//! A request goes to the leader of the meta group. If no answer comes soon, the node sends the same
//! request again and again, to the leader and to all other nodes, which pass it on. So a cut link
//! between two nodes stops neither of them, and a repaired link is used at once. The first answer
//! counts, whichever way it comes. The time until a request is abandoned grows with the time that
//! the last answer took, and doubles with every failure. With a fixed time all requests would be
//! abandoned in a slow network.
//!
//! # Readers
//!
//! Some work needs a timestamp and writes nothing: clients that are going to read at a timestamp,
//! reads at a timestamp that may not have been issued
//! ([`at_leader`](crate::node::reads::at_leader)), and questions for a safe time
//! ([`safe_time`](crate::node::reads::safe_time)). One timestamp serves all of these that came
//! before the request was sent.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::id::{NodeId, RequestHandle, ShardId, Term, Timestamp};
use crate::node::waiting::{AwaitingTimestamp, LeaderQuery, Question, Timing, Work};
use crate::node::{Node, Replica, Replicas};
use crate::observe::Stage;
use crate::oracle::COUNT_MAX;
use crate::time::Instant;
use crate::values::Moment;
use crate::wire::{ClientReply, Elsewhere, Issued, OracleMessage, PeerMessage, Receipt, Refusal};

/// Limit on the requests under way.
const OUT_MAX: usize = 4;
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
enum Reader {
    /// A client that is going to read at the timestamp.
    Client(RequestHandle),
    /// A read at a timestamp, which must be below the new one, or a read that wants the new one.
    Check { shard: ShardId, query: LeaderQuery },
    /// A question of a replica for a safe time.
    SafeTime { shard: ShardId, question: Question },
}

impl Reader {
    /// The client request that waits; none if a node does.
    fn handle(&self) -> Option<RequestHandle> {
        match self {
            Self::Client(handle) => Some(*handle),
            Self::Check { query, .. } => Some(query.handle),
            Self::SafeTime { .. } => None,
        }
    }

    /// Returns whether this is a question about the shard `about` that is as new as `other`.
    fn is_as_new_as(&self, about: ShardId, other: &Question) -> bool {
        match self {
            Self::Client(_) | Self::Check { .. } => false,
            Self::SafeTime { shard, question } => {
                *shard == about && question.is_at_least_as_new_as(other)
            }
        }
    }

    /// Returns whether this is an earlier question of `node` about the same shard.
    fn is_question_of(&self, node: NodeId, about: ShardId) -> bool {
        match self {
            Self::Client(_) | Self::Check { .. } => false,
            Self::SafeTime { shard, question } => (question.node, *shard) == (node, about),
        }
    }
}

/// A request for timestamps that is under way.
#[derive(Debug)]
struct Asked {
    number: u64,
    /// The shards that get timestamps, each with its term and the number of timestamps.
    shards: Vec<(ShardId, Term, u32)>,
    /// The readers, which share the first timestamp.
    readers: Vec<Reader>,
    count: u32,
    since: Instant,
    /// True if the request went to all nodes.
    is_repeated: bool,
    /// The time at which the request is sent again.
    repeat_at: Instant,
    /// The time at which the request is abandoned.
    until: Instant,
}

/// The wait of plain writes for company, at a [crowded](crate::node::crowding) node.
#[derive(Clone, Copy, Debug, Default)]
enum Gathering {
    /// No work has come since the last request.
    #[default]
    NotBegun,
    Until(Instant),
    /// The time is over, or a commit has come, which holds locks.
    Over,
}

/// The timestamp requests of this node: those under way, and the work that still needs one.
///
/// - A request covers the oldest work of each shard in `asked` that no earlier request covers.
#[derive(Debug, Default)]
pub(in crate::node) struct TimestampRequests {
    last_number: u64,
    /// The requests under way, the oldest first.
    asked: VecDeque<Asked>,
    /// Shards with work that no request covers.
    waiting: BTreeSet<ShardId>,
    /// Readers that no request covers.
    readers: Vec<Reader>,
    /// The number of times in a row that requests were abandoned because no answer came.
    failure_count: u32,
    /// The time that the last answer with timestamps took.
    took: Duration,
    /// The number of requests that the oracle had received, according to its last answer.
    receipt: Option<Receipt>,
    /// True if the last answer came through another node, because this one cannot reach the leader
    /// or hear it.
    is_roundabout: bool,
    /// The last timestamp that this node was given.
    used: Timestamp,
    gathering: Gathering,
    /// The time of the last request for several writes.
    shared_at: Option<Instant>,
}

impl TimestampRequests {
    /// The time at which the oldest request is sent again or abandoned, or gathered work has its own.
    pub(in crate::node) fn deadline(&self) -> Option<Instant> {
        let late = self.asked.front().map(|asked| asked.until.min(asked.repeat_at));
        late.into_iter().chain(self.gathers_until()).min()
    }

    fn gathers_until(&self) -> Option<Instant> {
        match self.gathering {
            Gathering::Until(until) => Some(until),
            Gathering::NotBegun | Gathering::Over => None,
        }
    }

    /// The time after which an answer is late.
    fn usual_patience(&self) -> Duration {
        PATIENCE_MIN.max(self.took * PATIENCE_FACTOR).min(PATIENCE_MAX)
    }

    /// The time for which the next request is kept after that.
    fn patience(&self) -> Duration {
        (self.usual_patience() * (1 << self.failure_count.min(8))).min(PATIENCE_MAX)
    }

    /// The number of pieces of a shard's work that the requests under way cover.
    fn asked_for(&self, shard: ShardId, term: Term) -> usize {
        let of = |asked: &Asked| {
            let mut shards = asked.shards.iter();
            let found = shards.find(|(it, of, _)| (*it, *of) == (shard, term));
            found.map_or(0, |(_, _, count)| *count as usize)
        };
        self.asked.iter().map(of).sum()
    }

    /// Panics if a promise of the type is broken.
    pub(in crate::node) fn check_invariants(&self, replicas: &Replicas) {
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
    pub(in crate::node) fn forget(&mut self, shard: ShardId) {
        self.waiting.remove(&shard);
    }

    /// The highest timestamp that this node was given. All later ones are higher.
    pub(in crate::node) fn used(&self) -> Timestamp {
        self.used
    }

    /// Forgets all work, and returns the clients among the readers. Answers to earlier requests
    /// will not count.
    pub(in crate::node) fn clear(&mut self) -> Vec<RequestHandle> {
        let asked = self.asked.iter_mut().flat_map(|asked| mem::take(&mut asked.readers));
        let readers: Vec<_> = asked.chain(mem::take(&mut self.readers)).collect();
        *self = Self { last_number: self.last_number, used: self.used, ..Self::default() };
        readers.into_iter().filter_map(|reader| reader.handle()).collect()
    }

    fn add_reader(&mut self, reader: Reader) -> Result<(), Refusal> {
        let asked: usize = self.asked.iter().map(|asked| asked.readers.len()).sum();
        if self.readers.len() + asked >= READERS_MAX {
            return Err(Refusal::Overloaded);
        }
        self.readers.push(reader);
        Ok(())
    }
}

impl Node {
    /// Returns whether writes gather. A further plain write then gains nothing by being handled before the next
    /// [timeout](Node::poll_timeout).
    pub fn is_gathering(&self) -> bool {
        self.stamps.gathers_until().is_some()
    }

    /// Gets a timestamp for a client that is going to read at it.
    pub(in crate::node) fn want_timestamp(&mut self, handle: RequestHandle) -> Result<(), Refusal> {
        self.recorder.enter(self.now, handle, Stage::Timestamp);
        self.stamps.add_reader(Reader::Client(handle))
    }

    /// Lets a read wait until this node has a timestamp above that of the read.
    pub(in crate::node) fn check_issued(
        &mut self,
        shard: ShardId,
        query: LeaderQuery,
    ) -> Result<(), Refusal> {
        self.recorder.enter(self.now, query.handle, Stage::Timestamp);
        self.stamps.add_reader(Reader::Check { shard, query })
    }

    /// Lets a question for a safe time wait for a timestamp. The question replaces an earlier one
    /// of the same node; a repetition has no effect.
    pub(in crate::node) fn stamp_question(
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

    /// Gives the readers their timestamp.
    fn serve_readers(&mut self, readers: Vec<Reader>, timestamp: Timestamp) {
        for reader in readers {
            match reader {
                Reader::Client(handle) => self.reply(handle, ClientReply::Timestamp(timestamp)),
                Reader::Check { shard, query } if query.timing == Timing::Wanted => {
                    self.restart_read(
                        shard,
                        query.timed(Moment::new(timestamp, self.clocks().wall)),
                    );
                }
                Reader::Check { shard, query } if query.at < timestamp => {
                    self.restart_read(shard, query);
                }
                Reader::SafeTime { shard, question } => {
                    self.on_question_stamped(shard, question, timestamp);
                }
                Reader::Check { query, .. } => {
                    let refusal = Refusal::FutureTimestamp { at: query.at, newest: timestamp };
                    self.reply(query.handle, ClientReply::Refused(refusal));
                }
            }
        }
    }

    /// Registers work that holds its locks. The end of the step requests its timestamp
    /// ([`Node::ask_for_stamps`]).
    pub(in crate::node) fn register_work(&mut self, shard: ShardId, work: AwaitingTimestamp) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            self.recorder.enter(self.now, work.asker, Stage::Timestamp);
            if matches!(work.work, Work::Commit { .. }) {
                self.stamps.gathering = Gathering::Over;
            }
            replica.unstamped.push_back(work);
            replica.registered_count += 1;
            self.stamps.waiting.insert(shard);
            self.touched.insert(shard);
        }
    }

    /// Requests timestamps for all registered work, unless it gathers or enough requests are under way.
    pub(in crate::node) fn ask_for_stamps(&mut self) {
        self.stamps.gathering = self.gathering();
        if self.stamps.asked.len() >= OUT_MAX || !matches!(self.stamps.gathering, Gathering::Over) {
            return;
        }
        let mut shards = Vec::new();
        // Readers change nothing, so all of them share one timestamp. Each write needs its own.
        let mut count = u32::from(!self.stamps.readers.is_empty());
        for shard in &self.stamps.waiting {
            // Before a leader knows its past, a timestamp could lie below those of earlier leaders.
            let replica = self.replicas.get(shard).filter(|replica| replica.knows_its_past());
            let Some(replica) = replica else { continue };
            let unasked =
                replica.unstamped.len() - self.stamps.asked_for(*shard, replica.group.term());
            let wanted = u32::try_from(unasked).unwrap_or(COUNT_MAX);
            let wanted = wanted.min(COUNT_MAX - count);
            count += wanted;
            if wanted > 0 {
                shards.push((*shard, replica.group.term(), wanted));
            }
        }
        if count == 0 {
            return;
        }
        // A shard with more work than one request may cover goes on waiting for the next one.
        for (shard, term, wanted) in &shards {
            let asked = self.stamps.asked_for(*shard, *term) + *wanted as usize;
            if self.replicas[shard].unstamped.len() == asked {
                self.stamps.waiting.remove(shard);
            }
        }
        self.stamps.last_number += 1;
        let number = self.stamps.last_number;
        // While the meta leader answers directly, the request goes to it alone. Otherwise it goes
        // to all nodes, which pass it on, so that a cut link or an unknown leader costs no time.
        let is_usual = self.stamps.failure_count == 0 && !self.stamps.is_roundabout;
        let leader = self.meta_leader().filter(|_| is_usual);
        let (since, is_repeated) = (self.now, leader.is_none() && !self.is_meta_leader());
        // A request is repeated early but abandoned late, because all its work must then be
        // requested again.
        let repeat_at = since + self.stamps.usual_patience();
        let until = repeat_at + self.stamps.patience().max(self.config.timings.election_max / 2);
        let readers = mem::take(&mut self.stamps.readers);
        let write_count = count - u32::from(!readers.is_empty());
        let asked = Asked { number, shards, readers, count, since, is_repeated, repeat_at, until };
        self.stamps.asked.push_back(asked);
        self.stamps.gathering = Gathering::NotBegun;
        self.stamps.shared_at = (write_count > 1).then_some(since).or(self.stamps.shared_at);
        self.send_stamp_request(number, count, leader);
    }

    /// The state of the gathering at this moment. Readers end it, because they wait for no disk.
    fn gathering(&self) -> Gathering {
        let until = match (self.stamps.gathering, self.stamps.shared_at) {
            _ if !self.stamps.readers.is_empty() => return Gathering::Over,
            _ if self.stamps.waiting.is_empty() => return Gathering::NotBegun,
            (Gathering::Over, _) | (Gathering::NotBegun, None) => return Gathering::Over,
            (Gathering::NotBegun, Some(at)) => self.gathering_end(at, self.stamps.took),
            (Gathering::Until(until), _) => until,
        };
        if self.now < until { Gathering::Until(until) } else { Gathering::Over }
    }

    /// Sends a request to the node `to`, or to all nodes.
    fn send_stamp_request(&mut self, number: u64, count: u32, to: Option<NodeId>) {
        if self.is_meta_leader() {
            return self.on_own_stamps_wanted(number, count);
        }
        let meta = self.replicas.get(&ShardId::META).map(|meta| &meta.group);
        let followed = meta.filter(|meta| !meta.is_suspect());
        let followed = followed.and_then(|meta| Some((meta.leader()?, meta.term())));
        let (asker, boot, is_relayed) = (self.config.id, self.rounds.boot, false);
        let all = self.links.keys().copied().filter(|node| to.is_none_or(|to| to == *node));
        let count_in = |term| match self.stamps.receipt {
            Some(receipt) if receipt.term == term => receipt.count,
            Some(_) | None => 0,
        };
        let followed =
            followed.map(|(leader, term)| (leader, Receipt { term, count: count_in(term) }));
        for node in all.collect::<Vec<_>>() {
            let follows = followed.and_then(|(leader, of)| (leader == node).then_some(of));
            let request =
                OracleMessage::Request { asker, boot, number, count, follows, is_relayed };
            self.outbox.send(node, PeerMessage::Oracle(request));
        }
    }

    /// The leader of the meta group as far as this node knows, if it is another node.
    pub(in crate::node) fn meta_leader(&self) -> Option<NodeId> {
        let meta = self.replicas.get(&ShardId::META);
        let leader = meta.and_then(|meta| meta.group.leader());
        let hinted = || self.hinted_leader(ShardId::META);
        let leader = leader.or(self.meta_leader).or_else(hinted);
        leader.filter(|leader| self.links.contains_key(leader))
    }

    /// Takes an answer of the oracle. Earlier requests are abandoned, because their answers would
    /// come out of order.
    pub(super) fn on_stamps(
        &mut self,
        from: Option<NodeId>,
        number: u64,
        result: Result<Issued, Elsewhere>,
    ) {
        let is_due = |asked: &Asked| asked.number == number || planted!(AbandonedAnswerUsed);
        let Some(at) = self.stamps.asked.iter().position(is_due) else { return };
        match result {
            Ok(Issued { first, receipt }) => {
                self.stamps.receipt = Some(receipt);
                self.stamps.is_roundabout = from.is_some() && from != self.meta_leader();
                for _ in 0..at {
                    self.abandon_oldest();
                }
                let mut asked = self.stamps.asked.pop_front().expect("it was found there");
                // A deposed oracle may answer late, with timestamps that are too low.
                let is_next = first > self.stamps.used;
                if let Some(last) = first.0.checked_add(u64::from(asked.count)).filter(|_| is_next)
                {
                    self.stamps.used = Timestamp(last - 1);
                    self.stamps.failure_count = 0;
                    self.stamps.took = self.now.saturating_since(asked.since);
                    let readers = mem::take(&mut asked.readers);
                    let after_readers = first.after(u64::from(!readers.is_empty()));
                    self.use_stamps(&asked, after_readers);
                    self.serve_readers(readers, first);
                }
                self.wait_anew(asked);
                // The oracle answers its own node at the end of a step, which is too late for that.
                if from.is_some() {
                    self.hasten_heartbeat();
                }
            }
            Err(Elsewhere { leader }) => {
                // The node does not lead the meta group. Another one may know the leader.
                self.meta_leader = leader.or(self.meta_leader);
                if !self.stamps.asked[at].is_repeated {
                    self.repeat_stamp_request(at);
                }
            }
        }
    }

    /// Proposes the work that the request covers, in the order of its timestamps.
    fn use_stamps(&mut self, asked: &Asked, mut next: Timestamp) {
        self.replicas.prefetch_whole(asked.shards.iter().map(|(shard, ..)| *shard));
        for (shard, term, count) in &asked.shards {
            let is_led = |replica: &Replica| replica.is_leader() && replica.group.term() == *term;
            for commit_ts in (0..u64::from(*count)).map(|at| next.after(at)) {
                let replica = self.replicas.get_mut(shard).filter(|replica| is_led(replica));
                if let Some(work) = replica.and_then(|replica| replica.unstamped.pop_front()) {
                    self.propose_stamped(*shard, work, commit_ts);
                }
            }
            next = next.after(u64::from(*count));
        }
    }

    pub(in crate::node) fn on_stamps_timeout(&mut self) {
        let now = self.now;
        let is_over = |asked: &Asked| asked.until <= now;
        if self.stamps.asked.front().is_some_and(is_over) {
            self.stamps.failure_count = self.stamps.failure_count.saturating_add(1);
            while !self.stamps.asked.is_empty() {
                self.abandon_oldest();
            }
        }
        for at in 0..self.stamps.asked.len() {
            if self.stamps.asked[at].repeat_at <= now {
                self.repeat_stamp_request(at);
            }
        }
    }

    /// Sends a request again, to all nodes.
    fn repeat_stamp_request(&mut self, at: usize) {
        let pause = self.stamps.usual_patience();
        let asked = &mut self.stamps.asked[at];
        (asked.is_repeated, asked.repeat_at) = (true, self.now + pause);
        let (number, count) = (asked.number, asked.count);
        self.send_stamp_request(number, count, None);
    }

    /// Abandons the oldest request. All its work is requested again.
    fn abandon_oldest(&mut self) {
        if let Some(asked) = self.stamps.asked.pop_front() {
            self.wait_anew(asked);
        }
    }

    /// Lets the work of an ended request wait for another one, unless it got its timestamps.
    fn wait_anew(&mut self, asked: Asked) {
        self.stamps.readers.extend(asked.readers);
        for (shard, _, _) in asked.shards {
            let Some(replica) = self.replicas.get(&shard) else { continue };
            if replica.unstamped.len() > self.stamps.asked_for(shard, replica.group.term()) {
                self.stamps.waiting.insert(shard);
            }
        }
    }
}
