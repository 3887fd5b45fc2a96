//! The items of one key, read page by page.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Handle, StoreError as _, answer, join_all, mismatch};
use kv_types::eventual::Action;
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::op::Key;
use kv_types::read::Inspection;
use kv_types::values::{
    End, ErrorKind, HashOp, Head, Kind, ListOp, Op, Output, SetOp, SortedOp, Span, StreamOp,
    StringOp,
};
use kv_types::{codec, planted, ring};

use crate::cluster::Cluster;
use crate::mutants::Mutant;
use crate::record::{Item, Record, quoted};
use crate::{Error, moment};

/// The values to give to [`Value::read_ahead`] at a time, which bounds its memory.
pub const AHEAD_KEYS: usize = 2_048;
/// The size up to which a collection is read together with others, and more elements than fit into that.
const SMALL_BYTES: u64 = 2_048;
const SMALL_ELEMENTS: u64 = 512;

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
        visit: impl FnMut(Record) -> io::Result<()>,
    ) -> Result<(), Error<S::Error>> {
        self.visit_with(None, visit).await
    }

    /// The same with what [`Value::read_ahead`] has returned for it.
    pub async fn visit_with(
        &self,
        mut ahead: Option<Vec<Item>>,
        mut visit: impl FnMut(Record) -> io::Result<()>,
    ) -> Result<(), Error<S::Error>> {
        let expires: Option<SystemTime> = self.head.expires.map(moment::of_millis);
        let mut cursor = PageCursor { is_done: ahead.is_some(), ..PageCursor::default() };
        while ahead.is_some() || !cursor.is_done {
            let items: Vec<Item> = match ahead.take() {
                Some(items) => items,
                None => self.next_page(&mut cursor).await?,
            };
            for item in items {
                visit(Record { key: self.key.bytes.clone(), item, expires })
                    .map_err(Error::Output)?;
            }
        }
        Ok(())
    }

    /// Reads the small collections among up to [`AHEAD_KEYS`] values of one listing, with one request per shard.
    /// Returns all items of each, or none for a value that must be read by itself.
    pub async fn read_ahead(values: &[Self]) -> Result<Vec<Option<Vec<Item>>>, Error<S::Error>> {
        let mut all: Vec<Option<Vec<Item>>> = values.iter().map(|_| None).collect();
        let small: Vec<(usize, &Self)> =
            values.iter().enumerate().filter(|(_, value)| value.is_small()).collect();
        let [(_, first), _, ..] = small[..] else { return Ok(all) };
        let shard_count: u32 = first.shard_count().await?;
        let mut groups: BTreeMap<(ShardId, KeyspaceId), Vec<(usize, &Self)>> = BTreeMap::new();
        for (place, value) in small {
            groups
                .entry((ring::shard_of(&value.key, shard_count), value.key.keyspace))
                .or_default()
                .push((place, value));
        }
        let read = async |(shard, group): (ShardId, &Vec<(usize, &Self)>)| {
            let op = |value: &Self| {
                Ok((value.key.bytes.clone(), value.page_op(0, None, SMALL_ELEMENTS)?))
            };
            let reads =
                group.iter().map(|(_, value)| op(value)).collect::<Result<_, Error<S::Error>>>()?;
            Ok::<_, Error<S::Error>>(group[0].1.read_many(shard, reads).await?)
        };
        let outputs =
            join_all(groups.iter().map(|((shard, _), group)| read((*shard, group))).collect())
                .await;
        for (group, outputs) in groups.values().zip(outputs) {
            for ((place, value), output) in group.iter().zip(outputs?) {
                let items: Vec<Item> = value.items_of(0, output).await?;
                all[*place] = ((items.len() as u64) < SMALL_ELEMENTS).then_some(items);
            }
        }
        Ok(all)
    }

    fn is_small(&self) -> bool {
        let is_collection: bool = matches!(
            self.head.kind,
            Kind::List | Kind::Set | Kind::SortedSet | Kind::Hash | Kind::Stream
        );
        is_collection && self.head.bytes <= SMALL_BYTES && !self.key.keyspace.is_eventual()
    }

    async fn shard_count(&self) -> Result<u32, S::Error> {
        Ok(answer::map(self.cluster.store.call(Call::Map).await?).map.shard_count())
    }

    /// The results of the first reads, on keys of this value's keyspace.
    async fn read_many(
        &self,
        shard: ShardId,
        reads: Vec<(Bytes, Op)>,
    ) -> Result<Vec<Output>, S::Error> {
        let inspection = Inspection::Elements(self.key.keyspace, reads);
        let Output::Values(results) = self.cluster.inspect(shard, self.at, inspection).await?
        else {
            return Ok(Vec::new());
        };
        Ok(results.iter().map_while(|result| codec::decode(result.as_ref()?).ok()).collect())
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
        let output: Output = self.read(self.page_op(done, last, count)?).await?;
        self.items_of(done, output).await
    }

    fn page_op(&self, done: u64, last: Option<Bytes>, count: u64) -> Result<Op, Error<S::Error>> {
        let (first, end) = (done.cast_signed(), (done + count - 1).cast_signed());
        let behind = |name: &Bytes| [&name[..], &[planted!(Mutant::PageSkipsName).into()]].concat();
        let from: Bytes = last.as_ref().map(behind).unwrap_or_default().into();
        Ok(match self.head.kind {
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
        })
    }

    /// The items in a page that begins behind the first `done` ones.
    async fn items_of(&self, done: u64, page: Output) -> Result<Vec<Item>, Error<S::Error>> {
        let first: i64 = done.cast_signed();
        Ok(match (self.head.kind, page) {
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
                let expiries: Vec<Option<SystemTime>> = self.expiries_of(&fields).await?;
                let field = |((name, value), expires)| Item::Field { name, value, expires };
                fields.into_iter().zip(expiries).map(field).collect()
            }
            _ => mismatch(),
        })
    }

    /// The result of a read, or all siblings if the key has several.
    async fn read(&self, op: Op) -> Result<Output, S::Error> {
        let at: Option<Timestamp> = (!planted!(Mutant::ElementsReadLate)).then_some(self.at);
        match self.cluster.run(&self.key, op, at).await {
            Err(error) if error.kind() == Some(ErrorKind::Conflict) => {
                self.cluster.act(&self.key, Action::Siblings).await
            }
            result => result,
        }
    }

    async fn expiries_of(
        &self,
        fields: &[(Bytes, Bytes)],
    ) -> Result<Vec<Option<SystemTime>>, S::Error> {
        if !self.head.has_expiring_fields {
            return Ok(vec![None; fields.len()]);
        }
        let ttl = |(name, _): &(Bytes, Bytes)| Op::Hash(HashOp::Ttl(name.clone()));
        let mut outputs: Vec<Output> = Vec::new();
        if fields.len() > 1 && !self.key.keyspace.is_eventual() {
            let shard: ShardId = ring::shard_of(&self.key, self.shard_count().await?);
            outputs = self
                .read_many(
                    shard,
                    fields.iter().map(|it| (self.key.bytes.clone(), ttl(it))).collect(),
                )
                .await?;
            planted!(Mutant::FieldExpiryLost, outputs.fill(Output::None));
        }
        for field in &fields[outputs.len().min(fields.len())..] {
            outputs.push(self.read(ttl(field)).await?);
        }
        let expiry = |output: Output| match output {
            Output::Int(left @ 0..) => {
                Some(moment::of_millis(self.at.millis() + left.unsigned_abs()))
            }
            _ => None,
        };
        Ok(outputs.into_iter().map(expiry).collect())
    }
}
