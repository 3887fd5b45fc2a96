//! Checks of what the types of a group promise.

use kv_types::storage::HardState;

use super::{Group, Leadership, State};

impl Group {
    /// Checks the promises of the group's types between two steps of its node.
    ///
    /// # Panics
    /// If one of them is broken.
    pub(crate) fn check_invariants(&self) {
        let HardState { term, vote, commit, .. } = self.hard_state;
        let (me, last) = (Some(self.config.me), self.log.last());
        self.log.check_invariants();
        assert!(self.applied <= commit, "only committed entries are applied");
        assert!(self.applied <= self.log.persisted(), "only durable entries are applied");
        assert!(commit <= last.index, "the log holds what is committed");
        assert!(self.held_by_all <= commit, "only committed entries count as held by all");
        assert!(last.term <= term, "no entry is of a later term");
        assert!(
            self.installing.is_none_or(|last| last.index >= self.applied),
            "a snapshot never goes back"
        );
        self.configurations.check_invariants(last.index);
        match &self.state {
            State::Follower => assert!(self.leader != me, "a follower has another leader"),
            State::PreCandidate { .. } => assert_eq!(self.leader, None, "only leaderless ones ask"),
            State::Candidate { .. } => {
                assert_eq!(self.leader, None, "a candidate has no leader");
                assert_eq!(vote, me, "a candidate votes for itself");
            }
            State::Leader(leadership) => {
                assert_eq!(self.leader, me, "a leader knows itself");
                assert_eq!(vote, me, "a leader has voted for itself");
                assert_eq!(last.term, term, "a term begins with an entry of its leader");
                self.check_leadership(leadership);
            }
        }
        assert!(!self.hard_state_unsaved, "the hard state is on its way to the disk");
        assert!(self.log.unsaved().is_empty(), "all entries are on their way to the disk");
        assert!(!self.appends_due && self.outbox.is_empty(), "all messages are taken");
        assert!(self.contradictions.is_empty(), "all contradictions are reported");
    }

    /// Checks the one promise whose check takes as long as the log is.
    pub(crate) fn check_log_bytes(&self) {
        self.log.check_bytes();
    }

    fn check_leadership(&self, leadership: &Leadership) {
        let Leadership { term_start, followers, uncommitted_bytes, .. } = leadership;
        let last = self.log.last().index;
        let mut peers = self.peers();
        peers.sort_unstable();
        assert!(followers.keys().eq(&peers), "a leader knows the progress of all other members");
        let from = self.hard_state.commit.next().max(*term_start);
        let uncommitted = self.log.slice(from, last, usize::MAX).map(|entry| entry.payload.len());
        assert_eq!(*uncommitted_bytes, uncommitted.sum::<usize>(), "a leader counts its own bytes");
        for progress in followers.values() {
            progress.check_invariants(last);
        }
    }
}
