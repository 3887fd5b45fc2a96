//! Lookups, counts and comparisons.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::{Store, answer};
use kv_types::id::Timestamp;
use kv_types::index::{self, Lookup, Select, Selection, Shape};
use kv_types::op::{Direction, Page, PageLimit, Value};
use xxhash_rust::xxh3::xxh3_128;

/// The parts in which a comparison sums up rows. It keeps the rows of only one part.
const PART_COUNT: usize = 4_096;
/// The most keys that a comparison names.
const EXAMPLES_MAX: usize = 10;

/// The state that a lookup sees.
#[derive(Clone, Copy, Debug)]
pub enum Reader {
    /// That of a timestamp.
    At(Timestamp),
    /// That of a transaction, which locks all keys of the index against writers.
    In(TxnHandle),
}

/// One page of the results of an index lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hits {
    /// The matching keys, sorted by their indexed values.
    pub keys: Vec<Bytes>,
    /// The cursor for the next page, or `None` at the end. The next page may be empty.
    pub cursor: Option<Bytes>,
}

/// The next rows of a lookup, perhaps none, and the cursor behind them.
pub(crate) async fn rows<S: Store>(
    store: &S,
    reader: Reader,
    shape: &Arc<Shape>,
    lookup: &Lookup,
) -> Result<(Vec<Bytes>, Option<Bytes>), S::Error> {
    let select: Box<Select> = lookup.select(shape)?.into();
    let call: Call = match reader {
        _ if select.paging().is_some_and(|(range, ..)| range.is_empty()) => {
            return Ok((Vec::new(), None));
        }
        Reader::At(at) => Call::Select(Select { at: Some(at), ..*select }.into()),
        Reader::In(txn) => Call::Txn { txn, op: TxnOp::Select(select) },
    };
    let Page { rows, next } = answer::page(store.call(call).await?);
    Ok((rows.into_iter().map(|row| row.key.bytes).collect(), next.map(|next| next.bytes)))
}

/// A page of a lookup: full, unless it is the last one.
///
/// # Errors
/// Those of the store, also if the lookup does not fit the index. *Nothing was changed.*
pub async fn find<S: Store>(
    store: &S,
    reader: Reader,
    shape: &Arc<Shape>,
    lookup: &Lookup,
) -> Result<Hits, S::Error> {
    let limit: u32 = lookup.limit.clamp(1, PageLimit::MAX.rows);
    let mut hits = Hits { keys: Vec::new(), cursor: lookup.cursor.clone() };
    loop {
        let rest: Lookup = lookup.clone().after(hits.cursor).limit(limit - hits.keys.len() as u32);
        let found: Vec<Bytes>;
        (found, hits.cursor) = rows(store, reader, shape, &rest).await?;
        hits.keys.extend(found.iter().map(index::key_of));
        if hits.cursor.is_none() || hits.keys.len() >= limit as usize {
            return Ok(hits);
        }
    }
}

/// Shows all rows of a lookup to `visit`, whatever its limit is.
async fn walk<S: Store>(
    store: &S,
    reader: Reader,
    shape: &Arc<Shape>,
    lookup: &Lookup,
    mut visit: impl FnMut(Bytes),
) -> Result<(), S::Error> {
    let mut rest: Lookup = lookup.clone().limit(PageLimit::MAX.rows);
    loop {
        let found: Vec<Bytes>;
        (found, rest.cursor) = rows(store, reader, shape, &rest).await?;
        found.into_iter().for_each(&mut visit);
        if rest.cursor.is_none() {
            return Ok(());
        }
    }
}

/// The number of keys that a lookup finds on all its pages.
///
/// # Errors
/// As [`find`].
pub async fn count<S: Store>(
    store: &S,
    reader: Reader,
    shape: &Arc<Shape>,
    lookup: &Lookup,
) -> Result<u64, S::Error> {
    let mut count: u64 = 0;
    walk(store, reader, shape, lookup, |_| count += 1).await?;
    Ok(count)
}

/// The result of verifying an index against the keys that it covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of entries in the index.
    pub row_count: u64,
    /// The number of keys that should have an entry.
    pub key_count: u64,
    /// A sample of the keys whose entry is missing, wrong or superfluous. Empty if the index is correct.
    pub wrong: Vec<Bytes>,
}

/// Shows `visit` each row of an index with 0, and then each row that it should have with 1.
async fn walk_both<S: Store>(
    store: &S,
    at: Timestamp,
    shape: &Arc<Shape>,
    mut visit: impl FnMut(usize, Bytes),
) -> Result<(), S::Error> {
    walk(store, Reader::At(at), shape, &Lookup::all(), |row| visit(0, row)).await?;
    let mut range = shape.keys();
    loop {
        let what = Selection::Keys {
            range: range.clone(),
            limit: PageLimit::MAX,
            direction: Direction::Forward,
        };
        let call = Call::Select(
            Select { shape: Arc::clone(shape), at: Some(at), what, program: None }.into(),
        );
        let Page { rows, next } = answer::page(store.call(call).await?);
        rows.into_iter().map(|row| row.found.value).for_each(|Value::String(row)| visit(1, row));
        let Some(next) = next else { return Ok(()) };
        range.start = next;
    }
}

/// Compares an index with the keys that it covers, at a timestamp.
///
/// # Errors
/// Those of the store. *Nothing was changed.*
pub async fn compare<S: Store>(
    store: &S,
    at: Timestamp,
    shape: &Arc<Shape>,
) -> Result<Comparison, S::Error> {
    // The two come in different orders, and neither may fit into memory. So sums find the part that differs.
    let part_of = |row: &Bytes| xxh3_128(&index::key_of(row)) as usize % PART_COUNT;
    let (mut sums, mut counts): (Vec<[u128; 2]>, [u64; 2]) = (vec![[0; 2]; PART_COUNT], [0; 2]);
    walk_both(store, at, shape, |side, row| {
        counts[side] += 1;
        sums[part_of(&row)][side] ^= xxh3_128(&row);
    })
    .await?;
    let mut unmatched: BTreeSet<Bytes> = BTreeSet::new();
    if let Some(part) = sums.iter().position(|[stored, derived]| stored != derived) {
        walk_both(store, at, shape, |_, row| {
            if part_of(&row) == part && !unmatched.remove(&row) {
                // A copy, because the row is a small part of its frame.
                unmatched.insert(Bytes::copy_from_slice(&row));
            }
        })
        .await?;
    }
    let wrong: BTreeSet<Bytes> = unmatched.iter().map(index::key_of).collect();
    let [row_count, key_count] = counts;
    Ok(Comparison { row_count, key_count, wrong: wrong.into_iter().take(EXAMPLES_MAX).collect() })
}
