//! A record of a file, and its cells.

use std::time::SystemTime;

use bytes::Bytes;
use kv_text::notation;
use kv_types::op::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kv_types::values::{EXPIRY_MAX, Kind, NAME_BYTES_MAX};

use crate::moment;

/// The names of the columns. Only the first two are needed.
pub const COLUMNS: [&str; 6] = ["key", "value", "type", "field", "expires", "field_expires"];
/// The longest part of a cell that a message quotes.
const QUOTE_BYTES_MAX: usize = 60;

/// The cells of a record, in the order of [`COLUMNS`].
pub type Cells = [Option<Bytes>; COLUMNS.len()];

/// A string, or an element of a collection, within the limits of the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The key, without its keyspace.
    pub key: Bytes,
    /// The string or element.
    pub item: Item,
    /// The expiry of the key.
    pub expires: Option<SystemTime>,
}

/// The part of a value that a record holds.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "there is a variant for each type, as `kind` shows")]
pub enum Item {
    String(Bytes),
    Element { index: i64, value: Bytes },
    Member(Bytes),
    Scored { member: Bytes, score: f64 },
    Field { name: Bytes, value: Bytes, expires: Option<SystemTime> },
    Cell { name: Bytes, value: Bytes },
}

impl Item {
    /// The bytes of its names and values.
    pub fn size(&self) -> usize {
        match self {
            Self::String(value) | Self::Element { value, .. } => value.len(),
            Self::Member(member) | Self::Scored { member, .. } => member.len(),
            Self::Field { name, value, .. } | Self::Cell { name, value } => {
                name.len() + value.len()
            }
        }
    }

    /// The type of its key.
    pub fn kind(&self) -> Kind {
        match self {
            Self::String(_) => Kind::String,
            Self::Element { .. } => Kind::List,
            Self::Member(_) => Kind::Set,
            Self::Scored { .. } => Kind::SortedSet,
            Self::Field { .. } => Kind::Hash,
            Self::Cell { .. } => Kind::Stream,
        }
    }
}

impl Record {
    pub(crate) fn has_key_expired(&self, now_ms: u64) -> bool {
        self.expires.is_some_and(|end| moment::millis(end) <= now_ms)
    }

    /// Returns whether its key or its field has expired at a time, in milliseconds since 1970.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let has_field_expired = match self.item {
            Item::Field { expires: Some(end), .. } => moment::millis(end) <= now_ms,
            _ => false,
        };
        has_field_expired || self.has_key_expired(now_ms)
    }

    /// The record that the cells describe, or their mistake.
    pub fn of(
        [key, value, kind, mut field, expires, mut field_expires]: Cells,
    ) -> Result<Self, String> {
        let (key, value) = (key.ok_or("the key is missing")?, value.ok_or("the value is missing")?);
        check_sizes(key.len(), value.len())?;
        let kind =
            kind.map_or_else(|| b"string".to_vec(), |it| it.trim_ascii().to_ascii_lowercase());
        let mut take =
            |what: &str| field.take().ok_or_else(|| format!("{what} is missing in 'field'"));
        let item = match &kind[..] {
            b"string" => Item::String(value),
            b"list" => {
                let index = parsed(&take("the index")?, "an index", |it| it.parse().ok())?;
                Item::Element { index, value }
            }
            b"set" => Item::Member(name(value)?),
            b"sorted-set" | b"zset" => {
                let score = |text: &str| text.parse::<f64>().ok().filter(|it| !it.is_nan());
                let score = parsed(&value, "a score such as 7.5", score)?;
                Item::Scored { member: name(take("the member")?)?, score }
            }
            b"stream" => Item::Cell { name: name(take("the name")?)?, value },
            b"hash" => Item::Field {
                name: name(take("the name")?)?,
                value,
                expires: time(field_expires.take())?,
            },
            _ => {
                return Err(format!(
                    "unknown type {}; expected one of string, list, set, sorted-set, hash, stream",
                    quoted(&kind)
                ));
            }
        };
        match (field, field_expires) {
            (Some(_), _) => Err(format!("a {} has no 'field'", item.kind())),
            (_, Some(_)) => Err(format!("a {} has no 'field_expires'", item.kind())),
            (None, None) => Ok(Self { key, item, expires: time(expires)? }),
        }
    }

    /// The cells that describe the record.
    pub fn cells(&self) -> Cells {
        let (value, field, field_expires) = match self.item.clone() {
            Item::String(value) | Item::Member(value) => (value, None, None),
            Item::Element { index, value } => (value, Some(index.to_string().into()), None),
            Item::Scored { member, score } => (score.to_string().into(), Some(member), None),
            Item::Field { name, value, expires } => (value, Some(name), expires),
            Item::Cell { name, value } => (value, Some(name), None),
        };
        let kind = Some(self.item.kind()).filter(|kind| *kind != Kind::String).map(kind_name);
        let [kind, expires, field_expires] =
            [kind, self.expires.map(moment::shown), field_expires.map(moment::shown)]
                .map(|it| it.map(Bytes::from));
        [Some(self.key.clone()), Some(value), kind, field, expires, field_expires]
    }

    /// Returns whether the record is a string without a TTL.
    pub fn is_plain(&self) -> bool {
        matches!(self, Self { item: Item::String(_), expires: None, .. })
    }

    /// The bytes of the key and the item.
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.item.size()
    }
}

/// The beginning of a cell, for a message.
pub fn quoted(cell: &[u8]) -> String {
    let (shown, rest) = cell.split_at(cell.len().min(QUOTE_BYTES_MAX));
    format!("\"{}{}\"", notation::shown(shown), if rest.is_empty() { "" } else { "..." })
}

/// Checks the sizes of a key and a value, so that a line beyond the limits is refused before
/// anything is sent.
pub fn check_sizes(key_bytes: usize, value_bytes: usize) -> Result<(), String> {
    let sizes = [("key", key_bytes, KEY_BYTES_MAX), ("value", value_bytes, VALUE_BYTES_MAX)];
    match sizes.into_iter().find(|(_, bytes, bytes_max)| bytes > bytes_max) {
        Some((what, bytes, bytes_max)) => {
            Err(format!("{bytes} bytes of {what} exceed the limit of {bytes_max}"))
        }
        None => Ok(()),
    }
}

/// The name of a type, in one word.
pub fn kind_name(kind: Kind) -> String {
    kind.to_string().replace(' ', "-")
}

fn parsed<T>(cell: &[u8], what: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, String> {
    parse(String::from_utf8_lossy(cell).trim())
        .ok_or_else(|| format!("{} is not {what}", quoted(cell)))
}

fn name(cell: Bytes) -> Result<Bytes, String> {
    match cell.len() {
        ..=NAME_BYTES_MAX => Ok(cell),
        bytes => {
            Err(format!("{bytes} bytes of a member or field exceed the limit of {NAME_BYTES_MAX}"))
        }
    }
}

fn time(cell: Option<Bytes>) -> Result<Option<SystemTime>, String> {
    let latest = moment::of_millis(EXPIRY_MAX);
    let parse = |text: &str| moment::read(text).filter(|time| *time <= latest);
    let what = "a time with a time zone, before the year 3084, such as 2030-01-31T12:00:00Z";
    cell.map(|cell| parsed(&cell, what, parse)).transpose()
}
