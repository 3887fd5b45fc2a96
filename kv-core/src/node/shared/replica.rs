//! One shard on this node: its Raft group, and the requests that wait for it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;

use super::deferral::Deferral;
use super::locking::Locking;
use super::states::States;
use super::waiting::{
    Asker, AwaitingTimestamp, LeaderQuery, PendingWrite, WaitingQuestion, WaitingRead,
};
use super::watermark::Ages;
use crate::id::{AppendId, Epoch, LogIndex, NodeId, Round, Term, Timestamp};
use crate::level::Level;
use crate::machine::{Summary, Transactions};
use crate::raft::{Group, Role};
use crate::storage::HardState;
use crate::tables::ShardMap;
use crate::time::Instant;

/// The number of reads for which an empty queue keeps room.
const READS_KEPT_MAX: usize = 8;

/// A replica that is being given up.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Removing {
    /// The part of its state that stays.
    pub(in crate::node) hard_state: HardState,
    /// The append that makes this part durable. Only then the rest may go.
    pub(in crate::node) append: AppendId,
}

/// The replicas of a node.
pub(in crate::node) type Replicas = ShardMap<Replica>;

/// The state of a replica that the node last reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct Reported {
    pub(in crate::node) role: Role,
    pub(in crate::node) term: Term,
    pub(in crate::node) vote: Option<NodeId>,
    /// The last life in which the replica was whole.
    pub(in crate::node) life: u64,
    pub(in crate::node) commit_index: LogIndex,
    pub(in crate::node) leader: Option<NodeId>,
    pub(in crate::node) heard_append: bool,
    /// The epoch of the current configuration.
    pub(in crate::node) epoch: Epoch,
}

impl Reported {
    pub(in crate::node) fn new(group: &Group, commit_index: LogIndex) -> Self {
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

    /// Returns whether the replica answers a peer's list of leaderships in the same way.
    pub(in crate::node) fn answers_as(&self, before: &Self) -> bool {
        (self.term, self.role, self.leader, self.heard_append)
            == (before.term, before.role, before.leader, before.heard_append)
    }
}

/// One shard on this node.
///
/// - `pending`, `unstamped`, `fenced`, `reads` and `questions` are empty unless the group leads.
/// - The rounds of `reads` never shrink along the queue.
#[derive(Debug)]
pub(in crate::node) struct Replica {
    pub(in crate::node) group: Group,
    /// The last append that holds a change of this group.
    pub(in crate::node) last_append: AppendId,
    /// The append that makes durable that the replica is whole; none while it is suspect.
    pub(in crate::node) whole_since: Option<AppendId>,
    pub(in crate::node) pending: BTreeMap<LogIndex, PendingWrite>,
    /// Work that waits for timestamps, in the order in which it came.
    pub(in crate::node) unstamped: VecDeque<AwaitingTimestamp>,
    /// The number of times that work was registered for a timestamp. Work that is registered again
    /// counts again.
    pub(in crate::node) registered_count: u64,
    /// Reads of keys that were being written when they came. Each waits until the first so many
    /// registered pieces of work are proposed.
    pub(in crate::node) fenced: VecDeque<(u64, LeaderQuery)>,
    pub(in crate::node) reads: VecDeque<WaitingRead>,
    /// Questions for a safe time that have their timestamps: at most one of each node.
    pub(in crate::node) questions: Vec<WaitingQuestion>,
    /// The locks and transactions of the shard.
    pub(in crate::node) locking: Locking,
    /// Set while committed entries are [deferred](super::applying).
    pub(in crate::node) deferral: Option<Deferral>,
    /// The last entry that the store has applied.
    pub(in crate::node) store_applied: LogIndex,
    /// The last applied entry whose effects are durable without the log.
    pub(in crate::node) flushed: LogIndex,
    pub(in crate::node) reported: Reported,
    /// The level of the shard as of the last applied entry.
    pub(in crate::node) level: Level,
    /// The term in which this node, as leader, last proposed to raise it, and the level.
    pub(in crate::node) raised_in: (Term, Level),
    /// The accounts of the shard; none at the first level, and until this process has applied an entry.
    pub(in crate::node) summary: Option<Summary>,
    /// The term in which this node, as leader, last proposed a catalog, and its version.
    pub(in crate::node) catalog_proposed: (Term, u64),
    /// The highest watermark that was proposed or applied here; zero if there was none yet.
    pub(in crate::node) watermark: Timestamp,
    /// The timestamps at which this node wrote as leader, with their ages.
    pub(in crate::node) ages: Ages,
    /// The state hashes of the shard's replicas.
    pub(in crate::node) states: States,
    /// The time of the last change of the role.
    pub(in crate::node) role_since: Instant,
    /// The node that was last asked to take over because of this node's disk, and the time of that.
    pub(in crate::node) asked: Option<(NodeId, Instant)>,
    /// The time at which the configuration was last reported to the meta leader.
    pub(in crate::node) reported_at: Instant,
    /// The deadline under which the node has filed the group; none while a link watches the group.
    pub(in crate::node) filed_deadline: Option<Instant>,
}

impl Replica {
    pub(in crate::node) fn new(group: Group, transactions: Transactions, level: Level) -> Self {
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
            reported_at: Instant::ZERO,
            filed_deadline: None,
        }
    }

    pub(in crate::node) fn is_leader(&self) -> bool {
        self.group.role() == Role::Leader
    }

    /// Returns whether the replica leads and has applied an entry of its own term. Then it has also
    /// applied everything that earlier leaders committed.
    pub(in crate::node) fn knows_its_past(&self) -> bool {
        self.group.term_start().is_some_and(|index| index <= self.store_applied)
    }

    /// Takes the reads that are ready once the leadership is confirmed up to the round `confirmed`.
    pub(in crate::node) fn take_ready_reads(&mut self, confirmed: Round) -> VecDeque<WaitingRead> {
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

    /// The askers of the entries behind `after`, up to `last`.
    pub(in crate::node) fn askers(
        &self,
        after: LogIndex,
        last: LogIndex,
    ) -> impl Iterator<Item = Asker> {
        let pending = self.pending.range(after.next()..).take_while(move |it| *it.0 <= last);
        pending.filter_map(|(_, write)| write.asker)
    }

    /// The askers of the writes and reads that waited for the entries behind `after` that are durable now.
    pub(in crate::node) fn synced_askers(&self, after: LogIndex) -> impl Iterator<Item = Asker> {
        let last = self.group.persisted_index();
        let reads = self.reads.iter().filter(move |read| after < read.index && read.index <= last);
        self.askers(after, last).chain(reads.map(|read| read.query.handle.into()))
    }

    /// Bytes that the waiting work takes of the node's budget.
    pub(in crate::node) fn waiting_bytes(&self) -> usize {
        let pending: usize = self.pending.values().map(|write| write.bytes).sum();
        let unstamped: usize = self.unstamped.iter().map(|work| work.bytes).sum();
        pending + unstamped + self.locking.waiting_bytes()
    }

    /// Takes all work that waits, because the leadership has ended. Returns its askers.
    pub(in crate::node) fn take_waiting(&mut self) -> Vec<Asker> {
        let waiting = self.locking.close();
        let pending = mem::take(&mut self.pending).into_values().filter_map(|write| write.asker);
        let unstamped = mem::take(&mut self.unstamped).into_iter().map(|work| work.asker);
        let reads = mem::take(&mut self.reads).into_iter().map(|read| read.query);
        let fenced = mem::take(&mut self.fenced).into_iter().map(|(_, query)| query);
        let reads = reads.chain(fenced).map(|query| query.handle.into());
        pending.chain(unstamped).chain(reads).chain(waiting).collect()
    }
}
