//! The keys that an index covers, and the way from their values to its columns.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::column::Column;
use super::json;
use super::row::Scalar;
use crate::codec;
use crate::op::{Key, KeyRange};
use crate::values::{ErrorKind, ValueError};

/// The beginning of the keys by which transactions lock unique values.
const CLAIMS: &[u8] = b"\xff\xffunique/";
/// The most columns of an index.
pub const COLUMNS_MAX: usize = 4;
/// The longest prefix, field name and path.
pub const WORD_BYTES_MAX: usize = 256;

/// The type of value that an index covers. Keys of other types are not indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Source {
    /// Hashes. Each column is a field.
    Fields,
    /// JSON strings. Each column is a JSON path.
    Paths,
}

/// All that decides about the rows of an index. Lookups name a shape and no id, so a rebuild does not disturb them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The keyspace, and the bytes with which the keys begin.
    pub prefix: Key,
    /// The type of the keys.
    pub source: Source,
    /// The columns, in the order by which rows sort.
    pub columns: Vec<Column>,
}

pub(super) fn invalid(text: impl Into<String>) -> ValueError {
    ErrorKind::Invalid.because(text)
}

impl Shape {
    /// Checks all that depends on no state.
    ///
    /// # Errors
    /// If no index can have this shape.
    pub fn check(&self) -> Result<(), ValueError> {
        let mut places = self.columns.iter().map(|column| &column.place);
        let longest: Option<usize> = places.clone().map(String::len).max();
        self.check_keyspace()?;
        if !(1..=COLUMNS_MAX).contains(&self.columns.len()) {
            Err(invalid(format!("an index has 1 to {COLUMNS_MAX} columns")))
        } else if longest.unwrap_or(0).max(self.prefix.bytes.len()) > WORD_BYTES_MAX {
            Err(invalid(format!("a prefix, field or path has at most {WORD_BYTES_MAX} bytes")))
        } else if self.source == Source::Paths
            && let Some(path) = places.find(|path| json::steps(path).is_none())
        {
            let path = path.escape_debug();
            Err(invalid(format!(
                "'{path}' is not a JSON path; write it like $.a, $.a[0].b or $.\"a b\""
            )))
        } else {
            Ok(())
        }
    }

    pub(super) fn check_keyspace(&self) -> Result<(), ValueError> {
        let text = "an eventual keyspace cannot have indexes; keep these keys in a strict one";
        let is_strict = self.prefix.keyspace.is_of_clients() && !self.prefix.keyspace.is_eventual();
        if is_strict { Ok(()) } else { Err(invalid(text)) }
    }

    /// Returns whether a key lies below the prefix.
    pub fn covers(&self, key: &Key) -> bool {
        key.keyspace == self.prefix.keyspace && key.bytes.starts_with(&self.prefix.bytes)
    }

    /// The keys below the prefix.
    pub fn keys(&self) -> KeyRange {
        KeyRange::prefix(self.prefix.bytes.clone()).within(self.prefix.keyspace)
    }

    /// The encoded values of a string.
    pub fn values_of_string(&self, document: &[u8]) -> Bytes {
        let mut values: Vec<u8> = Vec::with_capacity(32);
        self.columns.iter().for_each(|column| column.of_document(document).encode(&mut values));
        values.into()
    }

    /// The encoded values of a hash that has these fields, one for each column.
    pub fn values_of_fields(&self, fields: impl IntoIterator<Item = Option<Bytes>>) -> Bytes {
        let mut values: Vec<u8> = Vec::with_capacity(32);
        for (column, field) in self.columns.iter().zip(fields) {
            field.map_or(Scalar::Null, |field| column.kind.read(field)).encode(&mut values);
        }
        values.into()
    }

    /// The key that a transaction locks before it writes these values into a unique index. It is never stored.
    pub fn claim(&self, values: &[u8]) -> Key {
        let hash: u128 = xxhash_rust::xxh3::xxh3_128(&codec::encode(&(self, values)));
        // Few ranges reach so far, so few scans stand in its way.
        let bytes = [CLAIMS, format!("{hash:032x}").as_bytes()].concat();
        Key { keyspace: self.prefix.keyspace, bytes: bytes.into() }
    }

    /// Returns whether a key has the form of a [claim](Shape::claim).
    pub(crate) fn is_claim(key: &Key) -> bool {
        key.bytes.strip_prefix(CLAIMS).is_some_and(|hash| hash.len() == 32)
    }
}
