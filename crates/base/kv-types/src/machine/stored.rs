//! The stored form of keys and values.
//!
//! A stored key is `(local shard id, keyspace, key, !version)`, encoded so that bytes sort like the
//! tuple: all of a shard lies together, then all of a keyspace, then a key's versions, newest
//! first.
//!
//! ```text
//! size  field
//!    4  local shard id, big endian
//!    4  keyspace, big endian
//!    *  key, each 0x00 written as 0x00 0xff, ended by 0x00 0x00 (so no key is a prefix of another)
//!    8  !version, big endian
//! ```
//!
//! A stored value is a type byte (0 tombstone, 1 string, 2 [`Record`]) and the content.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::id::{KeyspaceId, Timestamp};
use crate::index;
use crate::op::Key;
use crate::values::{Datum, Flaw, Record};

/// The number under which a store keeps a shard. Replacing a shard's content gives it a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalShardId(pub u32);

/// A key as it is stored. Its byte order is the order of the tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredKey(pub Vec<u8>);

/// Bytes that are not a stored key or value. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a stored {0}")]
pub struct StoredKeyError(&'static str);

/// A form of stored bytes that this program does not know, because a later version wrote them. The
/// bytes are not damaged, and must stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{found}; this binary supports {known}")]
pub struct UnknownFormat {
    /// The form that was found, with its version.
    pub found: String,
    /// The versions of it that this program knows.
    pub known: String,
}

impl UnknownFormat {
    /// A form that has a version of its own.
    pub fn version(of: &str, found: u32, known: u32) -> Self {
        Self { found: format!("{of} of version {found}"), known: format!("version {known}") }
    }

    /// A kind beyond the last one that this program knows.
    pub fn kind(of: &str, found: u32, last_known: u32) -> Self {
        Self {
            found: format!("{of} of kind {found}"),
            known: format!("the kinds up to {last_known}"),
        }
    }
}

impl StoredKey {
    /// The stored form of one version of `key`.
    pub fn encode(shard: LocalShardId, key: &Key, version: Timestamp) -> Self {
        let mut out = Self::prefix(shard, key);
        out.extend_from_slice(&(!version.0).to_be_bytes());
        Self(out)
    }

    /// The prefix of all versions of `key`, and of no other stored key.
    pub fn prefix(shard: LocalShardId, key: &Key) -> Vec<u8> {
        let mut out = Vec::with_capacity(key.bytes.len() + 18);
        out.extend_from_slice(&shard.0.to_be_bytes());
        out.extend_from_slice(&key.keyspace.0.to_be_bytes());
        for byte in &key.bytes {
            out.push(*byte);
            if *byte == 0 {
                out.push(0xff);
            }
        }
        out.extend_from_slice(&[0, 0]);
        out
    }

    /// The *stems* of an index row, whose [prefix](Self::prefix) is given: the beginnings that end with one of its
    /// values, the shortest first. Other keys have none. A stem is one of every stored key that begins with it.
    pub fn stems(prefix: &[u8]) -> Vec<&[u8]> {
        let Some((place, escaped)) = prefix.split_first_chunk::<8>() else { return Vec::new() };
        let keyspace = KeyspaceId(u64::from_be_bytes(*place) as u32);
        let Some(row) = keyspace.is_of_index().then(|| unescape(escaped)).flatten() else {
            return Vec::new();
        };
        let zero_count = |stem: &[u8]| stem.iter().filter(|byte| **byte == 0).count();
        index::stems(&row)
            .map(|stem| &prefix[..place.len() + stem.len() + zero_count(stem)])
            .collect()
    }

    /// The longest [stem](Self::stems) that all stored keys between two prefixes have.
    pub fn shared_stem<'a>(from: &'a [u8], to: &[u8]) -> Option<&'a [u8]> {
        Self::stems(from)
            .into_iter()
            .rfind(|stem| to.starts_with(stem) || planted!(RangeFilteredByStart))
    }

    /// The version in the stored key.
    ///
    /// # Errors
    /// [`StoredKeyError`] if the bytes are too short for a stored key.
    pub fn version(&self) -> Result<Timestamp, StoredKeyError> {
        let (_, version) = self.0.split_last_chunk::<8>().ok_or(StoredKeyError("key"))?;
        Ok(Timestamp(!u64::from_be_bytes(*version)))
    }

    /// Decodes the stored key.
    ///
    /// # Errors
    /// [`StoredKeyError`] if the bytes are not a stored key.
    pub fn decode(&self) -> Result<(LocalShardId, Key, Timestamp), StoredKeyError> {
        let error = StoredKeyError("key");
        let (shard, rest) = self.0.split_first_chunk::<4>().ok_or(error)?;
        let (keyspace, rest) = rest.split_first_chunk::<4>().ok_or(error)?;
        let (escaped, version) = rest.split_last_chunk::<8>().ok_or(error)?;
        let key = Key {
            keyspace: KeyspaceId(u32::from_be_bytes(*keyspace)),
            bytes: unescape(escaped).ok_or(error)?,
        };
        let version = Timestamp(!u64::from_be_bytes(*version));
        Ok((LocalShardId(u32::from_be_bytes(*shard)), key, version))
    }
}

fn unescape(escaped: &[u8]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(escaped.len());
    let mut rest = escaped.iter();
    while let Some(byte) = rest.next() {
        match (*byte, if *byte == 0 { rest.next() } else { None }) {
            (0, Some(0xff)) => out.push(0),
            (0, Some(0)) => return rest.next().is_none().then(|| out.into()),
            (0, _) => return None,
            (byte, _) => out.push(byte),
        }
    }
    None
}

/// The type byte of a deleted value.
const TOMBSTONE: u8 = 0;
/// The type byte of a string.
const STRING: u8 = 1;
/// The type byte of a record, the last one that there is.
const RECORD: u8 = 2;

/// The stored form of a value; none is a tombstone.
pub fn encode_value(value: Option<&Datum>) -> Bytes {
    match value {
        None => Bytes::from_static(&[TOMBSTONE]),
        Some(datum @ Datum::Record(record)) => {
            let mut out = Vec::with_capacity(datum.size() + 32);
            out.push(RECORD);
            record.encode_into(&mut out);
            out.into()
        }
        Some(Datum::String(content)) => {
            let mut out = Vec::with_capacity(content.len() + 1);
            out.push(STRING);
            out.extend_from_slice(content);
            out.into()
        }
    }
}

/// Decodes a stored value.
///
/// # Errors
/// [`StoredKeyError`] if the bytes are not a stored value.
pub fn decode_value(stored: &Bytes) -> Result<Option<Datum>, StoredKeyError> {
    match stored.first() {
        Some(&TOMBSTONE) if stored.len() == 1 => Ok(None),
        Some(&STRING) => Ok(Some(Datum::String(stored.slice(1..)))),
        Some(&RECORD) => Record::decode(stored.slice(1..))
            .map(|record| Some(Datum::Record(record)))
            .map_err(|_| StoredKeyError("value")),
        _ => Err(StoredKeyError("value")),
    }
}

/// The reason for which a stored value cannot be decoded, if its type is of a later version of the
/// program.
pub fn unknown_value(stored: &[u8]) -> Option<UnknownFormat> {
    if let [RECORD, record @ ..] = stored {
        // The tags come first, and are short.
        let tags = Bytes::copy_from_slice(&record[..record.len().min(128)]);
        return (Record::decode(tags) == Err(Flaw::Unknown)).then(|| UnknownFormat {
            found: "a value with an unknown tag or type".into(),
            known: "those of level 4".into(),
        });
    }
    let kind = stored.first().filter(|kind| **kind > RECORD)?;
    Some(UnknownFormat::kind("a value", (*kind).into(), RECORD.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn stored_keys_sort_by_shard_keyspace_key_and_newest_version_first() {
        let keys: [&[u8]; 6] = [b"", b"\0", b"\0\xff", b"a", b"a\0", b"b"];
        let mut expected = vec![];
        for shard in [1, 2] {
            for keyspace in [0, 9] {
                for key in keys {
                    for version in [7, 3] {
                        let key = Key {
                            keyspace: KeyspaceId(keyspace),
                            bytes: Bytes::copy_from_slice(key),
                        };
                        expected.push((LocalShardId(shard), key, Timestamp(version)));
                    }
                }
            }
        }
        let encoded: Vec<_> =
            expected.iter().map(|(shard, key, ts)| StoredKey::encode(*shard, key, *ts)).collect();
        assert!(encoded.is_sorted());
        let decoded: Vec<_> = encoded.iter().map(|key| key.decode().unwrap()).collect();
        assert_eq!(decoded, expected);
        assert_eq!(encoded[0].version(), Ok(Timestamp(7)));
    }

    #[test]
    fn foreign_bytes_are_refused() {
        for bytes in [&b""[..], b"12345678", b"12345678a00000000", b"12345678a\0x12345678"] {
            assert!(StoredKey(bytes.to_vec()).decode().is_err(), "{bytes:?}");
        }
        assert!(decode_value(&Bytes::from_static(b"")).is_err());
        assert!(decode_value(&Bytes::from_static(b"\x02x")).is_err());
        assert!(decode_value(&Bytes::from_static(b"\x00x")).is_err());
        // A later type differs from bytes that are no value.
        assert!(unknown_value(b"\x03x").is_some_and(|it| it.found == "a value of kind 3"));
        for known in [&b""[..], b"\x00", b"\x00x", b"\x01x"] {
            assert_eq!(unknown_value(known), None);
        }
    }
}
