//! The repair of corrupt SSTable blocks from the other replicas of their keys.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::snapshot::{SnapshotChunk, SnapshotId};
use crate::base::damage::StorageDamage;
use crate::id::{KeyspaceId, LogId, LogIndex, NodeId, ShardId};
use crate::index::Index;
use crate::keyspace::Catalog;
use crate::machine::{LocalShardId, StoredKey};
use crate::op::Key;
use crate::values::Datum;

/// The most bytes of a key that a message shows.
const SHOWN_BYTES_MAX: usize = 64;
/// The two zeros that end a stored key.
const KEY_END_BYTES: usize = 2;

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
    /// The range of one row.
    pub fn of_row(shard: ShardId, row: &Key) -> Self {
        let stored: Bytes = stored(row);
        Self { shard, from: stored.clone(), last: Some(stored) }
    }

    /// All rows that the elements of a value may ever have; none if it has no rows but its key's.
    pub fn of_elements(shard: ShardId, keyspace: KeyspaceId, value: &Datum) -> Option<Self> {
        let first: Key = value.node_keys(keyspace).next()?;
        let last: Key = value.node_key(keyspace, u64::MAX);
        Some(Self { shard, from: stored(&first), last: Some(stored(&last)) })
    }

    /// All keys of a keyspace.
    pub fn of_keyspace(shard: ShardId, id: KeyspaceId) -> Self {
        let [from, last] = [id.0, id.0 + 1].map(|id| Bytes::copy_from_slice(&id.to_be_bytes()));
        Self { shard, from, last: Some(last) }
    }

    /// All rows of a shard that are no keys of clients.
    pub fn of_internal_rows(shard: ShardId) -> Self {
        let from = Bytes::copy_from_slice(&KeyspaceId::CLIENTS_END.to_be_bytes());
        Self { shard, from, last: None }
    }

    /// Returns whether any version of a row may be in the range.
    pub fn contains(&self, row: &Key) -> bool {
        self.overlaps_rows(row, row)
    }

    /// The same for any row from `first` to `last`.
    pub(crate) fn overlaps_rows(&self, first: &Key, last: &Key) -> bool {
        self.overlaps(&stored(first), &[&stored(last)[..], &[0]].concat())
    }

    /// Returns whether the range may have a row from `from` on and below `to`. These are stored keys without local id
    /// and version.
    pub fn overlaps(&self, from: &[u8], to: &[u8]) -> bool {
        let is_reached: bool = *to > self.from[..] || self.from.starts_with(from);
        is_reached && self.last.as_ref().is_none_or(|last| *from <= last[..])
    }

    /// The keyspace of all of its rows, if they have the same one.
    pub(crate) fn keyspace(&self) -> Option<KeyspaceId> {
        let first: KeyspaceId = keyspace_of(&self.from)?;
        (keyspace_of(self.last.as_ref()?) == Some(first)).then_some(first)
    }

    /// Returns whether the range may have rows of a keyspace.
    pub fn overlaps_keyspace(&self, id: KeyspaceId) -> bool {
        self.overlaps(&id.0.to_be_bytes(), &(id.0 + 1).to_be_bytes())
    }

    /// Returns whether the range may have entries of an index, or keys that the index covers or their elements.
    pub fn affects(&self, index: &Index) -> bool {
        let prefix: Bytes = stored(&index.shape.prefix);
        let prefix: &[u8] = &prefix[..prefix.len() - KEY_END_BYTES];
        let has_keys: bool = (self.from[..] < *prefix || self.from.starts_with(prefix))
            && self.last.as_ref().is_none_or(|last| *prefix <= last[..]);
        has_keys
            || self.overlaps_elements_of(index.shape.prefix.keyspace)
            || self.overlaps_keyspace(KeyspaceId::of_index(index.id))
    }

    /// Returns whether the range may have elements of a keyspace's collections.
    pub fn overlaps_elements_of(&self, id: KeyspaceId) -> bool {
        self.overlaps_keyspace(id.of_nodes())
    }

    /// Returns whether the range may have elements of any collection.
    pub fn overlaps_elements(&self) -> bool {
        let first: KeyspaceId = KeyspaceId::DEFAULT.of_nodes();
        self.overlaps(&first.0.to_be_bytes(), &KeyspaceId::DUE.0.to_be_bytes())
    }

    /// The cells of one shard of an eventual keyspace.
    pub(crate) fn of_cells(keyspace: KeyspaceId, shard: ShardId) -> Self {
        let bound = |number: u32| {
            let bytes = Bytes::copy_from_slice(&(number as u16).to_be_bytes());
            let row: Bytes = stored(&Key { keyspace, bytes });
            row.slice(..row.len() - KEY_END_BYTES)
        };
        Self { shard: ShardId::LOCAL, from: bound(shard.0), last: Some(bound(shard.0 + 1)) }
    }

    /// The rows that are in both ranges, if there can be any.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        // Each node has its own versions of a row.
        let from: Bytes = without_version(&self.from).max(without_version(&other.from));
        let last: Option<Bytes> = self.last.iter().chain(&other.last).min().cloned();
        let is_empty: bool = last.as_ref().is_some_and(|last| from > *last);
        (!is_empty).then_some(Self { shard: self.shard, from, last })
    }

    /// The range in words, with the names of its keyspaces.
    pub fn describe(&self, catalog: &Catalog) -> String {
        let from: String = self.show(&self.from, catalog).unwrap_or_else(|| "the first key".into());
        let last: Option<String> = self.last.as_ref().and_then(|last| self.show(last, catalog));
        let last: String = last.unwrap_or_else(|| "the last key".into());
        let place: String = match self.shard {
            ShardId::LOCAL => "the node's eventual keyspaces".into(),
            shard => format!("{shard}"),
        };
        if from == last {
            format!("{from} of {place}")
        } else {
            format!("the keys of {place} from {from} to {last}")
        }
    }

    fn show(&self, bound: &[u8], catalog: &Catalog) -> Option<String> {
        let id: KeyspaceId = keyspace_of(bound)?;
        let name: String = match catalog.get(id.owner()) {
            Some(keyspace) => format!(" in keyspace {}", keyspace.name),
            None if id.owner() == KeyspaceId::DEFAULT => String::new(),
            None => format!(" in keyspace number {}", id.owner().0),
        };
        let is_eventual: bool = self.shard == ShardId::LOCAL;
        Some(if id.is_of_clients() {
            let escaped: &[u8] = &bound[size_of::<u32>()..];
            let skipped: usize = if is_eventual { size_of::<u16>() } else { 0 };
            let key: Vec<u8> = unescaped(escaped).skip(skipped).collect();
            if is_eventual && key.is_empty() {
                format!("the boundary of a shard{name}")
            } else {
                format!("'{}'{name}", key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii())
            }
        } else if id.is_of_index() {
            "the entries of an index".into()
        } else if id.is_of_feed() {
            "the events of a change feed".into()
        } else if id.owner() != id && !is_eventual {
            format!("the elements of collections{name}")
        } else {
            "the internal records".into()
        })
    }
}

impl fmt::Display for RowRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&Catalog::default()))
    }
}

/// A row as it is stored, without local id and version.
fn stored(row: &Key) -> Bytes {
    Bytes::from(StoredKey::prefix(LocalShardId(0), row)).slice(size_of::<u32>()..)
}

fn without_version(bound: &Bytes) -> Bytes {
    let mut pairs = bound.get(size_of::<u32>()..).unwrap_or_default().windows(KEY_END_BYTES);
    let end: Option<usize> = pairs.position(|pair| pair == [0; KEY_END_BYTES]);
    bound.slice(..end.map_or(bound.len(), |at| size_of::<u32>() + at + KEY_END_BYTES))
}

fn keyspace_of(bound: &[u8]) -> Option<KeyspaceId> {
    bound.first_chunk().map(|id| KeyspaceId(u32::from_be_bytes(*id)))
}

/// The bytes of a key whose stored form begins like this. It has 0xff behind each zero, and ends at any other zero.
fn unescaped(mut escaped: &[u8]) -> impl Iterator<Item = u8> {
    core::iter::from_fn(move || {
        let byte: u8 = *escaped.split_off_first()?;
        (byte != 0 || escaped.split_off_first() == Some(&0xff)).then_some(byte)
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

impl CorruptRange {
    /// Like its [`Display`](fmt::Display), with the names of the keyspaces.
    pub fn describe(&self, catalog: &Catalog) -> String {
        format!("{}; this affects {}", self.damage, self.rows.describe(catalog))
    }
}

/// The corruption in the SSTables of a store. The store goes on with everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// What was found since the last report, including what the store repairs by itself.
    pub found: Vec<StorageDamage>,
    /// All rows that must come from other replicas.
    pub ranges: Vec<CorruptRange>,
    /// The ranges that were given up, that no other node can fill, and that no operator has accepted.
    pub lost: Vec<CorruptRange>,
    /// The shards that apply nothing, because their next entries need such rows, or they are evicted or frozen.
    pub stalled: Vec<ShardId>,
    /// The shards that are durably [frozen](crate::machine::Machine::is_frozen), each with its last applied entry.
    pub frozen: Vec<(ShardId, LogIndex)>,
    /// True if the rows would not fit into memory, so that only a rebuild of the whole store helps.
    pub is_extensive: bool,
    /// True until the last corrupt block is replaced, and no shard is frozen.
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
    /// The parts of the range in which the replica is corrupt, so that rows may be missing.
    pub holes: Vec<RowRange>,
    /// The parts that it has [lost](crate::machine::Machine::lost).
    pub lost: Vec<RowRange>,
    /// Set if the replica applies no entries, so that it will have no newer copy.
    pub backlog: Option<Backlog>,
}

/// What the committed entries that a stalled replica has not applied may write in a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The last entry that this covers.
    pub until: LogIndex,
    /// What may change, each with the first entry that may change it.
    pub changes: Vec<(LogIndex, Change)>,
}

/// Rows that an entry may write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The row of a key.
    Key(Key),
    /// The elements of a collection or a chunked string.
    Elements(RowRange),
    /// The elements of a key that the replica cannot read, if it has any.
    ElementsOf(Key),
}

impl RangeCopy {
    /// The snapshot that the checksum of the chunk covers.
    pub fn id(shard: ShardId, applied: LogId) -> SnapshotId {
        SnapshotId { shard, last: applied, nonce: 0 }
    }
}

/// A [frozen](crate::machine::Machine::is_frozen) replica that wants to be the one that goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidacy {
    /// The shard.
    pub shard: ShardId,
    /// The node of the replica. Of two that have applied the same, the one with the lower id goes on.
    pub node: NodeId,
    /// The last entry that it has applied.
    pub applied: LogIndex,
    /// Tells the answers to this request from earlier ones.
    pub nonce: u64,
}

/// The disk space that a replica takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSize {
    /// The shard.
    pub shard: ShardId,
    /// The last entry that the replica has applied.
    pub applied: LogIndex,
    /// Its share of the SSTables, with garbage.
    pub bytes: u64,
}

/// Messages of a node with corrupt rows or a full disk, and the answers. Protocol 13 introduced them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// Asks any replica for rows. One that cannot read them answers only once its own errors have lasted.
    Fetch(RowRange),
    /// The answer.
    Copy(RangeCopy),
    /// Asks the leader for a snapshot, although the sender's log is complete. It is repeated until one is installed.
    WantSnapshot(ShardId),
    /// Asks the leader for the size of its replica, because the sender's disk is too full to catch up.
    AskSize(ShardId),
    /// The answer.
    Size(ShardSize),
    /// Asks a replica to freeze, if it is stalled and has applied less.
    AskToYield(Candidacy),
    /// The answer, once that is durable.
    Yielded(Candidacy),
}

impl RepairMessage {
    /// The oldest protocol version that knows these messages.
    pub const PROTOCOL: u8 = 13;
}
