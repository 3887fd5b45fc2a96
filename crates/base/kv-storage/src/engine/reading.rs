//! Reads, at the newest versions or at a timestamp of the past.
//!
//! A shard can be read from its machine's watermark on: below it, flushes and compactions may have
//! dropped versions. A shard that came in a snapshot cannot be read for the time whose versions the
//! snapshot left out, either. Such reads are refused, and never answered with leftover versions.

use bytes::Bytes;
use kv_types::id::{KeyspaceId, LogIndex, ShardId, Timestamp};
use kv_types::index::Select;
use kv_types::machine::{
    self, LocalShardId, Machine, Query, ReadView, StoredKey, StoredPage, decode_value,
};
use kv_types::op::{Found, Key, KeyRange, PageLimit, Value};
use kv_types::read::{Answer, Lookup, Lookups, Newest};
use kv_types::storage::{Read, ReadError, StorageDamage, StorageReply};
use kv_types::values::Datum;
use kv_types::wire::repair::CorruptRange;

use super::{Engine, Shard, damage_of, malformed, no_value};
use crate::lsm::{self, Prefetch, Tree, TreeError};

/// Rows of a whole shard that are fetched at a time.
const ALL_ROWS: u32 = 1_000;
const ALL_BYTES: u32 = 1 << 20;

/// The entries that a short page examines for each row of its limit, and at least.
const ENTRIES_PER_ROW: usize = 128;
const ENTRIES_MIN: usize = 512;
/// The most bytes of values in the answer to a batch.
const BATCH_BYTES_MAX: usize = 256 * 1024;

/// One shard's keys.
pub(super) struct ShardView<'a> {
    pub(super) rows: &'a lsm::ReadView,
    pub(super) local_id: LocalShardId,
    pub(super) page_rows_max: u32,
    /// If set, a read fails in the lost ranges of this machine, rather than report that a row is absent.
    pub(super) losses_of: Option<&'a Machine>,
}

impl ReadView for ShardView<'_> {
    type Error = TreeError;

    fn newest(&self, key: &Key, at: Timestamp) -> Result<Option<Newest>, TreeError> {
        let decode = |(version, value): (Timestamp, Bytes)| {
            decode_value(&value).map(|datum| (version, datum)).map_err(|_| no_value(&value))
        };
        let found = self.rows.get(&StoredKey::prefix(self.local_id, key), at)?;
        let newest: Option<Newest> = found.map(decode).transpose()?;
        if newest.as_ref().is_none_or(|(_, datum)| datum.is_none())
            && let Some(range) =
                self.lost(key.keyspace).iter().find(|range| range.rows.contains(key))
        {
            return Err(TreeError::Lost(range.clone().into()));
        }
        Ok(newest)
    }

    /// A range without an end ends with the keyspace in which it begins.
    fn page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, TreeError> {
        let (from, to) = self.bounds(range);
        self.stored_page(
            &from,
            &to,
            at,
            PageLimit { rows: limit.rows.min(self.page_rows_max), ..limit },
        )
    }

    fn short_page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, TreeError> {
        let ((from, to), rows) = (self.bounds(range), limit.rows.max(1) as usize);
        let entries: usize = (rows * ENTRIES_PER_ROW).clamp(ENTRIES_MIN, lsm::PAGE_ENTRIES_MAX);
        let scan = lsm::Scan { from: &from, to: Some(&to), at };
        let page: lsm::Page = self.rows.scan_bounded(scan, rows, limit.bytes as usize, entries)?;
        self.check_not_lost(&from, page.next.as_ref().unwrap_or(&to))?;
        decode_page(page)
    }

    fn last_page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, TreeError> {
        let ((from, to), limit) = (self.bounds(range), (limit.rows as usize, limit.bytes as usize));
        let page: lsm::Page = self.rows.scan_backward((&from, &to), at, limit)?;
        self.check_not_lost(page.next.as_ref().unwrap_or(&from), &to)?;
        decode_page(page)
    }
}

impl<'a> ShardView<'a> {
    /// A view of the rows that are there, whether or not others are lost.
    pub(super) fn new(tree: &'a Tree, local_id: LocalShardId) -> Self {
        Self { rows: tree.current(), local_id, page_rows_max: u32::MAX, losses_of: None }
    }

    /// A range as keys of the tree.
    fn bounds(&self, range: &KeyRange) -> (Vec<u8>, Vec<u8>) {
        let keyspace = u64::from(self.local_id.0) << 32 | u64::from(range.start.keyspace.0);
        let to = match &range.end {
            Some(end) => StoredKey::prefix(self.local_id, end),
            None => (keyspace + 1).to_be_bytes().into(),
        };
        (StoredKey::prefix(self.local_id, &range.start), to)
    }

    /// The page between two keys of the tree.
    fn stored_page(
        &self,
        from: &[u8],
        to: &[u8],
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, TreeError> {
        let scan = lsm::Scan { from, to: Some(to), at };
        let (rows_max, bytes_max) = (limit.rows.max(1) as usize, limit.bytes as usize);
        let page: lsm::Page = self.rows.scan(scan, rows_max, bytes_max)?;
        self.check_not_lost(from, page.next.as_deref().unwrap_or(to))?;
        decode_page(page)
    }

    /// The ranges in which the absence of a keyspace's row is an error.
    fn lost(&self, keyspace: KeyspaceId) -> &'a [CorruptRange] {
        self.losses_of.map_or(&[], |machine| machine.losses_for(keyspace))
    }

    /// Fails if a page that has covered these keys of the tree may lack rows.
    fn check_not_lost(&self, from: &[u8], to: &[u8]) -> Result<(), TreeError> {
        let (from, to): (&[u8], &[u8]) = (&from[size_of::<u32>()..], &to[size_of::<u32>()..]);
        let keyspace = KeyspaceId(from.first_chunk().copied().map_or(u32::MAX, u32::from_be_bytes));
        let range: Option<&CorruptRange> =
            self.lost(keyspace).iter().find(|it| it.rows.overlaps(from, to));
        range.map_or(Ok(()), |range| Err(TreeError::Lost(range.clone().into())))
    }

    /// All keys with their newest values.
    fn all(&self) -> Result<Vec<(Key, Timestamp, Datum)>, TreeError> {
        let mut from = self.local_id.0.to_be_bytes().to_vec();
        let to = (self.local_id.0 + 1).to_be_bytes();
        let limit = PageLimit { rows: ALL_ROWS, bytes: ALL_BYTES };
        let mut found = Vec::new();
        loop {
            let page = self.stored_page(&from, &to, Timestamp::MAX, limit)?;
            found.extend(page.rows);
            match page.next {
                Some(next) => from = StoredKey::prefix(self.local_id, &next),
                None => return Ok(found),
            }
        }
    }
}

fn decode_page(lsm::Page { rows, next }: lsm::Page) -> Result<StoredPage, TreeError> {
    let rows = rows.iter().map(decode_row).collect::<Result<_, _>>()?;
    Ok(StoredPage { rows, next: next.as_deref().map(decode_prefix).transpose()? })
}

fn decode_row(row: &lsm::Row) -> Result<(Key, Timestamp, Datum), TreeError> {
    let datum = decode_value(&row.value).ok().flatten().ok_or_else(|| no_value(&row.value))?;
    Ok((decode_prefix(&row.prefix)?, row.version, datum))
}

/// The key of which all stored versions begin like this.
pub(super) fn decode_prefix(prefix: &[u8]) -> Result<Key, TreeError> {
    let stored = StoredKey([prefix, &[0; 8]].concat());
    let decoded = stored.decode().map_err(|_| malformed("a row that is none"))?;
    Ok(decoded.1)
}

impl Engine {
    /// Reads a shard. Returns [`StorageReply::Read`], refused if the shard has not applied everything
    /// that the read must see, if the read is too old, or if the stored data are damaged.
    pub fn read(&mut self, read: &Read) -> StorageReply {
        let answer = self.answer_read(read);
        self.reply_to(read, answer)
    }

    /// Like [`Engine::read`], without waiting for the disk.
    ///
    /// # Errors
    /// The prefetches after which the read gets further.
    pub(crate) fn read_cached(&mut self, read: &Read) -> Result<StorageReply, Vec<Prefetch>> {
        self.tree.iter_mut().for_each(|tree| tree.defer_misses(true));
        let answer = self.answer_read(read);
        self.tree.iter_mut().for_each(|tree| tree.defer_misses(false));
        match answer {
            Ok(Err(TreeError::NotCached(prefetches))) => Err(prefetches),
            answer => Ok(self.reply_to(read, answer)),
        }
    }

    fn answer_read(&self, read: &Read) -> Result<Result<Answer, TreeError>, ReadError> {
        let Read { query, timestamp, .. } = read;
        match query {
            Query::Gets(keys) => self.readable_tree().map(|tree| self.gets(tree, keys, *timestamp)),
            Query::Selects(select, shards) => {
                self.readable_tree().map(|_| self.selects(read, select, shards))
            }
            _ => self.view_for(read).map(|view| match self.state.shards.get(&read.shard) {
                Some(shard) => shard.machine.answer(&view, query, *timestamp),
                None => machine::answer(&view, query, *timestamp),
            }),
        }
    }

    fn reply_to(
        &mut self,
        read: &Read,
        answer: Result<Result<Answer, TreeError>, ReadError>,
    ) -> StorageReply {
        let result = answer.and_then(|it| it.map_err(|error| self.read_error(read.shard, error)));
        self.look_at_tombstones();
        StorageReply::Read { handle: read.handle, result }
    }

    fn read_error(&mut self, shard: ShardId, error: TreeError) -> ReadError {
        if let TreeError::Lost(range) = error {
            return ReadError::Lost(range);
        }
        if self.is_repairable(&error) {
            return ReadError::Corrupt(self.corrupt_range(shard, damage_of(error)).into());
        }
        ReadError::Damaged(self.give_up(error))
    }

    fn readable_tree(&self) -> Result<&Tree, ReadError> {
        let (None, Some(tree)) = (&self.damage, &self.tree) else {
            return Err(ReadError::Damaged(self.damage.clone().expect("no tree without a reason")));
        };
        Ok(tree)
    }

    /// Answers a batch. It skips the keys for which a read of their own would be refused, because a driver may have put
    /// the batch off past the replacement of a shard.
    fn gets(
        &self,
        tree: &Tree,
        keys: &[Option<(ShardId, LogIndex, Key)>],
        at: Timestamp,
    ) -> Result<Answer, TreeError> {
        let (mut results, mut bytes_left) = (Vec::with_capacity(keys.len()), BATCH_BYTES_MAX);
        let mut prefetches: Vec<Prefetch> = Vec::new();
        for key in keys {
            let readable = key.as_ref().and_then(|(shard, at_least, key)| {
                let shard: &Shard = self.state.shards.get(shard)?;
                let oldest = shard.machine.watermark_of(key.keyspace).max(shard.readable_from);
                let is_kept: bool = oldest <= at && oldest < Timestamp::MAX;
                (is_kept && shard.machine.applied().index >= *at_least).then_some((shard, key))
            });
            let result: Option<Lookup> = match readable {
                Some((shard, key)) => {
                    let view: ShardView<'_> = self.client_view(tree, shard);
                    match machine::look_up(&view, key, at, &mut bytes_left) {
                        // The other keys are looked up all the same, so that their blocks are read in parallel.
                        Err(TreeError::NotCached(missed)) => {
                            prefetches.extend(missed);
                            continue;
                        }
                        // The key's own read gets the error.
                        Err(error) if error.is_of_rows() => Some(Lookup::Skipped),
                        result => result?,
                    }
                }
                None => Some(Lookup::Skipped),
            };
            let Some(result) = result else { return Ok(Answer::NeedsTime { next: None }) };
            results.push(result);
        }
        if !prefetches.is_empty() {
            return Err(TreeError::NotCached(prefetches));
        }
        Ok(Answer::Lookups(Lookups { at, results }))
    }

    /// Answers a batched index read. Like [`Engine::gets`], it skips a shard whose own read would be refused.
    fn selects(
        &self,
        batch: &Read,
        select: &Select,
        shards: &[Option<(ShardId, LogIndex)>],
    ) -> Result<Answer, TreeError> {
        let mut read = Read { query: Box::new(select.clone()).into(), ..*batch };
        let mut pages = vec![None; shards.len()];
        let mut bytes = 0;
        for (page, shard) in pages.iter_mut().zip(shards) {
            let Some((id, at_least)) = *shard else { continue };
            read.shard = id;
            read.at_least = at_least;
            let (Some(shard), Ok(view)) = (self.state.shards.get(&id), self.view_for(&read)) else {
                continue;
            };
            let answer: Answer = match shard.machine.answer(&view, &read.query, read.timestamp) {
                Err(error) if error.is_of_rows() => continue,
                // Only a transaction needs to know when the rows expire.
                answer => answer?.split().0,
            };
            // The first rows always fit, as they would in a reply of their own.
            if bytes > 0 && bytes + answer.size() > BATCH_BYTES_MAX {
                break;
            }
            bytes += answer.size();
            if let Answer::Page(found) = answer {
                *page = Some(found);
            }
        }
        Ok(Answer::Pages(pages))
    }

    /// The view for a read, if the read is allowed.
    fn view_for(&self, read: &Read) -> Result<ShardView<'_>, ReadError> {
        let tree: &Tree = self.readable_tree()?;
        let (at_least, applied) = (read.at_least, self.applied(read.shard).index);
        if applied < at_least {
            return Err(ReadError::NotApplied { at_least, applied });
        }
        let shard = self.state.shards.get(&read.shard);
        if shard.is_some_and(Shard::is_evicted) {
            return Err(ReadError::NoRoom);
        }
        let oldest = shard.map_or(Timestamp(0), |shard| shard.oldest(&read.query));
        // A keyspace that was dropped since the node took the read has no newest state either: sweeps take it apart.
        let mut oldest_read: Timestamp = read.query.oldest_read(read.timestamp);
        // The last write of an idle replica may be older than the retention, but its newest versions are all there.
        if matches!(&read.query, Query::Inspect(inspection, _) if inspection.is_for_replica())
            && shard.is_some_and(|shard| oldest_read >= shard.machine.newest())
        {
            oldest_read = Timestamp::MAX;
        }
        let is_gone: bool = oldest_read < oldest || oldest == Timestamp::MAX;
        // A feed has a floor of its own.
        if is_gone && !matches!(read.query, Query::Changes(_)) {
            return Err(ReadError::TooOld { oldest });
        }
        Ok(match (shard, &read.query) {
            // A shard that has applied nothing is as empty as a local id that was never used.
            (None, _) => ShardView::new(tree, LocalShardId(self.state.next_local_id)),
            (Some(shard), Query::Local(query)) if !query.is_for_client() => {
                ShardView::new(tree, shard.local_id)
            }
            (Some(shard), _) => self.client_view(tree, shard),
        })
    }

    fn client_view<'a>(&self, tree: &'a Tree, shard: &'a Shard) -> ShardView<'a> {
        let view = ShardView::new(tree, shard.local_id);
        planted!(self.mutants, LostKeyReadsAsAbsent, return view);
        ShardView { losses_of: Some(&shard.machine), ..view }
    }

    /// A shard's keys with their newest strings, in order, whether they have expired or not.
    ///
    /// # Errors
    /// [`StorageDamage`] if stored data cannot be read.
    pub fn scan(&self, shard: ShardId) -> Result<Vec<(Key, Found)>, StorageDamage> {
        let mut strings: Vec<(Key, Found)> = Vec::new();
        for (key, version, mut datum) in self.rows(shard)? {
            if let (Some(tree), Some(shard)) = (&self.tree, self.state.shards.get(&shard)) {
                let view = ShardView::new(tree, shard.local_id);
                datum = machine::joined(&view, &key, datum, Timestamp::MAX).map_err(damage_of)?;
            }
            let found = |string| (key, Found { version, value: Value::String(string) });
            strings.extend(datum.into_string().map(found));
        }
        Ok(strings)
    }

    /// All rows of a shard with their newest versions, in order.
    ///
    /// # Errors
    /// [`StorageDamage`] if stored data cannot be read.
    pub fn rows(&self, shard: ShardId) -> Result<Vec<(Key, Timestamp, Datum)>, StorageDamage> {
        let (Some(tree), Some(shard)) = (&self.tree, self.state.shards.get(&shard)) else {
            return self.damage.clone().map_or(Ok(Vec::new()), Err);
        };
        ShardView::new(tree, shard.local_id).all().map_err(damage_of)
    }
}

impl Shard {
    /// The oldest timestamp at which a query can be answered here.
    fn oldest(&self, query: &Query) -> Timestamp {
        let keys: &[Key] = match query {
            Query::Fetch(fetch) => &fetch.keys,
            _ => std::slice::from_ref(query.bounds().0),
        };
        let watermarks = keys.iter().map(|key| self.machine.watermark_of(key.keyspace));
        watermarks.fold(self.readable_from, Timestamp::max)
    }
}
