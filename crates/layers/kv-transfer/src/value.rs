//! The items of one key, read page by page.

use std::io;
use std::time::SystemTime;

use bytes::Bytes;
use kv_task::{Handle, StoreError as _, mismatch};
use kv_types::eventual::Action;
use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::values::{
    End, ErrorKind, HashOp, Head, Kind, ListOp, Op, Output, SetOp, SortedOp, Span, StreamOp,
    StringOp,
};

use crate::cluster::Cluster;
use crate::record::{Item, Record, quoted};
use crate::{Error, moment};

/// A key of a listing.
pub struct Value<'a, S> {
    /// The cluster that has the key.
    pub cluster: &'a Cluster<S>,
    /// The moment of the listing.
    pub at: Timestamp,
    /// The key.
    pub key: Key,
    /// Its description in the listing.
    pub head: Head,
}

/// How far a value has been read.
#[derive(Default)]
pub(crate) struct PageCursor {
    done: u64,
    last: Option<Bytes>,
    /// The size of the last page.
    count: Option<u64>,
    pub(crate) is_done: bool,
}

impl<S: Handle> Value<'_, S> {
    /// Visits all records of the key.
    pub async fn visit(
        &self,
        mut visit: impl FnMut(Record) -> io::Result<()>,
    ) -> Result<(), Error<S::Error>> {
        let expires: Option<SystemTime> = self.head.expires.map(moment::of_millis);
        let mut cursor = PageCursor::default();
        while !cursor.is_done {
            for item in self.next_page(&mut cursor).await? {
                visit(Record { key: self.key.bytes.clone(), item, expires })
                    .map_err(Error::Output)?;
            }
        }
        Ok(())
    }

    pub(crate) async fn next_page(
        &self,
        cursor: &mut PageCursor,
    ) -> Result<Vec<Item>, Error<S::Error>> {
        let count_max: u64 = self.cluster.sizes.page_elements;
        let mut count: u64 = cursor.count.map_or(count_max, |last| count_max.min(2 * last));
        let items: Vec<Item> = loop {
            match self.page(cursor.done, cursor.last.clone(), count).await {
                Err(Error::Store(error))
                    if count > 1 && error.kind() == Some(ErrorKind::TooLarge) =>
                {
                    count = count.div_ceil(8)
                }
                result => break result?,
            }
        };
        if let Some(Item::Member(name) | Item::Field { name, .. } | Item::Cell { name, .. }) =
            items.last()
        {
            cursor.last = Some(name.clone());
        }
        (cursor.done, cursor.count) = (cursor.done + count, Some(count));
        cursor.is_done = (items.len() as u64) < count || self.head.kind == Kind::String;
        Ok(items)
    }

    /// Up to `count` items behind the first `done` ones, of which the `last` one had this name.
    async fn page(
        &self,
        done: u64,
        last: Option<Bytes>,
        count: u64,
    ) -> Result<Vec<Item>, Error<S::Error>> {
        if let Some(string) = &self.head.string {
            return Ok(vec![Item::String(string.clone())]);
        }
        let (first, end) = (done.cast_signed(), (done + count - 1).cast_signed());
        let behind = |name: &Bytes| [&name[..], &[planted!(PageSkipsName).into()]].concat();
        let from: Bytes = last.as_ref().map(behind).unwrap_or_default().into();
        let op: Op = match self.head.kind {
            Kind::String => Op::String(StringOp::Get),
            Kind::List => Op::List(ListOp::Range(first, end)),
            Kind::Set => Op::Set(SetOp::Members(last, count)),
            Kind::SortedSet => {
                let span = Span::Ranks(first, end);
                Op::Sorted(SortedOp::Range { span, from: End::Front, skip: 0, limit: u64::MAX })
            }
            Kind::Hash => Op::Hash(HashOp::Fields(from, count)),
            Kind::Stream => Op::Stream(StreamOp::Cells(from..StreamOp::END, End::Front, count)),
            kind => {
                let what = format!("key {}: a {kind} cannot be exported", quoted(&self.key.bytes));
                return Err(Error::Refused(what, None));
            }
        };
        Ok(match (self.head.kind, self.read(op).await?) {
            (_, Output::None) => Vec::new(),
            (_, Output::Bytes(string)) => vec![Item::String(string)],
            (Kind::String, Output::Items(values)) => values.into_iter().map(Item::String).collect(),
            (Kind::List, Output::Items(values)) => {
                (first..).zip(values).map(|(index, value)| Item::Element { index, value }).collect()
            }
            (_, Output::Items(members)) => members.into_iter().map(Item::Member).collect(),
            (_, Output::Scored(members)) => members
                .into_iter()
                .map(|(member, score)| Item::Scored { member, score: score.0 })
                .collect(),
            (Kind::Stream, Output::Fields(cells, _)) => {
                cells.into_iter().map(|(name, value)| Item::Cell { name, value }).collect()
            }
            (_, Output::Fields(fields, _)) => {
                let mut items: Vec<Item> = Vec::new();
                for (name, value) in fields {
                    items.push(Item::Field { expires: self.expiry_of(&name).await?, name, value });
                }
                items
            }
            _ => mismatch(),
        })
    }

    /// The result of a read, or all siblings if the key has several.
    async fn read(&self, op: Op) -> Result<Output, S::Error> {
        let at: Option<Timestamp> = (!planted!(ElementsReadLate)).then_some(self.at);
        match self.cluster.run(&self.key, op, at).await {
            Err(error) if error.kind() == Some(ErrorKind::Conflict) => {
                self.cluster.act(&self.key, Action::Siblings).await
            }
            result => result,
        }
    }

    async fn expiry_of(&self, field: &Bytes) -> Result<Option<SystemTime>, S::Error> {
        if self.head.has_expiring_fields
            && let Output::Int(left @ 0..) = self.read(Op::Hash(HashOp::Ttl(field.clone()))).await?
        {
            return Ok(Some(moment::of_millis(self.at.millis() + left.unsigned_abs())));
        }
        Ok(None)
    }
}
