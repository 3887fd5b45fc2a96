//! Snapshots for members that lack released entries.
//!
//! Such a member gets the state itself: a *snapshot* of the state that the leader has applied, then
//! the entries behind it. The group only names the members that need one, and adapts its log to an
//! offered or installed snapshot. The node transfers the chunks.
//!
//! A snapshot that holds nothing beyond the commit index here is of no use; the replica answers it
//! with that index, unless it is [stalled](Group::stall). While the store installs a snapshot, the replica appends and
//! applies nothing and does not campaign. Once the snapshot is durable, it replaces the log, unless the log holds the
//! snapshot's last entry: then the entries that follow stay.

use alloc::vec::Vec;

use kv_types::id::{LogId, LogIndex, NodeId, Term};
use kv_types::time::Instant;
use kv_types::wire::RaftMessage;

use super::catch_up::Lag;
use super::progress::Mode;
use super::{Configuration, Group, State};

impl Group {
    /// As leader: returns whether any member needs a snapshot, even one that does not answer.
    pub fn misses_snapshot(&self) -> bool {
        let State::Leader(leadership) = &self.state else {
            return false;
        };
        leadership.followers.values().any(|progress| matches!(progress.mode, Mode::Snapshot))
    }

    /// As leader: members that answer and need a snapshot.
    pub fn needs_snapshot(&self, now: Instant) -> Vec<NodeId> {
        let State::Leader(leadership) = &self.state else {
            return Vec::new();
        };
        let oldest = now - self.config.timings.election_max;
        let needs = leadership.followers.iter().filter(|(_, progress)| {
            matches!(progress.mode, Mode::Snapshot) && progress.contact >= oldest
        });
        needs.map(|(node, _)| *node).collect()
    }

    /// As leader: keeps the entries behind `last`, because a snapshot up to there is on its way.
    /// With `None` they may be released again.
    pub fn pin(&mut self, last: Option<LogIndex>) {
        self.pinned = last;
        planted!(SnapshotUnpinned, self.pinned = None);
    }

    /// The leader of `term` offers a snapshot that holds everything up to `last`. Returns whether
    /// this replica needs it. An outdated offer is answered with the newer term or the commit
    /// index.
    pub fn on_snapshot_offer(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        last: LogId,
    ) -> bool {
        let mut is_stale: bool = term < self.hard_state.term;
        planted!(SnapshotTermUnguarded, is_stale = false);
        if is_stale {
            self.reject_append(from, last);
            return false;
        }
        if !self.follow(now, from, term) || self.installing.is_some() {
            return false;
        }
        if !self.has_use_for(last) {
            self.accept(from, self.hard_state.commit);
            return false;
        }
        self.lag = Lag::UNKNOWN;
        true
    }

    /// Returns whether a snapshot up to `last` has anything that this replica cannot get from its log.
    pub fn has_use_for(&self, last: LogId) -> bool {
        if self.is_stalled {
            last.index >= self.applied
        } else {
            last.index > self.hard_state.commit
        }
    }

    /// The store is about to install a snapshot. Returns false if this replica does not need it, or not yet.
    pub fn begin_install(&mut self, last: LogId) -> bool {
        // The committed entries behind the snapshot stay only if the log is durable up to it.
        let may_keep_log: bool =
            last.index <= self.log.persisted() && matches!(self.state, State::Follower);
        let would_lose_commits: bool = last.index <= self.hard_state.commit && !may_keep_log;
        if self.installing.is_some() || !self.has_use_for(last) || would_lose_commits {
            return false;
        }
        self.installing = Some(last);
        true
    }

    /// Returns whether the store is installing a snapshot.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The snapshot is durably installed: it is the committed and applied state of this replica.
    ///
    /// # Panics
    /// If no install up to `last` had begun.
    pub fn on_installed(&mut self, now: Instant, last: LogId, configuration: Configuration) {
        assert_eq!(self.installing.take(), Some(last), "what was begun is installed");
        assert!(last.index >= self.applied, "nothing is applied meanwhile");
        // Entries after the snapshot stay only if the log matches its last entry (paper 7).
        let mut is_here: bool = self.log.term_at(last.index) == Some(last.term);
        planted!(DivergentSuffixKept, is_here = self.log.term_at(last.index).is_some());
        if is_here && last.index <= self.log.persisted() {
            self.log.release(last);
            self.configurations.forget_before(last.index);
        } else {
            self.log.restart_at(last);
            self.restore_configuration(now, configuration);
        }
        self.hard_state.commit = self.hard_state.commit.max(last.index);
        self.is_stalled = false;
        self.hard_state_unsaved = true;
        self.applied = last.index;
        self.lag = Lag::after_snapshot(now + self.config.timings.election_min);
        if let Some(leader) = self.leader {
            self.accept(leader, last.index);
        }
    }

    /// Tells the leader that this log equals its own up to `matched`.
    pub(super) fn accept(&mut self, leader: NodeId, matched: LogIndex) {
        let (term, commit) = (self.hard_state.term, self.hard_state.commit);
        let (held_by_all, standing) = (self.held_by_all, self.standing());
        let accepted = RaftMessage::AppendAccepted { term, matched, commit, held_by_all, standing };
        self.send(leader, accepted);
    }
}
