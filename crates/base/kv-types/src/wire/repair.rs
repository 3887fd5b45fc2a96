//! The repair of corrupt SSTable blocks from the other replicas of their keys.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::snapshot::{SnapshotChunk, SnapshotId};
use crate::base::damage::StorageDamage;
use crate::id::{KeyspaceId, LogId, ShardId};

/// The most bytes of a key that a message shows.
const SHOWN_BYTES_MAX: usize = 64;

/// Rows of one shard. The bounds are stored keys without their local id, or beginnings of such keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RowRange {
    /// The shard.
    pub shard: ShardId,
    /// No row is below this.
    pub from: Bytes,
    /// No key, without its version, is above this; none is the end of the shard.
    pub last: Option<Bytes>,
}

impl RowRange {
    /// Returns whether any version of a key may be in the range. `key` is stored, without local id and version.
    pub fn may_have_key(&self, key: &[u8]) -> bool {
        let is_reached: bool = *key >= self.from[..] || self.from.starts_with(key);
        is_reached && self.last.as_ref().is_none_or(|last| *key <= last[..])
    }
}

impl fmt::Display for RowRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from: String = show(&self.from).unwrap_or_else(|| "its first key".into());
        let last: String =
            self.last.as_deref().and_then(show).unwrap_or_else(|| "its last key".into());
        write!(f, "the keys of {} from {from} to {last}", self.shard)
    }
}

fn show(bound: &[u8]) -> Option<String> {
    let (keyspace, rest) = bound.split_first_chunk::<4>()?;
    let end: usize = rest.array_windows().position(|pair| *pair == [0, 0]).unwrap_or(rest.len());
    let key = rest[..end.min(SHOWN_BYTES_MAX)].escape_ascii();
    Some(match KeyspaceId(u32::from_be_bytes(*keyspace)) {
        KeyspaceId::DEFAULT => format!("'{key}'"),
        KeyspaceId(number) => format!("'{key}' (keyspace {number})"),
    })
}

/// Rows that a node cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{damage}; this affects {rows}")]
pub struct CorruptRange {
    /// The rows that no replica has supplied yet.
    pub rows: RowRange,
    /// The first corrupt block.
    pub damage: StorageDamage,
}

/// The corruption in the SSTables of a store. The store goes on with everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// What was found since the last report, including what the store repairs by itself.
    pub found: Vec<StorageDamage>,
    /// All rows that must come from other replicas.
    pub ranges: Vec<CorruptRange>,
    /// The shards that apply nothing, because their next entries need such rows.
    pub stalled: Vec<ShardId>,
    /// True if the rows would not fit into memory, so that only a rebuild of the whole store helps.
    pub is_extensive: bool,
    /// True until the last corrupt block is replaced.
    pub is_unrepaired: bool,
}

/// The first rows of a range, as one replica has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCopy {
    /// The range that was asked for.
    pub range: RowRange,
    /// The last entry that the replica had applied.
    pub applied: LogId,
    /// The rows, as chunk 0 of [`RangeCopy::id`]. It is the last one if they reach the end of the range.
    pub chunk: SnapshotChunk,
}

impl RangeCopy {
    /// The snapshot that the checksum of the chunk covers.
    pub fn id(shard: ShardId, applied: LogId) -> SnapshotId {
        SnapshotId { shard, last: applied, nonce: 0 }
    }
}

/// Messages of a node with corrupt rows, and the answers. Protocol 13 introduced them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// Asks any replica for rows. One that cannot read them does not answer.
    Fetch(RowRange),
    /// The answer.
    Copy(RangeCopy),
    /// Asks the leader for a snapshot, although the sender's log is complete. It is repeated until one is installed.
    WantSnapshot(ShardId),
}

impl RepairMessage {
    /// The oldest protocol version that knows these messages.
    pub const PROTOCOL: u8 = 13;
}
