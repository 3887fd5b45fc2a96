//! Handing the leadership over (Raft thesis, section 3.10).
//!
//! The leader refuses new proposals, brings the chosen voter up to date, and tells it to campaign
//! at once, without waiting for an election timeout. The requests for votes are marked as part of a
//! transfer, so voters grant them although a leader is alive. If the transfer succeeds, clients
//! wait for little more than a round trip; if not, the leader goes on after an election timeout.

use core::cmp::Reverse;

use kv_types::id::{NodeId, Term};
use kv_types::time::Instant;
use kv_types::wire::RaftMessage;

use super::{Envelope, Group, State};

/// A leadership that is being handed over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    /// The time at which the leader gives up the transfer and goes on.
    deadline: Instant,
    /// True if the receiver was told to campaign.
    is_told: bool,
}

/// The reason for which a leadership is not handed over. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The chosen node leads already.
    #[error("{to} leads already")]
    Leads {
        /// The node.
        to: NodeId,
    },
    /// The chosen node is no voter.
    #[error("{to} is not a voter of the shard")]
    NotVoter {
        /// The node.
        to: NodeId,
    },
    /// The chosen node lacks too many entries to lead soon, or has not answered for an election
    /// timeout.
    #[error("{to} is unreachable or has not caught up")]
    Behind {
        /// The node.
        to: NodeId,
    },
    /// Another transfer is under way.
    #[error("a leadership transfer is already in progress")]
    UnderWay,
}

impl Group {
    /// As leader: begins to hand the leadership over to `to`.
    ///
    /// # Errors
    /// [`TransferError`]. *Nothing was changed.*
    pub fn transfer(&mut self, now: Instant, to: NodeId) -> Result<(), TransferError> {
        self.end_late_transfer(now);
        let State::Leader(leadership) = &self.state else {
            return Err(TransferError::NotLeader);
        };
        if to == self.config.me {
            return Err(TransferError::Leads { to });
        }
        if leadership.transfer.is_some() {
            return Err(TransferError::UnderWay);
        }
        if !self.configuration().voters.contains(&to) {
            return Err(TransferError::NotVoter { to });
        }
        if !self.is_able_to_lead(now, to) {
            return Err(TransferError::Behind { to });
        }
        let deadline = now + self.config.timings.election_min;
        if let State::Leader(leadership) = &mut self.state {
            leadership.transfer = Some(Transfer { to, deadline, is_told: false });
        }
        mark!(HandoverBegun);
        self.advance_transfer();
        Ok(())
    }

    /// As leader: the transfer target, the voter to which the leadership is being handed over.
    pub fn heir(&self) -> Option<NodeId> {
        match &self.state {
            State::Leader(leadership) => leadership.transfer.map(|transfer| transfer.to),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => None,
        }
    }

    /// As leader: the time at which the transfer in progress began.
    pub(crate) fn transfer_begun_at(&self) -> Option<Instant> {
        let State::Leader(leadership) = &self.state else { return None };
        Some(leadership.transfer?.deadline - self.config.timings.election_min)
    }

    /// As leader: returns the other voters that are able to take over now.
    pub fn successors(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let voters = self.configuration().voters.iter().copied();
        voters.filter(move |node| *node != self.config.me && self.is_able_to_lead(now, *node))
    }

    /// As leader: returns whether a follower is known to hold everything that is committed.
    pub fn holds_committed(&self, node: NodeId) -> bool {
        let commit = self.hard_state.commit;
        self.progress(node).is_some_and(|progress| progress.counted() >= commit)
    }

    fn is_able_to_lead(&self, now: Instant, node: NodeId) -> bool {
        let oldest = now - self.config.timings.election_min;
        let is_heard = self.progress(node).is_some_and(|progress| progress.contact >= oldest);
        is_heard && self.lacks_little(node)
    }

    /// As leader: steps down, and tells the best successor to campaign if there is one.
    pub(crate) fn abdicate(&mut self, now: Instant) {
        let matched = |node: &NodeId| self.progress(*node).map(|progress| progress.matched);
        let best = self.successors(now).max_by_key(|node| (matched(node), Reverse(*node)));
        if let Some(to) = best {
            self.tell_to_campaign(to);
        }
        self.step_down(now, self.hard_state.term);
    }

    /// Tells the receiver to campaign once it has the whole log.
    pub(super) fn advance_transfer(&mut self) {
        let last = self.log.last().index;
        let State::Leader(leadership) = &mut self.state else {
            return;
        };
        let Some(Transfer { to, is_told: is_told @ false, .. }) = &mut leadership.transfer else {
            return;
        };
        if leadership.followers.get(to).is_some_and(|progress| progress.counted() == last) {
            *is_told = true;
            let to = *to;
            self.tell_to_campaign(to);
        }
    }

    /// Tells `to` to campaign at once. The message waits for no write: it reveals nothing but the
    /// leader's term, and a slow disk may be the reason for the transfer.
    fn tell_to_campaign(&mut self, to: NodeId) {
        if let State::Leader(leadership) = &mut self.state {
            leadership.has_named_successor = true;
        }
        mark!(SuccessorNamed);
        let message = RaftMessage::Transfer { term: self.hard_state.term };
        self.outbox.push(Envelope { to, message, after_persist: false });
    }

    /// Goes on as leader if the receiver has not taken over in time.
    pub(super) fn end_late_transfer(&mut self, now: Instant) {
        planted!(TransferNeverGivenUp, return);
        if let State::Leader(leadership) = &mut self.state
            && leadership.transfer.is_some_and(|transfer| now >= transfer.deadline)
        {
            mark!(TransferGivenUp);
            leadership.transfer = None;
        }
    }

    /// The leader of `term` hands the leadership over to this replica.
    pub(super) fn on_transfer(&mut self, now: Instant, from: NodeId, term: Term) {
        let is_leaders = term == self.hard_state.term && self.leader == Some(from);
        if is_leaders && self.may_campaign() {
            self.campaign(now, true);
        }
    }
}
