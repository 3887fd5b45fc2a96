//! Merging the answers of shards into one page of a scan.
//!
//! Keys are hashed over all shards, so each shard holds a part of every range, and answers its part
//! in pages. The page of a shard names the key at which the next one begins: everything below that
//! key has been told, nothing from there on. The lowest such key of all shards is the *horizon*.
//! Rows below it are complete and may be given out; further rows may still come between those above
//! it.
//!
//! Each shard is asked for its fair share of the page and a little more. If its rows run out before
//! the page is full, it is asked for its next page. So the router fetches little more than it gives
//! out, and a page usually takes one round.
//!
//! Rows beyond the end of the page are kept for the next one. This matters for large values: each
//! shard answers one row at a time, the page holds only one of them, and the others would be
//! fetched again for every page. While rows are larger than a shard's share, the router asks only
//! shards without which the merge cannot go on.
//!
//! A backward merge is the mirror image of all that is said here ([`Direction`]).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use kv_types::id::ShardId;
use kv_types::index;
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Row, Value};
use kv_types::ring;
use kv_types::tables::SortedMap;
use kv_types::txn::VERSION_BUFFERED;

/// Keys of a page, at most.
pub const PAGE_ROWS_MAX: u32 = 10_000;
/// Bytes of keys and values of a page, at most, unless its only row is larger.
pub const PAGE_BYTES_MAX: u32 = 4 * 1024 * 1024;
/// The number of answers of one shard after which the page ends as it is. The shard may be walking
/// over deleted keys, and this progress must reach the user before the deadline of the call.
const ANSWERS_MAX: u32 = 8;
/// The least number of bytes that a shard is asked for: less is not worth a request.
const SHARE_BYTES_MIN: u32 = 4 * 1024;
/// Bytes of keys and values that are kept for next pages: for all scans of a router together, and
/// for each transaction. Further rows are fetched again.
pub(super) const AHEAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The next step of a merge.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// These shards are to be asked. Their answers lead on.
    Ask(Vec<(ShardId, KeyRange, PageLimit)>),
    /// The merge must wait for answers.
    Wait,
    /// The page is complete.
    Page(Page),
}

/// State of one shard in a merge.
#[derive(Debug)]
struct Told {
    /// The key at which the next page of the shard begins; none if it has told everything.
    next: Option<Key>,
    /// The number of its rows that are not in the page yet.
    held_count: usize,
    /// Their bytes.
    held_bytes: usize,
    /// The number of its answers.
    answer_count: u32,
    /// True while an answer is due.
    is_asked: bool,
}

/// A page in the making.
///
/// - `held` has no key below one of `rows`, and no key at or above its own shard's `next`.
/// - Beside the page, `held` has at most the rows of one answer of each shard: its share, or one
///   row that alone is larger. Between two pages it has at most [`AHEAD_BYTES_MAX`].
#[derive(Debug)]
pub(super) struct Merge {
    shard_count: u32,
    range: KeyRange,
    direction: Direction,
    limit: PageLimit,
    shards: SortedMap<ShardId, Told>,
    /// The page, so far.
    rows: Vec<Row>,
    row_bytes: usize,
    /// Rows that were told and are not in the page yet.
    held: BTreeMap<Key, (ShardId, Found)>,
    /// The size of the largest row that was told.
    largest: usize,
    /// True if a shard was asked for this page.
    has_asked: bool,
    /// True if the rows are those of an index, which lie in the shards of their keys.
    pub(super) has_index_rows: bool,
    /// True if the page ends as soon as a shard has found only deleted keys, which bounds the work for one page.
    pub(super) ends_early: bool,
}

impl Merge {
    /// Begins a merge, before any shard has answered.
    pub(super) fn new(
        range: KeyRange,
        limit: PageLimit,
        shard_count: u32,
        direction: Direction,
    ) -> Self {
        let next = (!range.is_empty()).then(|| direction.first_cut(&range));
        let told = || Told {
            next: next.clone(),
            held_count: 0,
            held_bytes: 0,
            answer_count: 0,
            is_asked: false,
        };
        Self {
            shard_count,
            range,
            direction,
            limit: clamped(limit),
            shards: (1..=shard_count).map(|shard| (ShardId(shard), told())).collect(),
            rows: Vec::new(),
            row_bytes: 0,
            held: BTreeMap::new(),
            largest: 0,
            has_asked: false,
            has_index_rows: false,
            ends_early: false,
        }
    }

    /// Asks only one shard if all keys of the range have the same `{tag}`. This does not apply to the rows of an index.
    pub(super) fn narrowed(mut self) -> Self {
        if let Some(only) = ring::shard_of_range(&self.range, self.shard_count) {
            self.shards.retain(|shard, _| *shard == only);
        }
        self
    }

    fn shard_of(&self, key: &Key) -> ShardId {
        match self.has_index_rows {
            true => ring::shard_of(&key_of_row(key), self.shard_count),
            false => ring::shard_of(key, self.shard_count),
        }
    }

    /// Begins the next page behind the last one. Answers that are still due for the last page do
    /// not count any more.
    pub(super) fn next_page(mut self, limit: PageLimit) -> Self {
        for told in self.shards.values_mut() {
            (told.answer_count, told.is_asked) = (0, false);
        }
        Self { limit: clamped(limit), rows: Vec::new(), row_bytes: 0, has_asked: false, ..self }
    }

    /// Takes back the rows of the page in the making, so that another one can begin with them.
    pub(super) fn take_back_page(&mut self) {
        let rows = core::mem::take(&mut self.rows);
        self.put_back(rows);
    }

    /// Takes back rows that were given out.
    pub(super) fn put_back(&mut self, rows: impl IntoIterator<Item = Row>) {
        for row in rows {
            let shard = self.shard_of(&row.key);
            self.hold(shard, row);
        }
    }

    /// Drops the highest rows that are held until the rest has at most `bytes_max`. Returns the
    /// bytes of the rest.
    pub(super) fn trim(&mut self, bytes_max: usize) -> usize {
        let mut bytes: usize = self.shards.values().map(|told| told.held_bytes).sum();
        while bytes > bytes_max
            && let Some(key) = self.direction.first(self.held.keys().rev()).cloned()
            && let Some((shard, found)) = self.held.remove(&key)
        {
            let size = size(&key, &found);
            bytes -= size;
            if let Some(told) = self.shards.get_mut(&shard) {
                told.held_count -= 1;
                told.held_bytes -= size;
                told.next = Some(self.direction.cut_before(key));
            }
        }
        bytes
    }

    fn hold(&mut self, shard: ShardId, row: Row) {
        let size = size(&row.key, &row.found);
        if let Some(told) = self.shards.get_mut(&shard) {
            told.held_count += 1;
            told.held_bytes += size;
        }
        self.largest = self.largest.max(size);
        self.held.insert(row.key, (shard, row.found));
    }

    /// Takes the answer of a shard. Returns false, and ignores the answer, if it does not fit the
    /// question.
    pub(super) fn take(&mut self, shard: ShardId, page: Page) -> bool {
        if !self.is_plausible(shard, &page) {
            return false;
        }
        let Some(told) = self.shards.get_mut(&shard) else {
            return false;
        };
        let is_in_range = |key: &Key| !self.direction.rest(&self.range, key.clone()).is_empty();
        told.next = page.next.filter(is_in_range);
        told.answer_count += if self.ends_early && page.rows.is_empty() { ANSWERS_MAX } else { 1 };
        told.is_asked = false;
        page.rows.into_iter().for_each(|row| self.hold(shard, row));
        true
    }

    /// Returns whether the shard was asked and the page fits: it lies in the range that was asked
    /// for, holds only keys of the shard, in order, and the next page begins behind them and behind
    /// the start.
    fn is_plausible(&self, shard: ShardId, page: &Page) -> bool {
        let asked = self.shards.get(&shard).filter(|told| told.is_asked);
        let Some(start) = asked.and_then(|told| told.next.clone()) else {
            return false;
        };
        let keys = || page.rows.iter().map(|row| &row.key);
        let direction = self.direction;
        let range = direction.rest(&self.range, start.clone());
        let are_of_shard = keys().all(|key| range.contains(key) && self.shard_of(key) == shard);
        let goes_on = page.next.as_ref().is_none_or(|next| {
            direction.order(&start, next).is_lt()
                && keys().next_back().is_none_or(|last| direction.has_passed(next, last))
        });
        are_of_shard
            && goes_on
            && keys().is_sorted_by(|one, other| direction.order(one, other).is_lt())
    }

    /// Moves complete rows into the page, and returns the next step.
    pub(super) fn turn(&mut self) -> Turn {
        let cuts = self.shards.values().filter_map(|told| told.next.as_ref());
        let horizon = cuts.min_by(|one, other| self.direction.order(one, other)).cloned();
        while let Some(row) = self.next_row(horizon.as_ref()) {
            if self.is_full_before(&row) {
                return self.page(Some(self.direction.cut_before(row.key)));
            }
            self.push(row);
        }
        let Some(horizon) = horizon else {
            return self.page(None);
        };
        let at_horizon = |told: &&Told| told.next.as_ref() == Some(&horizon);
        let is_walking = |told: &Told| !told.is_asked && told.answer_count >= ANSWERS_MAX;
        if self.is_full() || self.shards.values().filter(at_horizon).any(is_walking) {
            return self.page(Some(horizon));
        }
        self.ask(&horizon)
    }

    /// The lowest row that is held, if it is below the horizon.
    fn next_row(&self, horizon: Option<&Key>) -> Option<Row> {
        let (key, (_, found)) = self.direction.first(self.held.iter())?;
        let is_complete = horizon.is_none_or(|horizon| self.direction.has_passed(horizon, key));
        is_complete.then(|| Row { key: key.clone(), found: found.clone() })
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= self.limit.rows as usize || self.row_bytes >= self.limit.bytes as usize
    }

    fn is_full_before(&self, row: &Row) -> bool {
        let bytes = self.row_bytes + size(&row.key, &row.found);
        self.is_full() || (!self.rows.is_empty() && bytes > self.limit.bytes as usize)
    }

    /// Moves the lowest row that is held into the page.
    fn push(&mut self, row: Row) {
        let size = size(&row.key, &row.found);
        let shard = self.held.remove(&row.key).map(|(shard, _)| shard);
        if let Some(told) = shard.and_then(|shard| self.shards.get_mut(&shard)) {
            told.held_count -= 1;
            told.held_bytes -= size;
        }
        self.row_bytes += size;
        self.rows.push(row);
    }

    fn page(&mut self, next: Option<Key>) -> Turn {
        Turn::Page(Page { rows: core::mem::take(&mut self.rows), next })
    }

    /// Asks shards whose rows have run out and that have not told everything; at the first time
    /// also shards of which the page is likely to need more rows than are held.
    fn ask(&mut self, horizon: &Key) -> Turn {
        let limit = self.share();
        let (rows, bytes) = (limit.rows as usize, limit.bytes as usize);
        let is_large = self.largest > bytes;
        let tops_up = !self.has_asked && !is_large;
        let is_wanted = |told: &Told, start: &Key| {
            let is_short = 2 * told.held_count < rows && 2 * told.held_bytes < bytes;
            let is_dry = told.held_count == 0 && (!is_large || start == horizon);
            !told.is_asked && told.answer_count < ANSWERS_MAX && (is_dry || tops_up && is_short)
        };
        let mut asked = Vec::new();
        for (shard, told) in self.shards.iter_mut() {
            if let Some(start) = told.next.clone()
                && is_wanted(told, &start)
            {
                told.is_asked = true;
                asked.push((*shard, self.direction.rest(&self.range, start), limit));
            }
        }
        if asked.is_empty() {
            return Turn::Wait;
        }
        self.has_asked = true;
        Turn::Ask(asked)
    }

    /// The amount to ask of a shard for the rest of the page. For rows it is the mean and two
    /// standard deviations, because keys are spread at random. Sizes are not, so for bytes it is
    /// twice the mean.
    fn share(&self) -> PageLimit {
        let open = self.shards.values().filter(|told| told.next.is_some()).count();
        let open = u32::try_from(open).unwrap_or(u32::MAX).max(1);
        let rows = u32::try_from(self.rows.len()).unwrap_or(u32::MAX);
        let rows_left = self.limit.rows.saturating_sub(rows).max(1);
        let mean = rows_left.div_ceil(open);
        let bytes = u32::try_from(self.row_bytes).unwrap_or(u32::MAX);
        let bytes_left = self.limit.bytes.saturating_sub(bytes).max(1);
        let bytes = (bytes_left / open).saturating_mul(2).max(SHARE_BYTES_MIN);
        PageLimit { rows: (mean + 2 * mean.isqrt()).min(rows_left), bytes: bytes.min(bytes_left) }
    }
}

/// The limit of a page, within what a page may have.
fn clamped(limit: PageLimit) -> PageLimit {
    PageLimit {
        rows: limit.rows.clamp(1, PAGE_ROWS_MAX),
        bytes: limit.bytes.clamp(1, PAGE_BYTES_MAX),
    }
}

/// Applies uncommitted writes to a page of `range`: replaces, removes and inserts rows up to the
/// end of the page. Rows beyond the limit are left to the next page.
pub(super) fn overlay(
    page: Page,
    range: &KeyRange,
    limit: PageLimit,
    writes: &BTreeMap<Key, Option<Value>>,
) -> Page {
    let covered = KeyRange {
        start: range.start.clone(),
        end: page.next.clone().or_else(|| range.end.clone()),
    };
    let mut rows: BTreeMap<Key, Found> =
        page.rows.into_iter().map(|row| (row.key, row.found)).collect();
    let of_page = writes.range(covered.start.clone()..);
    for (key, value) in of_page.take_while(|(key, _)| covered.contains(key)) {
        match value.clone() {
            Some(value) => rows.insert(key.clone(), Found { version: VERSION_BUFFERED, value }),
            None => rows.remove(key),
        };
    }
    cut(rows.into_iter().map(|(key, found)| Row { key, found }), page.next, clamped(limit))
}

/// As many of the rows as the limit lets through; at least one.
fn cut(rows: impl Iterator<Item = Row>, next: Option<Key>, limit: PageLimit) -> Page {
    let mut page = Page { rows: Vec::new(), next };
    let mut bytes = 0;
    for row in rows {
        bytes += size(&row.key, &row.found);
        let is_over = page.rows.len() >= limit.rows as usize || bytes > limit.bytes as usize;
        if is_over && !page.rows.is_empty() {
            page.next = Some(row.key);
            break;
        }
        page.rows.push(row);
    }
    page
}

/// Bytes of key and value.
fn size(key: &Key, found: &Found) -> usize {
    key.bytes.len() + found.value.size()
}

/// The key that a row of an index stands for.
pub(super) fn key_of_row(row: &Key) -> Key {
    Key { keyspace: row.keyspace, bytes: index::key_of(&row.bytes) }
}

/// A page of an index with the rows of a transaction's `own` values, in place of the stored rows of keys that it has
/// written.
pub(super) fn overlay_index(
    Page { mut rows, mut next }: Page,
    (range, limit, direction): (&KeyRange, PageLimit, Direction),
    own: &BTreeMap<Key, Bytes>,
    is_written: impl Fn(&Key) -> bool,
) -> Page {
    rows.retain(|row| !is_written(&row.key));
    for (key, values) in own {
        let key = Key { keyspace: key.keyspace, bytes: index::row_of(values, &key.bytes) };
        if range.contains(&key) && next.as_ref().is_none_or(|cut| direction.has_passed(cut, &key)) {
            rows.push(Row {
                key,
                found: Found { version: VERSION_BUFFERED, value: Value::string("") },
            });
        }
    }
    rows.sort_by(|one, other| direction.order(&one.key, &other.key));
    if let Some(row) = rows.drain((clamped(limit).rows as usize).min(rows.len())..).next() {
        next = Some(direction.cut_before(row.key));
    }
    Page { rows, next }
}
