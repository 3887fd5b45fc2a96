//! Streams, and their groups of consumers, as [cells](kv_types::values::StreamOp).
//!
//! | name of the cell | content |
//! |---|---|
//! | `g`, group | the last id that it has got, and the number of entries that it has read |
//! | `c`, group, consumer | the time at which the consumer was last seen |
//! | `p`, group, id | an entry that is not acknowledged: time and number of its deliveries, and consumer |
//! | `q`, group, consumer, id | nothing: the same entries by consumer |
//!
//! A name that further parts follow has its length before it. Numbers are big endian.

pub(super) mod entries;
pub(super) mod groups;
pub(super) mod pending;
pub(super) mod reading;

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use kv_types::op::{Key, KeyRange};
use kv_types::values::{End, EntryId, Facts, Op, StreamOp};

use crate::args::shown;
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::Reply;
use crate::results::Contents as _;

const LAST_ID: EntryId = EntryId(u128::MAX);
const WRONG_ID: &str = "Invalid stream ID specified as stream command argument";
/// The longest name of a group or consumer.
const NAME_BYTES_MAX: usize = 4_096;

/// A cell with its new content; none removes it.
type Edit = (Bytes, Option<Bytes>);

/// An id, whose count is `missing` if only the milliseconds are written.
fn id_of(word: &[u8], missing: u64) -> Result<EntryId> {
    let parse = |text: &str| match text.split_once('-') {
        Some((millis, count)) => Some(EntryId::new(millis.parse().ok()?, count.parse().ok()?)),
        None => Some(EntryId::new(text.parse().ok()?, missing)),
    };
    str::from_utf8(word).ok().and_then(parse).ok_or_else(|| command_error(WRONG_ID))
}

/// The first or the last id of a range.
fn bound_of(word: &[u8], end: End) -> Result<EntryId> {
    let (missing, step, name) =
        if end == End::Front { (0, 1, "start") } else { (u64::MAX, -1, "end") };
    match word {
        b"-" => Ok(EntryId(0)),
        b"+" => Ok(LAST_ID),
        [b'(', id @ ..] if !id.is_empty() => {
            let next = id_of(id, missing)?.0.checked_add_signed(step).map(EntryId);
            next.ok_or_else(|| command_error(format_args!("invalid {name} ID for the interval")))
        }
        id => id_of(id, missing),
    }
}

/// The names with a prefix and an id from `first` to `last`.
fn between(prefix: &[u8], first: EntryId, last: EntryId) -> Range<Bytes> {
    first.behind(prefix)..[&last.behind(prefix)[..], &[0]].concat().into()
}

/// The same for all ids behind one.
fn behind(prefix: &[u8], id: EntryId) -> Range<Bytes> {
    between(prefix, id, id).end..between(prefix, id, LAST_ID).end
}

/// The names of all cells with a prefix.
fn all_with(prefix: Bytes) -> Range<Bytes> {
    KeyRange::prefix(prefix.clone())
        .end
        .map_or(Bytes::new()..StreamOp::END, |end| prefix..end.bytes)
}

/// Words in a row, each behind its length.
fn joined<'a>(prefix: &[u8], words: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    let mut bytes = prefix.to_vec();
    for word in words {
        bytes.extend_from_slice(&(word.len() as u32).to_be_bytes());
        bytes.extend_from_slice(word);
    }
    bytes.into()
}

/// The reply for an entry; without its content if that was deleted.
fn entry_reply(id: EntryId, content: Option<Bytes>) -> Reply {
    let words = |mut rest: Bytes| {
        Reply::array(std::iter::from_fn(move || {
            let length = rest.try_get_u32().ok()? as usize;
            (length <= rest.len()).then(|| rest.split_to(length))
        }))
    };
    Reply::Array(vec![Reply::text(id), content.map_or(Reply::NullArray, words)])
}

fn entries_reply(cells: Vec<(Bytes, Bytes)>) -> Reply {
    Reply::array(
        cells.into_iter().map(|(name, content)| entry_reply(EntryId::ending(&name), Some(content))),
    )
}

async fn get(cx: &mut Cx, key: &Key, names: Vec<Bytes>) -> Result<Vec<Option<Bytes>>> {
    Ok(cx.run(key, Op::Stream(StreamOp::Get(names))).await?.values())
}

async fn cells(
    cx: &mut Cx,
    key: &Key,
    names: Range<Bytes>,
    count: u64,
) -> Result<Vec<(Bytes, Bytes)>> {
    Ok(cx.run(key, Op::Stream(StreamOp::Cells(names, End::Front, count))).await?.fields())
}

async fn count(cx: &mut Cx, key: &Key, names: Range<Bytes>) -> Result<i64> {
    cx.int(key, Op::Stream(StreamOp::Count(names))).await
}

/// The first and the last cell of a range.
async fn ends(cx: &mut Cx, key: &Key, names: Range<Bytes>) -> Result<[Option<(Bytes, Bytes)>; 2]> {
    let first = cells(cx, key, names.clone(), 1).await?.pop();
    Ok([first, cx.run(key, Op::Stream(StreamOp::Cells(names, End::Back, 1))).await?.fields().pop()])
}

async fn edit(cx: &mut Cx, key: &Key, edits: Vec<Edit>) -> Result<i64> {
    if edits.is_empty() { Ok(0) } else { cx.int(key, Op::Stream(StreamOp::Edit(edits))).await }
}

/// The facts of a stream; none if the key does not exist.
async fn facts(cx: &mut Cx, key: &Key) -> Result<Option<Facts>> {
    Ok(get(cx, key, vec![Facts::CELL]).await?.pop().flatten().map(|cell| Facts::decode(&cell)))
}

/// A group of consumers.
#[derive(Clone, Debug)]
struct Group {
    name: Bytes,
    last: EntryId,
    /// The number of entries up to `last`, removed ones included, if it is known.
    read: Option<u64>,
}

impl Group {
    fn cell_of(name: &[u8]) -> Bytes {
        [b"g", name].concat().into()
    }

    fn decode(name: Bytes, mut cell: Bytes) -> Self {
        let last = EntryId(cell.try_get_u128().unwrap_or(0));
        Self { name, last, read: cell.try_get_u64().ok() }
    }

    /// The facts of a stream and one of its groups, as far as they exist.
    async fn find(cx: &mut Cx, key: &Key, name: &Bytes) -> Result<(Option<Facts>, Option<Self>)> {
        let mut found = get(cx, key, vec![Facts::CELL, Self::cell_of(name)]).await?;
        let group = found.pop().flatten().map(|cell| Self::decode(name.clone(), cell));
        Ok((found.pop().flatten().map(|cell| Facts::decode(&cell)), group))
    }

    /// The same, if they exist. The error ends with `more`.
    async fn open(cx: &mut Cx, key: &Key, name: &Bytes, more: &str) -> Result<(Facts, Self)> {
        let (facts, group) = Self::find(cx, key, name).await?;
        let [key, name] = [&key.bytes, name].map(|word| shown(word));
        facts.zip(group).ok_or_else(|| {
            Error::Command(format!("NOGROUP No such key '{key}' or consumer group '{name}'{more}"))
        })
    }

    /// The edit that stores the group.
    fn saved(&self) -> Edit {
        let read = self.read.map(u64::to_be_bytes);
        let cell = [&self.last.0.to_be_bytes(), read.as_slice().as_flattened()].concat();
        (Self::cell_of(&self.name), Some(cell.into()))
    }

    /// The prefix of the cells of the group's consumers.
    fn consumers(&self) -> Bytes {
        joined(b"c", [&self.name])
    }

    fn consumer(&self, name: &[u8]) -> Bytes {
        [&self.consumers()[..], name].concat().into()
    }

    /// Makes a consumer, or notes that it is alive.
    fn seen(&self, consumer: &[u8], now_ms: u64) -> Result<Edit> {
        check_name(consumer)?;
        Ok((self.consumer(consumer), Some(now_ms.to_be_bytes().to_vec().into())))
    }

    /// The prefix of the pending entries of one consumer, or of all.
    fn pending(&self, consumer: Option<&Bytes>) -> Bytes {
        let prefix = if consumer.is_some() { b"q" } else { b"p" };
        joined(prefix, [&self.name].into_iter().chain(consumer))
    }

    /// The edits that replace the `old` state of a pending entry by the `new` one.
    fn delivery(&self, id: EntryId, old: Option<&Delivery>, new: Option<&Delivery>) -> Vec<Edit> {
        let own = |it: &Delivery| id.behind(&self.pending(Some(&it.consumer)));
        let (gone, made) =
            (old.map(|it| (own(it), None)), new.map(|it| (own(it), Some(Bytes::new()))));
        let common = (id.behind(&self.pending(None)), new.map(Delivery::encode));
        // The removal comes first, because both name the same cell if the consumer stays.
        gone.into_iter().chain(made).chain([common]).collect()
    }

    /// The state of each of these entries, if it is pending.
    async fn deliveries(
        &self,
        cx: &mut Cx,
        key: &Key,
        ids: &[EntryId],
    ) -> Result<Vec<Option<Delivery>>> {
        let prefix = self.pending(None);
        let found = get(cx, key, ids.iter().map(|id| id.behind(&prefix)).collect()).await?;
        Ok(found.into_iter().map(|cell| cell.map(Delivery::decode)).collect())
    }
}

fn check_name(name: &[u8]) -> Result<()> {
    ensure(name.len() <= NAME_BYTES_MAX, "the name of a group or consumer has at most 4096 bytes")
}

/// The state of a pending entry.
#[derive(Clone, Debug)]
struct Delivery {
    at_ms: u64,
    count: u64,
    consumer: Bytes,
}

impl Delivery {
    fn decode(mut cell: Bytes) -> Self {
        let mut number = || cell.try_get_u64().unwrap_or(0);
        Self { at_ms: number(), count: number(), consumer: cell }
    }

    fn encode(&self) -> Bytes {
        [&self.at_ms.to_be_bytes(), &self.count.to_be_bytes(), &self.consumer[..]].concat().into()
    }
}

/// The contents of entries, as far as they exist.
async fn contents(cx: &mut Cx, key: &Key, ids: &[EntryId]) -> Result<Vec<Option<Bytes>>> {
    get(cx, key, ids.iter().map(|id| id.behind(StreamOp::ENTRY)).collect()).await
}

/// The facts from which the place of an entry among all that were added may follow.
struct Extent {
    facts: Facts,
    len: u64,
    first: EntryId,
}

impl Extent {
    async fn of(cx: &mut Cx, key: &Key, facts: Facts) -> Result<Self> {
        let first =
            cells(cx, key, StreamOp::ENTRIES, 1).await?.pop().map(|it| EntryId::ending(&it.0));
        let len: u64 = count(cx, key, StreamOp::ENTRIES).await?.cast_unsigned();
        Ok(Self { facts, len, first: first.unwrap_or_default() })
    }

    /// Returns whether an entry from this id on may have been deleted between others.
    fn has_gap_from(&self, id: EntryId) -> bool {
        self.len > 0 && self.facts.deleted >= self.first.max(id)
    }

    /// The number of entries that were added up to an id, if it can be known.
    fn added_until(&self, id: EntryId) -> Option<u64> {
        let Facts { last, added, .. } = self.facts;
        if added == 0 || id == last || (self.len == 0 && id < last) {
            return Some(added);
        }
        let is_at_front = id <= self.first && id < last && !self.has_gap_from(self.first);
        is_at_front.then(|| added.saturating_sub(self.len) + u64::from(id == self.first))
    }
}
