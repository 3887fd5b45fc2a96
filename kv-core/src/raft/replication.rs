//! Appending, acknowledging and committing.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use kv_types::id::{LogId, LogIndex, NodeId, Term};
use kv_types::time::Instant;
use kv_types::wire::{RaftMessage, Standing};

use super::progress::{LeaderCommit, Mode, Progress};
use super::{Contradiction, Envelope, Group, State};

/// Payload bytes of one append, unless a single entry is larger.
pub(super) const APPEND_BYTES_MAX: usize = 256 * 1024;

impl Group {
    /// As leader, once per heartbeat while [`Group::needs_heartbeat`]: repeats messages that may
    /// have been lost.
    pub fn on_heartbeat(&mut self, now: Instant) {
        self.repeat_lost(now, |_| Duration::ZERO);
    }

    /// The same, where a peer may take `delay` to respond. Entries that only wait in the queue of a saturated link
    /// must not be sent again: the copies would take the bandwidth that the follower needs to catch up.
    pub(crate) fn repeat_lost(&mut self, now: Instant, delay: impl Fn(NodeId) -> Duration) {
        self.end_late_transfer(now);
        let heartbeat = self.config.timings.heartbeat;
        let (silence, floor) = (self.config.timings.election_max, self.log.floor().index);
        let (commit, held_by_all) = (self.hard_state.commit, self.held_by_all);
        let State::Leader(leadership) = &mut self.state else {
            return;
        };
        let is_lost = |sent_at: Instant| {
            planted!(ProbeNotRepeated, return false);
            now >= sent_at + heartbeat
        };
        let mut uninformed = Vec::new();
        for (peer, progress) in leadership.followers.iter_mut() {
            match progress.mode {
                // The replica may have been lost before it held anything. Only an append makes it
                // anew, so a snapshot must not be the only thing that this follower can get.
                Mode::Snapshot if now > progress.contact + silence => {
                    progress.probe_from(floor.next());
                }
                Mode::Snapshot => {}
                Mode::Replicate if progress.in_flight.is_empty() => {
                    if progress.commit < commit || progress.held_by_all < held_by_all {
                        uninformed.push(*peer);
                    }
                }
                Mode::Replicate => {
                    let patience = self.disks.patience(*peer, progress, commit);
                    if now
                        >= progress.moved_at + delay(*peer).min(silence).max(heartbeat * patience)
                    {
                        mark!(AppendRepeated);
                        progress.probe_lost();
                    }
                }
                Mode::Probe { sent_at: Some(at) } if is_lost(at) => {
                    progress.mode = Mode::Probe { sent_at: None };
                }
                Mode::Probe { .. } => {}
            }
        }
        for peer in uninformed {
            self.send_append(peer, LogIndex(0));
        }
        self.clear_suspects();
        self.send_appends(now);
    }

    /// As leader: tells a follower the commit index at once, not only with the next entry or
    /// heartbeat. Entries that are on their way may have left before the commit, so they are no reason to wait.
    pub fn tell_commit(&mut self, peer: NodeId) {
        if self.can_wait(peer) {
            self.serve_spares();
        }
        let commit = self.hard_state.commit;
        let is_uninformed = self.progress(peer).is_some_and(|progress| {
            let mut is_behind: bool = progress.commit < commit;
            planted!(CommitToldOnlyWhenIdle, is_behind &= progress.in_flight.is_empty());
            progress.mode == Mode::Replicate && is_behind
        });
        if is_uninformed {
            self.send_append(peer, LogIndex(0));
        }
    }

    /// As leader: returns whether some follower lacks entries, is suspect, or does not know the
    /// commit index or `held_by_all`.
    pub fn needs_heartbeat(&self) -> bool {
        let last = self.log.last().index;
        let commit = self.hard_state.commit;
        match &self.state {
            State::Leader(leadership) => leadership.followers.values().any(|follower| {
                follower.matched < last
                    || follower.commit < commit
                    || follower.held_by_all < self.held_by_all
                    || follower.barrier.is_some()
            }),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => false,
        }
    }

    /// As leader: returns whether every follower is whole and has all entries, and no transfer is under
    /// way. A heartbeat then only tells what is committed.
    pub(crate) fn is_replicated(&self) -> bool {
        let State::Leader(leadership) = &self.state else { return false };
        let last = self.log.last().index;
        let has_all = |it: &Progress| it.mode == Mode::Replicate && it.counted() == last;
        leadership.transfer.is_none() && leadership.followers.values().all(has_all)
    }

    /// As leader: sends every follower as many entries as its window has room for.
    pub(super) fn send_appends(&mut self, now: Instant) {
        for peer in self.peers() {
            self.send_appends_to(now, peer);
        }
    }

    pub(super) fn send_appends_to(&mut self, now: Instant, peer: NodeId) {
        let last = self.log.last().index;
        let has_all =
            |progress: &Progress| progress.mode == Mode::Replicate && progress.next > last;
        if self.progress(peer).is_none_or(has_all) || self.can_wait(peer) {
            return;
        }
        let is_full = self.disks.is_full(peer);
        while let Some(progress) = self.progress_mut(peer) {
            match progress.mode {
                Mode::Probe { sent_at: None } => {
                    progress.mode = Mode::Probe { sent_at: Some(now) };
                    self.send_append(peer, LogIndex(0));
                    return;
                }
                Mode::Replicate if progress.window_is_open(is_full) && progress.next <= last => {
                    let Some((sent, bytes)) = self.send_append(peer, last) else {
                        return;
                    };
                    if let Some(progress) = self.progress_mut(peer) {
                        progress.on_sent(sent, bytes, now);
                        progress.last_when_sent = last;
                    }
                }
                Mode::Probe { .. } | Mode::Replicate | Mode::Snapshot => return,
            }
        }
    }

    /// Sends one append with entries up to `to`, or without entries if `to` is 0. Returns the index
    /// of its last entry and the bytes of all its entries. If the log does not reach back far
    /// enough, the follower needs a snapshot, and nothing is sent.
    fn send_append(&mut self, peer: NodeId, to: LogIndex) -> Option<(LogIndex, usize)> {
        let mut commit = self.hard_state.commit;
        let term = self.hard_state.term;
        let progress = self.progress(peer)?;
        let from = progress.next;
        let index = from.prev();
        // Otherwise it would keep ignoring the entries; see `disks`.
        if self.disks.is_full(peer) && progress.is_awaited(commit) {
            commit = commit.min(index);
        }
        let Some(prev_term) = self.log.term_at(index) else {
            self.progress_mut(peer)?.need_snapshot();
            return None;
        };
        let prev = LogId { term: prev_term, index };
        let entries: Vec<(Term, Bytes)> = if to < from {
            Vec::new()
        } else {
            let mut bytes_max: usize = APPEND_BYTES_MAX;
            planted!(AppendUnbounded, bytes_max = usize::MAX);
            let slice = self.log.slice(from, to, bytes_max);
            slice.map(|entry| (entry.id.term, entry.payload.clone())).collect()
        };
        let last = LogIndex(prev.index.0 + entries.len() as u64);
        let bytes = entries.iter().map(|(_, payload)| payload.len()).sum();
        let held_by_all = self.held_by_all;
        let message = RaftMessage::Append { term, prev, commit, held_by_all, entries };
        // The term of a leader became durable before any other voter was asked for its vote, and
        // entries may leave before they are durable here.
        self.outbox.push(Envelope { to: peer, message, after_persist: false });
        Some((last, bytes))
    }

    pub(super) fn on_append(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        prev: LogId,
        told: LeaderCommit,
        entries: Vec<(Term, Bytes)>,
    ) {
        // The rejection carries the newer term, which makes a deposed leader step down (paper 5.1).
        let mut is_stale: bool = term < self.hard_state.term;
        planted!(TermLowered, is_stale = false);
        if is_stale {
            return self.reject_append(from, prev);
        }
        if !self.follow(now, from, term) {
            return;
        }
        if self.installing.is_some() {
            // The log is about to be replaced. The leader sends the entries again.
            return;
        }
        let (prev, entries) = self.skip_released(prev, entries);
        if self.leaves(now, prev, entries.len(), told.commit) {
            return;
        }
        // Log matching: two logs with the same term at an index are equal up to it (paper 5.3).
        let mut logs_match: bool = self.log.term_at(prev.index) == Some(prev.term);
        planted!(PreviousTermIgnored, logs_match = self.log.term_at(prev.index).is_some());
        if !logs_match {
            if prev.index <= self.hard_state.commit {
                return self.contradict(from, Contradiction::CommittedReplaced);
            }
            return self.reject_append(from, prev);
        }
        if !self.may_append(prev, &entries) {
            return self.contradict(from, Contradiction::CommittedReplaced);
        }
        let matched = LogIndex(prev.index.0 + entries.len() as u64);
        self.append_after(now, prev, entries);
        // Entries after `matched` may be another leader's, so this commit index does not cover them.
        let mut commit: LogIndex = told.commit.min(matched);
        planted!(CommitBeyondMatch, commit = told.commit.min(self.log.last().index));
        self.hard_state.commit = self.hard_state.commit.max(commit);
        self.held_by_all = self.held_by_all.max(told.held_by_all.min(self.hard_state.commit));
        // A late append may tell less than the leader told before a restart, and takes for known.
        self.heard_append |= self.hard_state.commit == self.log.last().index;
        self.accept(from, matched);
    }

    /// Drops from an append the entries that were released here. They are committed, so the leader
    /// has the same ones. If nothing of the append lies behind the floor, an empty append at the
    /// floor is left.
    fn skip_released(
        &self,
        prev: LogId,
        mut entries: Vec<(Term, Bytes)>,
    ) -> (LogId, Vec<(Term, Bytes)>) {
        let floor = self.log.floor();
        let released = floor.index.0.saturating_sub(prev.index.0);
        if released == 0 {
            return (prev, entries);
        }
        planted!(ReleasedAppendedAgain, return (floor, entries));
        match usize::try_from(released) {
            Ok(count) if count <= entries.len() => {
                let behind = entries.split_off(count);
                let term = entries.last().map_or(prev.term, |(term, _)| *term);
                (LogId { term, index: floor.index }, behind)
            }
            Ok(_) | Err(_) => (floor, Vec::new()),
        }
    }

    /// Returns whether the entries may follow `prev`: they replace no committed entry, and their
    /// terms never shrink.
    fn may_append(&self, prev: LogId, entries: &[(Term, Bytes)]) -> bool {
        let mut before = prev.term;
        (prev.index.0 + 1..).map(LogIndex).zip(entries).all(|(index, (term, _))| {
            let is_ordered = *term >= before && *term <= self.hard_state.term;
            before = *term;
            let is_kept = self.log.term_at(index).is_none_or(|present| present == *term);
            is_ordered && (is_kept || index > self.hard_state.commit)
        })
    }

    pub(super) fn reject_append(&mut self, from: NodeId, prev: LogId) {
        let hint = self.log.last_at_most(prev.term, prev.index);
        let term = self.hard_state.term;
        self.send(from, RaftMessage::AppendRejected { term, prev: prev.index, hint });
    }

    /// Appends the leader's entries behind `prev`. Entries that are already here stay, and so does
    /// everything behind them, because the message may be old and short.
    fn append_after(&mut self, now: Instant, prev: LogId, entries: Vec<(Term, Bytes)>) {
        let mut index = prev.index;
        planted!(ShortAppendTruncates, self.truncate_behind(now, prev, &entries));
        for (term, payload) in entries {
            index = index.next();
            match self.log.term_at(index) {
                Some(present) if present == term => continue,
                // A conflicting entry is deleted with all that follow it (paper 5.3).
                Some(_) => {
                    planted!(ConflictKept, continue);
                    assert!(index > self.hard_state.commit, "a committed entry is never replaced");
                    self.truncate_from(now, index);
                }
                None => {}
            }
            self.log.push(term, payload);
            self.note_configuration(now, index);
        }
    }

    pub(super) fn on_append_accepted(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        matched: LogIndex,
        told: LeaderCommit,
        standing: Standing,
    ) {
        if self.is_foreign_answer(now, term)
            || matched > self.log.last().index
            || !self.note_standing(now, from, standing)
        {
            return;
        }
        let Some(progress) = self.progress_mut(from) else {
            return;
        };
        progress.contact = now;
        progress.on_accepted(matched, told, now);
        self.advance_commit(now);
        self.advance_transfer();
        self.clear_suspect(from);
        self.send_appends_to(now, from);
    }

    pub(super) fn on_append_rejected(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        prev: LogIndex,
        hint: LogId,
    ) {
        if self.is_foreign_answer(now, term) {
            return;
        }
        // The logs can match at most up to the last entry of the leader whose term is not above
        // that of the follower's hint.
        let candidate = self.log.last_at_most(hint.term, hint.index.min(prev)).index;
        let floor = self.log.floor().index;
        let Some(progress) = self.progress_mut(from) else {
            return;
        };
        progress.contact = now;
        let (is_stale, is_probed) = match progress.mode {
            Mode::Replicate => (prev <= progress.matched || prev >= progress.next, false),
            Mode::Probe { .. } => (prev != progress.next.prev(), true),
            Mode::Snapshot => (true, false),
        };
        if is_stale || prev == LogIndex(0) {
            return;
        }
        if is_probed {
            progress.forget_beyond(candidate.min(prev.prev()));
        }
        if is_probed && prev <= floor {
            return progress.need_snapshot();
        }
        // A rejection may be an answer to an append of an earlier term, and deny entries that are
        // there by now. So only a rejected probe shows that the follower lacks even the floor.
        progress.probe_from(candidate.max(floor).next().min(prev.max(floor.next())));
        self.send_appends_to(now, from);
    }

    /// Returns whether an answer belongs to another term than that of this leadership. An answer of
    /// a newer term ends the leadership.
    fn is_foreign_answer(&mut self, now: Instant, term: Term) -> bool {
        if term > self.hard_state.term {
            self.step_down(now, term);
        }
        term != self.hard_state.term
    }

    /// As leader: commits the entries that a quorum holds durably, if the last of them is of this
    /// term (paper 5.4.2).
    pub(super) fn advance_commit(&mut self, now: Instant) {
        let State::Leader(leadership) = &self.state else {
            return;
        };
        let own = self.own_acknowledged();
        let holds = |node: NodeId| match leadership.followers.get(&node) {
            Some(progress) => progress.counted(),
            None if node == self.config.me => own,
            None => LogIndex(0),
        };
        let Some(reached) = self.reached(holds) else {
            return;
        };
        let by_all = match self.configurations.plain_voters() {
            Some(voters) => voters.iter().copied().map(holds).min(),
            None => self.configuration().all_voters().map(holds).min(),
        };
        let is_own_term = |index| self.log.term_at(index) == Some(self.hard_state.term);
        // An entry of an earlier term can be overwritten even though a quorum holds it (paper, figure 8).
        // It commits only indirectly, together with a later entry of this term.
        let mut may_commit: bool = is_own_term(reached);
        planted!(OldTermCommitted, may_commit = true);
        planted!(CommitStopsAtOldTerm, may_commit &= is_own_term(self.hard_state.commit.next()));
        if reached > self.hard_state.commit && may_commit {
            self.commit_to(reached);
        }
        self.held_by_all = self.held_by_all.max(by_all.unwrap_or(own).min(self.hard_state.commit));
        self.advance_configuration(now);
    }

    /// As leader: notes that all entries up to `index` are committed.
    fn commit_to(&mut self, index: LogIndex) {
        if let State::Leader(leadership) = &mut self.state {
            // Entries of earlier terms were never counted.
            let from = self.hard_state.commit.next().max(leadership.term_start);
            let committed = self.log.slice(from, index, usize::MAX);
            leadership.uncommitted_bytes -=
                committed.map(|entry| entry.payload.len()).sum::<usize>();
        }
        self.hard_state.commit = index;
    }

    /// As leader: the progress of a follower.
    pub(super) fn progress(&self, peer: NodeId) -> Option<&Progress> {
        match &self.state {
            State::Leader(leadership) => leadership.followers.get(&peer),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => None,
        }
    }

    pub(super) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        match &mut self.state {
            State::Leader(leadership) => leadership.followers.get_mut(&peer),
            State::Follower | State::PreCandidate { .. } | State::Candidate { .. } => None,
        }
    }
}
