//! From the values of a row to its key and its stored form. Types and `NOT NULL` are enforced here.

mod document;

use bytes::Bytes;
use kv_types::index::{Column, ColumnType, Scalar};
use kv_types::op::KEY_BYTES_MAX;
use kv_types::values::{ErrorKind, ValueError};

use crate::error::{key_error, quoted};
use crate::table::{Table, TableColumn};

/// The stored form of a row. NULL values are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowValue {
    /// A JSON string.
    Document(Bytes),
    /// The names and values of hash fields.
    Fields(Vec<(Bytes, Bytes)>),
}

impl TableColumn {
    /// Converts a value to the type of the column, unless that would change it.
    fn convert(&self, value: &Scalar) -> Result<Scalar, ValueError> {
        let reject = |kind: ErrorKind, text: &str| {
            Err(kind.because(format!("column {} {text}", quoted(&self.name))))
        };
        match (self.kind.base(), value) {
            (_, Scalar::Null) if self.is_required => reject(ErrorKind::Invalid, "cannot be NULL"),
            (_, Scalar::Null) => Ok(Scalar::Null),
            _ if self.kind == ColumnType::Boolean
                && !matches!(value.as_float(), Some(0.0 | 1.0)) =>
            {
                reject(ErrorKind::Invalid, "takes only TRUE, FALSE, 1 and 0")
            }
            (ColumnType::Text, Scalar::Text(_)) | (ColumnType::Integer, Scalar::Integer(_)) => {
                Ok(value.clone())
            }
            (ColumnType::Float, Scalar::Float(number)) if number.is_finite() => Ok(value.clone()),
            (ColumnType::Float, Scalar::Integer(number)) => Ok(Scalar::Float(*number as f64)),
            (ColumnType::Integer, Scalar::Float(number)) => match Scalar::Integer(*number as i64) {
                whole if whole.order(value).is_eq() => Ok(whole),
                _ => reject(
                    ErrorKind::NotAnInteger,
                    &format!("requires a 64-bit integer, found {number:?}; use round()"),
                ),
            },
            _ => reject(ErrorKind::Invalid, &format!("takes {} values", self.type_name())),
        }
    }
}

impl Table {
    /// The key and value that `INSERT` would store for a row, given a value for each of the [columns](Self::columns).
    ///
    /// # Errors
    /// If a value does not fit its column.
    pub fn encode(&self, values: &[Scalar]) -> Result<(Bytes, RowValue), ValueError> {
        let row = self.columns().iter().zip(values);
        let is_complete: bool = self.source.is_some() && values.len() == self.columns().len();
        let Some((_, value)) = row.clone().find(|(column, _)| is_complete && column.is_key) else {
            return Err(ErrorKind::Invalid
                .because(format!("the row does not fit the table {}", quoted(&self.name))));
        };
        let key: Bytes = self.key_for(value)?;
        match self.encode_value(&key, None, row)? {
            RowValue::Fields(fields) if fields.is_empty() => Err(empty_hash(&key)),
            value => Ok((key, value)),
        }
    }

    /// The key of the row with this primary key, or with this value in the column `key` if the table has none.
    pub(crate) fn key_for(&self, value: &Scalar) -> Result<Bytes, ValueError> {
        let prefix: &[u8] = self.prefix.as_bytes();
        let invalid = |text: &str| Err(ErrorKind::Invalid.because(text));
        let key: Bytes =
            match (self.primary_key().map(|column| column.convert(value)).transpose()?, value) {
                (Some(Scalar::Integer(number)), _) => format!("{}{number}", self.prefix).into(),
                // A continuation byte would count as part of the last character of the prefix.
                (Some(Scalar::Text(text)), _)
                    if prefix.is_empty() || !matches!(text[..], [0x80..0xc0, ..]) =>
                {
                    [prefix, &text].concat().into()
                }
                (Some(_), _) => {
                    return invalid("a primary key must begin with a valid UTF-8 character");
                }
                (None, Scalar::Text(key)) if key.starts_with(prefix) => key.clone(),
                (None, _) => {
                    return invalid(&format!(
                        "the keys of this table must begin with {}",
                        quoted(&self.prefix)
                    ));
                }
            };
        if self.primary_key().is_some() && key.len() > KEY_BYTES_MAX {
            return invalid(&format!(
                "the prefix and the primary key can be at most {KEY_BYTES_MAX} bytes together"
            ));
        }
        Ok(key)
    }

    /// The fields to set in a hash, or else a document: a new one, or the `old` one with these values.
    pub(crate) fn encode_value<'a>(
        &self,
        key: &[u8],
        old: Option<&[u8]>,
        row: impl Iterator<Item = (&'a TableColumn, &'a Scalar)>,
    ) -> Result<RowValue, ValueError> {
        let mut values: Vec<(&Column, Scalar)> = Vec::new();
        for (column, value) in row {
            let value: Scalar =
                column.convert(value).map_err(|error| key_error(error.kind, key, &error.text))?;
            values.extend(column.stored().map(|stored| (stored, value)));
        }
        if self.is_json() {
            let document = document::with(old, &values)
                .map_err(|text| key_error(ErrorKind::Invalid, key, &text))?;
            return Ok(RowValue::Document(document.into()));
        }
        let field = |(column, value): (&Column, Scalar)| {
            let text: Bytes = match value {
                Scalar::Null => return None,
                Scalar::Text(text) => text,
                number => document::literal(column.kind, &number).into(),
            };
            Some((column.place.clone().into(), text))
        };
        Ok(RowValue::Fields(values.into_iter().filter_map(field).collect()))
    }
}

pub(crate) fn empty_hash(key: &[u8]) -> ValueError {
    let text = "a hash needs at least one field that is not NULL; use DELETE to remove the row";
    key_error(ErrorKind::Invalid, key, text)
}
