//! Results and errors of operations.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::time::Moment;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Kind {
    /// A byte string. Counters and bitmaps are strings too.
    String,
    /// A list of byte strings.
    List,
    /// A set of unique byte strings.
    Set,
    /// A set of unique byte strings, ordered by score.
    SortedSet,
    /// A map of fields to values.
    Hash,
    /// A stream: entries ordered by ID, with the state of their consumer groups.
    Stream,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted set",
            Self::Hash => "hash",
            Self::Stream => "stream",
        })
    }
}

/// A floating-point number that equals another one if all bits do.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Number(pub f64);

impl PartialEq for Number {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Number {}

/// The untyped result of an operation. The variant depends on the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// The operation has no result, or the requested value does not exist.
    None,
    /// An integer, or a boolean as 1 or 0.
    Int(i64),
    /// A score, or the value of a counter.
    Float(Number),
    /// A string or an element.
    Bytes(Bytes),
    /// The type of a key.
    Kind(Kind),
    /// Elements or members.
    Items(Vec<Bytes>),
    /// One integer for each requested member or field.
    Ints(Vec<i64>),
    /// The value of each requested field.
    Values(Vec<Option<Bytes>>),
    /// Members with their scores.
    Scored(Vec<(Bytes, Number)>),
    /// Fields with their values, and the field at which the next page begins.
    Fields(Vec<(Bytes, Bytes)>, Option<Bytes>),
}

impl From<u64> for Output {
    fn from(count: u64) -> Self {
        Self::Int(count.cast_signed())
    }
}

impl From<bool> for Output {
    fn from(is_so: bool) -> Self {
        Self::Int(is_so.into())
    }
}

impl From<Option<Bytes>> for Output {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::None, Self::Bytes)
    }
}

/// An operation that ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// Its time; none for a read whose result depends on no time.
    pub moment: Option<Moment>,
    /// Its result.
    pub result: Result<Output, ValueError>,
}

/// Operations that ran without being stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The last operation, or the first one that failed.
    pub done: Done,
    /// The content of the key if they were stored. If they only read, or one failed, it is told
    /// only if it is nothing.
    pub after: Option<Held>,
    /// Their share of [`WORK_MAX`](super::WORK_MAX).
    pub work: u64,
}

/// The content of a key, as far as gets and scans tell it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    /// The key does not exist.
    Nothing,
    /// A string.
    String(Bytes),
    /// A collection. On a [`Draft`](super::Draft) also a chunked string, whose bytes it may not have.
    Collection(Kind),
}

/// An operation that cannot be carried out. *Nothing was changed.*
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct ValueError {
    /// The reason, for programs.
    pub kind: ErrorKind,
    /// The reason, for people.
    pub text: String,
}

/// The reason why an operation on a value, keyspace, index or lease was rejected. *Nothing was changed.*
///
/// The discriminant is the error code on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key holds a value of a different type.
    WrongType = 100,
    /// The value is not a 64-bit integer.
    NotAnInteger,
    /// The value or score is not a number.
    NotANumber,
    /// The result of an increment would overflow.
    Overflow,
    /// An index or a time is out of range.
    OutOfRange,
    /// A value, member, request or result exceeds its size limit.
    TooLarge,
    /// A request or result has too many elements.
    TooMany,
    /// The operation would block its shard for too long.
    TooMuchWork,
    /// The arguments are invalid or contradict each other.
    Invalid,
    /// The keyspace does not exist.
    NoKeyspace,
    /// A keyspace with this name already exists.
    KeyspaceExists,
    /// The keyspace has reached its size limit.
    KeyspaceFull,
    /// The stored rows of the value are inconsistent.
    Broken,
    /// The key has several siblings, but the operation requires a single value.
    Conflict,
    /// The index does not exist, or is not built.
    NoIndex,
    /// An index with this name already exists.
    IndexExists,
    /// The write would violate a unique index.
    Duplicate,
    /// The write adds a value to a unique index without the uniqueness check, which requires a transaction from a
    /// client that supports the index.
    Unchecked,
    /// The keyspace has no change feed.
    NoFeed,
    /// The change feed no longer has all changes after the cursor.
    CursorTooOld,
    /// The lease has expired, was revoked or never existed.
    NoLease,
    /// The fencing token does not belong to the lock's current holder.
    NotHolder,
    /// The keyspace is read-only because it is being restored or belongs to a standby.
    ReadOnly,
    /// The client could not convert a value to or from JSON. Nodes never report this.
    Json,
}

impl ErrorKind {
    const ALL: [Self; 24] = [
        Self::WrongType,
        Self::NotAnInteger,
        Self::NotANumber,
        Self::Overflow,
        Self::OutOfRange,
        Self::TooLarge,
        Self::TooMany,
        Self::TooMuchWork,
        Self::Invalid,
        Self::NoKeyspace,
        Self::KeyspaceExists,
        Self::KeyspaceFull,
        Self::Broken,
        Self::Conflict,
        Self::NoIndex,
        Self::IndexExists,
        Self::Duplicate,
        Self::Unchecked,
        Self::NoFeed,
        Self::CursorTooOld,
        Self::NoLease,
        Self::NotHolder,
        Self::ReadOnly,
        Self::Json,
    ];

    /// Returns the kind for an error code, or `None` if the code is unknown.
    pub fn from_code(code: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u16 == code)
    }

    /// Creates an error of this kind with a message.
    pub fn because(self, text: impl Into<String>) -> ValueError {
        ValueError { kind: self, text: text.into() }
    }
}

impl ValueError {
    #[doc(hidden)]
    pub fn wrong_type(found: Kind, wanted: Kind) -> Self {
        ErrorKind::WrongType
            .because(format!("the key holds a {found}, and the operation is for a {wanted}"))
    }

    pub(crate) fn broken() -> Self {
        ErrorKind::Broken
            .because("the stored rows of the value are inconsistent; please report this")
    }
}
