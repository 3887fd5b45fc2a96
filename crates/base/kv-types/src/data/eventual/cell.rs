//! The state of one key, and the merge of two such states.
//!
//! A value consists of *parts*, and for each part the write with the higher version wins. A put or a
//! delete writes the part [`Part::Whole`], which also ends all parts and increments with lower versions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::counter::Counter;
use super::siblings::{Siblings, keep_greater};
use crate::codec;
use crate::id::Timestamp;

/// The size beyond which no write lets a cell grow. A cell travels whole with each change.
pub const CELL_BYTES_MAX: usize = 1024 * 1024;
/// The most by which a version may be ahead of a node that takes it.
pub const AHEAD_MS_MAX: u64 = 60_000;

/// A part of a value that is written as one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Part {
    Whole,
    Expiry,
    Member(Bytes),
    Field(Bytes),
    Scored(Bytes),
}

/// The content of a part. Of two with the same version, the tombstone is the greater one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Content {
    Bytes(Bytes),
    /// An expiry in milliseconds, or the bits of a score.
    Number(u64),
    /// A tombstone, with the round in which it was made.
    Gone(u64),
}

/// The state of one key. The default is that of a key that was never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    pub(super) parts: BTreeMap<Part, (Timestamp, Content)>,
    pub(super) counter: Counter,
    /// In a keyspace with siblings, all that there is.
    pub(super) siblings: Siblings,
}

impl Cell {
    /// The cell in these bytes without its tombstones before `horizon`; none if they are no cell.
    pub fn decode(bytes: &[u8], horizon: u64) -> Option<Self> {
        let mut cell: Self =
            if bytes.is_empty() { Self::default() } else { codec::decode(bytes).ok()? };
        cell.forget(horizon);
        Some(cell)
    }

    /// The bytes in rows and messages: equal for equal cells, and none for the default.
    #[doc(hidden)]
    pub fn encode(&self) -> Bytes {
        if *self == Self::default() { Bytes::new() } else { codec::encode(self).into() }
    }

    /// Adds all that another state of the key knows. Both must have the same horizon.
    #[doc(hidden)]
    pub fn merge(&mut self, other: Self) {
        keep_greater(&mut self.parts, other.parts);
        self.counter.merge(other.counter);
        self.siblings.merge(other.siblings);
        if let Some((whole, content)) = self.parts.get(&Part::Whole) {
            // A put and its expiry have one version, and so have a value and the tombstone of its expiry.
            let least = whole.0.saturating_add(matches!(content, Content::Gone(_)).into());
            self.parts.retain(|part, (version, _)| version.0 >= least || *part == Part::Whole);
            self.counter.retain(|version| version.0 >= least);
        }
    }

    /// Writes parts at one version.
    pub(super) fn write(
        &mut self,
        version: Timestamp,
        parts: impl IntoIterator<Item = (Part, Content)>,
    ) {
        let mut written = Self::default();
        written.parts.extend(parts.into_iter().map(|(part, content)| (part, (version, content))));
        self.merge(written);
    }

    pub(crate) fn forget(&mut self, horizon: u64) {
        self.parts
            .retain(|_, (_, content)| !matches!(content, Content::Gone(round) if *round < horizon));
        self.counter.fold(horizon);
        self.siblings.forget(horizon);
    }

    /// Turns what has expired into a tombstone of its own version, which no later write loses to.
    pub(crate) fn expire(&mut self, now_ms: u64, round: u64) {
        self.siblings.expire(now_ms, round);
        if self.end().is_some_and(|end| end <= now_ms) {
            self.write(self.newest(), [(Part::Whole, Content::Gone(round))]);
        }
    }

    /// Lowers the versions above `limit` to just above it, in their order.
    pub(crate) fn lower_to(&mut self, limit: Timestamp) {
        let all =
            self.parts.values_mut().map(|(version, _)| version).chain(self.counter.versions_mut());
        let mut ahead: Vec<&mut Timestamp> = all.filter(|version| **version > limit).collect();
        ahead.sort();
        for (rank, equal) in (1..).zip(ahead.chunk_by_mut(|one, next| one == next)) {
            equal.iter_mut().for_each(|version| **version = limit.after(rank));
        }
    }

    /// Gives the whole value another version.
    #[doc(hidden)]
    pub fn renew(&mut self, version: Timestamp) {
        self.parts.values_mut().for_each(|part| part.0 = version);
    }

    pub(super) fn end(&self) -> Option<u64> {
        let Some((_, Content::Number(end))) = self.parts.get(&Part::Expiry) else { return None };
        Some(*end)
    }

    /// The highest version; zero with siblings.
    pub fn newest(&self) -> Timestamp {
        self.parts.values().map(|it| it.0).chain(self.counter.newest()).max().unwrap_or_default()
    }

    /// The version of the last put or delete.
    pub(crate) fn replaced_at(&self) -> Timestamp {
        self.parts.get(&Part::Whole).map(|it| it.0).unwrap_or_default()
    }

    /// The first millisecond in which something expires.
    pub fn due_ms(&self) -> Option<u64> {
        self.end().or_else(|| self.siblings.first_end())
    }

    /// The first round that the horizon must pass for the cell to shrink.
    pub fn due_round(&self) -> Option<u64> {
        let gone = self
            .parts
            .values()
            .filter_map(|it| if let Content::Gone(round) = it.1 { Some(round) } else { None });
        gone.chain(self.counter.due_round()).chain(self.siblings.due_round()).min()
    }
}
