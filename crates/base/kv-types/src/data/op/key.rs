//! Keys and plain values.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::KeyspaceId;

/// The largest key, in bytes.
pub const KEY_BYTES_MAX: usize = 8 * 1024;

/// The largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A key: a byte string within a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// The keyspace; 0 is the default one.
    pub keyspace: KeyspaceId,
    /// Any bytes, at most [`KEY_BYTES_MAX`].
    pub bytes: Bytes,
}

impl Key {
    /// A key of the default keyspace.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self { keyspace: KeyspaceId(0), bytes: bytes.into() }
    }
}

/// A value with its type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// A byte string, at most [`VALUE_BYTES_MAX`].
    String(Bytes),
}

impl Value {
    /// A string value.
    pub fn string(bytes: impl Into<Bytes>) -> Self {
        Self::String(bytes.into())
    }

    /// Size of the content in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
        }
    }
}
