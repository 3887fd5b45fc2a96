//! Operations of clients, and their results.
//!
//! Operations are values: clients send the same types that the Raft log holds and every replica
//! applies. A *version* is the commit timestamp of the write that made a value. Every write has a
//! higher version than all earlier writes of the same key, so a version never returns (no ABA), not
//! even after a delete.

mod key;
mod range;

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::etcd;
use crate::id::{KeyspaceId, Timestamp};
use crate::values::op::Op;
use crate::values::output::Done;
pub use key::{KEY_BYTES_MAX, Key, VALUE_BYTES_MAX, Value};

/// The result of a read: a value and its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The commit timestamp of the write that stored the value.
    pub version: Timestamp,
    /// The value.
    pub value: Value,
}

/// A half-open range of keys, from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRange {
    /// The inclusive start of the range.
    pub start: Key,
    /// The exclusive end of the range, or `None` if it is unbounded.
    pub end: Option<Key>,
}

impl KeyRange {
    /// Returns whether the range contains the key.
    pub fn contains(&self, key: &Key) -> bool {
        self.start <= *key && self.end.as_ref().is_none_or(|end| key < end)
    }

    /// Returns whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// The order in which pages go through a range.
///
/// [`Page::next`] is a *cut*: it parts the keys below it from itself and those above. The rest of the
/// range is the upper part in a forward walk, and the lower part in a backward one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// The lowest key first.
    Forward,
    /// The highest key first.
    Backward,
}

/// The size limits of one page of a scan. A page always includes its first key, however large it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageLimit {
    /// The maximum number of keys.
    pub rows: u32,
    /// The maximum total size of keys and values, in bytes.
    pub bytes: u32,
}

impl PageLimit {
    /// The largest allowed page: 10,000 keys and 4 MiB.
    pub const MAX: Self = Self { rows: 10_000, bytes: 4 * 1024 * 1024 };

    /// Caps the limits at [`Self::MAX`], and raises the number of keys to at least one.
    #[must_use]
    pub fn clamped(self) -> Self {
        Self { rows: self.rows.clamp(1, Self::MAX.rows), bytes: self.bytes.min(Self::MAX.bytes) }
    }
}

/// A key with its value and version, returned by a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The key.
    pub key: Key,
    /// Its value and version.
    pub found: Found,
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The keys and their values, in scan order.
    pub rows: Vec<Row>,
    /// The key at which the next page starts, or `None` at the end of the range.
    pub next: Option<Key>,
}

/// The condition of a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The key exists and holds this value.
    Value(Value),
    /// The key exists at this version.
    Version(Timestamp),
    /// The key does not exist.
    Absent,
}

impl Expect {
    /// Returns whether the condition holds for a key whose state is `found`, where `None` means absent.
    pub fn is_met(&self, found: Option<&Found>) -> bool {
        match (self, found) {
            (Self::Absent, found) => found.is_none(),
            (Self::Version(version), Some(found)) => *version == found.version,
            (Self::Value(value), Some(found)) => *value == found.value,
            (Self::Version(_) | Self::Value(_), None) => false,
        }
    }
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOp {
    /// Sets the key to the value.
    Put {
        /// The key.
        key: Key,
        /// Its new value.
        value: Value,
    },
    /// Removes the key.
    Delete {
        /// The key.
        key: Key,
    },
    /// Sets the key to the value if the expectation holds, else changes nothing.
    Cas {
        /// The key.
        key: Key,
        /// The condition.
        expect: Expect,
        /// Its new value.
        value: Value,
    },
    /// Runs a typed operation.
    Update {
        /// The key.
        key: Key,
        /// The operation.
        op: Box<Op>,
    },
    /// Writes a key of the etcd API and maintains its [header](crate::revision::Header). The result is a
    /// [`WriteResult::Done`], which has the timestamp even if nothing was changed. Its `Ints` say
    /// whether the expectation
    /// held and whether the key existed.
    Revise {
        /// The key.
        key: Key,
        /// The revision that the key must have, or 0 if it must not exist.
        expect: Option<i64>,
        /// Its new value, without a header; none removes it.
        value: Option<Value>,
    },
    /// A request of the etcd API, which may write any of its keys. The result is a [`WriteResult::Done`], whose
    /// `Bytes` are an encoded `Result` of [`etcd::Applied`] and [`etcd::Failure`].
    Etcd {
        /// The key [`etcd::TAG`], which names the keyspace and the shard.
        key: Key,
        /// The request.
        write: Box<etcd::Write>,
    },
}

impl WriteOp {
    /// The key that is written.
    pub fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Cas { key, .. }
            | Self::Update { key, .. }
            | Self::Revise { key, .. }
            | Self::Etcd { key, .. } => key,
        }
    }

    /// Size of the largest value in it, be it written or expected; 0 for a delete, and the whole
    /// operation for an update.
    pub fn value_size(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.size(),
            Self::Cas { value, expect: Expect::Value(expected), .. } => {
                value.size().max(expected.size())
            }
            Self::Cas { value, expect: Expect::Version(_) | Expect::Absent, .. } => value.size(),
            Self::Delete { .. } => 0,
            Self::Revise { value, .. } => value.as_ref().map_or(0, Value::size),
            Self::Update { op, .. } => crate::codec::encoded_bytes(op),
            Self::Etcd { write, .. } => crate::codec::encoded_bytes(write),
        }
    }

    /// Returns whether it is an untyped write to the default keyspace, whose log entry needs only a timestamp.
    #[doc(hidden)]
    pub fn is_plain(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Delete { .. } | Self::Cas { .. })
            && self.key().keyspace == KeyspaceId::DEFAULT
    }
}

/// The result of a write that ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteResult {
    /// The put took effect.
    Put {
        /// The version of the new value.
        version: Timestamp,
    },
    /// The delete took effect.
    Delete {
        /// True if there was anything to delete.
        existed: bool,
    },
    /// The compare-and-set was decided.
    Cas {
        /// True if the expectation held and the value was set.
        applied: bool,
        /// The key's version afterwards; none if it does not exist.
        version: Option<Timestamp>,
    },
    /// An update ran, or a write of any kind has failed and changed nothing.
    Done(Box<Done>),
}
