//! The tree of hashes by which two nodes compare their cells.
//!
//! Each key has a *position* of 64 bits: its shard, then a hash. A node of the tree is a [`Span`] of all
//! positions that begin alike, and its hash is the sum of those of its cells. A sum can follow each
//! write, so stores keep the sums of the upper levels, and read the lower ones from an index.

use core::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::id::{KeyspaceId, ShardId};
use crate::op::Key;
use crate::ring;

/// The bits of a position that name its bucket, for which a store keeps the sum. No shard is smaller.
pub const BUCKET_BITS: u32 = 10;
/// The bits from a span to its children. With four children, a lone difference costs the fewest hashes.
const STEP_BITS: u32 = 2;

/// The position of a key.
pub fn position(key: &Key, shard_count: u32) -> u64 {
    let span = Span::of_shard(key.keyspace, ring::shard_of(key, shard_count), shard_count);
    span.positions().start() | xxh3_64(&key.bytes) >> span.bits
}

/// The positions of a keyspace that begin with the same bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The keyspace.
    #[serde(with = "short_id")]
    pub keyspace: KeyspaceId,
    prefix: u64,
    bits: u32,
}

impl Span {
    /// The span of a shard.
    pub fn of_shard(keyspace: KeyspaceId, shard: ShardId, shard_count: u32) -> Self {
        Self {
            keyspace,
            prefix: shard.0.saturating_sub(1).into(),
            bits: shard_count.max(1).ilog2(),
        }
    }

    pub(crate) fn at(keyspace: KeyspaceId, position: u64) -> Self {
        Self { keyspace, prefix: position, bits: u64::BITS }
    }

    pub(crate) fn positions(self) -> RangeInclusive<u64> {
        let first = self.prefix.unbounded_shl(u64::BITS.saturating_sub(self.bits));
        first..=first | u64::MAX.unbounded_shr(self.bits)
    }

    /// The buckets of the span; none if it is smaller than one.
    pub fn buckets(self) -> Option<RangeInclusive<u16>> {
        let (first, last) = self.positions().into_inner();
        (self.bits <= BUCKET_BITS).then_some(Self::bucket(first)..=Self::bucket(last))
    }

    pub(crate) fn bucket(position: u64) -> u16 {
        (position >> (u64::BITS - BUCKET_BITS)) as u16
    }

    /// The parts of the span; none if it is too small.
    pub(crate) fn children(self) -> Option<[Self; 1 << STEP_BITS]> {
        let bits = Some(self.bits + STEP_BITS).filter(|bits| *bits <= u64::BITS)?;
        Some(core::array::from_fn(|at| Self {
            prefix: self.prefix << STEP_BITS | at as u64,
            bits,
            ..self
        }))
    }
}

/// The sum of some cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sum {
    /// Their number, tombstones included.
    pub count: u64,
    /// The exclusive or of their hashes.
    pub hash: u64,
}

impl core::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let add = |all: Self, it: Self| Self {
            count: all.count.saturating_add(it.count),
            hash: all.hash ^ it.hash,
        };
        parts.fold(Self::default(), add)
    }
}

/// The question whether a node lacks something of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The span.
    pub span: Span,
    /// The asker's hash of it.
    pub hash: u64,
    /// For a single cell: the second of its newest version. A node that has replaced the value in a
    /// later one does not want it.
    pub second: Option<u64>,
}

/// The id of an eventual keyspace in one byte instead of five. Probes are most of what a pass sends.
mod short_id {
    use serde::{Deserialize as _, Deserializer, Serializer};

    use crate::id::KeyspaceId;

    /// The bits that tell the kind of a keyspace, which go to the low end.
    const KIND_BITS: u32 = 3;

    pub(super) fn serialize<S: Serializer>(id: &KeyspaceId, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u32(id.0.rotate_left(KIND_BITS))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<KeyspaceId, D::Error> {
        Ok(KeyspaceId(u32::deserialize(from)?.rotate_right(KIND_BITS)))
    }
}
