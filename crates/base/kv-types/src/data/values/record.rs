//! The content of a key's own row.
//!
//! A string without an expiry is stored as it is. Everything else is a *record*: tags with numbers,
//! a zero, and the body. Tags ascend, and one whose number would be zero is left out. Numbers are
//! LEB128. A string with a generation is stored in [chunks](super::text), and its body is the root of their tree.

use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::output::{Kind, ValueError};
use super::rows::{Fetch, WORK_MAX, node_key};
use super::slot::Slot;
use super::text::Text;
use super::time::{Moment, earlier};
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Key, Value};

/// The content of a row. Its first variant is encoded like [`Value`], which the
/// hash of the first level relies on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Datum {
    /// A string without an expiry, or a row that the machine keeps for itself.
    String(Bytes),
    /// Any other value.
    Record(Record),
}

/// A collection, or a string with an expiry, chunks or an attachment. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub(super) kind: Kind,
    /// The expiry of the key.
    pub(super) expires: Option<u64>,
    /// The earliest expiry of a field.
    pub(super) first_field: Option<u64>,
    /// The latest expiry of a field, if all fields have one.
    pub(super) last_field: Option<u64>,
    /// The number under which the shard keeps the nodes; zero before the first one.
    pub(super) generation: u64,
    /// The highest number that a node has had.
    pub(super) last_node: u64,
    /// The string, or the roots of the trees.
    pub(super) body: Bytes,
    /// The wire form of a record is closed, so drafts lack this.
    #[serde(skip)]
    pub(super) attachment: Option<Attachment>,
}

/// The mark of a key that was attached to a lease. The [row of the lease](crate::lease) has the same timestamp, so
/// apply needs to know nothing about leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attachment {
    /// The commit that attached the key.
    pub(super) at: Timestamp,
    /// True if it lasts through updates. Otherwise it lasts only through the removal of expired fields.
    pub(super) is_sticky: bool,
}

/// The reason for which bytes are no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// No program has written them.
    Malformed,
    /// A later release has written them.
    Unknown,
}

/// The kinds, by their stored numbers.
const KINDS: [Kind; 6] =
    [Kind::String, Kind::List, Kind::Set, Kind::SortedSet, Kind::Hash, Kind::Stream];

impl From<Value> for Datum {
    fn from(Value::String(string): Value) -> Self {
        Self::String(string)
    }
}

impl Datum {
    /// Returns whether the value or one of its fields has expired at a time.
    pub fn expires_by(&self, at: Timestamp) -> bool {
        self.due().is_some_and(|due| due <= at.millis())
    }

    /// Bytes of the content.
    pub fn size(&self) -> usize {
        let (Self::String(body) | Self::Record(Record { body, .. })) = self;
        body.len()
    }

    /// The first millisecond in which the key does not exist.
    pub(crate) fn end(&self) -> Option<u64> {
        let Self::Record(record) = self else { return None };
        earlier(record.expires, record.last_field)
    }

    /// The first millisecond in which the key or a field has expired.
    pub(crate) fn due(&self) -> Option<u64> {
        let Self::Record(record) = self else { return None };
        earlier(record.expires, record.first_field)
    }

    /// Returns whether the key exists at a timestamp.
    pub(crate) fn lives_at(&self, at: Timestamp) -> bool {
        self.end().is_none_or(|end| at.millis() < end)
    }

    /// The key of the row of one of its nodes.
    pub(crate) fn node_key(&self, keyspace: KeyspaceId, node: u64) -> Key {
        let generation: u64 = if let Self::Record(record) = self { record.generation } else { 0 };
        node_key(keyspace, generation, node)
    }

    /// The keys of all rows that its nodes may have, in order.
    pub(crate) fn node_keys(&self, keyspace: KeyspaceId) -> impl DoubleEndedIterator<Item = Key> {
        let count: u64 = match self {
            Self::Record(record) if record.generation > 0 => record.last_node + 1,
            Self::String(_) | Self::Record(_) => 0,
        };
        (0..count).map(move |node| self.node_key(keyspace, node))
    }

    pub(crate) fn kind(&self) -> Kind {
        let Self::Record(record) = self else { return Kind::String };
        record.kind
    }

    /// Returns whether this is a string whose bytes are in rows of their own.
    pub fn is_chunked(&self) -> bool {
        matches!(self, Self::Record(Record { kind: Kind::String, generation: 1.., .. }))
    }

    /// [`Datum::size`], but with the chunks of a string.
    pub(crate) fn joined_size(&self) -> usize {
        match self {
            Self::Record(record) if self.is_chunked() => {
                Text::of_root(record.body.clone()).map_or(0, |text| text.len() as usize)
            }
            Self::String(_) | Self::Record(_) => self.size(),
        }
    }

    /// The row that a chunked string would have without chunks. Anything else stays as it is, and so does a string
    /// that lacks a chunk.
    pub(crate) fn joined(self, keyspace: KeyspaceId, fetch: Fetch<'_>) -> Self {
        if !self.is_chunked() {
            return self;
        }
        // At the beginning of time nothing has expired.
        let slot = Slot::open((keyspace, Some(self.clone())), fetch, Moment::default(), WORK_MAX);
        match slot.and_then(|mut slot| slot.string()) {
            Ok(Some(string)) => Self::of_string(string, self.end()),
            Ok(None) | Err(_) => self,
        }
    }

    pub(super) fn of_string(string: Bytes, expires: Option<u64>) -> Self {
        match expires {
            None => Self::String(string),
            Some(_) => Self::Record(Record::new(Kind::String, expires, string)),
        }
    }

    /// The string, whether it has expired or not.
    ///
    /// # Errors
    /// If this is a collection, or the string [is chunked](Datum::is_chunked).
    pub fn into_string(self) -> Result<Bytes, ValueError> {
        match self {
            _ if self.is_chunked() => Err(ValueError::broken()),
            Self::String(body) | Self::Record(Record { kind: Kind::String, body, .. }) => Ok(body),
            Self::Record(record) => Err(ValueError::wrong_type(record.kind, Kind::String)),
        }
    }
}

impl Record {
    pub(super) fn new(kind: Kind, expires: Option<u64>, body: Bytes) -> Self {
        Self {
            kind,
            expires,
            first_field: None,
            last_field: None,
            generation: 0,
            last_node: 0,
            body,
            attachment: None,
        }
    }

    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        let [expires, first, last] =
            [self.expires, self.first_field, self.last_field].map(Option::unwrap_or_default);
        let [sticky, plain] = match self.attachment {
            Some(Attachment { at, is_sticky: true }) => [at.0, 0],
            Some(Attachment { at, is_sticky: false }) => [0, at.0],
            None => [0, 0],
        };
        let numbers = [
            self.kind as u64,
            expires,
            first,
            last,
            self.generation,
            self.last_node,
            sticky,
            plain,
        ];
        for (tag, number) in (1..).zip(numbers).filter(|(_, number)| *number > 0) {
            out.push(tag);
            put_number(out, number);
        }
        out.push(0);
        out.extend_from_slice(&self.body);
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Flaw> {
        let mut numbers = [0_u64; 8];
        while let tag @ 1.. = body.try_get_u8().map_err(|_| Flaw::Malformed)? {
            let number = numbers.get_mut(usize::from(tag) - 1).ok_or(Flaw::Unknown)?;
            *number = take_number(&mut body).ok_or(Flaw::Malformed)?;
        }
        let [kind, times @ .., generation, last_node, sticky, plain] = numbers;
        let kind = KINDS.into_iter().find(|known| *known as u64 == kind).ok_or(Flaw::Unknown)?;
        let [expires, first_field, last_field] = times.map(|time| (time > 0).then_some(time));
        let at = Timestamp(sticky.max(plain));
        let attachment = (at.0 > 0).then_some(Attachment { at, is_sticky: sticky > 0 });
        Ok(Self { kind, expires, first_field, last_field, generation, last_node, body, attachment })
    }
}

pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn take_number(rest: &mut Bytes) -> Option<u64> {
    let mut number: u64 = 0;
    for (at, byte) in rest.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            rest.advance(at + 1);
            return Some(number);
        }
    }
    None
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn take_bytes(rest: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(take_number(rest)?).ok()?;
    (len <= rest.len()).then(|| rest.split_to(len))
}
