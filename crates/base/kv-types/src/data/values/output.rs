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
    /// A byte string, which may be a counter or a field of bits.
    String,
    /// Byte strings in a row.
    List,
    /// Distinct byte strings.
    Set,
    /// Distinct byte strings, in the order of their scores.
    SortedSet,
    /// Fields with values.
    Hash,
    /// Entries in the order of their ids, with the notes of their readers.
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

/// The result of an operation. Each operation names its variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// No result, or one that does not exist.
    None,
    /// A number; 1 and 0 also stand for yes and no.
    Int(i64),
    /// A score, or the value of a counter.
    Float(Number),
    /// A string or an element.
    Bytes(Bytes),
    /// The type of a key.
    Kind(Kind),
    /// Elements or members.
    Items(Vec<Bytes>),
    /// A number for each member or field that was named.
    Ints(Vec<i64>),
    /// The value of each field that was named.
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

/// The reason for which an operation on a value or keyspace changed nothing. Its number is the code
/// of the refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The key holds another type.
    WrongType = 100,
    /// The value is no integer of 64 bits.
    NotAnInteger,
    /// The value or score is no number.
    NotANumber,
    /// The sum does not fit.
    Overflow,
    /// An index or a time is out of range.
    OutOfRange,
    /// A value, member, request or result has too many bytes.
    TooLarge,
    /// A request or result has too many elements.
    TooMany,
    /// The operation would hold up its shard for too long.
    TooMuchWork,
    /// Arguments contradict each other, or make no sense.
    Invalid,
    /// The keyspace does not exist.
    NoKeyspace,
    /// A keyspace of that name exists.
    KeyspaceExists,
    /// The keyspace has reached its size limit.
    KeyspaceFull,
    /// The rows of the value do not fit together.
    Broken,
    /// The key has several siblings, and one value was asked for.
    Conflict,
    /// The index does not exist, or is not built.
    NoIndex,
    /// An index of that name exists.
    IndexExists,
    /// Another key has the value in a unique index.
    Duplicate,
    /// The write brings a value into a unique index, which only a transaction of this release may do.
    Unchecked,
    /// The keyspace has no feed.
    NoFeed,
    /// The feed lacks changes behind the cursor.
    CursorTooOld,
    /// The lease has ended, or never existed.
    NoLease,
    /// The token is not that of the lock's holder.
    NotHolder,
    /// The keyspace is being restored, or belongs to a standby.
    ReadOnly,
}

impl ErrorKind {
    const ALL: [Self; 23] = [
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
    ];

    /// The reason with this code of a refusal.
    pub fn from_code(code: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u16 == code)
    }

    /// An error of this kind.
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
