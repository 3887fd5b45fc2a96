//! Messages about eventual keyspaces, between nodes and with clients.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::{Action, Effect};
use super::counter::Origin;
use super::ring::Placement;
use super::tree::{Probe, Sum};
use crate::id::{KeyspaceId, NodeId, ShardId};
use crate::keyspace::Catalog;
use crate::op::{Direction, Key, KeyRange, PageLimit};
use crate::wire::repair::CorruptRange;

/// The rounds as far as a node knows. Each number only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The present round; zero on an empty store that has heard of none.
    pub round: u64,
    /// The last dirty round.
    pub dirty: u64,
    /// The first round whose tombstones are still needed.
    pub horizon: u64,
}

impl Progress {
    /// The knowledge of both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            round: self.round.max(other.round),
            dirty: self.dirty.max(other.dirty),
            horizon: self.horizon.max(other.horizon),
        }
    }

    /// How many copies short of its replication factor a key may be, after forced removals or a raised factor.
    ///
    /// Each such copy makes one more round dirty than the next, which nothing else does. So the number is on every disk
    /// and in every message, and it lasts until rounds end again, which takes all hosts.
    pub fn shortfall(self) -> u32 {
        let rounds = self.dirty.saturating_sub(self.round.saturating_add(1));
        u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// The same progress with a [shortfall](Self::shortfall) of at least `copies`.
    #[must_use]
    pub fn with_shortfall(self, copies: u32) -> Self {
        Self { dirty: self.dirty.max(self.round.saturating_add(1 + u64::from(copies))), ..self }
    }
}

/// Encoded cells on their way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cells {
    /// The earliest round in which any of them was read from a store.
    pub round: u64,
    /// The cells.
    pub cells: BTreeMap<Key, Bytes>,
}

impl Cells {
    /// The bytes in memory, about.
    pub fn size(&self) -> usize {
        self.cells.iter().map(|(key, cell)| key.bytes.len() + cell.len() + 64).sum()
    }
}

/// The cells that a store has not taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refused {
    /// These, mostly none. They are too far ahead, too large, or of an unknown keyspace.
    Keys(Vec<Key>),
    /// All of them: they are stale, or the node is full or leaves.
    All,
}

impl Refused {
    #[doc(hidden)]
    pub fn includes(&self, key: &Key) -> bool {
        !matches!(self, Self::Keys(keys) if !keys.contains(key))
    }
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// The sender's knowledge of the rounds.
    pub progress: Progress,
    /// The number of a question, which its answer repeats.
    pub id: u64,
    /// The content.
    pub body: Body,
}

impl Message {
    /// The cells in the message, which make it large.
    pub fn cells(&self) -> Option<&Cells> {
        if let Body::Push(cells) | Body::Fetched(cells) = &self.body { Some(cells) } else { None }
    }
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A sign of life.
    Beacon(Beacon),
    /// The catalog, for a node with an older ring.
    Catalog(Arc<Catalog>),
    /// Cells to merge.
    Push(Cells),
    /// The answer to a push, once the cells are durable.
    Stored(Refused),
    /// The question for a cell.
    Fetch(Key),
    /// Its answer.
    Fetched(Cells),
    /// Questions of a pass.
    Compare(Vec<Probe>),
    /// For the first so many of them: true if the node may lack something.
    Compared(Vec<bool>),
    /// The sender's losses, before each beacon, if there are any. From level 5 on.
    Losses(Box<Losses>),
}

/// The ranges in which a host's absent keys may be lost ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// Those that other hosts may yet fill.
    pub unfilled: Vec<Unfilled>,
    /// Those that no host could fill.
    pub lost: Vec<CorruptRange>,
}

/// The cells of one shard that a host has given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfilled {
    /// Their keyspace.
    pub keyspace: KeyspaceId,
    /// Their shard.
    pub shard: ShardId,
    /// Their rows.
    pub range: CorruptRange,
}

/// The state of a host under the epoch of its message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// The number of its process.
    pub boot: u64,
    /// True if it does not hear the receiver.
    pub is_deaf: bool,
    /// Its wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The time by which it goes.
    pub time_ms: u64,
    /// Its round, once it has finished its passes in it.
    pub done: Option<u64>,
    /// True if it has something that waits for the horizon, or its round is dirty.
    pub wants_rounds: bool,
    /// The process of the receiver with which it has finished a pass.
    pub filled: Option<u64>,
    /// True if it leaves, and has no cells any more.
    pub is_emptied: bool,
}

/// A time on the monotonic clock of one process. A write is valid up to such a time, so that an attempt
/// which its client has given up cannot come later and win over the client's next write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The number of the process.
    pub boot: u64,
    /// The time in microseconds.
    pub micros: u64,
    /// A wall time on which most hosts have agreed. Clients carry it to nodes that are cut off, whose
    /// clocks may be so far behind that their writes would lose to earlier ones.
    pub agreed_ms: Option<u64>,
}

/// A request of a client, which any node answers without a majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "the request is boxed, and nearly always work")]
pub enum Request {
    /// The catalog on the node's own disk.
    Catalog,
    /// The node's share of a keyspace.
    Holdings(KeyspaceId),
    /// Work in a keyspace.
    Work {
        /// The epoch by which the client has chosen the node.
        epoch: u64,
        /// The work.
        subject: Subject,
        /// For a write: its identity, and the end of this attempt.
        write: Option<(Origin, Ticket)>,
    },
}

/// Work in a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// An action on a key.
    Key {
        /// The key.
        key: Key,
        /// The action.
        action: Action,
        /// The number of nodes that must take part, instead of the keyspace's W or R.
        quorum: Option<u32>,
    },
    /// A page of one home's keys, answered like a scan or a listing.
    Page {
        /// The shard.
        shard: ShardId,
        /// The range.
        range: KeyRange,
        /// Limits of the page.
        limit: PageLimit,
        /// The order.
        direction: Direction,
        /// The largest string in a head; none for a scan, which has strings instead of heads.
        heads: Option<u32>,
    },
}

impl Subject {
    /// The key, or the first one of the range.
    pub fn key(&self) -> &Key {
        let (Self::Key { key, .. } | Self::Page { range: KeyRange { start: key, .. }, .. }) = self;
        key
    }

    #[doc(hidden)]
    pub fn shard(&self, shard_count: u32) -> ShardId {
        match self {
            Self::Key { key, .. } => crate::ring::shard_of(key, shard_count),
            Self::Page { shard, .. } => *shard,
        }
    }

    #[doc(hidden)]
    pub fn is_update(&self) -> bool {
        matches!(self, Self::Key { action, .. } if action.is_update())
    }
}

/// An action that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// Its result.
    pub effect: Effect,
    /// The nodes that have made the write durable, or whose cells were read.
    pub nodes: Vec<NodeId>,
}

/// One node's share of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The sums of its buckets that are not empty.
    pub buckets: BTreeMap<u16, Sum>,
    /// For each peer, the number of keys that are queued for it. If this node has keys, the number is at least 1 until
    /// a repair pass with that peer has finished.
    pub hints: BTreeMap<NodeId, u64>,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The epoch or the ticket is outdated. *Nothing was changed.*
    Again(Placement),
    /// The action was carried out.
    Served(Served),
    /// The catalog.
    Catalog(Arc<Catalog>),
    /// The node's share.
    Holdings(Holdings),
}
