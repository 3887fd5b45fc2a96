//! The place of a watch, as text that a program can store.

use std::fmt;
use std::str::FromStr;

use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::values::{ErrorKind, ValueError};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A place between two commits of a keyspace. Its text has a checksum, because a wrong digit would be a silent gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The version up to which all changes were seen.
    pub version: Timestamp,
}

impl Cursor {
    fn checksum(self) -> u32 {
        xxh3_64_with_seed(&self.version.0.to_be_bytes(), self.keyspace.0.into()) as u32
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:08x}", self.version, self.keyspace.0, self.checksum())
    }
}

impl FromStr for Cursor {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut parts = text.trim().split('-');
        let mut read = || {
            let version = Timestamp(parts.next()?.parse().ok()?);
            Some(Self { keyspace: KeyspaceId(parts.next()?.parse().ok()?), version })
        };
        let damaged =
            "invalid cursor; use a cursor returned by a watch, or start again from a snapshot";
        read()
            .filter(|it| it.to_string() == text.trim())
            .ok_or_else(|| ErrorKind::Invalid.because(damaged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_read_back_and_no_changed_or_cut_one_is() {
        let cursor =
            Cursor { keyspace: KeyspaceId(7), version: Timestamp(471_298_447_643_246_592) };
        let text: String = cursor.to_string();
        assert_eq!(format!("{text}\r\n").parse(), Ok(cursor));
        for at in 0..text.len() {
            let other: char = if &text[at..=at] == "1" { '2' } else { '1' };
            assert!(
                format!("{}{other}{}", &text[..at], &text[at + 1..]).parse::<Cursor>().is_err(),
                "{at}"
            );
            assert!(text[..at].parse::<Cursor>().is_err(), "{at}");
        }
    }
}
