//! Format versions, or *levels*: what may appear on disks and in logs.
//!
//! A node writes only what the level of its cluster allows. So nodes of two releases can form one cluster, and a node
//! can be downgraded until an operator finalizes the upgrade, which raises the level. `docs/internals/formats.md` lists
//! what each level adds.
//!
//! Whatever changes the meaning of a log entry belongs to a level: commands, limits, parsers and random choices. A
//! level may change until its release is out, and never after.

use core::fmt;

use serde::{Deserialize, Serialize};

/// A format version. The default is that of a shard before its first entry, and of a directory without a lock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FormatLevel(pub u32);

impl FormatLevel {
    /// The lowest level at which this program runs. A leader raises its group to it with the first entry of its term.
    /// Only the entries before that are of older levels, whose rules are in `machine::old_rules`.
    pub const OLDEST: Self = Self(4);
    /// The highest level that this program knows.
    pub const NEWEST: Self = Self(5);
    /// The level of [`Op::Convert`](crate::etcd::Op::Convert).
    pub const LEASE_CONVERSION: Self = Self(5);
    /// The level from which every new SQL table has the lenient numeric types.
    pub const LENIENT_HASH_TABLES: Self = Self(5);
    /// The level of [`KeyspaceChange::Replace`](crate::keyspace::KeyspaceChange::Replace).
    pub const KEYSPACE_REPLACEMENT: Self = Self(5);
    /// The level from which a string that is replaced counts as freed, like one that is deleted.
    pub const COUNTS_REPLACED_STRINGS: Self = Self(5);
    /// The level from which the default keyspace can have a retention period of its own.
    pub const DEFAULT_RETENTION: Self = Self(5);
    /// The level from which a store can give up corrupt rows, and record their ranges.
    pub const LOST_RANGES: Self = Self(5);
    /// The level from which a cluster can be formed with a replication factor above the number of its members.
    pub const SPARE_REPLICAS: Self = Self(5);
    /// The level from which a full disk can give up the rows of a replica that is behind.
    pub const EVICTION: Self = Self(5);
    /// The level from which each sector of a WAL batch has a stamp.
    pub const STAMPED_BATCHES: Self = Self(5);
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}
