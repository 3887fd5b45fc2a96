//! The operations on [streams](super::stream).

use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::op::End;

/// The id of an entry: milliseconds in the upper half, and a count within them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId(pub u128);

impl EntryId {
    /// The id with these halves.
    pub fn new(millis: u64, count: u64) -> Self {
        Self(u128::from(millis) << 64 | u128::from(count))
    }

    /// The upper half.
    pub fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// The name of a cell that begins with `prefix` and ends with this id.
    pub fn behind(self, prefix: &[u8]) -> Bytes {
        [prefix, &self.0.to_be_bytes()].concat().into()
    }

    /// The id with which the name of a cell ends.
    pub fn ending(name: &[u8]) -> Self {
        Self(name.last_chunk().copied().map_or(0, u128::from_be_bytes))
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.0 as u64)
    }
}

/// The id that a new entry is to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewId {
    /// The next one, from the time of the operation.
    Any,
    /// The next one within these milliseconds.
    Within(u64),
    /// This one.
    Exact(EntryId),
}

/// The entries that a trim keeps, at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Keep {
    /// So many of the newest.
    Newest(u64),
    /// Those from this id on.
    From(EntryId),
}

/// An operation on a stream. A range of names includes its start and not its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamOp {
    /// Adds an entry, trims, and returns the name of the cell (`Bytes`).
    Add(NewId, Bytes, Option<(Keep, u64)>),
    /// Removes up to so many of the oldest entries, and returns their number (`Int`).
    Trim(Keep, u64),
    /// The contents of cells (`Values`).
    Get(Vec<Bytes>),
    /// Up to so many cells of a range, from an end on (`Fields`).
    Cells(Range<Bytes>, End, u64),
    /// The number of cells in a range (`Int`).
    Count(Range<Bytes>),
    /// Sets or removes cells, and returns the number of those that existed (`Int`).
    Edit(Vec<(Bytes, Option<Bytes>)>),
    /// Removes the cells of a range, and returns their number (`Int`).
    Clear(Range<Bytes>),
}

impl StreamOp {
    /// The prefix of the names of entries.
    pub const ENTRY: &[u8] = b"e";
    /// The names of all entries.
    pub const ENTRIES: Range<Bytes> = Bytes::from_static(b"e")..Bytes::from_static(b"f");
    /// The end of all names that are in use.
    pub const END: Bytes = Bytes::from_static(b"\xff");
}
