//! etcd's keys and key ranges, and how they are stored.

use bytes::Bytes;
use kv_types::etcd::{self, Entry, Keys, Metadata, TAG};
use kv_types::revision::Header;

use crate::messages::KeyValue;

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

    pub(crate) fn stored(&self) -> Keys {
        match self.end[..] {
            [] => etcd::only(stored(&self.key)),
            [0] => stored(&self.key)..etcd::ALL.end,
            _ => stored(&self.key)..stored(&self.end),
        }
    }

    /// A prefix of all its keys, and usually the longest one.
    pub(crate) fn prefix(&self) -> Bytes {
        match self.end[..] {
            [] => self.key.clone(),
            [0] => Bytes::new(),
            _ => self.key.slice(..common_length(&self.key, &self.end)),
        }
    }
}

/// The length of the longest prefix of both.
pub(crate) fn common_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

pub(crate) fn stored(key: &[u8]) -> Bytes {
    [TAG, key].concat().into()
}

/// The key that clients see of a stored one.
pub(crate) fn visible(stored: &Bytes) -> Bytes {
    stored.slice(TAG.len()..)
}

impl From<Entry> for KeyValue {
    fn from(Entry { key, metadata, value }: Entry) -> Self {
        let Metadata { create_revision, mod_revision, version, lease, .. } = metadata;
        Self { key: visible(&key), create_revision, mod_revision, version, value, lease }
    }
}

impl KeyValue {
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
