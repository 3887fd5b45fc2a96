//! Reading keys at a revision, with the options of a range request.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kv_task::Store;
use kv_types::etcd::{self, Detail, Entry, Freshness, Keys, Page, Query};

use crate::locked;
use crate::messages::{KeyValue, RangeRequest, RangeResponse, sort_order, sort_target};
use crate::session::{Etcd, Session};
use crate::span::{self, Span};
use crate::status::{Result, Status};

/// The number of counts that are remembered.
const COUNTS_MAX: usize = 128;

/// The numbers of keys that remain in unfinished lists, by revision. Every page has an exact count, and counting again
/// would be quadratic.
pub(crate) type Counts = VecDeque<(i64, Keys, i64)>;

/// The earlier writes of a transaction. Its puts and deletes never overlap.
#[derive(Default)]
pub(crate) struct Overlay {
    pub(crate) puts: BTreeMap<Bytes, KeyValue>,
    pub(crate) deletes: Vec<Span>,
}

impl Overlay {
    fn hides(&self, key: &Bytes) -> bool {
        self.puts.contains_key(key) || self.deletes.iter().any(|span| span.contains(key))
    }
}

/// The state that is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The first page turns this into its revision.
    Current,
    Revision(i64),
}

impl<S: Store + 'static> Etcd<S> {
    /// Reads the first keys of a range with the permissions of `store`.
    async fn page(
        &self,
        store: &S,
        source: &mut Source,
        keys: Keys,
        limit: usize,
        detail: Detail,
    ) -> Result<Page> {
        let limit: u32 = u32::try_from(limit).unwrap_or(u32::MAX);
        let revision: i64 = match *source {
            Source::Current => 0,
            Source::Revision(revision) => revision,
        };
        let query = Query::Range { revision, limit, detail };
        let page: Page = self
            .home
            .read(store, keys, Freshness::Linearizable, query)
            .await?
            .map_err(Status::of_failure)?;
        if *source == Source::Current {
            *source = Source::Revision(page.revision);
        }
        Ok(page)
    }

    /// Counts keys, with the help of an earlier count that includes them. Clients send each page of a list to another
    /// port, so that one may begin several pages before.
    async fn count(&self, source: &mut Source, keys: Keys) -> Result<i64> {
        let includes = |(revision, known, _): &&(i64, Keys, i64)| {
            *source == Source::Revision(*revision)
                && known.start <= keys.start
                && known.end == keys.end
        };
        let closest =
            locked(&self.counts).iter().filter(includes).max_by_key(|it| &it.1.start).cloned();
        let count: i64 = match closest {
            Some((_, known, count)) => {
                count - self.count_anew(source, known.start..keys.start.clone()).await?
            }
            None => self.count_anew(source, keys.clone()).await?,
        };
        if let Source::Revision(revision) = *source {
            let mut counts = locked(&self.counts);
            counts.truncate(COUNTS_MAX - 1);
            // The copy lets go of the page that the key came in.
            counts.push_front((revision, Bytes::copy_from_slice(&keys.start)..keys.end, count));
        }
        Ok(count)
    }

    async fn count_anew(&self, source: &mut Source, mut keys: Keys) -> Result<i64> {
        let mut total: i64 = 0;
        while !keys.is_empty() {
            let page: Page =
                self.page(&self.store, source, keys.clone(), usize::MAX, Detail::Count).await?;
            total += page.count.cast_signed();
            keys.start = page.next.unwrap_or_else(|| keys.end.clone());
        }
        Ok(total)
    }
}

impl<S: Store + 'static> Session<S> {
    pub(crate) async fn get(&self, mut source: Source, key: &[u8]) -> Result<Option<KeyValue>> {
        let keys: Keys = etcd::only(span::stored(key));
        let mut page: Page =
            self.etcd.page(&self.store, &mut source, keys, 1, Detail::Values).await?;
        Ok(page.entries.pop().map(KeyValue::from))
    }

    /// Visits the first `limit` keys of a range, a page at a time. Returns the range that is left.
    pub(crate) async fn scan(
        &self,
        source: &mut Source,
        mut keys: Keys,
        (mut limit, detail): (usize, Detail),
        visit: &mut (dyn FnMut(Vec<Entry>) -> Result + Send),
    ) -> Result<Keys> {
        while limit > 0 && !keys.is_empty() {
            let page: Page =
                self.etcd.page(&self.store, source, keys.clone(), limit, detail).await?;
            limit = limit.saturating_sub(page.entries.len());
            visit(page.entries)?;
            keys.start = page.next.unwrap_or_else(|| keys.end.clone());
        }
        Ok(keys)
    }

    /// The response to a range request, with the revision that was read in its header.
    pub(crate) async fn list(
        &self,
        request: &RangeRequest,
        mut source: Source,
        overlay: &Overlay,
    ) -> Result<RangeResponse> {
        let span = Span::new(&request.key, &request.range_end);
        let puts = overlay.puts.range(span.key.clone()..).take_while(|(key, _)| span.contains(key));
        let mut puts: VecDeque<KeyValue> = puts.map(|(_, kv)| kv.clone()).collect();
        let (mut listing, reserved_before) = (Listing::new(request), self.reserved.bytes());
        let needed: usize =
            if puts.is_empty() && overlay.deletes.is_empty() { listing.needed } else { usize::MAX };
        let needs_values: bool = !request.count_only
            && (!request.keys_only || request.sort_target == sort_target::VALUE);
        let detail: Detail = if needs_values { Detail::Values } else { Detail::Keys };
        let mut visit = |page: Vec<Entry>| {
            for kv in page.into_iter().map(KeyValue::from).filter(|kv| !overlay.hides(&kv.key)) {
                puts.drain(..puts.partition_point(|put| put.key < kv.key))
                    .for_each(|put| listing.push(put));
                listing.push(kv);
            }
            listing.trim();
            self.reserved.set(reserved_before);
            self.reserved.add(listing.bytes)
        };
        let rest: Keys =
            self.scan(&mut source, span.stored(), (needed, detail), &mut visit).await?;
        puts.into_iter().for_each(|put| listing.push(put));
        let mut response: RangeResponse = listing.finish();
        if !rest.is_empty() {
            response.count += Box::pin(self.etcd.count(&mut source, rest)).await?;
        }
        response.header = match source {
            Source::Revision(revision) => self.etcd.header(revision),
            Source::Current => Box::pin(self.etcd.current_header()).await?,
        };
        Ok(response)
    }
}

/// Filters, sorts and limits the keys of a range, which it gets in key order.
struct Listing<'a> {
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
    fn new(request: &'a RangeRequest) -> Self {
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

    fn push(&mut self, mut kv: KeyValue) {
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

    fn finish(mut self) -> RangeResponse {
        self.trim();
        self.sort();
        if self.request.keys_only {
            self.kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        RangeResponse { header: None, kvs: self.kvs, more: self.more, count: self.count as i64 }
    }
}
