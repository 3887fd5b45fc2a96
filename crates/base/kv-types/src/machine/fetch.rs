//! The rows that a coordinator needs for its [drafts](crate::values::Draft).

use alloc::vec::Vec;

use bytes::Bytes;

use super::view::{ReadView, own_row, with_rows};
use crate::id::Timestamp;
use crate::op::{Key, VALUE_BYTES_MAX};
use crate::read::{Fetch, Fetched, Need, Newest};
use crate::values::{Datum, Slot, WORK_MAX, node_of};

/// The most bytes of the heads that were not asked for by a [`Need`].
const HEADS_BYTES_MAX: usize = 256 * 1024;
/// The most bytes of rows. An operation that reads more runs at the leader, where only its result has to travel.
const ROWS_BYTES_MAX: usize = 1024 * 1024;

pub(super) fn answer<V: ReadView>(view: &V, fetch: &Fetch) -> Result<Fetched, V::Error> {
    let (mut heads, mut bytes): (Vec<Newest>, usize) = Default::default();
    for key in &fetch.keys {
        let head: Newest = view.newest(key, Timestamp::MAX)?.unwrap_or_default();
        bytes += head.1.as_ref().map_or(0, Datum::size);
        if bytes > HEADS_BYTES_MAX && (fetch.need.is_none() || !heads.is_empty()) {
            break;
        }
        heads.push(head);
    }
    let rows = match (&fetch.need, fetch.keys.first(), heads.first()) {
        (Some(need), Some(key), Some((_, Some(head)))) => rows_for(view, key, head, need)?,
        _ => Some(Vec::new()),
    };
    Ok(Fetched { heads, rows })
}

fn rows_for<V: ReadView>(
    view: &V,
    key: &Key,
    head: &Datum,
    need: &Need,
) -> Result<Option<Vec<(u64, Bytes)>>, V::Error> {
    let (mut rows, mut bytes): (Vec<(u64, Bytes)>, usize) = Default::default();
    // At the leader, each update of a string would send all of it back.
    let bytes_max: usize = ROWS_BYTES_MAX + if head.is_chunked() { VALUE_BYTES_MAX } else { 0 };
    with_rows(view, Timestamp::MAX, |fetch| {
        let noting = &mut |key: &Key| {
            let row: Bytes = fetch(key)?;
            bytes += row.len();
            rows.push((node_of(key), row.clone()));
            (bytes <= bytes_max).then_some(row)
        };
        let slot = Slot::open((key.keyspace, Some(head.clone())), noting, need.moment, WORK_MAX);
        slot.into_iter().for_each(|mut slot| drop(slot.try_out(&need.ops, None)));
    })?;
    // The node is named by its number, so a client reaches no row of a key that it has not locked.
    if let Some(node) = need.node.filter(|node| rows.iter().all(|(found, _)| found != node)) {
        let Some(row) = own_row(view, &head.node_key(key.keyspace, node), Timestamp::MAX)? else {
            return Ok(None);
        };
        rows.push((node, row));
    }
    Ok((bytes <= bytes_max).then_some(rows))
}
