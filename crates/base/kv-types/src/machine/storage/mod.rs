//! The boundary between a node and its store: requests and replies.
//!
//! Storage is an effect with an id. The node hands out [`StorageRequest`]s, a driver executes them
//! and feeds the [`StorageReply`] back through `Node::handle`. The contract of a driver:
//!
//! - [`StorageRequest::Append`]s are executed and answered in the order in which they came, each
//!   only after its bytes are durable. Several may share one sync.
//! - [`StorageRequest::Apply`] and [`StorageRequest::Read`] of one shard are executed in order. They
//!   touch memory and may be answered at once, before the next input. If there is no room for the
//!   answer to a read, it may be refused ([`ReadError::NoRoom`]) or put off, but not past a request
//!   that installs or removes the state of its shard.
//! - [`StorageRequest::Release`] keeps its place among the appends: after every earlier one, and
//!   before every later one.
//! - The requests about snapshots, [`StorageRequest::RemoveShard`] and the applies of one shard are
//!   executed and answered in order. Only [`StorageReply::SnapshotInstalled`] and
//!   [`StorageReply::ShardRemoved`] may come later: once the change is durable.
//! - An append for which the disk has no room is repeated until it succeeds; later appends wait.
//! - A write or sync that fails for any other reason has no reply: the process must stop, because
//!   the content of the disk is unknown.
//! - Damaged or unreadable bytes are always reported: those of an SSTable by [`StorageReply::Corruption`] and
//!   [`ReadError::Corrupt`], and all others by [`StorageReply::Damaged`] and [`ReadError::Damaged`].
//!
//! A driver cannot send a message too early: the node itself holds back messages until the writes
//! on which they depend are durable.

pub(crate) mod entry;
pub(crate) mod outcome;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterMap, Identity};
use crate::group::Configuration;
use crate::id::{AppendId, LogId, LogIndex, NodeId, RequestHandle, ShardId, Timestamp};
use crate::level::FormatLevel;
use crate::machine::{Query, Summary, Transactions};
use crate::read::Answer;
use crate::wire::repair::{Candidacy, CorruptRange, Corruption, RangeCopy, RowRange, ShardSize};
use crate::wire::snapshot::{ChunkRefusal, SnapshotChunk};

pub use crate::base::damage::StorageDamage;
pub use crate::wire::snapshot::{SnapshotId, StateHash};
pub use entry::{Entry, GroupWrite, HardState};
pub use outcome::Outcome;

/// The writes of all groups in one step of the node. All of it must be durable before the answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// Echoed in the reply.
    pub id: AppendId,
    /// At most one write per group.
    pub writes: Vec<GroupWrite>,
}

/// The most bytes of entries that a driver should put into one write: the sync of a larger one
/// takes longer than an election.
pub const WRITE_BYTES_MAX: usize = 16 * 1024 * 1024;

impl Append {
    /// Bytes of the entries, with an allowance for the header of each.
    pub fn size(&self) -> usize {
        let entries = self.writes.iter().flat_map(|write| &write.entries);
        entries.map(|entry| entry.payload.len() + 64).sum()
    }
}

/// A request of a node to its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageRequest {
    /// Write to the log and sync. Answered by [`StorageReply::Appended`].
    Append(Append),
    /// Apply committed entries to the shard's state machine. Answered by [`StorageReply::Applied`].
    Apply {
        /// The shard.
        shard: ShardId,
        /// The entries that follow the last applied one, without a gap.
        entries: Vec<Entry>,
    },
    /// Read a shard. Answered by [`StorageReply::Read`].
    Read(Read),
    /// Release the entries of a shard up to `floor`. This node does not need them, because its
    /// applied state is durable beyond them; members that need them get a snapshot. Has no answer.
    ///
    /// If the log ends before `floor`, or holds another entry there, the applied state came from a
    /// snapshot: all entries are given up, and the log goes on behind `floor`. A `floor` of
    /// [`LogId::default`] gives up everything but the hard state. The replica was then removed
    /// ([`StorageReply::ShardRemoved`]), and if it comes back, it must not vote twice in a term.
    Release {
        /// The shard.
        shard: ShardId,
        /// The last entry that is not needed.
        floor: LogId,
    },
    /// Replace the identity file, durably. Answered by [`StorageReply::IdentityStored`]. If the new
    /// identity says that a repair has ended, the damaged files that were set aside are removed.
    StoreIdentity(Identity),
    /// Pin the applied state of a shard, to send it to another node. Answered by
    /// [`StorageReply::SnapshotOpened`]. The same snapshot may be opened again.
    OpenSnapshot {
        /// The shard.
        shard: ShardId,
        /// Random number that tells this snapshot from others with the same last entry.
        nonce: u64,
    },
    /// Read a chunk of an open snapshot: the one that was read last, or the next one. Answered by
    /// [`StorageReply::SnapshotRead`].
    ReadSnapshot {
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk, from 0.
        sequence: u64,
    },
    /// Close a snapshot that is not needed any more. Has no answer.
    CloseSnapshot {
        /// The snapshot.
        id: SnapshotId,
    },
    /// Take a chunk of another node's snapshot and set it aside. Answered by
    /// [`StorageReply::ChunkStaged`]. The first chunk of a snapshot drops everything that was
    /// staged of another snapshot of the shard. A chunk that was staged before changes nothing.
    StageChunk {
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk, from 0.
        sequence: u64,
        /// The chunk.
        chunk: SnapshotChunk,
    },
    /// Replace the applied state of a shard by a snapshot whose chunks are all staged. Applies and
    /// reads use the new state at once. It is durable as a whole when
    /// [`StorageReply::SnapshotInstalled`] answers. Only then may the node release the log up to
    /// the snapshot, and it must do so before it appends entries behind it.
    InstallSnapshot {
        /// The snapshot, which holds at least what the shard has applied.
        id: SnapshotId,
    },
    /// Drop the staged chunks of a shard, if there are any. Has no answer.
    DropStaged {
        /// The shard.
        shard: ShardId,
    },
    /// Forget the applied state and the staged chunks of a shard whose replica was removed from
    /// this node. Answered by [`StorageReply::ShardRemoved`] when that is durable. Only then may
    /// the node release the whole log of the shard, or make a new replica.
    RemoveShard {
        /// The shard.
        shard: ShardId,
    },
    /// Read the first rows of a range for another replica. Answered by [`StorageReply::RangeCopied`], unless none can
    /// be read.
    CopyRange {
        /// The node that has asked.
        to: NodeId,
        /// The rows.
        range: RowRange,
        /// If the shard is stalled: its committed entries that wait.
        unapplied: Vec<Entry>,
    },
    /// Take rows of other replicas in place of corrupt ones. If they are of use, [`StorageReply::Corruption`] follows.
    RepairRange {
        /// Copies of one range.
        copies: Vec<RangeCopy>,
        /// True if each other member has sent one, so that the store may give up the rows that none has.
        is_from_all: bool,
    },
    /// Freeze a shard if it is stalled behind a candidate. Answered by [`StorageReply::Yielded`] if that is durable
    /// already.
    Yield {
        /// The other replica.
        candidacy: Candidacy,
        /// This node.
        own_id: NodeId,
    },
    /// Let a frozen shard go on, because all other members have yielded. [`StorageReply::Corruption`] follows.
    Thaw {
        /// The shard.
        shard: ShardId,
        /// Its last applied entry, as the others were told.
        applied: LogIndex,
    },
    /// No replica can supply these corrupt rows, so the store may [give them up](crate::machine::Machine::lose). It
    /// does when they keep failing and hold something up, and [`StorageReply::Corruption`] follows.
    AbandonRange {
        /// The rows.
        range: RowRange,
        /// True if the node has refused a write for them.
        blocks_write: bool,
    },
    /// Measure a shard for another replica. Answered by [`StorageReply::Measured`].
    Measure {
        /// The node that has asked.
        to: NodeId,
        /// The shard.
        shard: ShardId,
    },
    /// Delete the rows of a shard if they are clearly larger than those of its leader. The shard is then
    /// [stalled](Corruption::stalled) until a snapshot is installed.
    EvictIfLarger(ShardSize),
    /// Rewrite every table with garbage. Answered by [`StorageReply::Compacted`], once for all requests so far.
    Compact,
}

impl StorageRequest {
    /// The shard of a request for the applied state; none for the others.
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Apply { shard, .. }
            | Self::OpenSnapshot { shard, .. }
            | Self::DropStaged { shard }
            | Self::Measure { shard, .. }
            | Self::Yield { candidacy: Candidacy { shard, .. }, .. }
            | Self::Thaw { shard, .. }
            | Self::EvictIfLarger(ShardSize { shard, .. })
            | Self::RemoveShard { shard } => Some(*shard),
            Self::Read(read) => Some(read.shard),
            Self::ReadSnapshot { id, .. }
            | Self::CloseSnapshot { id }
            | Self::StageChunk { id, .. }
            | Self::InstallSnapshot { id } => Some(id.shard),
            Self::CopyRange { range, .. } | Self::AbandonRange { range, .. } => Some(range.shard),
            Self::RepairRange { copies, .. } => Some(copies.first()?.range.shard),
            Self::Append(_) | Self::Release { .. } | Self::StoreIdentity(_) | Self::Compact => None,
        }
    }
}

/// The reason for which a node opens its store again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reopen {
    /// To set all data aside, and to rebuild them from the other nodes.
    Rebuild(StorageDamage),
    /// To replay the log after [`StorageReply::Interrupted`]. All data stay.
    Replay(StorageDamage),
}

impl Reopen {
    /// The cause.
    pub fn damage(&self) -> &StorageDamage {
        let (Self::Rebuild(damage) | Self::Replay(damage)) = self;
        damage
    }
}

/// A read of one shard at one timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The client request that waits for it.
    pub handle: RequestHandle,
    /// The shard.
    pub shard: ShardId,
    /// The store must have applied at least this, or refuse. So no driver can reorder a read before
    /// a write that it must see.
    pub at_least: LogIndex,
    /// The newest versions at or below this are read.
    pub timestamp: Timestamp,
    /// The question.
    pub query: Query,
}

/// A message from a store to its node: an answer to a request, or news of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageReply {
    /// The append, and every one before it, is durable.
    Appended {
        /// The id of the append.
        id: AppendId,
        /// The last entry written, for each group with entries in the append. Its term shows if the
        /// entry was overwritten since: a late acknowledgement must not count for another entry at
        /// the same index.
        written: Vec<(ShardId, LogId)>,
        /// The log's counters after the append.
        counters: LogCounters,
    },
    /// The entries are applied, or only the first ones if the shard has [stalled](Corruption::stalled).
    Applied {
        /// The shard.
        shard: ShardId,
        /// The last applied entry.
        applied: LogId,
        /// The outcome of each entry, in order. If the results of updates are too large together, the
        /// later ones are [`Outcome::None`], and a repetition of the request gets them.
        outcomes: Vec<(LogIndex, Outcome)>,
        /// Hashes of the state at those entries after which replicas are compared
        /// ([`Machine::checkpoint`](crate::machine::Machine::checkpoint)), in order.
        states: Vec<StateHash>,
        /// The accounts after the last entry ([`Machine::summary`](crate::machine::Machine::summary)).
        summary: Option<Summary>,
    },
    /// The read was done or refused.
    Read {
        /// The client request.
        handle: RequestHandle,
        /// The answer to the query.
        result: Result<Answer, ReadError>,
    },
    /// The identity is durable.
    IdentityStored {
        /// Its lock.
        lock: FormatLevel,
    },
    /// The applied state is durable up to here, without the log.
    Flushed {
        /// The last applied entry that is durable, of each shard.
        applied: BTreeMap<ShardId, LogId>,
    },
    /// The disk became so full that only writes that free room should be made, or it has room
    /// again. Sent at each change; at first the disk counts as not full.
    Space {
        /// True if less than the reserve is left.
        is_full: bool,
    },
    /// The room on the disk became so scarce that all of it should be kept for writes that free
    /// room, or it is enough again. Sent at each change; at first it counts as enough.
    Scarce {
        /// True if a good part of the reserve is used up.
        is_scarce: bool,
    },
    /// Stored bytes are damaged, and the store carries out no more requests.
    Damaged(StorageDamage),
    /// A check of stored bytes found damage in data that no request has needed yet. The store goes
    /// on.
    Decayed(StorageDamage),
    /// An apply has met a corrupt block unprepared, and the store carries out no more requests. Its files are as
    /// usable as after a crash.
    Interrupted(StorageDamage),
    /// The corruption in the SSTables has changed.
    Corruption(Box<Corruption>),
    /// A shard is durably frozen in favor of another replica.
    Yielded(Candidacy),
    /// A shard was measured for another replica.
    Measured {
        /// The node that has asked.
        to: NodeId,
        /// The result.
        size: ShardSize,
    },
    /// The compactions that were asked for have ended.
    Compacted(Compaction),
    /// Rows were read for another replica.
    RangeCopied {
        /// The node that has asked.
        to: NodeId,
        /// The rows.
        copy: Box<RangeCopy>,
    },
    /// The snapshot is open, unless the shard has applied nothing.
    SnapshotOpened {
        /// The snapshot. If the shard has applied nothing, `last` is [`LogId::default`], and it is
        /// not open.
        id: SnapshotId,
    },
    /// A chunk was read.
    SnapshotRead {
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk.
        sequence: u64,
        /// The chunk. None if the snapshot is not open, or is at another chunk: it must be opened
        /// anew, under another nonce.
        chunk: Option<SnapshotChunk>,
    },
    /// A chunk was staged, or not.
    ChunkStaged {
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk.
        sequence: u64,
        /// The reason if the chunk was not staged.
        result: Result<(), ChunkRefusal>,
    },
    /// The snapshot is the shard's applied state, durably.
    SnapshotInstalled {
        /// The snapshot.
        id: SnapshotId,
        /// The parts of the state that the node needs.
        state: InstalledState,
    },
    /// The applied state of the shard is durably forgotten, but its log is not.
    ShardRemoved {
        /// The shard.
        shard: ShardId,
    },
}

/// The state of a compaction that an operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compaction {
    /// It has not ended.
    Running,
    /// It waits for disk space, or for a corrupt block.
    Blocked,
    /// It has ended.
    Done {
        /// The size of the SSTables at the request.
        bytes_before: u64,
        /// Their size at the end.
        bytes: u64,
    },
}

/// The parts of an installed state that the node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstalledState {
    /// The configuration of the group; none if it was never changed.
    pub configuration: Option<Configuration>,
    /// The map, if it is the state of the meta group.
    pub map: Option<ClusterMap>,
    /// Its unfinished transactions.
    pub transactions: Transactions,
    /// Its level.
    pub level: FormatLevel,
}

/// The reason for which the store did not read. *Nothing was read.*
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The store has not applied all entries that the read must see.
    #[error("the read needs index {at_least}, the shard has applied {applied}")]
    NotApplied {
        /// The index that the read needs.
        at_least: LogIndex,
        /// The index that the store has applied.
        applied: LogIndex,
    },
    /// The timestamp lies below the watermark: versions from that time may be gone.
    #[error("the read is too old: the oldest readable timestamp is {oldest}")]
    TooOld {
        /// The oldest timestamp that can be read; the highest of all if the keyspace was dropped.
        oldest: Timestamp,
    },
    /// The stored bytes are damaged or cannot be read.
    #[error(transparent)]
    Damaged(StorageDamage),
    /// The read needs a corrupt block. The store goes on.
    #[error(transparent)]
    Corrupt(Box<CorruptRange>),
    /// The read needs a row that may be [lost](crate::machine::Machine::lost).
    #[error(transparent)]
    Lost(Box<CorruptRange>),
    /// Answers that clients have not taken yet use all the room for reads.
    #[error("there is no room for what would be read")]
    NoRoom,
}

/// Counters of a node's log since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCounters {
    /// Batches written. A batch holds one or more appends.
    pub batch_count: u64,
    /// Syncs done: at most one per batch.
    pub sync_count: u64,
    /// Bytes written, headers included.
    pub bytes_written: u64,
}

/// State of one group when the store was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The last durable hard state.
    pub hard_state: HardState,
    /// The floor of the log: entries up to here were released.
    pub floor: LogId,
    /// The log behind the floor, without a gap.
    pub entries: Vec<Entry>,
    /// The last entry that the store's applied state holds, at or behind the floor, and at or
    /// before the last entry.
    pub applied: LogId,
    /// The configuration as of that entry; none if it was never changed.
    pub configuration: Option<Configuration>,
    /// The unfinished transactions as of that entry.
    pub transactions: Transactions,
    /// The level as of that entry.
    pub level: FormatLevel,
    /// True if the replica was removed from this node and has not come back. Only its hard state is
    /// left.
    pub is_removed: bool,
}

/// The state of a store when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The identity to which the directory belongs.
    pub identity: Identity,
    /// Every group with durable state. Incomplete if the store is damaged.
    pub groups: BTreeMap<ShardId, RecoveredGroup>,
    /// The damage, if there is any. If the identity says that the damaged files were set aside, the
    /// store begins anew in another life; if not, it carries out nothing.
    pub damage: Option<StorageDamage>,
}
