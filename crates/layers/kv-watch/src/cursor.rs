//! The position of a watch, as text that an application can store.
//!
//! | type | text |
//! |---|---|
//! | [`Cursor`], as in release 0.3.0 | `VERSION-KEYSPACE-CHECKSUM` |
//! | [`ScopedCursor`] | `VERSION-KEYSPACE-CLUSTER-SUBJECT-CHECKSUM`, with hashes of the cluster id and the subject |
//!
//! Both types parse both forms. The checksum matters because a wrong digit would silently skip changes.

use std::fmt;
use std::str::FromStr;

use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::values::{ErrorKind, ValueError};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::watch::Subject;

/// A position in a keyspace's change feed, from which a watch can resume. To store one, prefer a [`ScopedCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The version up to which all changes have been delivered.
    pub version: Timestamp,
}

/// A cursor that also identifies its cluster and its key or prefix, so that no other watch accepts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopedCursor {
    /// The position.
    pub cursor: Cursor,
    /// None if it was made from a plain cursor.
    pub(crate) scope: Option<Scope>,
}

/// Hashes of what a watch reads. They detect mistakes, and are no access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    cluster: u32,
    subject: u32,
}

impl Scope {
    pub(crate) fn new(cluster: ClusterId, subject: &Subject) -> Self {
        let subject: u64 = match subject {
            Subject::Key(key) => xxh3_64_with_seed(key, 0),
            Subject::Prefix(prefix) => xxh3_64_with_seed(prefix, 1),
        };
        Self { cluster: xxh3_64(&cluster.0.to_be_bytes()) as u32, subject: subject as u32 }
    }
}

impl ScopedCursor {
    /// The version after which a watch of this keyspace and scope resumes.
    pub(crate) fn version_for(
        self,
        keyspace: KeyspaceId,
        scope: Scope,
    ) -> Result<Timestamp, ValueError> {
        let own: Scope = self.scope.unwrap_or(scope);
        let other: &str = if own.cluster != scope.cluster {
            "cluster"
        } else if self.cursor.keyspace != keyspace {
            "keyspace"
        } else if own.subject != scope.subject {
            "key or prefix"
        } else {
            return Ok(self.cursor.version);
        };
        Err(ErrorKind::Invalid.because(format!(
            "the cursor belongs to another {other}; watch that {other}, or discard the cursor and \
             start again from a snapshot"
        )))
    }

    /// Reads the fields without verifying the checksum.
    fn parse_fields(text: &str) -> Option<Self> {
        let hash = |field: &str| u32::from_str_radix(field, 16).ok();
        let fields: Vec<&str> = text.splitn(6, '-').collect();
        let scope: Option<Scope> = match fields[..] {
            [_, _, _] => None,
            [_, _, cluster, subject, _] => {
                Some(Scope { cluster: hash(cluster)?, subject: hash(subject)? })
            }
            _ => return None,
        };
        let (version, keyspace) =
            (Timestamp(fields[0].parse().ok()?), KeyspaceId(fields[1].parse().ok()?));
        Some(Self { cursor: Cursor { keyspace, version }, scope })
    }
}

impl From<Cursor> for ScopedCursor {
    fn from(cursor: Cursor) -> Self {
        Self { cursor, scope: None }
    }
}

impl fmt::Display for ScopedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cursor { keyspace, version } = self.cursor;
        let mut checksum: u64 = xxh3_64_with_seed(&version.0.to_be_bytes(), keyspace.0.into());
        write!(f, "{version}-{}", keyspace.0)?;
        for hash in self.scope.iter().flat_map(|scope| [scope.cluster, scope.subject]) {
            checksum = xxh3_64_with_seed(&hash.to_be_bytes(), checksum);
            write!(f, "-{hash:08x}")?;
        }
        write!(f, "-{:08x}", checksum as u32)
    }
}

impl FromStr for ScopedCursor {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let text: &str = text.trim();
        Self::parse_fields(text).filter(|cursor| cursor.to_string() == text).ok_or_else(|| {
            ErrorKind::Invalid.because(
                "invalid cursor; use a cursor returned by a watch, or start again from a snapshot",
            )
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ScopedCursor::from(*self).fmt(f)
    }
}

impl FromStr for Cursor {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        text.parse().map(|scoped: ScopedCursor| scoped.cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_round_trip_and_reject_changed_or_truncated_text() {
        let cursor =
            Cursor { keyspace: KeyspaceId(7), version: Timestamp(471_298_447_643_246_592) };
        for scope in [None, Some(Scope::new(ClusterId(9), &Subject::prefix("a/")))] {
            let scoped = ScopedCursor { cursor, scope };
            let text: String = scoped.to_string();
            assert_eq!(format!("{text}\r\n").parse(), Ok(scoped));
            assert_eq!(text.parse(), Ok(cursor));
            for at in 0..text.len() {
                let other: char = if &text[at..=at] == "1" { '2' } else { '1' };
                let changed: String = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                assert!(changed.parse::<Cursor>().is_err(), "{at}");
                assert!(text[..at].parse::<Cursor>().is_err(), "{at}");
            }
        }
    }
}
