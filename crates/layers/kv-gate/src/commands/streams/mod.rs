//! Streams, and their [groups of consumers](kv_transfer::groups), as [cells](kv_types::values::StreamOp).

pub(super) mod entries;
pub(super) mod groups;
pub(super) mod pending;
pub(super) mod reading;

use std::ops::Range;

use bytes::Bytes;
use kv_transfer::groups::{Delivery, Edit, Group, NAME_BYTES_MAX, joined, words};
use kv_types::op::{Key, KeyRange};
use kv_types::values::{End, EntryId, Facts, Op, StreamOp};

use crate::args::shown;
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure_fits};
use crate::resp::Reply;
use crate::results::Contents as _;

const LAST_ID: EntryId = EntryId(u128::MAX);
const WRONG_ID: &str = "Invalid stream ID specified as stream command argument";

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

/// The reply for an entry; without its content if that was deleted.
fn entry_reply(id: EntryId, content: Option<Bytes>) -> Reply {
    let words = |content: Bytes| Reply::array(words(content));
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

/// The facts of a stream and one of its groups, as far as they exist.
async fn find_group(
    cx: &mut Cx,
    key: &Key,
    name: &Bytes,
) -> Result<(Option<Facts>, Option<Group>)> {
    let mut found = get(cx, key, vec![Facts::CELL, Group::cell_of(name)]).await?;
    let group = found.pop().flatten().map(|cell| Group::decode(name.clone(), cell));
    Ok((found.pop().flatten().map(|cell| Facts::decode(&cell)), group))
}

/// The same, if they exist. The error ends with `more`.
async fn open_group(cx: &mut Cx, key: &Key, name: &Bytes, more: &str) -> Result<(Facts, Group)> {
    let (facts, group) = find_group(cx, key, name).await?;
    let [key, name] = [&key.bytes, name].map(|word| shown(word));
    facts.zip(group).ok_or_else(|| {
        Error::Command(format!("NOGROUP No such key '{key}' or consumer group '{name}'{more}"))
    })
}

/// The edit that makes a consumer, or notes that it is alive.
fn seen(cx: &Cx, group: &Group, consumer: &[u8]) -> Result<Edit> {
    check_name(consumer).map(|()| group.seen_at(consumer, cx.unix_ms()))
}

/// The state of each of these entries, if it is pending.
async fn deliveries(
    cx: &mut Cx,
    key: &Key,
    group: &Group,
    ids: &[EntryId],
) -> Result<Vec<Option<Delivery>>> {
    let prefix = group.pending(None);
    let found = get(cx, key, ids.iter().map(|id| id.behind(&prefix)).collect()).await?;
    Ok(found.into_iter().map(|cell| cell.map(Delivery::decode)).collect())
}

fn check_name(name: &[u8]) -> Result<()> {
    ensure_fits(
        name.len() <= NAME_BYTES_MAX,
        "the name of a group or consumer has at most 4096 bytes",
    )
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
