//! etcd's keys and key ranges, and how they are stored.

use bytes::Bytes;
use kv_types::id::KeyspaceId;
use kv_types::op::{Found, Key, KeyRange, Value};
use kv_types::revision::{self, Header};

use crate::messages::KeyValue;

/// The prefix of all stored keys, and the first key after them.
pub(crate) const TAG: &[u8] = b"{e}";
const AFTER_TAG: &[u8] = b"{e~";

/// A key or a range, as requests name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) key: Bytes,
    /// Empty for a single key, and a zero byte for all keys from `key` on.
    pub(crate) end: Bytes,
}

impl Span {
    pub(crate) const ALL: Self = Self { key: Bytes::new(), end: Bytes::from_static(&[0]) };

    pub(crate) fn new(key: &Bytes, end: &Bytes) -> Self {
        Self { key: key.clone(), end: end.clone() }
    }

    pub(crate) fn single(key: &Bytes) -> Self {
        Self::new(key, &Bytes::new())
    }

    pub(crate) fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.contains(&self.key)
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        match self.end[..] {
            [] => self.key == key,
            [0] => self.key <= key,
            _ => (&self.key..&self.end).contains(&key),
        }
    }

    pub(crate) fn stored(&self, keyspace: KeyspaceId) -> KeyRange {
        let end: Vec<u8> = match self.end[..] {
            [] => [TAG, &self.key, &[0]].concat(),
            [0] => AFTER_TAG.into(),
            _ => [TAG, &self.end].concat(),
        };
        KeyRange {
            start: stored(keyspace, &self.key),
            end: Some(Key { keyspace, bytes: end.into() }),
        }
    }
}

pub(crate) fn stored(keyspace: KeyspaceId, key: &[u8]) -> Key {
    Key { keyspace, bytes: [TAG, key].concat().into() }
}

impl KeyValue {
    /// Decodes a stored key.
    pub(crate) fn of(key: &Bytes, Found { version, value: Value::String(bytes) }: Found) -> Self {
        let (Header { create_revision, write_count, lease }, value) =
            Header::decode(version, bytes);
        let (key, mod_revision): (Bytes, i64) = (key.slice(TAG.len()..), revision::of(version));
        Self { key, create_revision, mod_revision, version: write_count, value, lease }
    }

    pub(crate) fn header(&self) -> Header {
        Header {
            create_revision: self.create_revision,
            write_count: self.version,
            lease: self.lease,
        }
    }

    /// The memory that it takes.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.value.len()
    }
}
