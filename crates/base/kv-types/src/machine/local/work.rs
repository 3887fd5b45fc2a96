//! The entries and reads of a node's own cells, and their results.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::refill::RefillStep;
use crate::eventual::{
    Action, Cells, Effect, Losses, Origin, Probe, Progress, Refused, Span, Subject,
};
use crate::id::{KeyspaceId, NodeId, Timestamp};
use crate::keyspace::Catalog;
use crate::op::Key;
use crate::values::ValueError;
use crate::wire::repair::CorruptRange;

/// An entry of a node's own log. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalCommand {
    /// Takes a catalog with a newer ring.
    Follow {
        /// The catalog.
        catalog: Arc<Catalog>,
        /// This node.
        me: NodeId,
        /// The number of times that its store has begun anew.
        life: u64,
    },
    /// Takes news of the rounds.
    Advance(Progress),
    /// Carries out a client's write at a time.
    Update(Key, Action, Origin, u64),
    /// Merges the cells of another node at a time.
    Merge(Cells, u64),
    /// Lowers the versions of cells that a wrong clock has made.
    Lower(Vec<Key>, Timestamp),
    /// Forgets some tombstones behind the horizon, and makes some of what has expired at a time.
    Tidy(u64),
    /// Drops some strays that all their homes have.
    Drop {
        /// The epoch of the passes.
        epoch: u64,
        /// For each home, the entry after which a finished pass began.
        passes: BTreeMap<NodeId, Timestamp>,
        /// The keyspace and position at which to go on.
        from: (KeyspaceId, u64),
    },
    /// Follows all entries from before the loss of rows with this number. From level 5 on.
    BeginRefill(u64),
    /// Corrects some rows or sums after such a loss. From level 5 on.
    Refill,
    /// Notes ranges that no host can fill. From level 5 on.
    RecordLost(Vec<CorruptRange>),
}

/// The result of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalOutcome {
    /// The result of a write, with its cell.
    Updated(Result<(Effect, Cells), ValueError>),
    /// The result of a merge.
    Merged(Refused),
    /// The place at which dropping goes on, if it does.
    Dropped(Option<(KeyspaceId, u64)>),
}

/// A read of a node's own cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalQuery {
    /// The cell of a key that a client reads.
    Cell(Key),
    /// The cells of the first of these keys, as many as make a message; they are in order.
    Cells(Vec<Key>),
    /// Probes for all shards with cells here of which a node is a home.
    Roots(NodeId),
    /// Probes for the parts of the last of these spans.
    Expand(Vec<Span>),
    /// The answers to the first of these probes, if the ring has this epoch.
    Judge(u64, Vec<Probe>),
    /// The sums of a keyspace.
    Buckets(KeyspaceId),
    /// A [`Subject::Page`] at a time.
    Page(Subject, u64),
}

impl LocalQuery {
    /// Returns whether the answer reaches a client, who must not take a lost cell for an absent one. Anti-entropy must.
    pub fn is_for_client(&self) -> bool {
        matches!(self, Self::Cell(_) | Self::Page(..))
    }
}

/// The part of the state that the node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalSummary {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The rounds.
    pub progress: Progress,
    /// The number of cells of which this node is no home.
    pub stray_count: u64,
    /// A time before which nothing expires, if anything does.
    pub due_ms: Option<u64>,
    /// A round before which there is no tombstone, if there is any.
    pub due_round: Option<u64>,
    /// The work that a loss of rows has left.
    pub refill: Option<RefillStep>,
    /// The ranges that it has left.
    pub losses: Arc<Losses>,
}
