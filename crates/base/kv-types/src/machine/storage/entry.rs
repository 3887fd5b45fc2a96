//! The content of a log: entries and hard states.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{LogId, LogIndex, NodeId, ShardId, Term};

/// One entry of a Raft log. The payload is opaque to Raft.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its term and index.
    pub id: LogId,
    /// An encoded [`Command`](crate::machine::Command).
    pub payload: Bytes,
}

/// The part of a replica's state that must be durable before any message that depends on it is sent
/// (Raft paper, figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// Latest term that the replica has seen.
    pub term: Term,
    /// Candidate that got the replica's vote in `term`.
    pub vote: Option<NodeId>,
    /// Highest index known to be committed. May lag: it only spares work after a restart.
    pub commit: LogIndex,
    /// The last life ([`Identity::replica_life`](crate::cluster::Identity::replica_life))
    /// in which the replica was whole. If that is not
    /// the present one, the replica may have forgotten votes and acknowledgements, and is suspect.
    pub life: u64,
    /// The life that the replica began when it alone was given up, because its state differed from
    /// that of the others; 0 if that never happened.
    pub quarantine: u64,
    /// The last entry of the log that the replica gave up when it was removed from the group; zero
    /// if it never was. Its acknowledgements of those entries may have counted, so it goes on
    /// voting as if it had them.
    pub forgotten: LogId,
}

impl HardState {
    /// The present life of the replica, on a node where replicas begin with the life `first`.
    pub fn present_life(&self, first: u64) -> u64 {
        first.max(self.quarantine)
    }

    /// Returns whether the replica was not whole yet in its present life.
    pub fn is_suspect(&self, first: u64) -> bool {
        self.life < self.present_life(first)
    }

    /// The hard state with which a replica goes on after it is given up: in another life, and
    /// suspect.
    pub fn quarantined(self, first: u64) -> Self {
        Self { quarantine: self.present_life(first) + 1, ..self }
    }
}

/// One group's part of an append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupWrite {
    /// The group.
    pub shard: ShardId,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries with consecutive indexes. They replace every stored entry from the first one's index
    /// on, in one step: there is no separate truncation that a crash could tear off.
    pub entries: Vec<Entry>,
}
