//! The hashes by which the states of replicas are [compared](crate::node::repair::divergence).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use kv_types::id::{LogIndex, NodeId};
use kv_types::storage::StateHash;

use crate::raft::Configuration;
use crate::tables::SortedMap;

/// The number of checkpoints that are kept. Replicas that are further behind cannot be compared.
const CHECKPOINTS_MAX: usize = 4;

/// The state hashes of a shard's replicas.
#[derive(Debug, Default)]
pub(crate) struct States {
    /// The newest checkpoints, each with the hashes of the replicas. A follower knows only its own.
    hashes: BTreeMap<LogIndex, SortedMap<NodeId, u64>>,
    /// The checkpoint at which no state can have a majority, if there is one.
    pub(crate) undecided: Option<LogIndex>,
}

/// The result of comparing the hashes of one checkpoint.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Too few hashes are known.
    Open,
    /// A majority has this hash; the listed nodes have another.
    Decided(u64, Vec<NodeId>),
    /// No hash can reach a majority.
    Undecidable,
}

impl States {
    /// The last entry before which the replicas differ, if none of their states has a majority.
    pub(crate) fn undecided(&self) -> Option<LogIndex> {
        self.undecided
    }

    pub(crate) fn note(&mut self, node: NodeId, state: StateHash) {
        self.hashes.entry(state.index).or_default().insert(node, state.hash);
        while self.hashes.len() > CHECKPOINTS_MAX {
            self.hashes.pop_first();
        }
    }

    pub(crate) fn of(&self, node: NodeId, index: LogIndex) -> Option<u64> {
        self.hashes.get(&index)?.get(&node).copied()
    }

    pub(crate) fn judge(&self, configuration: &Configuration, index: LogIndex) -> Verdict {
        let told = |node| self.of(node, index);
        let hashes = || self.hashes.get(&index).into_iter().flatten();
        let is_majority = |hash| configuration.is_quorum(|node| told(node) == Some(hash));
        if let Some((_, majority)) = hashes().find(|(_, hash)| is_majority(**hash)) {
            let others = hashes().filter(|(_, hash)| *hash != majority);
            return Verdict::Decided(*majority, others.map(|(node, _)| *node).collect());
        }
        let may_be = |hash| configuration.is_quorum(|node| told(node).is_none_or(|it| it == hash));
        let is_open = hashes().any(|(_, hash)| may_be(*hash))
            || configuration.is_quorum(|node| told(node).is_none());
        if is_open { Verdict::Open } else { Verdict::Undecidable }
    }
}

#[cfg(test)]
mod tests;
