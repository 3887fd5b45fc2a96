//! The position of a watch, as text that an application can store.
//!
//! The text is `VERSION-KEYSPACE-CHECKSUM`. A [scoped](crate::Watch::scoped) cursor also has hashes of the cluster id
//! and the subject before the checksum, which matters because a wrong digit would silently skip changes.

use std::fmt;
use std::str::FromStr;

use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::values::{ErrorKind, ValueError};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::watch::Subject;

/// A position in a keyspace's change feed, from which a watch can resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The version up to which all changes have been delivered.
    pub version: Timestamp,
    /// None if any watch of the keyspace accepts it.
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

impl Cursor {
    /// A cursor that any watch of the keyspace accepts.
    pub fn new(keyspace: KeyspaceId, version: Timestamp) -> Self {
        Self { keyspace, version, scope: None }
    }

    /// The version after which a watch of this keyspace and scope resumes.
    pub(crate) fn version_for(
        self,
        keyspace: KeyspaceId,
        scope: Scope,
    ) -> Result<Timestamp, ValueError> {
        let own: Scope = self.scope.unwrap_or(scope);
        let other: &str = if own.cluster != scope.cluster {
            "cluster"
        } else if self.keyspace != keyspace {
            "keyspace"
        } else if own.subject != scope.subject {
            "key or prefix"
        } else {
            return Ok(self.version);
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
        Some(Self { keyspace, version, scope })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keyspace, version, .. } = *self;
        let mut checksum: u64 = xxh3_64_with_seed(&version.0.to_be_bytes(), keyspace.0.into());
        write!(f, "{version}-{}", keyspace.0)?;
        for hash in self.scope.iter().flat_map(|scope| [scope.cluster, scope.subject]) {
            checksum = xxh3_64_with_seed(&hash.to_be_bytes(), checksum);
            write!(f, "-{hash:08x}")?;
        }
        write!(f, "-{:08x}", checksum as u32)
    }
}

impl FromStr for Cursor {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_round_trip_and_reject_changed_or_truncated_text() {
        let cursor = Cursor::new(KeyspaceId(7), Timestamp(471_298_447_643_246_592));
        for scope in [None, Some(Scope::new(ClusterId(9), &Subject::prefix("a/")))] {
            let scoped = Cursor { scope, ..cursor };
            let text: String = scoped.to_string();
            assert_eq!(format!("{text}\r\n").parse(), Ok(scoped));
            for at in 0..text.len() {
                let other: char = if &text[at..=at] == "1" { '2' } else { '1' };
                let changed: String = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                assert!(changed.parse::<Cursor>().is_err(), "{at}");
                assert!(text[..at].parse::<Cursor>().is_err(), "{at}");
            }
        }
    }
}
