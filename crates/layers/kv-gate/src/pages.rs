//! Collections that are too large for one operation.
//!
//! A read is repeated page by page on one snapshot. Where its result is the whole reply of a lone command, each page
//! leaves for the client before the next one is read; otherwise the pages are gathered, and count as its memory.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{End, HashOp, ListOp, Op, Output, SetOp, SortedOp, StreamOp};

use crate::context::Cx;
use crate::error::{Error, LIMITS, Result};
use crate::resp::Reply;
use crate::state::{Replies, State};

/// The size up to which reading a whole collection costs about as much as another round trip.
pub(crate) const FEW_ELEMENTS: u64 = 64;
/// The elements that can be read in the time for one request about a single one.
pub(crate) const ELEMENTS_PER_REQUEST: u64 = 16;
/// The most elements of a page.
pub(crate) const PAGE_ELEMENTS: u64 = 8_192;
/// The most elements, and their bytes, of an update that is a part of a larger one.
const PART_ELEMENTS: usize = 16_384;
const PART_BYTES: usize = 1024 * 1024;
/// The bytes that a client may have left to take when its next page is read.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;

/// Returns whether an operation has failed for the size of its result or its work.
pub(crate) fn is_too_large(error: &Error) -> bool {
    LIMITS.into_iter().any(|kind| error.is(kind))
}

/// The operation that counts the elements among which a read chooses; none if the read has no pages.
pub(crate) fn count_of(read: &Op) -> Option<Op> {
    Some(match read {
        Op::List(ListOp::Range(..)) => Op::List(ListOp::Len),
        Op::Set(SetOp::Members(None, u64::MAX)) => Op::Set(SetOp::Len),
        Op::Hash(HashOp::Fields(from, u64::MAX)) if from.is_empty() => Op::Hash(HashOp::Len),
        Op::Sorted(SortedOp::Range { span, .. }) => Op::Sorted(SortedOp::Count(span.clone())),
        Op::Stream(StreamOp::Cells(names, ..)) => Op::Stream(StreamOp::Count(names.clone())),
        _ => return None,
    })
}

/// The part of a read that is not done yet.
struct Pages<'a> {
    key: &'a Key,
    read: Op,
    left: u64,
    size: u64,
}

impl<'a> Pages<'a> {
    async fn begin(cx: &mut Cx, key: &'a Key, mut read: Op) -> Result<Self> {
        cx.consistent().await?;
        let count: Output = cx.run_once(key, count_of(&read).expect("the read has pages")).await?;
        let len: i64 = if let Output::Int(len) = count { len } else { 0 };
        let left: u64 = match &mut read {
            Op::List(ListOp::Range(first, last)) => {
                let place = |index: i64| if index < 0 { index + len } else { index };
                *first = place(*first).max(0);
                (place(*last).min(len - 1) + 1).saturating_sub(*first).max(0).cast_unsigned()
            }
            Op::Sorted(SortedOp::Range { skip, limit, .. }) => {
                len.cast_unsigned().saturating_sub(*skip).min(*limit)
            }
            Op::Stream(StreamOp::Cells(.., count)) => len.cast_unsigned().min(*count),
            _ => len.cast_unsigned(),
        };
        Ok(Self { key, read, left, size: PAGE_ELEMENTS })
    }

    /// The next page, with the number of its elements.
    async fn next(&mut self, cx: &mut Cx) -> Result<Option<(Output, u64)>> {
        while self.left > 0 {
            let size: u64 = self.size.min(self.left);
            match &mut self.read {
                Op::List(ListOp::Range(first, last)) => *last = *first + size.cast_signed() - 1,
                Op::Set(SetOp::Members(_, count))
                | Op::Hash(HashOp::Fields(_, count))
                | Op::Sorted(SortedOp::Range { limit: count, .. })
                | Op::Stream(StreamOp::Cells(.., count)) => *count = size,
                _ => unreachable!("the read has pages"),
            }
            match cx.run_once(self.key, self.read.clone()).await {
                Err(error) if is_too_large(&error) && size > 1 => self.size = size.div_ceil(8),
                page => {
                    let page: Output = page?;
                    self.pass(&page, size);
                    return Ok(Some((page, size)));
                }
            }
        }
        Ok(None)
    }

    fn pass(&mut self, page: &Output, size: u64) {
        (self.left, self.size) = (self.left - size, PAGE_ELEMENTS.min(2 * size));
        match (&mut self.read, page) {
            (Op::List(ListOp::Range(first, _)), _) => *first += size.cast_signed(),
            (Op::Sorted(SortedOp::Range { skip, .. }), _) => *skip += size,
            (Op::Set(SetOp::Members(after, _)), Output::Items(members)) => {
                *after = members.last().cloned()
            }
            (Op::Hash(HashOp::Fields(from, _)), Output::Fields(_, Some(next))) => {
                *from = next.clone()
            }
            // Fields may have expired since they were counted.
            (Op::Hash(HashOp::Fields(..)), Output::Fields(_, None)) => self.left = 0,
            (Op::Stream(StreamOp::Cells(names, from, _)), Output::Fields(cells, _)) => {
                match (cells.last(), from) {
                    (Some((name, _)), End::Front) => {
                        names.start = [&name[..], &[0]].concat().into()
                    }
                    (Some((name, _)), End::Back) => names.end = name.clone(),
                    (None, _) => {}
                }
            }
            _ => {}
        }
    }
}

/// The result of a read that was too large.
pub(crate) async fn gather(cx: &mut Cx, key: &Key, read: Op) -> Result<Output> {
    let (mut pages, mut all) = (Pages::begin(cx, key, read).await?, Output::None);
    while let Some((page, size)) = pages.next(cx).await? {
        cx.charge_memory(size as usize * 2 * size_of::<Reply>())?;
        match (&mut all, page) {
            (Output::Items(all), Output::Items(more)) => all.extend(more),
            (Output::Scored(all), Output::Scored(more)) => all.extend(more),
            (Output::Fields(all, _), Output::Fields(more, _)) => all.extend(more),
            (all, first) => *all = first,
        }
    }
    Ok(all)
}

impl Cx {
    /// Runs a read whose result, in this shape, is the reply.
    pub(crate) async fn reply_whole(
        &mut self,
        key: &Key,
        read: Op,
        shape: impl Fn(Output) -> Reply,
    ) -> Result {
        if !self.is_whole_command() {
            return self.run(key, read).await.map(shape);
        }
        match self.run_once(key, read.clone()).await {
            Err(error) if is_too_large(&error) => Box::pin(stream(self, key, read, shape)).await,
            result => result.map(shape),
        }
    }
}

async fn stream(cx: &mut Cx, key: &Key, read: Op, shape: impl Fn(Output) -> Reply) -> Result {
    let mut pages: Pages<'_> = Pages::begin(cx, key, read.clone()).await?;
    let (total, id) = (pages.left, cx.client);
    let is_silent: bool = cx.with_client(|client| client.session.replies != Replies::All)?;
    // The value may have shrunk meanwhile.
    let Some((first, size)) = pages.next(cx).await? else {
        return cx.run_once(key, read).await.map(shape);
    };
    if is_silent || size == total {
        return Ok(shape(first));
    }
    cx.with_client(|client| client.held = Some(Vec::new()))?;
    let mut next: Result<Option<(Output, u64)>> = Ok(Some((first, size)));
    while let Ok(Some((page, size))) = next {
        let mut bytes: Vec<u8> = Vec::new();
        shape(page).encode(cx.is_resp3, &mut bytes);
        let body: Vec<u8> =
            bytes.split_off(bytes.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1));
        // The header of a page tells how many replies an element makes.
        let count: u64 = String::from_utf8_lossy(&bytes[1..]).trim_end().parse().unwrap_or(0);
        let header: String = format!("{}{}\r\n", char::from(bytes[0]), count / size * total);
        cx.with_client(|client| {
            client
                .replies
                .extend(header.bytes().filter(|_| pages.left + size == total).chain(body));
            client.fetched_bytes = 0;
        })?;
        cx.shared.with(|state| state.flush(id));
        let has_room = |state: &mut State| {
            state.clients.get(&id).is_none_or(|it| it.unsent_bytes < UNSENT_BYTES_MAX)
        };
        cx.shared.until(|state| has_room(state).then_some(())).await;
        next = pages.next(cx).await;
    }
    if next.is_err() {
        // Half a reply cannot be taken back.
        cx.shared.with(|state| state.reset_client(id));
    }
    cx.with_client(|client| client.replies.extend(client.held.take().unwrap_or_default()))?;
    Ok(Reply::Several(Vec::new()))
}

/// The updates that add any number of elements.
pub(crate) fn in_parts<T>(
    elements: Vec<T>,
    name: impl Fn(&T) -> &Bytes,
    add: impl Fn(Vec<T>) -> Op,
) -> Vec<Op> {
    let (mut elements, mut parts) = (elements.into_iter().peekable(), Vec::<Op>::new());
    while elements.peek().is_some() {
        let (mut part, mut bytes): (Vec<T>, usize) = Default::default();
        while let Some(element) =
            elements.next_if(|_| part.len() < PART_ELEMENTS && bytes < PART_BYTES)
        {
            bytes += name(&element).len();
            part.push(element);
        }
        parts.push(add(part));
    }
    parts
}
