//! Steps of planted bugs ([`mutants`](kv_types::mutants)); no product runs any of this.

use alloc::collections::BTreeSet;

use bytes::Bytes;
use kv_types::id::{LogId, LogIndex, NodeId, Term};
use kv_types::time::Instant;

use super::{Group, State};

impl Group {
    /// `PreVotesKept`: the pre-votes of this replica.
    pub(super) fn pre_votes(&self) -> BTreeSet<NodeId> {
        match &self.state {
            State::PreCandidate { granted } => granted.clone(),
            State::Follower | State::Candidate { .. } | State::Leader(_) => BTreeSet::new(),
        }
    }

    /// `ShortAppendTruncates`: drops the entries that the append does not reach.
    pub(super) fn truncate_behind(&mut self, now: Instant, prev: LogId, entries: &[(Term, Bytes)]) {
        let end = LogIndex(prev.index.0 + entries.len() as u64).max(self.hard_state.commit);
        if end < self.log.last().index {
            self.truncate_from(now, end.next());
        }
    }

    /// `GossipDecidesPlacement`: removes a node from the voters without an entry.
    pub(crate) fn leave_out(&mut self, node: NodeId) {
        self.configurations.edit(|current| {
            current.voters.remove(&node);
            current.outgoing.remove(&node);
        });
    }
}
