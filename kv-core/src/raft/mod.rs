//! Raft: one replica of one group (Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm", 2014; Ongaro's thesis, "Consensus: Bridging Theory and Practice", 2014).
//!
//! A group of replicas keeps equal logs. At most one of them leads in a term; it alone appends, and
//! an entry is committed once a majority holds it durably. A [`Group`] is a pure state machine: its
//! inputs are messages, the time and acknowledged writes; its outputs are the messages to send and
//! the writes to make. It knows no links, no other groups and no files; these belong to the
//! [`Node`](crate::node::Node).
//!
//! # Elections
//!
//! A replica that hears from no leader for a random time within `election_min..=election_max`,
//! drawn anew each time, first asks for *pre-votes* (thesis 9.6): would you vote for me? This
//! changes no term, so a replica that was cut off cannot disturb the others when it comes back.
//! Only with a majority of pre-votes does the replica start a term and ask for votes. A replica
//! refuses both while it has a leader from which it heard within `election_min` (thesis 4.2.3); if
//! the connection to the leader breaks, it does not wait that long ([`Group::on_leader_lost`]). A
//! replica gives one vote per term, to a candidate whose log is at least as up to date as its own
//! (paper 5.4.1), and the vote is durable before the candidate learns of it.
//!
//! A leader that has not heard from a majority for `election_max` steps down (thesis 6.2), so that
//! its clients look for another one.
//!
//! # Replication
//!
//! Each follower has a [`Progress`]. Appends are streamed: they wait neither for earlier
//! acknowledgements nor for the leader's own sync. A follower acknowledges entries once they are
//! durable. The leader commits the highest entry *of its own term* that a majority holds durably,
//! itself included (paper 5.4.2, figure 8). The first entry of a term is a no-op, so earlier
//! entries are committed without waiting for a client. Lost messages are noticed at heartbeats
//! ([`Group::on_heartbeat`]).
//!
//! # What must wait for the disk
//!
//! A message that reveals this replica's term, vote or entries is marked
//! ([`Envelope::after_persist`]): it must not leave before all writes that the group has handed out
//! are durable. A leader's messages to its followers are not marked, because a candidate is elected
//! only when its term is durable: its request for votes waits for that, and so does its own vote.
//!
//! # Releasing
//!
//! The log keeps only its newest entries; the last released one is its *floor*. Entries can be
//! released ([`Group::release`]) once the applied state is durable without them. Those that *every*
//! voter holds durably are all released, because no voter will need them again. Of the rest the
//! newest `slack_bytes` stay, so that a member that is slightly behind needs no snapshot. The
//! leader learns from acknowledgements which entries every voter holds, and tells the followers
//! (`held_by_all`). Followers repeat the value in their answers, so the leader tells it again until
//! it has arrived, in an idle group too. A member that lacks released entries gets a snapshot
//! ([`snapshot`]).
//!
//! # Members
//!
//! The list of members is an entry of the log like any other ([`changes`], [`Configuration`]). The
//! leader can hand its leadership to another voter ([`transfer`]).
//!
//! # Damage, and bad disks
//!
//! A replica that lost its stored state takes part again, but counts for no majority until that is
//! known to be safe ([`suspect`]).
//!
//! A replica whose disk is full or slow leads only if no other replica can. If its disk is nearly
//! out of room, it takes no entries that a majority can hold without it ([`disks`]).
//!
//! # Reads
//!
//! A linearizable read (thesis 6.4) may be served at [`Group::read_index`] once a majority has
//! confirmed the leadership in a round that began after the read arrived. Nodes confirm all their
//! groups at once, so the rounds belong to the node; the group contributes its term and its voters.
//!
//! With leases ([`LeaseConfig`]), which are off unless configured, a leader need not ask for each
//! read. A voter that has confirmed a leader then refuses all other candidates for `election_min`,
//! even if it learns of a newer term; after a start it behaves as if it had just confirmed one. The
//! only exception is a candidate that campaigns at the leader's request, and a leader that has made
//! such a request holds no lease for the rest of its term.
//!
//! **What this leaves out:** the transfer of snapshots, and the choice of members.

mod catch_up;
mod changes;
mod disks;
mod election;
mod invariants;
mod lazy_followers;
mod log;
mod planted;
mod progress;
mod replication;
mod snapshot;
mod suspect;
mod timings;
mod transfer;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;
use kv_types::group::quorum;
use kv_types::id::{AppendId, LogId, LogIndex, NodeId, ShardId, Term};
use kv_types::level::FormatLevel;
use kv_types::rng::Rng;
use kv_types::storage::{Entry, GroupWrite, HardState, RecoveredGroup};
use kv_types::time::Instant;
use kv_types::wire::{RaftMessage, VoteKind};
use smallvec::SmallVec;

use crate::tables::InlineMap;
use catch_up::{Lag, SlowestVoter};
use changes::Configurations;
use disks::Disks;
use log::Log;
use progress::{LeaderCommit, Progress};
use transfer::Transfer;

pub use changes::ProposeChangeError;
pub use kv_types::group::{ChangeError, Configuration, Role, VoteResult};
pub use timings::{LeaseConfig, Timings};
pub use transfer::TransferError;

/// The identity, members, timers and limits of a group.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The group.
    pub shard: ShardId,
    /// This replica's node.
    pub me: NodeId,
    /// The members as of the last applied entry; none if the replica has not been told.
    pub configuration: Configuration,
    /// Timers.
    pub timings: Timings,
    /// True if leaders hold leases: voters must then stick to the leader that they confirmed.
    pub has_leases: bool,
    /// Limits on memory.
    pub limits: Limits,
    /// The present life of the node's store. A replica that was last whole in an earlier life is
    /// suspect.
    pub life: u64,
    /// The level of the cluster when the replica was created. The first entry of each of its terms names it.
    pub level: FormatLevel,
}

/// Limits on the memory of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes that a leader may have proposed and not yet committed. This bounds the memory of a
    /// leader that has lost its majority. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { uncommitted_bytes_max: 64 * 1024 * 1024 }
    }
}

/// A message that a group wants sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: RaftMessage,
    /// True if the message must wait until all writes that the group handed out are durable, the
    /// write of this step included.
    pub after_persist: bool,
}

/// The reason for which an entry was not appended. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The replica is not the leader, or is about to hand the leadership over.
    #[error("not the leader")]
    NotLeader {
        /// The leader as far as the replica knows, or the voter that is to take over.
        hint: Option<NodeId>,
    },
    /// The limit on uncommitted bytes is reached ([`Limits::uncommitted_bytes_max`]).
    #[error("too many uncommitted entries")]
    Full,
}

/// A message from a peer that no replica would send if it followed the protocol. The message was
/// ignored.
///
/// The cause is a defect, a forged frame, or two clusters that were mixed up. The node reports it
/// and goes on, because the state of this replica is sound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Contradiction {
    /// The peer claims to lead a term of which another leader is known.
    #[error("two leaders in one term")]
    TwoLeaders,
    /// The peer would replace an entry that is committed here.
    #[error("a committed entry would be replaced")]
    CommittedReplaced,
    /// The term of the message is higher than elections can ever reach.
    #[error("a term out of range")]
    TermOutOfRange,
}

/// Terms from here on are refused. One election every microsecond would take 36,000 years to get
/// here, and arithmetic on lower terms cannot overflow.
const TERM_MAX: Term = Term(1 << 60);

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each write a wait for memory")]
enum State {
    Follower,
    PreCandidate { granted: BTreeSet<NodeId> },
    Candidate { granted: BTreeSet<NodeId> },
    Leader(Leadership),
}

#[derive(Debug)]
struct Leadership {
    /// The index of the no-op with which the term started.
    term_start: LogIndex,
    elected_at: Instant,
    /// All members but this one.
    followers: InlineMap<NodeId, Progress>,
    /// Bytes proposed in this term and not committed.
    uncommitted_bytes: usize,
    /// The transfer of the leadership that is under way.
    transfer: Option<Transfer>,
    /// True if a follower was told to campaign although this leader is alive. It may do so at any
    /// time in this term, so the leader holds no lease.
    has_named_successor: bool,
    /// The last entry that lazy followers may get.
    lazy_up_to: Option<LogIndex>,
}

/// One replica of a Raft group.
///
/// - `applied <= commit <= last`. Entries are durable here before they are handed out to be
///   applied.
/// - The term never shrinks, and within a term a vote that was given does not change, except that a
///   replica which is whole again takes the leader of the term for its vote.
#[derive(Debug)]
pub struct Group {
    config: GroupConfig,
    /// Large and rarely used, so it lies apart from what each write fetches.
    rng: Box<Rng>,
    hard_state: HardState,
    log: Log,
    configurations: Configurations,
    state: State,
    leader: Option<NodeId>,
    /// The last contact with a leader, of this term or an earlier one.
    leader_contact: Instant,
    deadline: Instant,
    /// The time to wait for a leader, drawn anew for each candidacy and each leader.
    election_timeout: Duration,
    /// The number of campaigns that may still follow each other quickly, after the connection to
    /// the leader broke or another node could be reached again.
    hasty_campaigns: u32,
    /// True if an append of this term has shown, since the process started, that every entry of
    /// this log is committed.
    heard_append: bool,
    /// True if the hard state has changed and no write that was handed out holds the change.
    hard_state_unsaved: bool,
    /// The write that makes the vote of this candidate for itself durable. Until then the vote does
    /// not count: a voter that needs no others would lead, forget the term in a crash, and lead the
    /// same term again with other entries.
    own_vote: Option<AppendId>,
    /// Entries up to here were handed out to be applied.
    applied: LogIndex,
    /// Every voter durably holds the committed entries up to here, so no voter will need them
    /// again.
    held_by_all: LogIndex,
    /// Entries behind this index may not be released: a snapshot up to here is on its way, and its
    /// receiver needs the entries that follow.
    pinned: Option<LogIndex>,
    /// The last entry of the snapshot that the store is installing. Until that is done, nothing is
    /// appended or applied.
    installing: Option<LogId>,
    /// True while the store cannot apply the next entries.
    is_stalled: bool,
    /// True if entries were proposed that have not been sent to any follower.
    appends_due: bool,
    disks: Disks,
    lag: Lag,
    slowest: SlowestVoter,
    outbox: Vec<Envelope>,
    contradictions: Vec<(NodeId, Contradiction)>,
}

impl Group {
    /// Creates a replica from the state that its store recovered: a follower that waits for a
    /// leader.
    pub fn new(config: GroupConfig, recovered: RecoveredGroup, rng: Rng, now: Instant) -> Self {
        let log = Log::recovered(recovered.floor, recovered.entries);
        let applied = recovered.applied;
        assert_eq!(
            log.term_at(applied.index),
            Some(applied.term),
            "the log goes on from the applied state"
        );
        assert!(
            recovered.hard_state.commit <= log.last().index,
            "what was committed is in the log"
        );
        // Applied entries are committed, even if the durable commit index lags behind them.
        let commit = recovered.hard_state.commit.max(applied.index);
        let behind = log.slice(applied.index.next(), log.last().index, usize::MAX);
        let configurations = Configurations::recovered(config.configuration.clone(), behind);
        // This replica may have confirmed a leader just before it restarted, and owes that leader
        // its lease.
        let mut leader_contact: Instant = if config.has_leases { now } else { Instant::ZERO };
        planted!(LeaseEndsWithRestart, leader_contact = Instant::ZERO);
        let mut group = Self {
            config,
            rng: Box::new(rng),
            hard_state: HardState { commit, ..recovered.hard_state },
            log,
            configurations,
            state: State::Follower,
            leader: None,
            leader_contact,
            deadline: now,
            election_timeout: Duration::ZERO,
            hasty_campaigns: 0,
            heard_append: false,
            hard_state_unsaved: false,
            own_vote: None,
            applied: applied.index,
            held_by_all: LogIndex(0),
            pinned: None,
            installing: None,
            is_stalled: false,
            appends_due: false,
            disks: Disks::default(),
            lag: Lag::UNKNOWN,
            slowest: SlowestVoter::default(),
            outbox: Vec::new(),
            contradictions: Vec::new(),
        };
        // A snapshot goes to the tree and its term to the log, so the log may lack the term of an installed one.
        if group.log.last().term > group.hard_state.term {
            group.step_down(now, group.log.last().term);
        }
        group.reset_election_timeout(now);
        group
    }

    /// The replica's role.
    pub fn role(&self) -> Role {
        match self.state {
            State::Follower => Role::Follower,
            State::PreCandidate { .. } => Role::PreCandidate,
            State::Candidate { .. } => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// The latest term that the replica has seen.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The hard state of a replica whose log is about to be given up.
    pub fn hard_state_without_log(&self) -> HardState {
        let forgotten = self.hard_state.forgotten.max(self.log.last());
        // It is written without entries, and a crash may keep the stored log, whose end can be another leader's.
        let mut stored: LogIndex = self.log.persisted();
        planted!(CommitWithoutEntries, stored = self.log.last().index);
        HardState { forgotten, commit: self.hard_state.commit.min(stored), ..self.hard_state }
    }

    /// The leader of the current term, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The members: the last configuration in the log, committed or not.
    pub fn configuration(&self) -> &Configuration {
        self.configurations.current()
    }

    /// [`Configuration::is_quorum`] of the present members.
    pub(crate) fn is_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let Some(voters) = self.configurations.plain_voters() else {
            return self.configuration().is_quorum(agrees);
        };
        voters
            .iter()
            .filter(|voter| agrees(**voter))
            .nth(quorum::majority(voters.len()) - 1)
            .is_some()
    }

    /// [`Configuration::reached`] of the present members.
    pub(crate) fn reached<T: Ord + Copy>(&self, reached: impl Fn(NodeId) -> T) -> Option<T> {
        match self.configurations.plain_voters() {
            Some(voters) => quorum::reached_by_majority(voters.iter().copied().map(reached)),
            None => self.configuration().reached(reached),
        }
    }

    /// Returns whether an append of this term has shown, since the process started, that every
    /// entry of the log was committed. Until then a follower may lack what the leader told it
    /// before the restart.
    pub fn has_heard_append(&self) -> bool {
        self.heard_append
    }

    /// The last entry.
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// The index up to which entries are known to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.hard_state.commit
    }

    /// The last committed entry.
    pub fn committed(&self) -> LogId {
        let index = self.hard_state.commit;
        LogId { term: self.log.term_at(index).unwrap_or_default(), index }
    }

    /// The last entry that is durable here.
    pub fn persisted_index(&self) -> LogIndex {
        self.log.persisted()
    }

    /// The last entry that was handed out to be applied.
    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    /// The time at which to call [`Group::on_timeout`].
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// As leader: the index at which a read that arrives now is linearizable, once that index is
    /// applied and the leadership is confirmed. It is never below the no-op of this term, because
    /// only the no-op shows which earlier entries are committed (thesis 6.4, step 1).
    pub fn read_index(&self) -> Option<LogIndex> {
        match &self.state {
            State::Leader(leadership) => {
                planted!(ReadBeforeOwnTerm, return Some(self.hard_state.commit));
                Some(self.hard_state.commit.max(leadership.term_start))
            }
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => None,
        }
    }

    /// As leader: the index of the no-op of its term. Once that is applied, so are all entries that
    /// earlier leaders committed.
    pub fn term_start(&self) -> Option<LogIndex> {
        match &self.state {
            State::Leader(leadership) => Some(leadership.term_start),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => None,
        }
    }

    /// Returns whether voters refuse other candidates for the sake of this leader: the replica
    /// leads, and has not asked another one to take over in this term.
    pub fn may_hold_lease(&self) -> bool {
        match &self.state {
            State::Leader(leadership) => {
                leadership.transfer.is_none() && !leadership.has_named_successor
            }
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => false,
        }
    }

    /// Appends an entry as leader.
    ///
    /// # Errors
    /// [`ProposeError`]. *Nothing was changed.*
    pub fn propose(&mut self, now: Instant, payload: Bytes) -> Result<LogId, ProposeError> {
        self.end_late_transfer(now);
        let State::Leader(leadership) = &mut self.state else {
            return Err(ProposeError::NotLeader { hint: self.leader });
        };
        if let Some(transfer) = &leadership.transfer {
            return Err(ProposeError::NotLeader { hint: Some(transfer.to) });
        }
        let bytes = leadership.uncommitted_bytes + payload.len();
        if leadership.uncommitted_bytes > 0 && bytes > self.config.limits.uncommitted_bytes_max {
            return Err(ProposeError::Full);
        }
        Ok(self.append_as_leader(now, payload))
    }

    /// Appends an entry as leader without the checks of [`Group::propose`].
    fn append_as_leader(&mut self, now: Instant, payload: Bytes) -> LogId {
        if let State::Leader(leadership) = &mut self.state {
            leadership.uncommitted_bytes += payload.len();
        }
        let id = self.log.push(self.hard_state.term, payload);
        self.note_configuration(now, id.index);
        self.appends_due = true;
        id
    }

    /// Handles a message from another node, even if this replica does not know that node as a
    /// member: a replica that is behind does not know all members (thesis 4.1).
    pub fn on_message(&mut self, now: Instant, from: NodeId, message: RaftMessage) {
        if from == self.config.me {
            return;
        }
        if message.term() >= TERM_MAX {
            return self.contradict(from, Contradiction::TermOutOfRange);
        }
        match message {
            RaftMessage::Vote { term, last, kind: VoteKind::Pre } => {
                self.on_pre_vote(now, from, term, last);
            }
            RaftMessage::Vote { term, last, kind: VoteKind::Election } => {
                self.on_vote(now, from, term, last, false);
            }
            RaftMessage::Vote { term, last, kind: VoteKind::Transfer } => {
                self.on_vote(now, from, term, last, true);
            }
            RaftMessage::VoteReply { term, pre, granted } => {
                self.on_vote_reply(now, from, term, pre, granted);
            }
            RaftMessage::Append { term, prev, commit, held_by_all, entries } => {
                let told = LeaderCommit { commit, held_by_all };
                let held_before: LogIndex = self.held_by_all;
                self.on_append(now, from, term, prev, told, entries);
                if term == self.hard_state.term && self.leader == Some(from) {
                    let patience: Duration = self.config.timings.election_max;
                    self.lag.on_append(now, self.hard_state.commit, commit, patience);
                    self.slowest.on_append(now, self.held_by_all > held_before, patience);
                }
            }
            RaftMessage::AppendAccepted { term, matched, commit, held_by_all, standing } => {
                let told = LeaderCommit { commit, held_by_all };
                self.on_append_accepted(now, from, term, matched, told, standing);
            }
            RaftMessage::AppendRejected { term, prev, hint } => {
                self.on_append_rejected(now, from, term, prev, hint);
            }
            RaftMessage::Transfer { term } => self.on_transfer(now, from, term),
            RaftMessage::Cleared { term, life, barrier } => {
                self.on_cleared(from, term, life, barrier);
            }
        }
    }

    /// The write `append`, whose last entry of this group was `written`, is durable.
    pub fn on_appended(&mut self, now: Instant, append: AppendId, written: LogId) {
        self.log.on_appended(append, written);
        self.advance_commit(now);
    }

    /// The write that makes the vote of this candidate for itself durable, while it is on its way.
    /// The driver calls [`Group::on_vote_saved`] when it has arrived.
    pub fn own_vote(&self) -> Option<AppendId> {
        self.own_vote
    }

    /// The write `append` is durable, and all writes before it.
    pub fn on_vote_saved(&mut self, now: Instant, append: AppendId) {
        if self.own_vote.is_none_or(|vote| vote > append) {
            return;
        }
        self.own_vote = None;
        self.count_own_vote(now);
    }

    /// Returns the changes since the last call, to be written, and notes that they are on their way
    /// as `append`.
    pub fn take_write(&mut self, append: AppendId) -> Option<GroupWrite> {
        let entries = self.log.unsaved();
        if entries.is_empty() && !self.hard_state_unsaved {
            return None;
        }
        self.log.mark_in_flight(append);
        if self.hard_state_unsaved && matches!(self.state, State::Candidate { .. }) {
            self.own_vote = Some(append);
        }
        // A write of entries holds the hard state too: it is small, and with it the replica knows
        // its commit index after a restart.
        self.hard_state_unsaved = false;
        let shard = self.config.shard;
        Some(GroupWrite { shard, hard_state: Some(self.hard_state), entries })
    }

    /// Returns the messages to send since the last call. Appends for proposed entries are made
    /// here, so that entries of one step share an append.
    pub fn take_messages(&mut self, now: Instant) -> Vec<Envelope> {
        if mem::take(&mut self.appends_due) {
            self.send_appends(now);
        }
        mem::take(&mut self.outbox)
    }

    /// Returns the contradictions since the last call, each with the peer that sent it.
    pub fn take_contradictions(&mut self) -> Vec<(NodeId, Contradiction)> {
        mem::take(&mut self.contradictions)
    }

    /// Returns committed entries that were not handed out yet, about `bytes_max` at most, and notes
    /// that they are handed out. Only entries that are durable here are, so that the applied state
    /// is never ahead of the log after a crash.
    pub fn take_committed(&mut self, bytes_max: usize) -> Vec<Entry> {
        let to = self.hard_state.commit.min(self.own_acknowledged());
        if to <= self.applied || self.installing.is_some() || self.is_stalled {
            return Vec::new();
        }
        let entries: Vec<_> = self.log.slice(self.applied.next(), to, bytes_max).cloned().collect();
        if let Some(last) = entries.last() {
            self.applied = last.id.index;
        }
        entries
    }

    /// The store cannot apply the entries behind `applied`, so they count as not handed out. The replica goes on voting
    /// and appending, and takes any snapshot beyond `applied`.
    pub fn stall(&mut self, applied: LogIndex) {
        assert!(applied <= self.applied, "the store applies only what it was given");
        self.applied = applied;
        self.is_stalled = true;
    }

    /// Hands out entries again after [`Group::stall`].
    pub fn resume_applying(&mut self) {
        self.is_stalled = false;
    }

    /// Returns whether the replica is [stalled](Group::stall).
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// The committed entries behind `after` that were not handed out yet.
    pub(crate) fn committed_after(&self, after: LogIndex) -> impl Iterator<Item = &Entry> {
        self.log.slice(self.applied.max(after).next(), self.hard_state.commit, usize::MAX)
    }

    /// The index up to which every voter is known to hold the committed entries durably.
    pub fn held_by_all(&self) -> LogIndex {
        self.held_by_all
    }

    /// The floor of the log: entries up to here were released.
    pub fn floor(&self) -> LogId {
        self.log.floor()
    }

    /// Releases entries up to `flushed`, the index up to which the applied state is durable without
    /// the log: all that every voter holds, and others as long as `slack_bytes` of payloads stay. A
    /// member that needs released entries gets a snapshot. Returns the new floor if it rose.
    pub fn release(&mut self, flushed: LogIndex, slack_bytes: usize) -> Option<LogId> {
        // Recovery replays the log from the last flush, so later entries must stay.
        let mut durable: LogIndex = flushed.min(self.applied).min(self.log.persisted());
        planted!(ReleasedBeforeFlush, durable = self.applied.min(self.log.persisted()));
        let durable: LogIndex = self.pinned.map_or(durable, |pinned| durable.min(pinned));
        let beyond_slack = self.log.index_before_last(slack_bytes, durable);
        let index = self.held_by_all.min(durable).max(beyond_slack);
        if index <= self.log.floor().index || self.installing.is_some() {
            return None;
        }
        let term = self.log.term_at(index).expect("what is persisted is in the log");
        let floor = LogId { term, index };
        self.log.release(floor);
        self.configurations.forget_before(index);
        Some(floor)
    }

    /// Returns whether [`Group::release`] would free enough to be worth its cost.
    pub fn is_release_due(&self, flushed: LogIndex, slack_bytes: usize) -> bool {
        let floor = self.log.floor().index;
        let is_held = flushed > floor && flushed <= self.held_by_all;
        is_held || (flushed > floor && self.log.bytes() / 2 > slack_bytes)
    }

    /// The index up to which this replica may count its own log for a majority: as far as it is
    /// durable.
    fn own_acknowledged(&self) -> LogIndex {
        planted!(AcknowledgedBeforeSync, return self.log.last().index);
        planted!(LeaderCountsUnsynced, return self.log.last().index);
        self.log.persisted()
    }

    fn contradict(&mut self, from: NodeId, what: Contradiction) {
        self.contradictions.push((from, what));
    }

    fn send(&mut self, to: NodeId, message: RaftMessage) {
        self.outbox.push(Envelope { to, message, after_persist: true });
    }

    /// All other members.
    fn peers(&self) -> SmallVec<NodeId, 8> {
        let me = self.config.me;
        match self.configurations.plain_voters() {
            Some(voters) => voters.iter().copied().filter(|voter| *voter != me).collect(),
            None => self.configuration().members().filter(|member| *member != me).collect(),
        }
    }
}
