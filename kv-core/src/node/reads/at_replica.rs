//! Reads at any replica of a shard, as fresh as the client wants: `sequential` and `stale`.
//!
//! A replica reads at a safe time of its shard ([`safe_time`]), once it has
//! applied the index that belongs to it. It need not lead, or even be a member any longer, because
//! the state at a safe time never changes.
//!
//! - A *sequential* read names the last timestamp that its session has seen. Any safe time from
//!   there on will do, so many reads need no question.
//! - A *stale* read names the greatest age of the state that it sees. All writes that were
//!   acknowledged before a question was asked are at or below the timestamp that was issued for the
//!   question. So a read at a safe time that reaches this timestamp sees a state at most as old as
//!   the question. The replica measures the age with its own monotonic clock, and no other clock
//!   counts.
//!
//! # Age and prepared transactions
//!
//! A prepared transaction can make the leader answer with a safe time below the timestamp that was
//! issued for the question. Such an answer has no age of its own. The replica notes the timestamp
//! and the time of the question. A later safe time that reaches the timestamp is at most as old as
//! that question. A stale read without a better choice asks for just that.
//!
//! # Questions
//!
//! Only one question about a shard is under way at a time, and the next one covers the reads that
//! have come meanwhile. It asks for the least that any waiting read needs. So no read waits for the
//! sake of another, and a timestamp that a client made up delays no other read. An answer counts
//! only for the question under way, from the node that was asked, and in the same process.
//!
//! # Limits
//!
//! A read that cannot be served in a good half second is refused, so that its client asks another
//! replica. The number and bytes of waiting reads are limited. A sequential read that names a
//! timestamp higher than any issued is refused, because no replica would ever reach it.
//!
//! **What this leaves out:** questions to nodes other than the leader, and ranges, which [`inspect`]
//! reads without any promise of freshness.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{LogIndex, NodeId, RequestHandle, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::op::{Key, KeyRange};
use kv_types::read::Inspection;
use kv_types::storage::{Read, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{
    ClientReply, Elsewhere, PeerMessage, ReadLevel, Refusal, SafeTime, SafeTimeMessage,
};

use super::safe_time;
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::waiting::Question;
use crate::observe::Stage;
use crate::tables::SortedMap;

/// Limit on the reads that wait on one node.
const READS_WAITING_MAX: usize = 65_536;
/// Limit on their bytes.
const BYTES_WAITING_MAX: usize = 16 * 1024 * 1024;
/// The longest wait of a read. It is shorter than a client's wait for one attempt, so the client
/// can then ask another node.
const READ_PATIENCE: Duration = Duration::from_millis(700);
/// The time after which a question is repeated: several times as long as a healthy leader takes.
const QUESTION_PATIENCE: Duration = Duration::from_millis(200);
/// The pause before another node is asked, after the first one said that it does not lead.
const ELSEWHERE_PAUSE: Duration = Duration::from_millis(50);
/// Limit on the timestamps of one shard that no safe time has reached. The oldest ones above it are
/// forgotten.
const UNREACHED_MAX: usize = 16;

/// A read at a replica that is not answered yet.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaQuery {
    handle: RequestHandle,
    key: Key,
    level: ReadLevel,
    arrived_at: Instant,
    /// The time at which the read is refused.
    deadline: Instant,
    /// The number of the last question that was asked before the read came.
    asked_before: u64,
    /// The oldest timestamp that can be read, if the first safe time was below it; else zero.
    oldest: Timestamp,
    /// The safe time at which the key is going to be read. It stays the same, because otherwise a
    /// replica that is always slightly behind would never serve the read.
    chosen: Option<(Timestamp, LogIndex)>,
}

impl ReplicaQuery {
    fn size(&self) -> usize {
        self.key.bytes.len() + size_of::<Self>()
    }

    /// Returns whether the state at the time of a question is fresh enough for the read.
    fn accepts(&self, asked_at: Instant) -> bool {
        match self.level {
            ReadLevel::Sequential { .. } => true,
            ReadLevel::Stale { max_age_ms } => {
                let age: Duration = Duration::from_millis(max_age_ms.into());
                planted!(StaleAgeDoubled, return asked_at + 2 * age >= self.arrived_at);
                asked_at + age >= self.arrived_at
            }
        }
    }

    /// The least timestamp at which the read may be served.
    fn after(&self) -> Timestamp {
        match self.level {
            ReadLevel::Sequential { .. } if planted!(SessionTokenIgnored) => self.oldest,
            ReadLevel::Sequential { after } => after.max(self.oldest),
            ReadLevel::Stale { .. } => self.oldest,
        }
    }
}

/// A read that the store is working on.
#[derive(Debug)]
pub(crate) struct ServedQuery {
    shard: ShardId,
    query: ReplicaQuery,
    pub(crate) at: Timestamp,
}

/// A question that is under way.
#[derive(Debug)]
struct Asked {
    pub(crate) number: u64,
    /// The node that was asked; none if no leader is known.
    to: Option<NodeId>,
    at_least: Timestamp,
    asked_at: Instant,
    /// The time at which the question is repeated.
    pub(crate) until: Instant,
}

/// A safe time that a leader has given out.
#[derive(Clone, Copy, Debug)]
struct Known {
    safe: Timestamp,
    index: LogIndex,
    /// The time of the last question whose timestamp `safe` has reached; none if no such question
    /// is remembered.
    asked_at: Option<Instant>,
}

impl Known {
    fn suffices(&self, query: &ReplicaQuery) -> bool {
        let is_fresh = match query.level {
            ReadLevel::Sequential { .. } => true,
            ReadLevel::Stale { .. } => self.asked_at.is_some_and(|at| query.accepts(at)),
        };
        is_fresh && self.safe >= query.after()
    }
}

/// The safe times and waiting reads of one shard.
#[derive(Debug, Default)]
struct Level {
    /// The highest known safe time.
    known: Option<Known>,
    /// Timestamps of questions above the highest safe time, each with the time of its question, in
    /// order.
    unreached: VecDeque<(Timestamp, Instant)>,
    asked: Option<Asked>,
    /// The waiting reads, in the order of their deadlines.
    waiting: VecDeque<ReplicaQuery>,
}

impl Level {
    /// Takes the answer to a question that was asked at `asked_at`.
    fn learn(&mut self, told: SafeTime, asked_at: Instant) {
        if self.unreached.back().is_none_or(|(last, _)| *last < told.issued) {
            self.unreached.push_back((told.issued, asked_at));
        }
        if self.unreached.len() > UNREACHED_MAX {
            self.unreached.pop_front();
        }
        if self.known.is_some_and(|known| known.safe >= told.safe) {
            return;
        }
        let mut reached = self.known.and_then(|known| known.asked_at);
        while let Some((issued, at)) = self.unreached.front().copied()
            && issued <= told.safe
        {
            reached = Some(at);
            self.unreached.pop_front();
        }
        self.known = Some(Known { safe: told.safe, index: told.index, asked_at: reached });
    }

    /// The least safe time that is of use to `query`.
    fn need(&self, query: &ReplicaQuery) -> Timestamp {
        let pending = match query.level {
            ReadLevel::Sequential { .. } => None,
            ReadLevel::Stale { .. } => {
                self.unreached.iter().find(|(_, asked_at)| query.accepts(*asked_at))
            }
        };
        pending.map_or(Timestamp(0), |(issued, _)| *issued).max(query.after())
    }

    /// The timestamp that the next question must name; none if no read needs a question.
    fn least_need(&self) -> Option<Timestamp> {
        let open = self.waiting.iter().filter(|query| query.chosen.is_none());
        open.map(|query| self.need(query)).min()
    }

    /// Chooses the known safe time for all reads for which it is enough, and takes the reads whose
    /// index is applied.
    fn take_ready(&mut self, applied: LogIndex) -> Vec<(ReplicaQuery, Timestamp, LogIndex)> {
        let mut ready = Vec::new();
        let known = self.known;
        for mut query in mem::take(&mut self.waiting) {
            let known = known.filter(|known| known.suffices(&query));
            query.chosen = query.chosen.or_else(|| known.map(|known| (known.safe, known.index)));
            match query.chosen {
                Some((safe, index)) if index <= applied => ready.push((query, safe, index)),
                Some((safe, _)) if planted!(ReplicaServesBeforeApplied) => {
                    ready.push((query, safe, LogIndex(0)));
                }
                Some(_) | None => self.waiting.push_back(query),
            }
        }
        ready
    }
}

/// All reads at this node's replicas.
///
/// - `open` has the shards in which reads wait.
#[derive(Debug, Default)]
pub(crate) struct ReplicaReads {
    last_number: u64,
    shards: SortedMap<ShardId, Level>,
    open: BTreeSet<ShardId>,
    waiting_count: usize,
    waiting_bytes: usize,
    served: BTreeMap<RequestHandle, ServedQuery>,
}

impl ReplicaReads {
    /// Returns whether reads wait at the replica of `shard`.
    pub(crate) fn is_open(&self, shard: ShardId) -> bool {
        self.open.contains(&shard)
    }

    /// The time at which a read is given up or a question repeated.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let open = self.open.iter().filter_map(|shard| self.shards.get(shard));
        let deadlines = open.flat_map(|level| {
            let read = level.waiting.front().map(|query| query.deadline);
            read.into_iter().chain(level.asked.as_ref().map(|asked| asked.until))
        });
        deadlines.min()
    }

    /// Takes the read that the store has answered, if it is a read at a replica.
    pub(crate) fn take_served(&mut self, handle: RequestHandle) -> Option<ServedQuery> {
        self.served.remove(&handle)
    }

    /// Forgets everything except the reads that the store is working on. Returns the requests that
    /// waited.
    pub(crate) fn clear(&mut self) -> Vec<RequestHandle> {
        let shards = mem::take(&mut self.shards).into_values();
        let waiting = shards.flat_map(|level| level.waiting).map(|query| query.handle).collect();
        self.open.clear();
        (self.waiting_count, self.waiting_bytes) = (0, 0);
        waiting
    }

    /// Lets a read wait.
    fn add(&mut self, shard: ShardId, query: ReplicaQuery) {
        self.waiting_count += 1;
        self.waiting_bytes += query.size();
        self.open.insert(shard);
        self.shards.entry(shard).or_default().waiting.push_back(query);
    }

    /// Panics if a promise of the type is broken.
    pub(crate) fn check_invariants(&self) {
        let waiting = || self.shards.values().flat_map(|level| &level.waiting);
        assert_eq!(self.waiting_count, waiting().count(), "waiting reads are counted");
        let bytes = waiting().map(ReplicaQuery::size);
        assert_eq!(self.waiting_bytes, bytes.sum::<usize>(), "their bytes are, too");
        let open = self.shards.iter().filter(|(_, level)| !level.waiting.is_empty());
        assert!(open.map(|(shard, _)| shard).eq(&self.open), "shards with reads are open");
        for Level { waiting, unreached, .. } in self.shards.values() {
            let is_ordered = waiting.iter().is_sorted_by_key(|query| query.deadline);
            assert!(is_ordered, "reads wait in the order of their deadlines");
            assert!(unreached.iter().is_sorted(), "later questions get later timestamps");
            assert!(unreached.len() <= UNREACHED_MAX, "the oldest questions are forgotten");
        }
    }

    /// Notes that these reads do not wait any longer.
    fn note_taken<'a>(&mut self, queries: impl Iterator<Item = &'a ReplicaQuery>) {
        for query in queries {
            self.waiting_count -= 1;
            self.waiting_bytes -= query.size();
        }
    }
}

impl ReplicaReads {
    /// Begins a read at this node's replica of the shard.
    pub(crate) fn start(
        &mut self,
        core: &mut Core,
        shard: ShardId,
        handle: RequestHandle,
        key: Key,
        level: ReadLevel,
    ) -> Result<(), Refusal> {
        check_replica(core, shard)?;
        if self.waiting_count + self.served.len() >= READS_WAITING_MAX
            || self.waiting_bytes >= BYTES_WAITING_MAX
        {
            return Err(Refusal::Overloaded);
        }
        let query = ReplicaQuery {
            handle,
            key,
            level,
            arrived_at: core.now,
            deadline: core.now + READ_PATIENCE,
            asked_before: self.last_number,
            oldest: Timestamp(0),
            chosen: None,
        };
        let known = self.shards.get(&shard).and_then(|level| level.known);
        let is_known = known.is_some_and(|known| known.suffices(&query));
        if !is_known && leader_to_ask(core, shard).is_none() {
            return Err(core.refusal(shard));
        }
        core.recorder.enter(core.now, handle, Stage::Majority);
        self.add(shard, query);
        core.touched.insert(shard);
        Ok(())
    }

    /// Serves the reads of `shard` that are ready, and asks for a safe time for the others.
    pub(crate) fn serve(&mut self, core: &mut Core, shard: ShardId) {
        if !self.open.contains(&shard) {
            return;
        }
        if let Err(refusal) = check_replica(core, shard) {
            return self.refuse_with(core, shard, &refusal);
        }
        let applied = core.replicas.get(&shard).map_or(LogIndex(0), |it| it.store_applied);
        let Some(level) = self.shards.get_mut(&shard) else { return };
        let ready = level.take_ready(applied);
        let (is_done, is_asked) = (level.waiting.is_empty(), level.asked.is_some());
        let need = level.least_need();
        if need.is_none() {
            level.asked = None;
        }
        if is_done {
            self.open.remove(&shard);
        }
        self.note_taken(ready.iter().map(|(query, ..)| query));
        for (query, at, at_least) in ready {
            let (handle, key) = (query.handle, query.key.clone());
            self.served.insert(handle, ServedQuery { shard, query, at });
            let query = Query::Get { key };
            let read = Read { handle, shard, at_least, timestamp: at, query };
            core.recorder.enter(core.now, handle, Stage::Read);
            core.outbox.push(Output::Store(StorageRequest::Read(read)));
        }
        if let Some(at_least) = need.filter(|_| !is_asked) {
            self.ask_for_safe_time(core, shard, at_least);
        }
    }

    fn ask_for_safe_time(&mut self, core: &mut Core, shard: ShardId, at_least: Timestamp) {
        let to = leader_to_ask(core, shard);
        self.last_number += 1;
        let number = self.last_number;
        let Some(level) = self.shards.get_mut(&shard) else { return };
        let (asked_at, until) = (core.now, core.now + QUESTION_PATIENCE);
        level.asked = Some(Asked { number, to, at_least, asked_at, until });
        self.send_question(core, shard, number, to, at_least);
    }

    fn send_question(
        &mut self,
        core: &mut Core,
        shard: ShardId,
        number: u64,
        to: Option<NodeId>,
        at_least: Timestamp,
    ) {
        let boot = core.rounds.boot;
        match to {
            Some(node) if node == core.config.id => {
                safe_time::on_question(
                    core,
                    self,
                    shard,
                    Question { node, boot, number, at_least },
                );
            }
            Some(node) => {
                let question = SafeTimeMessage::Ask { shard, boot, number, at_least };
                core.outbox.send(node, PeerMessage::SafeTime(question));
            }
            None => {}
        }
    }

    /// Takes the answer of the node that was asked as leader.
    pub(super) fn on_safe_time(
        &mut self,
        core: &mut Core,
        from: NodeId,
        shard: ShardId,
        number: u64,
        result: Result<SafeTime, Elsewhere>,
    ) {
        let now = core.now;
        let Some(level) = self.shards.get_mut(&shard) else { return };
        let is_it = |asked: &&mut Asked| asked.number == number && asked.to == Some(from);
        let Some(asked) = level.asked.as_mut().filter(is_it) else { return };
        let told = match result {
            Ok(told) => told,
            Err(Elsewhere { .. }) => {
                (asked.to, asked.until) = (None, now + ELSEWHERE_PAUSE);
                return;
            }
        };
        let asked_at = asked.asked_at;
        level.asked = None;
        level.learn(told, asked_at);
        core.touched.insert(shard);
        self.refuse_future(core, shard, number, told.issued);
    }

    /// Refuses the reads that name a timestamp which was not issued when they came.
    fn refuse_future(&mut self, core: &mut Core, shard: ShardId, number: u64, issued: Timestamp) {
        let Some(level) = self.shards.get_mut(&shard) else { return };
        let is_future = |query: &ReplicaQuery| {
            query.asked_before < number && query.after() > issued && query.chosen.is_none()
        };
        let (refused, waiting): (VecDeque<_>, _) =
            mem::take(&mut level.waiting).into_iter().partition(is_future);
        level.waiting = waiting;
        self.note_taken(refused.iter());
        for query in refused {
            let refusal = Refusal::FutureTimestamp { at: query.after(), newest: issued };
            core.reply(query.handle, ClientReply::Refused(refusal));
        }
    }

    /// The safe time is older than the versions that this replica keeps. The read waits for another
    /// one, but only once.
    pub(crate) fn on_too_old(&mut self, core: &mut Core, served: ServedQuery, oldest: Timestamp) {
        let ServedQuery { shard, query, .. } = served;
        if query.oldest > Timestamp(0) || check_replica(core, shard).is_err() {
            let refusal = core.refusal(shard);
            return core.reply(query.handle, ClientReply::Refused(refusal));
        }
        let deadline = core.now + READ_PATIENCE;
        let asked_before = self.last_number;
        let query = ReplicaQuery { oldest, deadline, asked_before, chosen: None, ..query };
        self.add(shard, query);
        core.touched.insert(shard);
    }

    /// Gives up reads that have waited too long, and repeats questions.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) {
        let now = core.now;
        let open: Vec<_> = self.open.iter().copied().collect();
        for shard in open {
            let refusal = core.refusal(shard);
            self.ask_again(core, shard);
            let Some(level) = self.shards.get_mut(&shard) else { continue };
            let late_count = level.waiting.iter().take_while(|it| it.deadline <= now).count();
            let late: Vec<_> = level.waiting.drain(..late_count).collect();
            self.note_taken(late.iter());
            for query in late {
                core.reply(query.handle, ClientReply::Refused(refusal.clone()));
            }
            core.touched.insert(shard);
        }
    }

    /// Repeats an unanswered question under its number, so that a late answer still counts. If the
    /// leader has changed or less is needed now, a new question takes its place.
    fn ask_again(&mut self, core: &mut Core, shard: ShardId) {
        let leader = leader_to_ask(core, shard);
        let until = core.now + QUESTION_PATIENCE;
        let Some(level) = self.shards.get_mut(&shard) else { return };
        let need = level.least_need();
        let Some(asked) = level.asked.as_mut().filter(|asked| asked.until <= core.now) else {
            return;
        };
        let (number, to, at_least) = (asked.number, asked.to, asked.at_least);
        if to.is_none() || to != leader || need.is_none_or(|need| need < at_least) {
            level.asked = None;
            return;
        }
        asked.until = until;
        self.send_question(core, shard, number, to, at_least);
    }

    /// Refuses the waiting reads, because this node has no replica of the shard any longer.
    pub(crate) fn refuse_waiting(&mut self, core: &mut Core, shard: ShardId) {
        let refusal = core.refusal(shard);
        self.refuse_with(core, shard, &refusal);
    }

    fn refuse_with(&mut self, core: &mut Core, shard: ShardId, refusal: &Refusal) {
        let level = self.shards.remove(&shard).unwrap_or_default();
        self.open.remove(&shard);
        self.note_taken(level.waiting.iter());
        for query in level.waiting {
            core.reply(query.handle, ClientReply::Refused(refusal.clone()));
        }
    }
}

/// Reads what this node's replica has applied, however old that is. No other node is asked.
pub(crate) fn inspect(
    core: &mut Core,
    shard: ShardId,
    handle: RequestHandle,
    timestamp: Timestamp,
    inspection: Box<Inspection>,
) -> Result<(), Refusal> {
    let keys: KeyRange = inspection.keys();
    core.check_replica_range(shard, &keys)?;
    check_replica(core, shard)?;
    let at_least = core.replicas.get(&shard).map_or(LogIndex(0), |it| it.store_applied);
    let query = Query::Inspect(inspection, keys.into());
    core.recorder.enter(core.now, handle, Stage::Read);
    let read = Read { handle, shard, at_least, timestamp, query };
    core.outbox.push(Output::Store(StorageRequest::Read(read)));
    Ok(())
}

/// Refuses a read if this node has no replica of the shard with a state that can be trusted.
fn check_replica(core: &Core, shard: ShardId) -> Result<(), Refusal> {
    let Some(replica) = core.replicas.get(&shard) else { return Err(core.refusal(shard)) };
    if let Some(index) = replica.states.undecided() {
        return Err(Refusal::Diverged { shard, index });
    }
    let has_state = replica.store_applied > LogIndex(0) && !replica.group.is_suspect();
    if has_state { Ok(()) } else { Err(core.refusal(shard)) }
}

/// The leader of the shard as far as this node knows, which may be this node.
fn leader_to_ask(core: &Core, shard: ShardId) -> Option<NodeId> {
    let leader = core.replicas.get(&shard).and_then(|replica| replica.group.leader());
    let leader = leader.or_else(|| core.hinted_leader(shard));
    leader.filter(|leader| *leader == core.config.id || core.links.contains_key(leader))
}
