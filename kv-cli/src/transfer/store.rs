//! The writes that store a round of records. Each of them may be repeated.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::thread;

use kv_client::blocking::Client;
use kv_client::values::{IntoExpiry as _, Lifetime, Only, Plan, Request};
use kv_client::{Bytes, ClientError, WriteBatch};

use super::record::{Item, Record, quoted};
use crate::failure::Failure;

/// The most records of a round.
pub(super) const ROUND_RECORDS: usize = 4_000;
/// The bytes at which a round ends. With the largest value on top, it still fits into one write.
pub(super) const ROUND_BYTES: usize = 1024 * 1024;
/// The number of typed keys that are written at a time.
const WRITERS_MAX: usize = 32;
/// The most elements of a write, far below the work that an operation may take.
const ELEMENTS_MAX: usize = 500;

/// Stores records: those of one key in their order, and different keys side by side.
pub(super) fn store(client: &Client, round: Vec<Record>) -> Result<(), Failure> {
    let mut keys: BTreeMap<Bytes, Vec<Record>> = BTreeMap::new();
    for record in round {
        keys.entry(record.key.clone()).or_default().push(record);
    }
    let (mut plain, mut typed): (WriteBatch, Vec<Vec<Record>>) = Default::default();
    for (key, records) in keys {
        // Several strings of one key may be siblings.
        match records.last().filter(|_| records.len() == 1 || !client.is_eventual()) {
            Some(Record { item: Item::String(value), expires: None, .. }) => {
                _ = plain.put(key, value.clone())
            }
            _ => typed.push(records),
        }
    }
    client.write_each(plain)?;
    let failure: OnceLock<Failure> = OnceLock::new();
    thread::scope(|scope| {
        for share in typed.chunks(typed.len().div_ceil(WRITERS_MAX).max(1)) {
            scope.spawn(|| {
                let runs = share.iter().flat_map(|records| records.chunk_by(go_together));
                let parts = runs.flat_map(|run| run.chunks(ELEMENTS_MAX));
                for part in parts.take_while(|_| failure.get().is_none()) {
                    if let Err(error) = write(client, updates(part)) {
                        failure.get_or_init(|| {
                            Failure::Usage(format!("key {}: {error}", quoted(&part[0].key)))
                        });
                    }
                }
            });
        }
    });
    failure.into_inner().map_or(Ok(()), Err)
}

fn go_together(one: &Record, next: &Record) -> bool {
    let replaces = matches!(next.item, Item::String(_) | Item::Element { index: 0, .. });
    !replaces && one.item.kind() == next.item.kind() && one.expires == next.expires
}

fn write(client: &Client, mut updates: Vec<Request>) -> Result<(), ClientError> {
    if updates.len() == 1 {
        return client.run(updates.remove(0)).map(drop);
    }
    let mut batch = WriteBatch::new();
    for update in updates {
        batch.update(update);
    }
    client.write_each(batch)
}

/// The updates for records that go together, of which there is at least one.
fn updates(part: &[Record]) -> Vec<Request> {
    let Record { key, item, expires } = &part[0];
    let (any, list, hash) = (Plan.key(key.clone()), Plan.list(key.clone()), Plan.hash(key.clone()));
    let (mut values, mut scored): (Vec<Bytes>, Vec<(Bytes, f64)>) = Default::default();
    let mut fields: Vec<(Bytes, Bytes)> = Vec::new();
    let mut ends: BTreeMap<Bytes, Option<Request>> = BTreeMap::new();
    for record in part {
        match record.item.clone() {
            Item::String(value) | Item::Element { value, .. } | Item::Member(value) => {
                values.push(value)
            }
            Item::Scored { member, score } => scored.push((member, score)),
            Item::Cell { name, value } => fields.push((name, value)),
            Item::Field { name, value, expires } => {
                ends.insert(name.clone(), expires.map(|end| hash.expire(name.clone(), end)));
                fields.push((name, value));
            }
        }
    }
    let mut updates: Vec<Request> = match item {
        Item::String(value) => {
            let lifetime =
                expires.map_or(Lifetime::Default, |end| Lifetime::Until(end.into_expiry()));
            return vec![Plan.string(key.clone()).set_with(value.clone(), Only::Always, lifetime)];
        }
        Item::Element { index: 0, .. } => vec![any.delete(), list.push_back(values)],
        // The trim takes back what an interrupted import has pushed behind its bookmark.
        Item::Element { index, .. } => vec![list.trim(0, index - 1), list.push_back(values)],
        Item::Member(_) => vec![Plan.set(key.clone()).add(values)],
        Item::Scored { .. } => vec![Plan.sorted_set(key.clone()).add(scored)],
        Item::Cell { .. } => vec![Plan.stream(key.clone()).set_cells(fields)],
        Item::Field { .. } => vec![hash.set_many(fields, Only::Always)],
    };
    updates.extend(ends.into_values().flatten().chain(expires.map(|end| any.expire(end))));
    updates
}
