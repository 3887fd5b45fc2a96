//! One shard on this node: its Raft group, and the requests that wait for it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;

use kv_types::id::{AppendId, Epoch, LogIndex, NodeId, Round, Term, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{Summary, Transactions};
use kv_types::storage::HardState;
use kv_types::time::Instant;

use super::deferral::Deferral;
use super::locking::Locking;
use super::states::States;
use super::waiting::{
    AwaitingTimestamp, LeaderQuery, PendingWrite, ReplyTo, WaitingQuestion, WaitingRead,
};
use super::watermark::Ages;
use crate::raft::{Group, Role};
use crate::tables::ShardMap;

/// The number of reads for which an empty queue keeps room.
const READS_KEPT_MAX: usize = 8;

/// A replica that is being given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removing {
    /// The part of its state that stays.
    pub(crate) hard_state: HardState,
    /// The append that makes this part durable. Only then the rest may go.
    pub(crate) append: AppendId,
}

/// The replicas of a node.
pub(crate) type Replicas = ShardMap<Replica>;

/// The state of a replica that the node last reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reported {
    pub(crate) role: Role,
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    /// The last life in which the replica was whole.
    pub(crate) life: u64,
    pub(crate) commit_index: LogIndex,
    pub(crate) leader: Option<NodeId>,
    pub(crate) heard_append: bool,
    /// The epoch of the current configuration.
    pub(crate) epoch: Epoch,
}

impl Reported {
    pub(crate) fn new(group: &Group, commit_index: LogIndex) -> Self {
        let HardState { term, vote, life, .. } = group.hard_state();
        Self {
            role: group.role(),
            term,
            vote,
            life,
            commit_index,
            leader: group.leader(),
            heard_append: group.has_heard_append(),
            epoch: group.configuration().epoch,
        }
    }

    /// Returns whether the replica answers a peer's list of leaderships in the same way. One without a leader never
    /// does: it may have confirmed a leader and lost it again since `before`.
    pub(crate) fn answers_as(&self, before: &Self) -> bool {
        self.leader.is_some()
            && (self.term, self.role, self.leader, self.heard_append)
                == (before.term, before.role, before.leader, before.heard_append)
    }
}

/// One shard on this node.
///
/// - `pending`, `unstamped`, `fenced`, `reads` and `questions` are empty unless the group leads.
/// - The rounds of `reads` never shrink along the queue.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) group: Group,
    /// The last append that holds a change of this group.
    pub(crate) last_append: AppendId,
    /// The append that makes durable that the replica is whole; none while it is suspect.
    pub(crate) whole_since: Option<AppendId>,
    pub(crate) pending: BTreeMap<LogIndex, PendingWrite>,
    /// Work that waits for timestamps, in the order in which it came.
    pub(crate) unstamped: VecDeque<AwaitingTimestamp>,
    /// The number of times that work was registered for a timestamp. Work that is registered again
    /// counts again.
    pub(crate) registered_count: u64,
    /// Reads of keys that were being written when they came. Each waits until the first so many
    /// registered pieces of work are proposed.
    pub(crate) fenced: VecDeque<(u64, LeaderQuery)>,
    pub(crate) reads: VecDeque<WaitingRead>,
    /// Questions for a safe time that have their timestamps: at most one of each node.
    pub(crate) questions: Vec<WaitingQuestion>,
    /// The locks and transactions of the shard.
    pub(crate) locking: Locking,
    /// Set while committed entries are [deferred](super::deferral).
    pub(crate) deferral: Option<Deferral>,
    /// The last entry that the store has applied.
    pub(crate) store_applied: LogIndex,
    /// The last applied entry whose effects are durable without the log.
    pub(crate) flushed: LogIndex,
    pub(crate) reported: Reported,
    /// The level of the shard as of the last applied entry, but at least [`FormatLevel::OLDEST`]: all that this node
    /// proposes follows the entry that raises it so far.
    pub(crate) level: FormatLevel,
    /// The term in which this node, as leader, last proposed to raise it, and the level.
    pub(crate) raised_in: (Term, FormatLevel),
    /// The accounts of the shard; none at the first level, and until this process has applied an entry.
    pub(crate) summary: Option<Summary>,
    /// The term in which this node, as leader, last proposed a catalog, and its version.
    pub(crate) catalog_proposed: (Term, u64),
    /// The highest watermark that was proposed or applied here; zero if there was none yet.
    pub(crate) watermark: Timestamp,
    /// The timestamps at which this node wrote as leader, with their ages.
    pub(crate) ages: Ages,
    /// The state hashes of the shard's replicas.
    pub(crate) states: States,
    /// The time of the last change of the role.
    pub(crate) role_since: Instant,
    /// The node that was last asked to take over, and the time of that.
    pub(crate) asked: Option<(NodeId, Instant)>,
    /// The time until which an operator's choice keeps the leadership here.
    pub(crate) kept_until: Instant,
    /// The time at which the configuration was last reported to the meta leader.
    pub(crate) reported_at: Instant,
    /// The deadline under which the node has filed the group; none while a link watches the group.
    pub(crate) filed_deadline: Option<Instant>,
}

impl Replica {
    pub(crate) fn new(group: Group, transactions: Transactions, level: FormatLevel) -> Self {
        let reported = Reported::new(&group, LogIndex(0));
        let store_applied = group.applied_index();
        let whole_since = (!group.is_suspect()).then_some(AppendId(0));
        Self {
            group,
            last_append: AppendId(0),
            whole_since,
            pending: BTreeMap::new(),
            unstamped: VecDeque::new(),
            registered_count: 0,
            fenced: VecDeque::new(),
            reads: VecDeque::new(),
            questions: Vec::new(),
            locking: Locking::new(transactions),
            deferral: None,
            store_applied,
            flushed: store_applied,
            reported,
            level,
            raised_in: Default::default(),
            summary: None,
            catalog_proposed: (Term(0), 0),
            watermark: Timestamp(0),
            ages: Ages::default(),
            states: States::default(),
            role_since: Instant::ZERO,
            asked: None,
            kept_until: Instant::ZERO,
            reported_at: Instant::ZERO,
            filed_deadline: None,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group.role() == Role::Leader
    }

    /// Returns whether the replica leads and has applied an entry of its own term. Then it has also
    /// applied everything that earlier leaders committed.
    pub(crate) fn knows_its_past(&self) -> bool {
        self.group.term_start().is_some_and(|index| index <= self.store_applied)
    }

    /// Takes the reads that are ready once the leadership is confirmed up to the round `confirmed`.
    pub(crate) fn take_ready_reads(&mut self, confirmed: Round) -> VecDeque<WaitingRead> {
        let count = self.reads.iter().take_while(|read| read.round <= confirmed).count();
        if count == 0 {
            return VecDeque::new();
        }
        let applied = self.store_applied;
        let (mut ready, mut waiting) = (VecDeque::with_capacity(count), VecDeque::new());
        for read in self.reads.drain(..count) {
            if read.index <= applied { &mut ready } else { &mut waiting }.push_back(read);
        }
        waiting.into_iter().rev().for_each(|read| self.reads.push_front(read));
        if self.reads.is_empty() {
            self.reads.shrink_to(READS_KEPT_MAX);
        }
        ready
    }

    /// The requesters of the entries behind `after`, up to `last`.
    pub(crate) fn waiters(&self, after: LogIndex, last: LogIndex) -> impl Iterator<Item = ReplyTo> {
        let pending = self.pending.range(after.next()..).take_while(move |it| *it.0 <= last);
        pending.filter_map(|(_, write)| write.reply_to)
    }

    /// The requesters of the writes and reads that waited for the entries behind `after` that are durable now.
    pub(crate) fn synced_waiters(&self, after: LogIndex) -> impl Iterator<Item = ReplyTo> {
        let last = self.group.persisted_index();
        let reads = self.reads.iter().filter(move |read| after < read.index && read.index <= last);
        self.waiters(after, last).chain(reads.map(|read| read.query.handle.into()))
    }

    /// Bytes that the waiting work takes of the node's budget.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let pending: usize = self.pending.values().map(|write| write.bytes).sum();
        let unstamped: usize = self.unstamped.iter().map(|work| work.bytes).sum();
        pending + unstamped + self.locking.waiting_bytes()
    }

    /// Takes all work that waits, because the leadership has ended. Returns its requesters.
    pub(crate) fn take_waiting(&mut self) -> Vec<ReplyTo> {
        let waiting = self.locking.close();
        let pending = mem::take(&mut self.pending).into_values().filter_map(|write| write.reply_to);
        let unstamped = mem::take(&mut self.unstamped).into_iter().map(|work| work.reply_to);
        let reads = mem::take(&mut self.reads).into_iter().map(|read| read.query);
        let fenced = mem::take(&mut self.fenced).into_iter().map(|(_, query)| query);
        let reads = reads.chain(fenced).map(|query| query.handle.into());
        pending.chain(unstamped).chain(reads).chain(waiting).collect()
    }
}
