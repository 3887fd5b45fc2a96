//! Column types, and the rules by which they read hash fields and JSON values.
//!
//! A write finds the index rows to remove by reading the old value again, so the rules of a released type can never
//! change. New rules are new types. Since a lookup names its columns with their types, it is only ever served by an
//! index with the same rules.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::json::{self, Json};
use super::row::Scalar;
use super::shape::invalid;
use crate::values::ValueError;

/// The type of an index or table column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ColumnType {
    /// Any hash field, or a JSON string. Sorted in byte order.
    Text,
    /// A 64-bit decimal integer without a fraction or exponent. Columns from before 0.6.0 can have this type.
    StrictInteger,
    /// A finite number, rounded to a 64-bit float. Columns from before 0.6.0 can have this type.
    StrictFloat,
    /// A whole 64-bit number in any notation, such as `7.0`. `true` and `false` are 1 and 0.
    Integer,
    /// A finite number, rounded to a 64-bit float. `true` and `false` are 1 and 0.
    Float,
    /// `true` or 1, and `false` or 0, read as integers.
    Boolean,
}

#[expect(non_upper_case_globals, reason = "applications use these names like variants")]
impl ColumnType {
    /// The same as [`Self::Integer`].
    pub const IntegerV2: Self = Self::Integer;
    /// The same as [`Self::Float`].
    pub const FloatV2: Self = Self::Float;
}

impl ColumnType {
    const ALL: [Self; 6] = [
        Self::Text,
        Self::StrictInteger,
        Self::StrictFloat,
        Self::Integer,
        Self::Float,
        Self::Boolean,
    ];

    /// Returns whether the type reads `true` and `false` as 1 and 0.
    pub fn reads_booleans(self) -> bool {
        matches!(self, Self::Integer | Self::Float | Self::Boolean)
    }

    /// Parses the contents of a hash field. Returns NULL if they do not fit this type.
    pub fn read(self, text: Bytes) -> Scalar {
        let word: Option<&str> = match str::from_utf8(&text) {
            Ok("true") if self.reads_booleans() => Some("1"),
            Ok("false") if self.reads_booleans() => Some("0"),
            word => word.ok(),
        };
        match self {
            Self::Text => Some(Scalar::Text(text)),
            Self::StrictInteger => word.and_then(|word| word.parse().ok()).map(Scalar::Integer),
            Self::Integer => word.and_then(whole_number).map(Scalar::Integer),
            Self::Boolean => word
                .and_then(whole_number)
                .filter(|number| matches!(number, 0 | 1))
                .map(Scalar::Integer),
            Self::StrictFloat | Self::Float => {
                let number: Option<f64> = word.and_then(|word| word.parse().ok());
                number.filter(|number| number.is_finite()).map(Scalar::Float)
            }
        }
        .unwrap_or(Scalar::Null)
    }

    /// Returns the type's name as written in definitions, such as `integer`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Integer => "integer",
            Self::Float => "float",
            Self::StrictInteger => "integer-strict",
            Self::StrictFloat => "float-strict",
            Self::Boolean => "boolean",
        }
    }

    /// The type of the values that the column yields: [`Self::Text`], [`Self::Integer`] or [`Self::Float`].
    #[must_use]
    pub fn base(self) -> Self {
        match self {
            Self::Text => Self::Text,
            Self::Integer | Self::StrictInteger | Self::Boolean => Self::Integer,
            Self::Float | Self::StrictFloat => Self::Float,
        }
    }

    /// Returns the corresponding type that is not strict.
    #[must_use]
    pub fn lenient(self) -> Self {
        if self == Self::Boolean { self } else { self.base() }
    }

    /// Returns the corresponding strict type, if there is one.
    #[must_use]
    pub fn strict(self) -> Self {
        match self {
            Self::Integer => Self::StrictInteger,
            Self::Float => Self::StrictFloat,
            Self::Text | Self::StrictInteger | Self::StrictFloat | Self::Boolean => self,
        }
    }
}

/// Parses a decimal number whose value is exactly an integer. Going through a float would round large ids together.
fn whole_number(word: &str) -> Option<i64> {
    let (mantissa, exponent): (&str, i32) = match word.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse().ok()?),
        None => (word, 0),
    };
    let sign: i64 = if mantissa.starts_with('-') { -1 } else { 1 };
    let unsigned: &str = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut digits_before_point: i64 = i64::try_from(whole.len()).ok()? + i64::from(exponent);
    let mut number: i64 = 0;
    for character in whole.chars().chain(fraction.chars()) {
        let digit: i64 = character.to_digit(10)?.into();
        if digits_before_point > 0 {
            number = number.checked_mul(10)?.checked_add(sign * digit)?;
            digits_before_point -= 1;
        } else if digit != 0 {
            return None;
        }
    }
    if number == 0 {
        return Some(0);
    }
    number.checked_mul(10_i64.checked_pow(digits_before_point.try_into().ok()?)?)
}

/// An indexed column. Its text form is `PLACE:TYPE`, such as `mail:text` or `$.total:integer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The name of the hash field, or the JSON path.
    pub place: String,
    /// The type of the column.
    pub kind: ColumnType,
}

impl Column {
    /// Extracts the value at this column's path from a JSON document.
    pub fn of_document(&self, document: &[u8]) -> Scalar {
        self.find(document).map_or(Scalar::Null, |written| self.of_json(written))
    }

    /// The text at this column's path if it reads as NULL although it is neither missing nor `null`. A JSON string
    /// comes without its quotes. If the whole document cannot be parsed, the text is empty.
    pub fn unreadable_in_document(&self, document: &[u8]) -> Option<Bytes> {
        let Some(written) = self.find(document) else {
            return json::locate(document, &[]).is_none().then(Bytes::new);
        };
        (written != b"null" && self.of_json(written).is_null()).then(|| {
            match json::scalar(written) {
                Some(Json::Text(text)) => text.into(),
                Some(Json::Literal(_)) | None => Bytes::copy_from_slice(written),
            }
        })
    }

    /// Returns the content of a hash field if this column reads it as NULL.
    pub fn unreadable_in_field(&self, field: Bytes) -> Option<Bytes> {
        self.kind.read(field.clone()).is_null().then_some(field)
    }

    fn find<'a>(&self, document: &'a [u8]) -> Option<&'a [u8]> {
        Some(&document[json::locate(document, &json::steps(&self.place)?)?])
    }

    fn of_json(&self, written: &[u8]) -> Scalar {
        match (json::scalar(written), self.kind == ColumnType::Text) {
            (Some(Json::Text(text)), true) => Scalar::Text(text.into()),
            (Some(Json::Literal(word)), false) => self.kind.read(Bytes::copy_from_slice(word)),
            _ => Scalar::Null,
        }
    }
}

impl FromStr for Column {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (place, name) = text.rsplit_once(':').unwrap_or((text, ""));
        let kind: Option<ColumnType> = match name {
            "integer-v2" => Some(ColumnType::Integer),
            "float-v2" => Some(ColumnType::Float),
            _ => ColumnType::ALL.into_iter().find(|kind| kind.name() == name),
        };
        let wrong =
            "a column ends with its type, which is ':text', ':integer', ':float' or ':boolean'";
        Ok(Self { place: place.into(), kind: kind.ok_or_else(|| invalid(wrong))? })
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.place, self.kind.name())
    }
}
