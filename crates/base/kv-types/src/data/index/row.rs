//! The key of an index row: the values of the columns, then the key, so that bytes sort like that tuple.
//!
//! ```text
//! NULL    1
//! number  2, 8 bytes big endian: an integer with its sign flipped, or the bits of a float in their total order
//! text    3, at most 1 KiB with each 0 written as 0 255, then 0 1; or 0 2 and the xxh3-128 of a longer text
//! key     0, the key
//! ```

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::op::{Key, KeyRange};

/// The bytes of a text that an index holds. Of the rest it has a hash, which is enough to tell equal texts.
pub const TEXT_BYTES_MAX: usize = 1024;

const KEY: u8 = 0;
const NULL: u8 = 1;
pub(super) const NUMBER: u8 = 2;
const TEXT: u8 = 3;
/// A byte above all tags.
pub(super) const END: u8 = 255;

/// A column value in an index or SQL row, or a query parameter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Scalar {
    /// The value is missing or does not fit the column's type. NULL sorts first.
    Null,
    /// An integer.
    Integer(i64),
    /// A finite number.
    Float(f64),
    /// A byte string. A lookup on a numeric column parses it as a number.
    Text(Bytes),
}

// Its floats are finite.
impl Eq for Scalar {}

impl Scalar {
    /// Returns whether the value is NULL.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the value as a float, or `None` if it is not a number. Large integers are rounded.
    pub fn as_float(&self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(*number as f64),
            Self::Float(number) => Some(*number),
            Self::Null | Self::Text(_) => None,
        }
    }

    /// Compares in SQL order: NULL first, then numbers by exact value, then text in byte order.
    pub fn order(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => one.cmp(other),
            (Self::Float(one), Self::Float(other)) => (one + 0.0).total_cmp(&(other + 0.0)),
            (Self::Integer(one), Self::Float(float)) => {
                let rounded: Ordering = Self::Float(*one as f64).order(other);
                rounded.then_with(|| i128::from(*one).cmp(&(*float as i128)))
            }
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Null, Self::Null) => Ordering::Equal,
            (Self::Null, _) | (_, Self::Text(_)) => Ordering::Less,
            _ => other.order(self).reverse(),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        const SIGN: u64 = 1 << 63;
        let bits: u64 = match self {
            Self::Null => return out.push(NULL),
            Self::Integer(number) => number.cast_unsigned() ^ SIGN,
            Self::Float(number) if *number < 0.0 => !number.to_bits(),
            // Both zeros get the same bits.
            Self::Float(number) => number.to_bits() | SIGN,
            Self::Text(text) if text.len() <= TEXT_BYTES_MAX => {
                begin_text(text, out);
                return out.extend([0, 1]);
            }
            Self::Text(text) => {
                begin_text(&text[..TEXT_BYTES_MAX], out);
                out.extend([0, 2]);
                return out.extend(xxhash_rust::xxh3::xxh3_128(text).to_be_bytes());
            }
        };
        out.push(NUMBER);
        out.extend(bits.to_be_bytes());
    }
}

/// Adds the bytes with which all texts begin that begin with `text`.
pub(super) fn begin_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(TEXT);
    for byte in text {
        out.push(*byte);
        out.extend((*byte == 0).then_some(255));
    }
}

/// The row of a key with these encoded values.
pub fn row_of(values: &[u8], key: &[u8]) -> Bytes {
    [values, &[KEY], key].concat().into()
}

/// The bytes behind the first value; none at the key, and for bytes that are no row.
fn behind_value(row: &[u8]) -> Option<&[u8]> {
    match row {
        [NULL, rest @ ..] => Some(rest),
        [NUMBER, rest @ ..] => rest.get(8..),
        [TEXT, rest @ ..] => {
            let end: usize = rest.windows(2).position(|pair| matches!(pair, [0, 1 | 2]))?;
            rest.get(end + if rest[end + 1] == 1 { 2 } else { 18 }..)
        }
        _ => None,
    }
}

/// The row from each of its values on, and last from its key on.
fn tails(row: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::successors(Some(row), |rest| behind_value(rest))
}

/// The beginnings of a row that end with one of its values, the shortest first.
pub(crate) fn stems(row: &[u8]) -> impl Iterator<Item = &[u8]> {
    tails(row).skip(1).map(|rest| &row[..row.len() - rest.len()])
}

/// The rows that begin with these encoded values. Both ends begin with them too, so a store can ask its filters.
pub(crate) fn rows_with(values: &Bytes) -> KeyRange {
    KeyRange { start: Key::new(values.clone()), end: Some(Key::new([values, &[END][..]].concat())) }
}

/// The encoded values of a row.
pub fn values_of(row: &Bytes) -> Bytes {
    row.slice(..row.len() - tails(row).last().map_or(0, <[u8]>::len))
}

/// The key of a row.
pub fn key_of(row: &Bytes) -> Bytes {
    row.slice(row.len().min(values_of(row).len() + 1)..)
}

/// Returns whether one of the encoded values is NULL.
pub fn has_null(values: &[u8]) -> bool {
    tails(values).any(|rest| rest.first() == Some(&NULL))
}

macro_rules! scalar_from {
    ($($type:ty: $make:expr;)*) => {$(
        impl From<$type> for Scalar {
            fn from(value: $type) -> Self {
                $make(value)
            }
        }
    )*};
}

scalar_from! {
    i64: Self::Integer;
    i32: |number: i32| Self::Integer(number.into());
    f64: Self::Float;
    Bytes: Self::Text;
    String: |text: String| Self::Text(text.into());
    bool: |truth: bool| Self::Integer(truth.into());
    &str: |text: &str| Self::Text(Bytes::copy_from_slice(text.as_bytes()));
}

impl<T: Into<Self>> From<Option<T>> for Scalar {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, T::into)
    }
}
