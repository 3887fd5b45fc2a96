//! Replicas that may have forgotten votes and acknowledgements.
//!
//! A node whose store was damaged begins an empty one, in another *life* ([`HardState::life`]), and
//! so does a single replica that was given up ([`HardState::quarantine`]). Such replicas may have
//! voted, and may have acknowledged entries that counted for a majority, and have forgotten it.
//! Until this can do no harm, they are *suspect*.
//!
//! # What a suspect replica does
//!
//! A suspect replica takes entries and snapshots like a learner, and acknowledges them under its
//! new life. It does not vote, campaign or confirm a leader, and its acknowledgements do not count.
//! So every majority that elects or commits consists of replicas that remember their promises. Such
//! a majority shares one replica with every earlier one, so committed entries stay committed.
//! Without such a majority there is no leader either.
//!
//! # How it becomes whole
//!
//! A leader that hears of the new life forgets the acknowledgements of the earlier one, and appends
//! a no-op, the *barrier*. Once the barrier is committed without suspects, and the replica has
//! durably acknowledged the log up to it, the leader tells the replica so
//! ([`RaftMessage::Cleared`]). In one durable write the replica then notes that it is whole in this
//! life, and that it voted for the leader in this term. Only after that does it declare itself no
//! longer suspect. Let T be the leader's term, and the *past* everything before the leader heard of
//! the new life. Three things from the past could do harm:
//!
//! - *Entries that were acknowledged in the past, and are or will be committed.* Those of a term up
//!   to T stand before the barrier in the leader's log: entries of older terms because the voters
//!   that elected the leader had them, entries of T because the leader appended them itself.
//!   Entries of a later term cannot have been acknowledged in the past: a majority would have
//!   elected the leader of that term, and one voter of this majority would have refused the
//!   barrier, which came after that.
//! - *Votes that were given in the past and may still be counted.* In a term up to T the replica
//!   now votes for no candidate but the leader. A candidate of a later term that has such a vote
//!   asked for it before the barrier was appended, so its log lacks the barrier. To win, it also
//!   needs the vote of a replica that acknowledged the barrier. That replica refuses; had it voted
//!   first, it would have refused the barrier instead. So the candidate loses, and a second vote in
//!   its term does no harm.
//! - *A deposed leader that still counts acknowledgements or clears suspects.* If a majority
//!   without suspects knows a newer term, this leader cannot commit a barrier. If not, no newer
//!   leader is elected yet, and the next one must have the barrier.
//!
//! The barrier also confirms the leader's term: a majority has acknowledged an entry that is newer
//! than the announcement of the new life. So no round of confirmations is needed.
//!
//! Merely truncating a log at the damage can lose acknowledged entries (Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
//!
//! **What this leaves out:** using the legible part of a damaged log.
//!
//! [`HardState::life`]: kv_types::storage::HardState::life
//! [`HardState::quarantine`]: kv_types::storage::HardState::quarantine

use kv_types::id::{LogIndex, NodeId, Term};
use kv_types::machine::Command;
use kv_types::time::Instant;
use kv_types::wire::{RaftMessage, Standing};

use super::progress::Progress;
use super::{Envelope, Group, State};

impl Group {
    /// Returns whether this replica may have forgotten votes or acknowledgements.
    pub fn is_suspect(&self) -> bool {
        planted!(RepairFromStalePeer, return false);
        self.hard_state.is_suspect(self.config.life)
    }

    /// The present life of the replica.
    pub fn life(&self) -> u64 {
        self.hard_state.present_life(self.config.life)
    }

    /// The standing that goes with this replica's answers, and says if they count.
    pub(super) fn standing(&self) -> Standing {
        Standing { life: self.life(), is_suspect: self.is_suspect() }
    }

    /// As leader: the follower `from` has just said that it is suspect in its present life.
    pub fn on_follower_suspect(&mut self, now: Instant, from: NodeId, life: u64) {
        let is_known = self.note_standing(now, from, Standing { life, is_suspect: true });
        if is_known && let Some(progress) = self.progress_mut(from) {
            progress.contact = now;
        }
    }

    /// As leader: notes the life of a follower, and if it is suspect in it. Returns whether that
    /// life was already known; if not, the rest of the follower's message is of no use. A message
    /// from an earlier life is outdated, and after one from a later life the follower is probed
    /// anew.
    pub(super) fn note_standing(&mut self, now: Instant, from: NodeId, standing: Standing) -> bool {
        let next = self.log.last().index.next();
        let Some(progress) = self.progress_mut(from) else {
            return false;
        };
        let Standing { life, is_suspect } = standing;
        // A follower that is suspect again has lost the end of its log unnoticed, and with it the note that it is
        // whole. Or its message is late, and costs one more barrier.
        let has_relapsed: bool = is_suspect && progress.barrier.is_none();
        if life == progress.life && !has_relapsed {
            if !is_suspect {
                progress.barrier = None;
            }
            return true;
        }
        if life >= progress.life {
            // The barrier is set in the same step as the new life, so no acknowledgement counts too
            // early.
            let barrier = is_suspect.then_some(next);
            *progress = Progress::in_another_life(next, now, life, barrier);
            if is_suspect {
                let noop = self.append_as_leader(now, Command::Noop.encode().into());
                assert_eq!(noop.index, next, "the barrier is the next entry");
            }
            self.send_appends_to(now, from);
        }
        false
    }

    /// As leader: tells a suspect follower that it is cleared, if it holds the barrier and that is
    /// committed.
    pub(super) fn clear_suspect(&mut self, follower: NodeId) {
        let commit = self.hard_state.commit;
        let term = self.hard_state.term;
        let Some(Progress { barrier: Some(barrier), life, matched, .. }) = self.progress(follower)
        else {
            return;
        };
        if commit >= *barrier && matched >= barrier {
            let message = RaftMessage::Cleared { term, life: *life, barrier: *barrier };
            self.outbox.push(Envelope { to: follower, message, after_persist: false });
        }
    }

    /// As leader, at a heartbeat: tells cleared followers again, because the message may have been
    /// lost.
    pub(super) fn clear_suspects(&mut self) {
        let State::Leader(leadership) = &self.state else {
            return;
        };
        let suspects = leadership.followers.iter().filter(|(_, it)| it.barrier.is_some());
        let suspects: alloc::vec::Vec<_> = suspects.map(|(node, _)| *node).collect();
        suspects.into_iter().for_each(|follower| self.clear_suspect(follower));
    }

    /// The leader of `term` says that this replica, in the given life, holds everything that it may
    /// have acknowledged.
    pub(super) fn on_cleared(&mut self, from: NodeId, term: Term, life: u64, barrier: LogIndex) {
        let is_leaders = term == self.hard_state.term && self.leader == Some(from);
        if !is_leaders || life != self.life() || barrier > self.log.persisted() {
            return;
        }
        if self.is_suspect() {
            self.hard_state.vote = Some(from);
            self.hard_state.life = life;
            mark!(SuspectCleared);
            self.hard_state_unsaved = true;
        }
        self.accept(from, barrier);
    }
}
