//! Terms, votes and roles.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use kv_types::id::{LogId, LogIndex, NodeId, Term};
use kv_types::machine::Command;
use kv_types::time::Instant;
use kv_types::wire::{RaftMessage, VoteKind};

use super::catch_up::Lag;
use super::progress::Progress;
use super::{Contradiction, Group, Leadership, State, TERM_MAX, VoteResult};

/// The number of campaigns that follow each other quickly after the connection to the leader broke,
/// or when another node can be reached again. They are enough to get over a split vote or a voter
/// that has not noticed the loss yet, and too few to disturb the group if the leader is still
/// alive.
const HASTY_CAMPAIGN_MAX: u32 = 4;

impl Group {
    /// Handles the deadline: campaigns, or as leader checks that a majority still answers.
    pub fn on_timeout(&mut self, now: Instant) {
        if now < self.deadline {
            return;
        }
        match self.state {
            State::Leader(_) => self.check_quorum(now),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => {
                // Contact with the leader does not move the deadline at once, since that would cost
                // a timer operation for every message. So the deadline may be too early, and is
                // corrected here.
                let deadline = self.leader_contact + self.election_timeout;
                if self.leader.is_some() && deadline > now {
                    self.deadline = deadline;
                } else if self.may_campaign() && self.gives_head_start() {
                    self.leader = None;
                    self.deadline = now + self.config.timings.election_max;
                } else if self.may_campaign() {
                    self.start_pre_vote(now);
                } else {
                    self.leader = None;
                    self.reset_election_timeout(now);
                }
            }
        }
    }

    /// The node `from` says that it leads this group in `term`, as of now. Returns whether this
    /// replica accepts it as the leader.
    pub fn on_leader_alive(&mut self, now: Instant, from: NodeId, term: Term) -> bool {
        if term < self.hard_state.term {
            return false;
        }
        if term >= TERM_MAX {
            self.contradict(from, Contradiction::TermOutOfRange);
            return false;
        }
        self.follow(now, from, term)
    }

    /// The connection to `peer` broke. If `peer` is the leader, its process has probably ended, so
    /// this replica campaigns after a short random time unless it hears from the leader first; a
    /// reluctant replica waits for an ordinary election timeout. Returns whether the replica is
    /// going to campaign.
    ///
    /// Only the wait is shorter. Voters that still hear the leader refuse, so a leader that a
    /// majority hears stays in office, and a term begins only with a majority of pre-votes. With
    /// leases the full wait is needed for safety, so a broken connection changes nothing.
    pub fn on_leader_lost(&mut self, now: Instant, peer: NodeId) -> bool {
        planted!(EndOfLeaderIgnored, return false);
        let follows = matches!(self.state, State::Follower) && self.leader == Some(peer);
        if !follows || self.config.has_leases {
            return false;
        }
        self.leader = None;
        // Replicas with better disks campaign almost at once, so an ordinary timeout is enough of a
        // head start.
        let gives_head_start = self.gives_head_start();
        self.hasty_campaigns = if gives_head_start { 0 } else { HASTY_CAMPAIGN_MAX };
        self.reset_election_timeout(now);
        true
    }

    /// Another node can be reached again. A replica that asked for pre-votes in vain while it was
    /// cut off asks again after a short random time. Returns whether this replica does.
    ///
    /// Only the pause between two campaigns is shorter: this replica has already waited for a
    /// leader, and voters that hear one refuse.
    pub fn on_peer_reached(&mut self, now: Instant) -> bool {
        if !matches!(self.state, State::PreCandidate { .. }) {
            return false;
        }
        self.hasty_campaigns = HASTY_CAMPAIGN_MAX;
        self.reset_election_timeout(now);
        true
    }

    /// Tells `to`, which leads an older term, the term of this replica.
    pub fn tell_term(&mut self, to: NodeId) {
        self.reject_append(to, LogId::default());
    }

    /// The node `from` said at `at` that it leads this group in `term`. This counts as contact if
    /// the replica follows that node in that term.
    pub fn heard_leader(&mut self, at: Instant, from: NodeId, term: Term) {
        if term == self.hard_state.term && self.leader == Some(from) {
            self.leader_contact = self.leader_contact.max(at);
        }
    }

    /// As leader: the node `from` confirmed the leadership at `at`.
    pub fn on_follower_alive(&mut self, at: Instant, from: NodeId) {
        if let State::Leader(leadership) = &mut self.state
            && let Some(progress) = leadership.followers.get_mut(&from)
        {
            progress.contact = progress.contact.max(at);
        }
    }

    /// As leader: the follower `from` has restarted, and has forgotten the commit index and the
    /// `held_by_all` that it was told.
    pub fn on_follower_forgot(&mut self, from: NodeId) {
        if let State::Leader(leadership) = &mut self.state
            && let Some(progress) = leadership.followers.get_mut(&from)
        {
            progress.commit = LogIndex(0);
            progress.held_by_all = LogIndex(0);
        }
    }

    /// Draws a new election timeout, and waits for it.
    pub(super) fn reset_election_timeout(&mut self, now: Instant) {
        let timings = self.config.timings;
        let (shortest, longest) = match self.hasty_campaigns {
            0 => (timings.election_min, timings.election_max),
            // These times are longer than a connection takes to come back, and spread so that two
            // campaigns seldom collide.
            _ => (timings.heartbeat / 2, timings.heartbeat * 3 / 2),
        };
        self.election_timeout = self.rng.duration(shortest, longest);
        planted!(ElectionTimeoutFixed, self.election_timeout = timings.election_max);
        self.deadline = now + self.election_timeout;
    }

    /// Becomes, or stays, a follower of `leader` in `term`, which is at least the current one.
    /// Returns false, and changes nothing, if another leader of that term is known.
    pub(super) fn follow(&mut self, now: Instant, leader: NodeId, term: Term) -> bool {
        let is_other = self.leader.is_some_and(|known| known != leader);
        if term == self.hard_state.term && is_other {
            self.contradict(leader, Contradiction::TwoLeaders);
            return false;
        }
        self.step_down(now, term);
        self.leader = Some(leader);
        self.leader_contact = now;
        self.disks.on_leader();
        if self.hasty_campaigns > 0 {
            self.hasty_campaigns = 0;
            self.reset_election_timeout(now);
        }
        true
    }

    /// Becomes a follower in `term` if that is newer than the current one, or if the replica is a
    /// candidate or leader.
    pub(super) fn step_down(&mut self, now: Instant, term: Term) {
        assert!(term >= self.hard_state.term, "terms never shrink");
        if term > self.hard_state.term {
            self.hard_state.term = term;
            self.hard_state.vote = None;
            self.hard_state_unsaved = true;
            self.heard_append = false;
            self.leader = None;
        } else if matches!(self.state, State::Follower) {
            return;
        }
        if matches!(self.state, State::Leader(_)) {
            self.leader = None;
        }
        self.state = State::Follower;
        self.reset_election_timeout(now);
    }

    fn check_quorum(&mut self, now: Instant) {
        let State::Leader(leadership) = &self.state else {
            return;
        };
        let oldest = now - self.config.timings.election_max;
        let answers = |node: NodeId| {
            let follower = leadership.followers.get(&node);
            let is_heard =
                |follower: &Progress| follower.contact >= oldest && follower.barrier.is_none();
            node == self.config.me || follower.is_some_and(is_heard)
        };
        // A leader without a quorum cannot commit. It steps down, so that clients look elsewhere (thesis 6.2).
        let mut has_quorum: bool = self.configuration().is_quorum(answers);
        planted!(QuorumNotChecked, has_quorum = true);
        if !has_quorum {
            mark!(QuorumLost);
            self.step_down(now, self.hard_state.term);
        } else {
            self.deadline = now + self.config.timings.election_min;
        }
    }

    fn start_pre_vote(&mut self, now: Instant) {
        // On a slow disk a newer term would only have to be written again.
        if self.own_vote.is_some() && self.configuration().is_quorum(|node| node == self.config.me)
        {
            return self.reset_election_timeout(now);
        }
        self.hasty_campaigns = self.hasty_campaigns.saturating_sub(1);
        planted!(PreVoteSkipped, return self.campaign(now, false));
        self.reset_election_timeout(now);
        self.leader = None;
        let granted = BTreeSet::from([self.config.me]);
        self.state = State::PreCandidate { granted };
        self.ask_for_votes(self.hard_state.term.next(), VoteKind::Pre);
        self.count_votes(now);
    }

    /// Returns whether this replica may ask for votes. A learner, a removed replica and a suspect
    /// one may not. Nor may a replica that gave up its log and has not yet got back everything that
    /// may be committed, because it would vote for itself.
    ///
    /// A voter whose removal is not committed yet may campaign, without counting its own vote
    /// (thesis 4.2.2). It can have the longest log while the others still need its vote under the
    /// joint configuration, and then no other replica can be elected.
    pub(super) fn may_campaign(&self) -> bool {
        let me: NodeId = self.config.me;
        let mut is_voter: bool = self.configuration().is_voter(me)
            || (!self.is_configuration_committed() && self.configurations.previous().is_voter(me));
        planted!(AnyoneCampaigns, is_voter = true);
        is_voter
            && self.installing.is_none()
            && !self.is_suspect()
            && self.is_up_to_date(self.log.last())
    }

    /// Starts a term and asks for votes. `is_transfer` says that the present leader asked for this.
    pub(super) fn campaign(&mut self, now: Instant, is_transfer: bool) {
        assert!(is_transfer || !self.owes_lease(now), "a candidate's own vote counts, too");
        self.leader = None;
        self.hard_state.term = self.hard_state.term.next();
        self.hard_state.vote = Some(self.config.me);
        self.hard_state_unsaved = true;
        self.heard_append = false;
        self.own_vote = None;
        let mut granted = BTreeSet::new();
        planted!(PreVotesKept, granted.extend(self.pre_votes()));
        self.state = State::Candidate { granted };
        mark!(Campaigned);
        self.reset_election_timeout(now);
        let kind = if is_transfer { VoteKind::Transfer } else { VoteKind::Election };
        self.ask_for_votes(self.hard_state.term, kind);
    }

    /// The vote of this replica for itself is durable.
    pub(super) fn count_own_vote(&mut self, now: Instant) {
        if let State::Candidate { granted } = &mut self.state {
            granted.insert(self.config.me);
            self.count_votes(now);
        }
    }

    fn ask_for_votes(&mut self, term: Term, kind: VoteKind) {
        let last = self.log.last();
        let me = self.config.me;
        let voters: Vec<_> = self.configuration().all_voters().filter(|node| *node != me).collect();
        for voter in voters {
            self.send(voter, RaftMessage::Vote { term, last, kind });
        }
    }

    fn count_votes(&mut self, now: Instant) {
        let (State::PreCandidate { granted } | State::Candidate { granted }) = &self.state else {
            return;
        };
        let result =
            self.configuration().vote_result(|node| granted.contains(&node).then_some(true));
        if result != VoteResult::Won {
            return;
        }
        match self.state {
            State::PreCandidate { .. } => self.campaign(now, false),
            State::Candidate { .. } => self.lead(now),
            State::Follower | State::Leader(_) => {}
        }
    }

    fn lead(&mut self, now: Instant) {
        assert!(matches!(self.state, State::Candidate { .. }), "only a candidate is elected");
        let next = self.log.last().index.next();
        let followers =
            self.peers().into_iter().map(|peer| (peer, Progress::new(next, now))).collect();
        self.hasty_campaigns = 0;
        self.state = State::Leader(Leadership {
            term_start: next,
            elected_at: now,
            followers,
            uncommitted_bytes: 0,
            transfer: None,
            has_named_successor: false,
            lazy_up_to: None,
        });
        self.leader = Some(self.config.me);
        self.pinned = None;
        self.lag = Lag::default();
        self.deadline = now + self.config.timings.election_min;
        // Entries of earlier terms are committed only together with one of this term. The paper uses a no-op. This
        // entry is one too, unless the group is new or has data of an old release, whose level it then raises.
        let mut command = Command::Level(self.config.level);
        planted!(TermKeepsOldLevel, command = Command::Noop);
        planted!(TermRaisesTooFar, command = Command::Level(kv_types::level::FormatLevel::NEWEST));
        let first = self.append_as_leader(now, command.encode().into());
        assert_eq!(first.index, next, "a term starts with that entry");
        mark!(Elected);
    }

    /// Returns whether a leader, of this term or an earlier one, may hold a lease that this replica
    /// has confirmed.
    fn owes_lease(&self, now: Instant) -> bool {
        self.config.has_leases && now < self.leader_contact + self.config.timings.election_min
    }

    /// Returns whether the last contact with a leader is so recent that no other replica may be
    /// elected (thesis 4.2.3).
    fn has_live_leader(&self, now: Instant) -> bool {
        let sticky_until = self.leader_contact + self.config.timings.election_min;
        if self.owes_lease(now) {
            return true;
        }
        match self.state {
            State::Leader(_) => true,
            State::Follower => {
                planted!(LeaderNotStuckTo, return false);
                self.leader.is_some() && now < sticky_until
            }
            State::PreCandidate { .. } | State::Candidate { .. } => false,
        }
    }

    /// Returns whether a log that ends with `last` is at least as up to date as the log of this
    /// replica (paper 5.4.1), and as the log that it gave up, which may have counted for a
    /// majority.
    fn is_up_to_date(&self, last: LogId) -> bool {
        planted!(VoteByLength, return last.index >= self.log.last().index);
        last >= self.log.last().max(self.hard_state.forgotten)
    }

    pub(super) fn on_pre_vote(&mut self, now: Instant, from: NodeId, term: Term, last: LogId) {
        if self.is_suspect() {
            return;
        }
        let (is_up_to_date, has_live_leader) =
            (self.is_up_to_date(last), self.has_live_leader(now));
        if !is_up_to_date && !has_live_leader {
            self.end_head_start(now);
        }
        let granted = term > self.hard_state.term && is_up_to_date && !has_live_leader;
        let term = if granted { term } else { self.hard_state.term };
        self.send(from, RaftMessage::VoteReply { term, pre: true, granted });
    }

    /// The candidate `from` asks for a vote. `is_transfer` says that the leader before it asked it
    /// to campaign.
    pub(super) fn on_vote(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        last: LogId,
        is_transfer: bool,
    ) {
        if self.is_suspect() {
            return;
        }
        if term > self.hard_state.term {
            // The newer term is not even taken over, or a replica that cannot hear the leader would
            // depose it.
            if self.has_live_leader(now) && !is_transfer {
                return;
            }
            self.step_down(now, term);
        }
        // One vote per term, so that at most one candidate wins it (paper 5.2).
        let mut is_free: bool = self.hard_state.vote.is_none_or(|vote| vote == from);
        planted!(TwoVotesInATerm, is_free = true);
        let granted = term == self.hard_state.term
            && is_free
            && self.leader.is_none()
            && (is_transfer || !self.owes_lease(now))
            && self.is_up_to_date(last);
        if granted && self.hard_state.vote.is_none() {
            self.hard_state.vote = Some(from);
            mark!(Voted);
            self.hard_state_unsaved = true;
            self.reset_election_timeout(now);
        }
        planted!(VoteNotPersisted, self.hard_state_unsaved = false);
        let term = self.hard_state.term;
        self.send(from, RaftMessage::VoteReply { term, pre: false, granted });
    }

    pub(super) fn on_vote_reply(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        pre: bool,
        granted: bool,
    ) {
        if !granted {
            if term > self.hard_state.term {
                self.step_down(now, term);
            }
            return;
        }
        let own_term = self.hard_state.term;
        // A vote counts only in its own term: in a later one, the voter may choose another candidate.
        let mut is_current: bool = term == own_term;
        planted!(StaleVoteCounted, is_current = true);
        match &mut self.state {
            // The reply to a pre-vote repeats the term that was asked for, which has not begun.
            State::PreCandidate { granted } if pre && term == own_term.next() => {
                granted.insert(from);
            }
            State::Candidate { granted } if !pre && is_current => {
                granted.insert(from);
            }
            State::Follower
            | State::PreCandidate { .. }
            | State::Candidate { .. }
            | State::Leader(_) => return,
        }
        self.count_votes(now);
    }
}
