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
    /// Creates a key in the default keyspace.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self { keyspace: KeyspaceId(0), bytes: bytes.into() }
    }
}

/// The value of a key, as `get` returns it: any bytes.
///
/// Read it with [`as_bytes`](Self::as_bytes), [`as_str`](Self::as_str) or [`into_bytes`](Self::into_bytes), or pass
/// it straight to `put`. Lists, sets and hashes are not `Value`s; they have operations of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// A byte string, at most [`VALUE_BYTES_MAX`].
    String(Bytes),
}

impl Value {
    /// Creates a value from bytes or text.
    pub fn string(bytes: impl Into<Bytes>) -> Self {
        Self::String(bytes.into())
    }

    /// Returns the bytes of the value.
    pub fn as_bytes(&self) -> &[u8] {
        let Self::String(bytes) = self;
        bytes
    }

    /// Converts the value into its bytes, without copying them.
    pub fn into_bytes(self) -> Bytes {
        let Self::String(bytes) = self;
        bytes
    }

    /// Returns the value as text, or `None` if it is not valid UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()).ok()
    }

    /// Returns the length of the value in bytes.
    pub fn size(&self) -> usize {
        self.as_bytes().len()
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl From<Value> for Bytes {
    fn from(value: Value) -> Self {
        value.into_bytes()
    }
}
