//! The description of a key in a listing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::output::{Kind, ValueError};
use super::record::Datum;
use super::tree::Tree;
use crate::codec;
use crate::op::Value;

/// The facts that the row of a key tells without any other row.
///
/// A head travels as the value of a row, so that listings are paged and merged like scans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The type.
    pub kind: Kind,
    /// The expiry of the key, in milliseconds since 1970.
    pub expires: Option<u64>,
    /// False if no field has an expiry.
    pub has_expiring_fields: bool,
    /// The size of the value as keyspaces count it: with expired fields until they are swept.
    pub bytes: u64,
    /// The value, if it is a string within the size that was asked for.
    pub string: Option<Bytes>,
}

impl Head {
    pub(crate) fn of(datum: Datum, string_bytes_max: u32) -> Result<Self, ValueError> {
        let (kind, is_chunked, size) = (datum.kind(), datum.is_chunked(), datum.joined_size());
        let (expires, has_expiring_fields, mut body) = match datum {
            Datum::String(string) => (None, false, string),
            Datum::Record(record) => (record.expires, record.first_field.is_some(), record.body),
        };
        let mut bytes: u64 = 0;
        while kind != Kind::String && !body.is_empty() {
            bytes += Tree::decode(&mut body).ok_or_else(ValueError::broken)?.bytes();
        }
        bytes += if kind == Kind::String { size as u64 } else { 0 };
        let string = (kind == Kind::String && bytes <= string_bytes_max.into()).then_some(body);
        // The caller has joined the chunks of all strings that it wants.
        if is_chunked && string.is_some() {
            return Err(ValueError::broken());
        }
        Ok(Self { kind, expires, has_expiring_fields, bytes, string })
    }

    pub(crate) fn to_value(&self) -> Value {
        Value::string(codec::encode(self))
    }

    /// The head in a row of a listing.
    ///
    /// # Errors
    /// If the value is anything else.
    pub fn from_value(Value::String(bytes): &Value) -> Result<Self, ValueError> {
        codec::decode(bytes).map_err(|_| ValueError::broken())
    }
}
