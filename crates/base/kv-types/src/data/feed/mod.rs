//! Feeds: the changes of a keyspace, in the order of their commits.
//!
//! A feed is an item of the [schema](crate::index::Schema). Each write of its keyspace then adds a row
//! `(commit timestamp, key)` in the same entry, so a change and its row exist together or not at all. The row has a
//! copy of a new string: a snapshot carries only some versions of a busy key, so a reference could lead nowhere.
//!
//! # Marks
//!
//! A shard's *mark* is a timestamp up to which it has all rows that it will ever have. Later writes lie above its
//! newest one, except those of transactions that have prepared, so the applied state alone gives a mark. An idle shard
//! has no newer one until it is [asked](Question::until), which costs what a read of a snapshot does. A reader merges
//! the shards, and gives out what lies at or below the least mark. Nodes keep nothing for a reader.
//!
//! # Floors
//!
//! A shard has all rows above its *floor*, and refuses to read from below it. The floor begins at the shard's newest
//! write before the feed, and follows the retention. The store drops the rows below it without tombstones, each replica
//! at a time of its own; apply never reads them.
//!
//! # Backup feeds
//!
//! Continuous backup needs only the names of changed keys. In a keyspace without a feed it turns on a *backup feed*,
//! which writes the same rows but cannot be watched, so frontends may still merge commands into one commit. A feed that
//! users turn on later shares those rows, and has a floor of its own.
//!
//! **What this leaves out:** old values, and the elements of collections. Both can be read at a change's versions.

mod change;

use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

pub use change::{Change, Operation};

use crate::id::{KeyspaceId, Timestamp};
use crate::op::KeyRange;
use crate::values::{ErrorKind, ValueError};

/// The retentions that a feed may have. The cursor of an idle reader moves once a second, and must stay within it.
const RETENTIONS_MS: core::ops::RangeInclusive<u64> = 5_000..=365 * 86_400_000;

/// The settings of a change feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Feed {
    /// How long a change stays readable, in milliseconds.
    pub retention_ms: u64,
    /// Whether changes include the new string value, which doubles the bytes written.
    pub has_values: bool,
}

impl Default for Feed {
    /// Values, for an hour.
    fn default() -> Self {
        Self { retention_ms: 3_600_000, has_values: true }
    }
}

impl Feed {
    /// The settings of the `kv.system` feed, which drives lease expiry and notifies lock waiters.
    pub const OF_LEASES: Self = Self { retention_ms: 60_000, has_values: true };

    /// The settings of the feed that continuous backup uses to find changed keys.
    pub const OF_BACKUPS: Self = Self { retention_ms: 3_600_000, has_values: false };

    #[doc(hidden)]
    pub fn check(self, keyspace: KeyspaceId) -> Result<(), ValueError> {
        if keyspace.is_eventual() || !keyspace.is_of_clients() {
            Err(ErrorKind::Invalid
                .because("an eventual keyspace has no commit order, so it cannot have a feed"))
        } else if !RETENTIONS_MS.contains(&self.retention_ms) {
            Err(ErrorKind::OutOfRange.because("feed retention must be from 5 s to 365 days"))
        } else {
            Ok(())
        }
    }

    /// Returns the error for a watch on a keyspace that has no change feed.
    pub fn missing() -> ValueError {
        ErrorKind::NoFeed.because("the keyspace has no feed; turn it on with 'kv feed on'")
    }
}

/// A place between two changes: before that of `key` at `at`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The commit timestamp.
    pub at: Timestamp,
    /// The key.
    pub key: Bytes,
}

impl Position {
    /// The place behind all changes up to a timestamp.
    pub fn behind(mark: Timestamp) -> Self {
        Self { at: mark.after(1), key: Bytes::new() }
    }

    /// The highest timestamp whose changes all lie before this place.
    pub fn mark(&self) -> Timestamp {
        Timestamp(self.at.0.saturating_sub(1))
    }

    /// The key of the row at this place.
    pub(crate) fn row(&self) -> Bytes {
        [&self.at.0.to_be_bytes()[..], &self.key].concat().into()
    }

    pub(crate) fn of_row(mut key: Bytes) -> Self {
        Self { at: Timestamp(key.try_get_u64().unwrap_or_default()), key }
    }
}

/// A question for the next changes of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The keys.
    pub range: KeyRange,
    /// The place at which the reader stands.
    pub from: Position,
    /// An issued timestamp that the shard's mark is to reach. Without one the leader holds the question for a moment if
    /// it has no news.
    pub until: Option<Timestamp>,
    /// False leaves the strings out.
    pub wants_values: bool,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// All changes of the range from the place of the question up to `next`, in order.
    pub changes: Vec<(Timestamp, Change)>,
    /// The place of the next question.
    pub next: Position,
    /// The reason for which the answer ends there.
    pub end: End,
}

/// The reason for which [`Changes`] end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The page has passed enough rows.
    Page,
    /// A prepared transaction may commit there.
    Prepared,
    /// The shard has nothing newer.
    Newest,
}
