//! Read requests and results that clients, nodes and stores exchange.
//!
//! The [state machine](crate::machine) evaluates them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::eventual::{Cells, Probe, Span, Sum};
use crate::feed::Changes;
use crate::feed::Position;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Found, Key, KeyRange, Page, PageLimit};
use crate::values::{Datum, Moment, Op, Script, Trial, ValueError};
use crate::{codec, etcd};

/// An allowance for what a row takes beside its key and value.
const ROW_BYTES: usize = 64;

/// The newest version of a key, with its value unless it is deleted.
pub type Newest = (Timestamp, Option<Datum>);

/// Operations that are tried on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The key.
    pub key: Key,
    /// Updates of the same transaction that come before.
    pub earlier: Script,
    /// The operations.
    pub ops: Vec<Op>,
    /// Their time; none leaves it to the node.
    pub moment: Option<Moment>,
}

impl Run {
    /// Returns whether the operations may change the key.
    #[doc(hidden)]
    pub fn is_update(&self) -> bool {
        self.ops.iter().any(Op::is_update)
    }
}

/// A question for the heads of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// The keys, of which there is at least one.
    pub keys: Vec<Key>,
    /// The work that waits for the first key.
    pub need: Option<Need>,
    /// False if the step must not wait for a transaction that may itself wait.
    pub waits: bool,
}

/// Operations that wait for rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Need {
    /// The operations. On the stored value they read about the same rows as on the draft.
    pub ops: Vec<Op>,
    /// Their time, if it is known.
    pub moment: Moment,
    /// A node that the draft certainly lacks.
    pub node: Option<u64>,
}

/// The answer to a [`Fetch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetched {
    /// The heads of the first keys, as many as fit.
    pub heads: Vec<Newest>,
    /// The rows for the need, by their nodes; none if they are too many, or one is missing.
    pub rows: Option<Vec<(u64, Bytes)>>,
}

/// A question that a shard answers from the structure of its data, without reading all that it concerns. The word in
/// parentheses is the variant of [`Output`](crate::values::Output).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Inspection {
    /// The number of the shard's keys in a keyspace (`Int`; `None` if it is not known for this timestamp).
    KeyCount(KeyspaceId),
    /// The shard's key that follows so many others (`Bytes` or `None`). The shard reads one page, and a rank beyond
    /// that wraps around.
    KeyAt(KeyspaceId, u64),
    /// Random fields of a hash (`Fields`).
    RandomFields {
        /// The hash.
        key: Key,
        /// Up to so many distinct fields; if negative, so many that may repeat.
        count: i64,
        /// Determines the choice.
        seed: u64,
    },
    /// The number of the shard's strings in the first page of a range, as 8 big-endian bytes, and the key at which the
    /// next page begins (`Values`).
    StringCount(KeyRange),
    /// Reads of the elements or field TTLs of collections on this shard, in the order of their keys (`Values`). Each
    /// result is an encoded `Output`. The shard stops at a read that fails, or when it has done enough. Since protocol
    /// 12.
    Elements(KeyspaceId, Vec<(Bytes, Op)>),
    /// A page of the keys that have changed from a position up to the timestamp, by the keyspace's feed or backup feed,
    /// and the position of the next page (`Bytes`, encoded). A key may repeat. Since protocol 12.
    ChangedKeys(KeyspaceId, Position),
    /// The version and [`Head`](crate::values::Head) of keys on this shard, if they exist (`Bytes`, encoded). The shard
    /// stops when it has done enough, but not before the first key. Since protocol 12.
    Heads {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The keys.
        keys: Vec<Bytes>,
        /// The largest string that a head includes.
        string_bytes_max: u32,
    },
    /// The [`Patch`](crate::values::Patch) that leads from an earlier state of a key to its state at the timestamp
    /// (`Bytes`, encoded; `None` if the key cannot be patched). Since protocol 12.
    Patch {
        /// The key.
        key: Key,
        /// The time of the earlier state.
        since: Timestamp,
    },
    /// The newest timestamp at which the replica that is asked has applied all writes to a range (`None`, with that
    /// timestamp as the moment). It needs no quorum, and may be arbitrarily old. Since protocol 12.
    ReplicaTime(KeyRange),
    /// A page of strings from the replica that is asked, at or before its [`ReplicaTime`](Self::ReplicaTime). The reply
    /// is that of a scan. Since protocol 12.
    ReplicaPage(KeyRange, PageLimit),
    /// The keyspaces as the replica that is asked knows them (`Bytes`, an encoded
    /// [`Catalog`](crate::keyspace::Catalog)). Since protocol 12.
    ReplicaCatalog,
    /// A read of the etcd API (`Bytes`, an encoded `Result` of its reply and [`etcd::Failure`]). At
    /// [`Timestamp::MAX`] it reads the current state. Since protocol 12.
    Etcd(etcd::Read),
    /// The bytes of the old versions that the shard keeps of a keyspace, and the keyspace's own retention period in
    /// milliseconds, or zero (`Ints`). Since protocol 13.
    Retention(KeyspaceId),
}

impl Inspection {
    /// Returns whether any replica answers it, rather than the leader.
    pub fn is_for_replica(&self) -> bool {
        if let Self::Etcd(read) = self {
            return read.freshness != etcd::Freshness::Linearizable;
        }
        matches!(self, Self::ReplicaTime(_) | Self::ReplicaPage(..) | Self::ReplicaCatalog)
    }

    /// The keys on which the answer depends.
    pub fn keys(&self) -> KeyRange {
        match self {
            Self::KeyCount(id)
            | Self::Retention(id)
            | Self::KeyAt(id, _)
            | Self::ChangedKeys(id, _) => KeyRange::from(..).within(*id),
            Self::StringCount(range) | Self::ReplicaTime(range) | Self::ReplicaPage(range, _) => {
                range.clone()
            }
            Self::ReplicaCatalog => KeyRange::from(..),
            Self::Etcd(read) => etcd::key_range(read.keyspace, &read.keys),
            Self::Elements(keyspace, reads) => span(*keyspace, reads.iter().map(|(key, _)| key)),
            Self::Heads { keyspace, keys, .. } => span(*keyspace, keys.iter()),
            Self::RandomFields { key, .. } | Self::Patch { key, .. } => {
                span(key.keyspace, core::slice::from_ref(&key.bytes).iter())
            }
        }
    }
}

/// The smallest range that has all of these keys.
fn span<'a>(keyspace: KeyspaceId, keys: impl Iterator<Item = &'a Bytes> + Clone) -> KeyRange {
    let first = keys.clone().min().cloned().unwrap_or_default();
    let end: Vec<u8> = [keys.max().map_or(&[][..], |last| last), &[0]].concat();
    let key = |bytes| Key { keyspace, bytes };
    KeyRange { start: key(first), end: Some(key(end.into())) }
}

/// The most keys of a batched read.
pub const BATCH_KEYS_MAX: usize = 256;

/// The time of a batched read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadTime {
    /// Each key is a linearizable read of its own.
    Newest,
    /// All are read at this timestamp, which must have been issued.
    At(Timestamp),
    /// All are read at a timestamp that the node requests after the batch has arrived.
    Fresh,
}

/// The result for one key of a batched read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lookup {
    /// The key holds this string.
    Found(Found),
    /// The key does not exist.
    Missing,
    /// The key was not read, because it would have had to wait, is large, or has an error. It must be read alone.
    Skipped,
}

/// The answer to a batched read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookups {
    /// The timestamp of the reads; [`Timestamp::MAX`] stands for the newest versions.
    pub at: Timestamp,
    /// The results for the first keys. All further ones are skipped.
    pub results: Vec<Lookup>,
}

impl Lookups {
    /// Bytes of the values.
    pub fn size(&self) -> usize {
        let size = |it: &Lookup| if let Lookup::Found(found) = it { found.value.size() } else { 0 };
        self.results.iter().map(size).sum()
    }
}

/// The answer to a [`Query`](crate::machine::Query).
/// Its encoding does not name the variant, which follows from the query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// What a key holds; none if it does not exist.
    Found(Option<Found>),
    /// The keys of a range.
    Page(Page),
    /// The result of operations.
    Tried(Box<Trial>),
    /// The key holds no string.
    Refused(ValueError),
    /// One of the answers above, and the millisecond in which something that it shows expires.
    Until(Box<Self>, u64),
    /// The answer depends on the time.
    NeedsTime {
        /// The key behind the page, if a range was read and goes on.
        next: Option<Key>,
    },
    /// Something of the node's own cells.
    Local(Box<LocalAnswer>),
    /// A page of a feed.
    Changes(Box<Changes>),
    /// Rows for drafts.
    Fetched(Box<Fetched>),
    /// The values of a batch.
    Lookups(Lookups),
    /// The pages of a batched index read, without those of skipped shards.
    Pages(Vec<Option<Page>>),
}

impl Answer {
    /// Bytes that the answer takes in memory, about.
    pub fn size(&self) -> usize {
        match self {
            Self::Found(found) => found.as_ref().map_or(0, |found| found.value.size()),
            Self::Page(page) => page_size(page),
            Self::Pages(pages) => pages.iter().flatten().map(page_size).sum(),
            Self::Tried(trial) => codec::encoded_bytes(trial),
            Self::Local(answer) => codec::encoded_bytes(answer),
            Self::Changes(changes) => codec::encoded_bytes(changes),
            Self::Fetched(fetched) => codec::encoded_bytes(fetched),
            Self::Lookups(lookups) => lookups.size() + lookups.results.len() * ROW_BYTES,
            Self::Until(answer, _) => answer.size(),
            Self::Refused(_) | Self::NeedsTime { .. } => 0,
        }
    }

    pub(crate) fn until(self, end: Option<u64>) -> Self {
        match end {
            Some(end) => Self::Until(Box::new(self), end),
            None => self,
        }
    }

    /// The answer itself, and the millisecond in which something that it shows expires.
    #[doc(hidden)]
    pub fn split(self) -> (Self, Option<u64>) {
        let Self::Until(answer, end) = self else { return (self, None) };
        (*answer, Some(end))
    }
}

fn page_size(page: &Page) -> usize {
    page.rows.iter().map(|row| row.key.bytes.len() + row.found.value.size() + ROW_BYTES).sum()
}

/// The answer to a [`LocalQuery`](crate::machine::LocalQuery).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum LocalAnswer {
    /// Cells, empty ones included.
    Cells(Cells),
    /// Probes, those for single cells with their keys; and the spans that are left.
    Probes(Vec<(Probe, Option<Key>)>, Vec<Span>),
    /// For each probe, true if something may be missing here.
    Verdicts(Vec<bool>),
    /// The sums by bucket.
    Buckets(KeyspaceId, BTreeMap<u16, Sum>),
}
