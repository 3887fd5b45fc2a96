//! Changing the configuration of a group.
//!
//! Only one change is under way at a time: a leader proposes a change only when the configuration
//! before it is committed. With several under way, a new leader could rely on one that another
//! leader has undone. An entry of the leader's own term must be committed, too (Ongaro 2015, "bug
//! in single-server membership changes"). A change of voters takes two entries: first the joint
//! configuration, and once that is committed, the configuration that ends it. The leader of the
//! moment appends the second entry by itself.
//!
//! A node becomes a voter only when it has nearly all of the log, so that the group need not wait
//! for it to catch up. A leader that the new configuration leaves out commits it without counting
//! itself, hands the leadership over and steps down (thesis 4.2.2).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use kv_types::id::{LogIndex, NodeId};
use kv_types::machine::{self, Command};
use kv_types::storage::Entry;
use kv_types::time::Instant;
use smallvec::SmallVec;

use super::progress::{Mode, Progress};
use super::{ChangeError, Configuration, Group, State};

/// The number of entries that a node may lack when it becomes a voter: it gets them within a round
/// trip or two.
const CAUGHT_UP_LAG_MAX: u64 = 1_024;

/// The configurations of a group: the one that holds at the start of the log, and those in its
/// entries.
#[derive(Debug)]
pub(super) struct Configurations {
    /// The configuration that holds before those in `appended`.
    base: Configuration,
    /// The configurations in the log, each with the index of its entry, in order.
    appended: Vec<(LogIndex, Configuration)>,
    /// The members of the current configuration if it is not joint and has no learners, and else none. Each step
    /// of a leader goes through them several times, and this copy lies within the group.
    plain_voters: SmallVec<NodeId, 4>,
}

impl Configurations {
    /// The configurations of a log, where `base` holds at the applied state, and `entries` follow
    /// that.
    pub(super) fn recovered<'a>(
        base: Configuration,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Self {
        let configuration =
            |entry: &Entry| Some((entry.id.index, machine::configuration_in(&entry.payload)?));
        Self::new(base, entries.filter_map(configuration).collect())
    }

    fn new(base: Configuration, appended: Vec<(LogIndex, Configuration)>) -> Self {
        let mut configurations = Self { base, appended, plain_voters: SmallVec::new() };
        configurations.plain_voters = plain_voters(configurations.current());
        configurations
    }

    /// The voters, in order, unless there are none or other members.
    pub(super) fn plain_voters(&self) -> Option<&[NodeId]> {
        Some(&self.plain_voters[..]).filter(|voters| !voters.is_empty())
    }

    /// Changes the current configuration without an entry, which only a planted bug does.
    pub(super) fn edit(&mut self, edit: impl FnOnce(&mut Configuration)) {
        edit(self.appended.last_mut().map_or(&mut self.base, |(_, configuration)| configuration));
        self.plain_voters = plain_voters(self.current());
    }

    /// Panics if a promise of the type is broken; `last` is the last entry of the log.
    pub(super) fn check_invariants(&self, last: LogIndex) {
        assert!(self.appended.is_sorted_by(|(a, _), (b, _)| a < b), "configurations are in order");
        assert!(self.current_index() <= last, "a configuration in force is in the log");
        assert_eq!(self.plain_voters, plain_voters(self.current()), "the copy is the present one");
    }

    pub(super) fn current(&self) -> &Configuration {
        self.appended.last().map_or(&self.base, |(_, configuration)| configuration)
    }

    /// The configuration before the current one, or the current one if the log holds none.
    pub(super) fn previous(&self) -> &Configuration {
        self.appended.iter().nth_back(1).map_or(&self.base, |(_, configuration)| configuration)
    }

    /// Index of the entry that holds the current configuration; 0 if the log does not hold it.
    fn current_index(&self) -> LogIndex {
        self.appended.last().map(|(index, _)| *index).unwrap_or_default()
    }

    fn push(&mut self, index: LogIndex, configuration: Configuration) {
        self.plain_voters = plain_voters(&configuration);
        self.appended.push((index, configuration));
    }

    /// Forgets the configurations from `index` on. Returns whether the current one changed.
    fn truncate_from(&mut self, index: LogIndex) -> bool {
        mark!(LogTruncated);
        planted!(TruncatedConfigurationKept, return false);
        let before = self.appended.len();
        self.appended.retain(|(at, _)| *at < index);
        self.plain_voters = plain_voters(self.current());
        self.appended.len() < before
    }

    /// The entries up to `index` are released: the last configuration in them becomes the base.
    pub(super) fn forget_before(&mut self, index: LogIndex) {
        let count = self.appended.iter().take_while(|(at, _)| *at <= index).count();
        if let Some((_, last)) = self.appended.drain(..count).next_back() {
            self.base = last;
        }
    }
}

fn plain_voters(configuration: &Configuration) -> SmallVec<NodeId, 4> {
    let is_plain = !configuration.is_joint() && configuration.learners.is_empty();
    configuration.voters.iter().copied().filter(|_| is_plain).collect()
}

/// The reason for which a change of the configuration is not proposed. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeChangeError {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The current configuration, or an entry of the leader's term, is not committed yet, or the
    /// leadership is being handed over. Try again.
    #[error("the previous change is still in progress")]
    Unfinished,
    /// A node that should become a voter lacks too many entries. Try again.
    #[error("{node} has not caught up")]
    Behind {
        /// The node.
        node: NodeId,
    },
    /// The configuration cannot follow the current one.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl Group {
    /// As leader: begins to change the members to `voters` and `learners`. A change of learners
    /// alone takes one entry. A change of voters takes two, and the second one follows by itself.
    ///
    /// # Errors
    /// [`ProposeChangeError`]. *Nothing was changed.*
    pub fn propose_change(
        &mut self,
        now: Instant,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) -> Result<Configuration, ProposeChangeError> {
        self.check_change(now)?;
        let next = self.configuration().changed(voters, learners)?;
        if let Some(node) = next.voters.iter().find(|node| !self.is_caught_up(**node)) {
            return Err(ProposeChangeError::Behind { node: *node });
        }
        self.append_configuration(now, &next);
        Ok(next)
    }

    /// As leader: appends the current configuration again, under the next epoch. Once that is
    /// committed, no change that was begun under the old epoch can take effect.
    ///
    /// # Errors
    /// [`ProposeChangeError`]. *Nothing was changed.*
    pub fn propose_same(&mut self, now: Instant) -> Result<Configuration, ProposeChangeError> {
        self.check_change(now)?;
        let next = self.configuration().again()?;
        self.append_configuration(now, &next);
        Ok(next)
    }

    /// As leader: returns whether the node holds nearly all of the log, or is a voter already.
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        if node == self.config.me || self.configuration().is_voter(node) {
            return true;
        }
        planted!(LearnerPromotedEarly, return true);
        self.lacks_little(node)
    }

    /// As leader: returns whether a follower lacks only a few entries, and these are on their way.
    pub(super) fn lacks_little(&self, node: NodeId) -> bool {
        let last = self.log.last().index.0;
        self.progress(node).is_some_and(|progress| {
            progress.mode == Mode::Replicate
                && progress.counted() > LogIndex(0)
                && progress.counted().0 + CAUGHT_UP_LAG_MAX >= last
        })
    }

    /// Returns whether the current configuration is committed.
    pub fn is_configuration_committed(&self) -> bool {
        self.configurations.current_index() <= self.hard_state.commit
    }

    /// The members of the current configuration, and of the one before it while the current one may be undone.
    pub fn possible_members(&self) -> BTreeSet<NodeId> {
        let previous = (!self.is_configuration_committed()).then(|| self.configurations.previous());
        previous
            .into_iter()
            .chain([self.configuration()])
            .flat_map(Configuration::members)
            .collect()
    }

    /// Returns whether the leader may change the configuration now.
    fn check_change(&mut self, now: Instant) -> Result<(), ProposeChangeError> {
        self.end_late_transfer(now);
        let State::Leader(leadership) = &self.state else {
            return Err(ProposeChangeError::NotLeader);
        };
        let commit = self.hard_state.commit;
        // Until this leader commits an entry of its own term, an earlier leader's change may still win.
        let mut has_committed_in_term: bool = commit >= leadership.term_start;
        planted!(ChangeBeforeOwnTerm, has_committed_in_term = true);
        // One change at a time, so that the quorums of successive configurations overlap.
        let is_change_pending: bool = self.configurations.current_index() > commit;
        if !has_committed_in_term || is_change_pending || leadership.transfer.is_some() {
            return Err(ProposeChangeError::Unfinished);
        }
        Ok(())
    }

    fn append_configuration(&mut self, now: Instant, configuration: &Configuration) {
        mark!(ConfigurationAppended);
        let command = Command::Configuration(configuration.clone());
        self.append_as_leader(now, command.encode().into());
    }

    /// The entry at `index` was appended: if it is a configuration, it takes effect at once.
    pub(super) fn note_configuration(&mut self, now: Instant, index: LogIndex) {
        let configuration =
            self.log.payload_at(index).and_then(|payload| machine::configuration_in(payload));
        if let Some(configuration) = configuration {
            self.configurations.push(index, configuration);
            self.follow_configuration(now);
        }
    }

    /// Removes the entries from `index` on, and undoes the configurations in them.
    pub(super) fn truncate_from(&mut self, now: Instant, index: LogIndex) {
        self.log.truncate_from(index);
        if self.configurations.truncate_from(index) {
            self.follow_configuration(now);
        }
    }

    /// A snapshot replaced the log: `base` replaces all configurations in it.
    pub(super) fn restore_configuration(&mut self, now: Instant, base: Configuration) {
        self.configurations = Configurations::new(base, Vec::new());
        self.follow_configuration(now);
    }

    /// As leader: keeps a [`Progress`] for each other member, and for no other node.
    fn follow_configuration(&mut self, now: Instant) {
        let (peers, next) = (self.peers(), self.log.last().index);
        if let State::Leader(leadership) = &mut self.state {
            let known = |peer: NodeId| leadership.followers.get(&peer).cloned();
            let progress = |peer| (peer, known(peer).unwrap_or_else(|| Progress::new(next, now)));
            leadership.followers = peers.into_iter().map(progress).collect();
        }
    }

    /// As leader, once the current configuration is committed: ends a joint one, or steps down if
    /// this replica is no voter in it.
    pub(super) fn advance_configuration(&mut self, now: Instant) {
        let State::Leader(leadership) = &self.state else {
            return;
        };
        if self.configurations.plain_voters().is_some_and(|voters| voters.contains(&self.config.me))
        {
            return;
        }
        // The old voters can decide alone until the joint configuration is committed (paper 6).
        let mut is_next_due: bool = self.is_configuration_committed();
        planted!(JointLeftEarly, is_next_due |= self.configuration().is_joint());
        if !is_next_due || self.hard_state.commit < leadership.term_start {
            return;
        }
        let mut stays: bool = self.configuration().is_voter(self.config.me);
        planted!(RemovedLeaderStays, stays = true);
        if let Ok(next) = self.configuration().left() {
            mark!(JointLeft);
            self.append_configuration(now, &next);
        } else if !stays {
            self.abdicate(now);
        }
    }
}
