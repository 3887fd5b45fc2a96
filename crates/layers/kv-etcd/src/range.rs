//! Reading keys: at a snapshot or under locks, and with the options of a range request.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf as _, Bytes};
use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::{Store, answer, mismatch};
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key, KeyRange, Page, PageLimit};
use kv_types::read::Inspection;
use kv_types::values::Output;

use crate::locked;
use crate::messages::{KeyValue, RangeRequest, RangeResponse, sort_order, sort_target};
use crate::session::Session;
use crate::span::Span;
use crate::status::Result;

/// The number of paged lists whose counts are remembered.
const COUNTS_MAX: usize = 128;

/// The keys that remain in unfinished lists. Every page has an exact count, and counting again would be quadratic.
pub(crate) type Counts = VecDeque<(Timestamp, Span, i64)>;

/// The earlier writes of a transaction; none is a delete.
pub(crate) type Overlay = BTreeMap<Bytes, Option<KeyValue>>;

/// The way in which keys are read.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Snapshot(Timestamp),
    Locked(TxnHandle),
}

impl<S: Store + 'static> Session<S> {
    pub(crate) async fn read(&self, source: Source, key: Key) -> Result<Option<Found>> {
        let call: Call = match source {
            Source::Snapshot(at) => Call::GetAt { key, at },
            Source::Locked(txn) => Call::Txn { txn, op: TxnOp::Get { key } },
        };
        Ok(answer::found(self.store.call(call).await?))
    }

    pub(crate) async fn get(&self, source: Source, key: &[u8]) -> Result<Option<KeyValue>> {
        let key: Key = self.etcd.key(key);
        Ok(self.read(source, key.clone()).await?.map(|found| KeyValue::of(&key.bytes, found)))
    }

    /// Visits the first `limit` keys of a span, a page at a time. Returns the range that is left.
    pub(crate) async fn scan(
        &self,
        source: Source,
        span: &Span,
        mut limit: usize,
        visit: &mut (dyn FnMut(Vec<KeyValue>) -> Result + Send),
    ) -> Result<Option<KeyRange>> {
        if span.is_single() {
            return visit(Vec::from_iter(self.get(source, &span.key).await?)).map(|()| None);
        }
        let mut rest: Option<KeyRange> =
            (!span.is_empty()).then(|| span.stored(self.etcd.keyspace));
        while limit > 0
            && let Some(range) = rest
        {
            let (end, rows): (Option<Key>, u32) =
                (range.end.clone(), u32::try_from(limit).unwrap_or(u32::MAX));
            let page_limit: PageLimit = PageLimit { rows, ..PageLimit::MAX }.clamped();
            let call: Call = match source {
                Source::Snapshot(at) => Call::ScanAt { range, at, limit: page_limit },
                Source::Locked(txn) => {
                    Call::Txn { txn, op: TxnOp::Scan { range, limit: page_limit } }
                }
            };
            let Page { rows, next } = answer::page(self.store.call(call).await?);
            limit = limit.saturating_sub(rows.len());
            visit(rows.into_iter().map(|row| KeyValue::of(&row.key.bytes, row.found)).collect())?;
            rest = next.map(|start| KeyRange { start, end }).filter(|range| !range.is_empty());
        }
        Ok(rest)
    }

    async fn count(&self, at: Timestamp, mut rest: Option<KeyRange>) -> Result<i64> {
        let mut total: i64 = 0;
        while let Some(range) = rest.filter(|range| !range.is_empty()) {
            let call =
                Call::Inspect(self.etcd.shard, at, Inspection::StringCount(range.clone()).into());
            let output: Output =
                answer::done(self.store.call(call).await?).result.map_err(S::Error::from)?;
            let Output::Values(values) = output else { mismatch() };
            let [Some(count), next] = &values[..] else { mismatch() };
            total += count.clone().get_i64();
            rest = next
                .clone()
                .map(|bytes| KeyRange { start: Key { bytes, ..range.start }, end: range.end });
        }
        Ok(total)
    }

    /// The response to a range request, without its header.
    pub(crate) async fn list(
        &self,
        request: &RangeRequest,
        at: Timestamp,
        overlay: &Overlay,
    ) -> Result<RangeResponse> {
        let span = Span::new(&request.key, &request.range_end);
        let written: Vec<_> =
            overlay.range(span.key.clone()..).take_while(|(key, _)| span.contains(key)).collect();
        let mut puts: VecDeque<KeyValue> =
            written.iter().filter_map(|&(_, kv)| kv.clone()).collect();
        let (mut listing, reserved_before) = (Listing::new(request), self.reserved.bytes());
        let needed: usize = if written.is_empty() { listing.needed } else { usize::MAX };
        let mut visit = |page: Vec<KeyValue>| {
            for kv in page.into_iter().filter(|kv| !overlay.contains_key(&kv.key)) {
                puts.drain(..puts.partition_point(|put| put.key < kv.key))
                    .for_each(|put| listing.push(put));
                listing.push(kv);
            }
            listing.trim();
            self.reserved.set(reserved_before);
            self.reserved.add(listing.bytes)
        };
        let rest: Option<KeyRange> =
            self.scan(Source::Snapshot(at), &span, needed, &mut visit).await?;
        puts.into_iter().for_each(|put| listing.push(put));
        let mut response: RangeResponse = listing.finish();
        if rest.is_some() {
            let known = locked(&self.etcd.counts)
                .iter()
                .find(|it| it.0 == at && it.1 == span)
                .map(|it| it.2);
            response.count = match known {
                Some(count) => count,
                None => response.count + self.count(at, rest).await?,
            };
            if let Some(last) =
                response.kvs.last().filter(|_| request.sort_target == sort_target::KEY)
            {
                let (next, mut counts) = (
                    Span { key: [&last.key[..], &[0]].concat().into(), ..span },
                    locked(&self.etcd.counts),
                );
                counts.truncate(COUNTS_MAX - 1);
                counts.push_front((at, next, response.count - response.kvs.len() as i64));
            }
        }
        Ok(response)
    }
}

/// Filters, sorts and limits the keys of a range, which it gets in key order.
pub(crate) struct Listing<'a> {
    request: &'a RangeRequest,
    limit: usize,
    /// The number of keys after which further ones only add to the count.
    needed: usize,
    count: usize,
    kvs: Vec<KeyValue>,
    bytes: usize,
    more: bool,
}

impl<'a> Listing<'a> {
    pub(crate) fn new(request: &'a RangeRequest) -> Self {
        let limit: usize =
            usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
        let filters: [i64; 4] = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let needed: usize = match (request.sort_order, request.sort_target) {
            _ if request.count_only => 0,
            // With a sort target but no order, etcd also sorts only the first keys.
            (sort_order::NONE, _) | (sort_order::ASCEND, sort_target::KEY) if filters == [0; 4] => {
                limit.saturating_add(1)
            }
            _ => usize::MAX,
        };
        Self { request, limit, needed, count: 0, kvs: Vec::new(), bytes: 0, more: false }
    }

    pub(crate) fn push(&mut self, mut kv: KeyValue) {
        let request: &RangeRequest = self.request;
        let is_within =
            |revision: i64, min: i64, max: i64| revision >= min && (max == 0 || revision <= max);
        self.count += 1;
        if self.count <= self.needed
            && is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(
                kv.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
        {
            if request.keys_only && request.sort_target != sort_target::VALUE {
                kv.value = Bytes::new();
            }
            self.bytes += kv.size();
            self.kvs.push(kv);
        }
    }

    fn sort(&mut self) {
        self.kvs.sort_by(|one, other| {
            let order: Ordering = match self.request.sort_target {
                sort_target::VERSION => one.version.cmp(&other.version),
                sort_target::CREATE => one.create_revision.cmp(&other.create_revision),
                sort_target::MOD => one.mod_revision.cmp(&other.mod_revision),
                sort_target::VALUE => one.value.cmp(&other.value),
                _ => one.key.cmp(&other.key),
            };
            if self.request.sort_order == sort_order::DESCEND { order.reverse() } else { order }
        });
    }

    /// Drops the keys beyond the limit.
    fn trim(&mut self) {
        if self.kvs.len() > self.limit {
            self.sort();
            self.bytes -= self.kvs.drain(self.limit..).map(|kv| kv.size()).sum::<usize>();
            self.more = true;
        }
    }

    pub(crate) fn finish(mut self) -> RangeResponse {
        self.trim();
        self.sort();
        if self.request.keys_only {
            self.kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        RangeResponse { header: None, kvs: self.kvs, more: self.more, count: self.count as i64 }
    }
}
