//! The rows of cells. The version of a row is the index of its entry, and numbers are big endian.
//!
//! | keyspace of the row | key | value |
//! |---|---|---|
//! | that of the cell | shard (2 bytes), key | the cell |
//! | 2^31 + that | position (8), key | a [`Mark`] |
//! | [`QUEUES`] | millisecond or round (8), keyspace (4), key | nothing |

use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::state::Local;
use crate::eventual::{Cell, Span, position};
use crate::id::{KeyspaceId, ShardId, Timestamp};
use crate::machine::lost::Lost;
use crate::machine::view::{ReadView, VersionedWrite, WriteBatch, own_row};
use crate::op::{Key, KeyRange, PageLimit};
use crate::values::Datum;
use crate::{codec, ring};

/// The keyspaces of the queues by time and by round.
pub(super) const QUEUES: [KeyspaceId; 2] = [KeyspaceId::DUE, KeyspaceId::GARBAGE];

/// The facts about a cell by which nodes compare it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) hash: u64,
    pub(super) newest: Timestamp,
    pub(super) replaced_at: Timestamp,
}

impl Mark {
    /// The mark of a cell that is encoded as `bytes`.
    pub(super) fn of(key: &Key, cell: &Cell, bytes: &[u8]) -> Self {
        Self { hash: hash(key, bytes), newest: cell.newest(), replaced_at: cell.replaced_at() }
    }
}

fn hash(key: &Key, cell: &[u8]) -> u64 {
    if cell.is_empty() { 0 } else { xxh3_64_with_seed(cell, xxh3_64(&key.bytes)) }
}

/// A row of the index by position.
pub(super) struct Indexed {
    pub(super) position: u64,
    pub(super) key: Key,
    /// The entry that has changed the cell last.
    pub(super) changed_at: Timestamp,
    pub(super) mark: Mark,
}

fn row(keyspace: KeyspaceId, parts: &[&[u8]]) -> Key {
    Key { keyspace, bytes: parts.concat().into() }
}

pub(super) fn cell_row(shard: ShardId, key: &Key) -> Key {
    row(key.keyspace, &[&(shard.0 as u16).to_be_bytes(), &key.bytes])
}

pub(super) fn index_row(key: &Key, shard_count: u32) -> Key {
    row(key.keyspace.of_nodes(), &[&position(key, shard_count).to_be_bytes(), &key.bytes])
}

pub(super) fn queue_row(queue: usize, due: u64, key: &Key) -> Key {
    row(QUEUES[queue], &[&due.to_be_bytes(), &key.keyspace.0.to_be_bytes(), &key.bytes])
}

/// The first rows of a range, however many pages they take.
pub(super) fn first_rows<V: ReadView>(
    view: &V,
    range: KeyRange,
    count: u32,
) -> Result<Vec<(Key, Timestamp, Datum)>, V::Error> {
    let (mut rows, mut next) = (Vec::new(), Some(range.start));
    while let (Some(start), left @ 1..) = (next, count - rows.len() as u32) {
        let limit = PageLimit { rows: left, ..PageLimit::MAX };
        let page =
            view.page(&KeyRange { start, end: range.end.clone() }.closed(), Timestamp::MAX, limit)?;
        rows.extend(page.rows);
        next = page.next;
    }
    Ok(rows)
}

/// Up to `count` cells of a span, from a position on.
pub(super) fn indexed<V: ReadView>(
    view: &V,
    span: Span,
    from: u64,
    count: u32,
) -> Result<Vec<Indexed>, V::Error> {
    let at = |position: u64| row(span.keyspace.of_nodes(), &[&position.to_be_bytes()]);
    let (first, last) = span.positions().into_inner();
    let rows = first_rows(
        view,
        KeyRange { start: at(first.max(from)), end: last.checked_add(1).map(at) },
        count,
    )?;
    let decode = |(Key { mut bytes, .. }, changed_at, datum): (Key, Timestamp, Datum)| {
        let (position, mark) =
            (bytes.try_get_u64().ok()?, codec::decode(&datum.into_string().ok()?).ok()?);
        Some(Indexed { position, key: Key { keyspace: span.keyspace, bytes }, changed_at, mark })
    };
    Ok(rows.into_iter().filter_map(decode).collect())
}

impl Local {
    /// The encoded cell of a key; empty if there is none.
    pub(super) fn load<V: ReadView>(&self, view: &V, key: &Key) -> Result<Bytes, V::Error> {
        Ok(own_row(view, &self.row_of(key), Timestamp::MAX)?.unwrap_or_default())
    }

    pub(super) fn row_of(&self, key: &Key) -> Key {
        cell_row(ring::shard_of(key, self.catalog.ring.shard_count), key)
    }
}

/// The writes of one entry, which changes each cell at most once.
pub(super) struct Writer<'a, V> {
    pub(super) view: &'a V,
    pub(super) local: &'a mut Local,
    pub(super) lost: &'a mut Lost,
    pub(super) version: Timestamp,
    pub(super) batch: WriteBatch,
    /// The bytes of the cells that were read.
    pub(super) read_bytes: usize,
}

impl<V: ReadView> Writer<'_, V> {
    /// Changes a cell if `change` returns true, with all rows and sums that follow. Returns its bytes.
    pub(super) fn change(
        &mut self,
        key: &Key,
        change: impl FnOnce(&mut Cell) -> bool,
    ) -> Result<Bytes, V::Error> {
        let old = self.local.load(self.view, key)?;
        self.read_bytes += old.len();
        let mut cell = Cell::decode(&old, 0).expect("a stored cell was encoded here");
        let dues = [cell.due_ms(), cell.due_round()];
        cell.forget(self.local.progress.horizon);
        let Some(new) = change(&mut cell).then(|| cell.encode()).filter(|new| *new != old) else {
            return Ok(old);
        };
        let count = self.local.catalog.ring.shard_count;
        let (shard, position) = (ring::shard_of(key, count), position(key, count));
        let mark = Mark::of(key, &cell, &new);
        let exists = !new.is_empty();
        self.put(cell_row(shard, key), exists.then(|| new.clone()));
        self.put(index_row(key, count), exists.then(|| codec::encode(&mark).into()));
        self.requeue(0, key, dues[0], cell.due_ms());
        self.requeue(1, key, dues[1], cell.due_round());

        let (local, bucket) = (&mut *self.local, (key.keyspace, Span::bucket(position)));
        let growth = i64::from(exists) - i64::from(!old.is_empty());
        let sum = local.sums.entry(bucket).or_default();
        (sum.count, sum.hash) =
            (sum.count.wrapping_add_signed(growth), sum.hash ^ hash(key, &old) ^ mark.hash);
        if sum.count == 0 {
            local.sums.remove(&bucket);
        }
        if growth != 0 && !local.is_home(key.keyspace, shard) {
            local.stray_count = local.stray_count.wrapping_add_signed(growth);
        }
        local.freed_bytes += old.len().saturating_sub(new.len()) as u64;
        Ok(new)
    }

    pub(super) fn requeue(&mut self, queue: usize, key: &Key, old: Option<u64>, new: Option<u64>) {
        let place = |due: u64| queue_row(queue, due, key);
        if let Some(place) = old.filter(|_| old != new).map(place) {
            // After a loss, the count may be off.
            self.local.queues[queue].count = self.local.queues[queue].count.saturating_sub(1);
            self.put(place, None);
        }
        if let Some(place) = new.filter(|_| old != new).map(place) {
            let queue = &mut self.local.queues[queue];
            if queue.count == 0 || place.bytes < queue.from {
                queue.from = place.bytes.clone();
            }
            queue.count += 1;
            self.put(place, Some(Bytes::new()));
        }
    }

    pub(super) fn put(&mut self, key: Key, value: Option<Bytes>) {
        self.batch.writes.push(VersionedWrite {
            key,
            version: self.version,
            value: value.map(Datum::String),
        });
    }
}
