//! Commands that go through keys or elements in their order.
//!
//! Libraries take a cursor for a number, and no key fits into one. So a cursor names an entry of a bounded
//! table of this gate. One that is not there is an error, and never an early end.

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::Bytes;
use kv_types::meeting::matches;
use kv_types::op::{KeyRange, PageLimit};
use kv_types::read::Inspection;
use kv_types::values::{End, HashOp, Op, Output, SetOp, SortedOp, Span};

use super::databases::{Listing, key_counts};
use super::keys::type_name;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, ensure_fits, syntax};
use crate::resp::{Reply, score_text};
use crate::results::Contents as _;

/// The least elements of a page: small collections come whole, as programs are used to.
const ELEMENTS_MIN: u64 = 128;

/// The words of a scan.
struct Scan {
    /// The position for which the cursor stands; empty at the start.
    from: Bytes,
    pattern: Option<Bytes>,
    count: u32,
    kind: Option<String>,
    has_values: bool,
}

impl Scan {
    fn read(cx: &Cx, args: &mut Args, has_types: bool) -> Result<Self> {
        let cursor: Option<u64> = str::from_utf8(&args.next()?).ok().and_then(|it| it.parse().ok());
        let from = match cursor.ok_or_else(|| command_error("invalid cursor"))? {
            0 => Some(Bytes::new()),
            cursor => cx
                .shared
                .with(|state| state.cursors.position(state.login_of(cx.client).user, cursor)),
        };
        // Redis accepts any cursor, so this is one of our limits, and rolls a script back.
        ensure_fits(
            from.is_some(),
            "invalid cursor: it has expired or is from another node; restart with 0",
        )?;
        let from: Bytes = from.unwrap_or_default();
        let mut scan = Self { from, pattern: None, count: 10, kind: None, has_values: true };
        while let Some(option) = args.option() {
            match &*option {
                "match" => scan.pattern = Some(args.next()?),
                "type" if has_types => scan.kind = Some(args.option().ok_or_else(syntax)?),
                "novalues" => {
                    ensure(args.name() == "hscan", "NOVALUES option can only be used in HSCAN")?;
                    scan.has_values = false;
                }
                "count" => match args.int()? {
                    count @ 1.. => scan.count = count.min(PageLimit::MAX.rows.into()) as u32,
                    _ => return Err(syntax()),
                },
                _ => return Err(syntax()),
            }
        }
        Ok(scan)
    }

    fn takes(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| matches(pattern, name))
    }

    fn element_count(&self) -> u64 {
        ELEMENTS_MIN.max(self.count.into())
    }

    /// The reply with elements, each with what follows it.
    fn reply(&self, cx: &Cx, elements: Vec<(Bytes, Option<Bytes>)>, next: Option<Bytes>) -> Reply {
        let cursor = next.map_or(0, |next| {
            cx.shared.with(|state| state.cursors.add(state.login_of(cx.client).user, &next))
        });
        // The cursor does not depend on the pattern, so a page may be empty before the end, as in Redis.
        let taken = elements.into_iter().filter(|(name, _)| self.takes(name));
        let words =
            taken.flat_map(|(name, more)| [Some(name), more.filter(|_| self.has_values)]).flatten();
        Reply::Array(vec![Reply::text(cursor), Reply::array(words)])
    }
}

/// The range of all keys that may fit a pattern.
fn range_of(cx: &Cx, pattern: &Bytes) -> KeyRange {
    // Only the bytes before the first special one are the same in all keys that fit.
    let plain = pattern
        .iter()
        .take(kv_types::op::KEY_BYTES_MAX)
        .take_while(|byte| !b"*?[\\".contains(byte));
    KeyRange::prefix(pattern.slice(..plain.count())).within(cx.database.keyspace)
}

pub(super) async fn keys(cx: &mut Cx, mut args: Args) -> Result {
    let pattern = args.next()?;
    let (mut listing, mut keys) = (Listing::new(range_of(cx, &pattern)), Vec::<Reply>::new());
    while let Some(page) = listing.page(cx, PageLimit::MAX.rows).await? {
        let mut bytes: usize = 0;
        for (key, ..) in page.into_iter().filter(|(key, ..)| matches(&pattern, &key.bytes)) {
            bytes += key.bytes.len() + 2 * size_of::<Reply>();
            keys.push(key.bytes.into());
        }
        // The reply has no limit of its own, so each page counts before the next one is read.
        cx.charge_memory(bytes)?;
    }
    Ok(Reply::Array(keys))
}

pub(super) async fn scan(cx: &mut Cx, mut args: Args) -> Result {
    let scan = Scan::read(cx, &mut args, true)?;
    let mut range = range_of(cx, &scan.pattern.clone().unwrap_or_default());
    // The pattern may differ from that of the last page, so the cursor may lie outside of its range.
    range.start.bytes = range.start.bytes.max(scan.from.clone());
    if range.is_empty() {
        return Ok(scan.reply(cx, Vec::new(), None));
    }
    let mut listing = Listing::new(range);
    let page = listing.page(cx, scan.count).await?.unwrap_or_default();
    let wanted = page
        .into_iter()
        .filter(|(_, kind)| scan.kind.as_ref().is_none_or(|it| it == type_name(*kind)));
    let keys = wanted.map(|(key, ..)| (key.bytes, None));
    Ok(scan.reply(cx, keys.collect(), listing.rest.map(|rest| rest.start.bytes)))
}

/// The most keys that `RANDOMKEY` reads, so that it stays usable on a large database.
const SAMPLED_KEYS_MAX: usize = 100_000;

/// A key at a random rank, for which only one shard reads keys; none if the keys must be listed.
async fn key_by_rank(cx: &mut Cx) -> Result<Option<Bytes>> {
    let counts: Vec<(_, u64)> = key_counts(cx).await?.unwrap_or_default();
    let total: u64 = counts.iter().map(|(_, count)| count).sum();
    let mut rank: u64 = cx.random_below(total.max(1) as usize) as u64;
    for (shard, count) in counts {
        if rank < count {
            let inspection = Inspection::KeyAt(cx.database.keyspace, rank);
            return Ok(cx.inspect(shard, inspection).await?.bytes());
        }
        rank -= count;
    }
    Ok(None)
}

pub(super) async fn randomkey(cx: &mut Cx, _: Args) -> Result {
    if let Some(key) = key_by_rank(cx).await? {
        return Ok(key.into());
    }
    let mut listing = Listing::all(cx.database.keyspace);
    let (mut picked, mut count): (Option<Bytes>, usize) = (None, 0);
    // Keys cannot be read by rank, and seeking to a random name would favor keys that follow a gap. So this is
    // reservoir sampling: each page replaces the pick with a probability equal to its share of the keys so far.
    while count < SAMPLED_KEYS_MAX
        && let Some(page) = listing.page(cx, 1_000).await?
    {
        count += page.len();
        if let Some((key, _)) = page.get(cx.random_below(count)) {
            picked = Some(key.bytes.clone());
        }
    }
    Ok(picked.into())
}

pub(super) async fn hscan(cx: &mut Cx, mut args: Args) -> Result {
    let (key, scan) = (cx.next_key(&mut args)?, Scan::read(cx, &mut args, false)?);
    let page =
        cx.run(&key, Op::Hash(HashOp::Fields(scan.from.clone(), scan.element_count()))).await?;
    let Output::Fields(fields, next) = page else { unreachable!("a page of fields") };
    Ok(scan.reply(cx, fields.into_iter().map(|(name, value)| (name, Some(value))).collect(), next))
}

pub(super) async fn sscan(cx: &mut Cx, mut args: Args) -> Result {
    let (key, scan) = (cx.next_key(&mut args)?, Scan::read(cx, &mut args, false)?);
    // A page begins behind a member, and ends with one that is not the least of all.
    let (after, count) =
        (Some(scan.from.clone()).filter(|it| !it.is_empty()), scan.element_count());
    let mut members = cx.run(&key, Op::Set(SetOp::Members(after, count + 1))).await?.items();
    let beyond: Vec<Bytes> = members.split_off(members.len().min(count as usize));
    let next = members.last().filter(|_| !beyond.is_empty()).cloned();
    Ok(scan.reply(cx, members.into_iter().map(|member| (member, None)).collect(), next))
}

pub(super) async fn zscan(cx: &mut Cx, mut args: Args) -> Result {
    let (key, scan) = (cx.next_key(&mut args)?, Scan::read(cx, &mut args, false)?);
    let (span, count) =
        (Span::Names(Bound::Included(scan.from.clone()), Bound::Unbounded), scan.element_count());
    // One member more than the page tells whether there is a next page, and where it begins.
    let range = SortedOp::Range { span, from: End::Front, skip: 0, limit: count + 1 };
    let mut members = cx.run(&key, Op::Sorted(range)).await?.scored();
    let next = members.split_off(members.len().min(count as usize)).pop().map(|(member, _)| member);
    // Redis returns a small sorted set in the order of its scores, and libraries rely on that.
    if scan.from.is_empty() && next.is_none() {
        members
            .sort_by(|(_, one), (_, other)| one.0.partial_cmp(&other.0).unwrap_or(Ordering::Equal));
    }
    let scored = members.into_iter().map(|(name, score)| (name, Some(score_text(score.0).into())));
    Ok(scan.reply(cx, scored.collect(), next))
}
