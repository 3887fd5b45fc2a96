//! Levels: the forms that may appear on disks and in logs.
//!
//! A node writes only the forms of the level that its cluster has. So nodes of two releases can
//! form one cluster, and a node can go back to its earlier release, until an operator raises the
//! level. A raise has two steps: first every member *locks* its data
//! directory, so that no release can open it that does not know the level. Then an entry in the log
//! of each shard says from where on the new forms may appear there.
//!
//! | level | first release | adds |
//! |---|---|---|
//! | 0 | 0.1.0 | |
//! | 1 | 0.2.0 | a hash of the state itself; addresses and replica counts in the log; types, expiry, keyspaces |
//! | 2 | 0.3.0 | dropped keyspaces that can be brought back; indexes; feeds; users and roles |
//! | 3 | 0.4.0 | token expiry and revocation; backup role; column types; chunked strings; key counts; zones; etcd |
//! | 4 | 0.5.0 | steps of cluster time; retention that skips gaps; attachment tags; early default TTLs; etcd history |
//!
//! Whatever changes the meaning of a log entry belongs to a level: commands, limits, parsers and
//! random choices. The forms of a level may change until its release is out, and never after.

use core::fmt;

use serde::{Deserialize, Serialize};

pub use FormatLevel as Level;

/// A level of the stored forms.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatLevel(pub u32);

impl FormatLevel {
    /// The level of the first release, which every cluster begins with.
    pub const FIRST: Self = Self(0);
    /// The level with the second rule for the hash of the state.
    pub const STATE_HASH: Self = Self(1);
    /// The level with typed values, expiry and named keyspaces.
    pub const VALUES: Self = Self(1);
    /// The level at which a dropped keyspace is kept for its retention.
    pub const UNDROP: Self = Self(2);
    /// The level with a schema, and the rows of indexes.
    pub const INDEXES: Self = Self(2);
    /// The level with users and roles.
    pub const ACCESS: Self = Self(2);
    /// The level from which leaders stay together: earlier releases would spread them again.
    pub const LEADERS_TOGETHER: Self = Self(2);
    /// The level with token expiry and the backup permission.
    pub const ACCESS_EXTRAS: Self = Self(3);
    /// The level with column types that read booleans and whole numbers such as `7.0`.
    pub const JSON_V2: Self = Self(3);
    /// The level at which a large string that is changed in part is stored in chunks.
    pub const CHUNKS: Self = Self(3);
    /// The level at which each shard counts its keys.
    pub const KEY_COUNTS: Self = Self(3);
    /// The level with zones.
    pub const ZONES: Self = Self(3);
    /// The level with the writes of the etcd API, at which all timestamps fit into its revisions.
    pub const ETCD: Self = Self(3);
    /// The level at which cluster time skips an outage, and retention does not count it.
    pub const TIME_STEPS: Self = Self(4);
    /// The level at which a key records when it was attached to a lease.
    pub const ATTACHMENTS: Self = Self(4);
    /// Keyspaces that only a restore may write.
    pub const SEALS: Self = Self(4);
    /// Change feeds that only continuous backup reads.
    pub const BACKUP_FEEDS: Self = Self(4);
    /// Reads of many keys or small collections in one request, and of the changes of a large value.
    pub const BULK_READS: Self = Self(4);
    /// The level at which a transaction can give a new value its default TTL before the commit.
    pub const EARLY_DEFAULT_TTL: Self = Self(4);
    /// The level from which all nodes know the random login tokens of the etcd API.
    pub const ETCD_TOKENS: Self = Self(4);
    /// The level at which the shard runs the transactions of the etcd API, and keeps its history and leases.
    pub const ETCD_HISTORY: Self = Self(4);
    /// The highest level that this program knows.
    pub const NEWEST: Self = Self(4);
}

// The releases print it under this name, and the kept frames of their tests are compared as text.
impl fmt::Debug for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Level").field(&self.0).finish()
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}
