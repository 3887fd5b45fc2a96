//! The sweep, which removes rows that no read can see: expired keys and fields, nodes that were cut
//! off, and the keys of dropped keyspaces. It also builds and removes [indexes](super::indexes).
//!
//! It changes no answer, so it needs no locks. Only the order of versions concerns it: a prepared
//! transaction may still write below the timestamp of the sweep, which therefore stops before such a
//! key. A transaction that prepares later commits above that timestamp.
//!
//! Each entry removes a bounded number of rows. The number counts rows that exist, and never
//! tombstones or pages, which differ between replicas.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::Machine;
use super::derived::Derived;
use super::transactions::Transactions;
use super::view::{ReadView, own_row};
use super::writer::{Garbage, PAGE, ROW_BYTES, Writer, numbered, of_due_key};
use crate::codec;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Key, KeyRange};
use crate::txn::TxnWrite;
use crate::values::{Subtree, node_key, subtrees_of};

/// The rows that a sweep may always write for each of its two jobs: a fraction of a millisecond.
const ROWS_MIN: u64 = 200;
/// The rows that it may write for each job while clients make them as fast.
const ROWS_MAX: u64 = 2_048;
/// The rows that can be written in the time for reading one.
const READ_ROWS: u64 = 4;
/// The bytes of a removed value that count as a further row.
const BYTES_PER_ROW: u64 = 4_096;
/// The time for which a sweep looks ahead for the next expiry. The search passes a tombstone for each
/// expiry that was replaced, so it has to end.
const HORIZON_MS: u64 = 10_000;

impl Machine {
    /// The keys from which sweeps up to a timestamp may remove something that has expired, each with the millisecond
    /// from which on they may, in that order. The list ends after about `count_max` keys.
    ///
    /// # Errors
    /// Those of the view.
    pub fn due_by<V: ReadView>(
        &self,
        view: &V,
        at: Timestamp,
        count_max: usize,
    ) -> Result<Vec<(u64, Key)>, V::Error> {
        let end: Key = numbered(KeyspaceId::DUE, at.millis() + 1);
        let start = Key { keyspace: KeyspaceId::DUE, bytes: self.ledger.due_from.clone() };
        let mut next: Option<Key> = Some(start).filter(|it| self.ledger.due_count > 0 && *it < end);
        let mut due: Vec<(u64, Key)> = Vec::new();
        while let Some(start) = next.filter(|_| due.len() < count_max) {
            let page =
                view.page(&KeyRange { start, end: Some(end.clone()) }, Timestamp::MAX, PAGE)?;
            due.extend(page.rows.iter().filter_map(|(row, ..)| of_due_key(row)));
            next = page.next;
        }
        Ok(due)
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Does a step of the sweep.
    pub(super) fn sweep(&mut self, transactions: &Transactions) -> Result<(), V::Error> {
        if self.ledger.derived.takes_turn() {
            return self.sweep_indexes(transactions);
        }
        if let Some(start) = self.ledger.lost.unchecked.clone() {
            return self.sweep_incomplete(start, transactions);
        }
        let rows = (ROWS_MIN + (2 + READ_ROWS) * mem::take(&mut self.ledger.debt)).min(ROWS_MAX);
        // Garbage comes first, because the view does not show what the other jobs add to its queue.
        // These take turns, because both may want the same key.
        self.sweep_garbage(rows)?;
        let dropped = self.ledger.dropped.first_key_value().map(|(id, from)| (*id, from.clone()));
        self.ledger.is_turn_of_dropped ^= true;
        match dropped.filter(|_| self.ledger.is_turn_of_dropped) {
            Some((keyspace, bytes)) => self.sweep_dropped(Key { keyspace, bytes }, rows),
            None => self.sweep_expired(transactions, rows),
        }
    }

    /// Deletes the next collections that have [lost](super::lost) elements.
    fn sweep_incomplete(
        &mut self,
        start: Key,
        transactions: &Transactions,
    ) -> Result<(), V::Error> {
        let prepared = transactions.prepared.values().flat_map(|prepared| &prepared.part.writes);
        let prepared: BTreeSet<Key> = prepared.map(TxnWrite::target).collect();
        let (keyspace, mut rows): (KeyspaceId, u64) = (start.keyspace, ROWS_MAX);
        let stop = self.visit(KeyRange { start, end: None }.closed(), |writer, key, datum| {
            if rows == 0 {
                return Ok(false);
            }
            rows -= 1;
            if !writer.ledger.lost.lacks_node(writer.view, key, datum)? {
                return Ok(true);
            }
            if prepared.contains(key) {
                return Ok(false);
            }
            writer.purge(key.clone(), true, &mut rows).map(|()| true)
        })?;
        let mut later = self.ledger.catalog.keyspaces.iter().map(|it| it.id);
        let next: Option<KeyspaceId> = later.find(|id| *id > keyspace && !id.is_eventual());
        self.ledger.lost.unchecked = match stop {
            Some(bytes) => Some(Key { keyspace, bytes }),
            None => next.map(|keyspace| Key { keyspace, bytes: Bytes::new() }),
        };
        Ok(())
    }

    fn sweep_garbage(&mut self, mut rows: u64) -> Result<(), V::Error> {
        while rows > 0 && !self.ledger.garbage.is_empty() {
            let key = numbered(KeyspaceId::GARBAGE, self.ledger.garbage.start);
            let row = own_row(self.view, &key, Timestamp::MAX)?;
            let mut garbage: Option<Garbage> = row.and_then(|row| codec::decode(&row).ok());
            while rows > 0
                && let Some(Garbage { keyspace, generation, subtrees }) = &mut garbage
                && let Some(Subtree { node, is_leaf, bytes }) = subtrees.pop()
            {
                let node = node_key(*keyspace, *generation, node);
                if is_leaf {
                    self.ledger.free(*keyspace, bytes + ROW_BYTES, self.commit_ts);
                } else if !planted!(SweepLeavesNodes) {
                    subtrees.extend(
                        own_row(self.view, &node, Timestamp::MAX)?
                            .into_iter()
                            .flat_map(subtrees_of),
                    );
                }
                self.put(node, None);
                rows -= 1;
            }
            let rest = garbage.filter(|garbage| !garbage.subtrees.is_empty());
            self.ledger.garbage.start += u64::from(rest.is_none());
            self.put(key, rest.map(|rest| codec::encode(&rest).into()));
        }
        Ok(())
    }

    fn sweep_dropped(&mut self, start: Key, mut rows: u64) -> Result<(), V::Error> {
        let keyspace = start.keyspace;
        let stop = self.visit(KeyRange { start, end: None }.closed(), |writer, key, _| {
            let goes_on = rows > 0;
            if goes_on {
                writer.purge(key.clone(), !planted!(DroppedKeysStay), &mut rows)?;
            }
            Ok(goes_on)
        })?;
        match stop {
            Some(stop) => self.ledger.dropped.insert(keyspace, stop),
            None => self.ledger.dropped.remove(&keyspace),
        };
        Ok(())
    }

    fn sweep_expired(
        &mut self,
        transactions: &Transactions,
        mut rows: u64,
    ) -> Result<(), V::Error> {
        let now = self.commit_ts.millis();
        let horizon = numbered(KeyspaceId::DUE, now + HORIZON_MS);
        self.ledger.is_behind = false;
        if self.ledger.due_count == 0 || self.ledger.due_from >= horizon.bytes {
            return Ok(());
        }
        let prepared = transactions.prepared.values().flat_map(|prepared| &prepared.part.writes);
        let prepared: BTreeSet<Key> = prepared.map(TxnWrite::target).collect();
        // A hash that is due again lowers this on the way.
        let bytes = mem::replace(&mut self.ledger.due_from, horizon.bytes.clone());
        let range =
            KeyRange { start: Key { keyspace: KeyspaceId::DUE, bytes }, end: Some(horizon) };
        let stop = self.visit(range, |writer, row, content| {
            let Some((due, key)) = of_due_key(row) else { return Ok(true) };
            let is_held = prepared.contains(&key) && !planted!(SweepPassesPrepared);
            let goes_on = due <= now && rows > 0 && !is_held;
            let string_bytes =
                content.into_string().ok().and_then(|it| codec::decode::<Option<u64>>(&it).ok()?);
            // An index needs the value to find its row, and a feed needs the version.
            let derived: &Derived = &writer.ledger.derived;
            let is_indexed = derived.over(&key).next().is_some() && !planted!(SweepLeavesIndexRow);
            let has_feed =
                derived.feeds.contains_key(&key.keyspace) && !planted!(SweepWithoutChange);
            // The row may belong to a lost value, which a put has replaced since.
            let may_be_stale = writer.ledger.lost.covers(&key);
            match string_bytes.filter(|_| !is_indexed && !has_feed && !may_be_stale) {
                _ if !goes_on => {}
                _ if may_be_stale && writer.batch.writes.iter().any(|it| it.key == key) => {}
                Some(bytes) => {
                    writer.remove_string(key, due, bytes);
                    rows = rows.saturating_sub(if planted!(SweepUnbounded) { 0 } else { 2 });
                }
                None => writer.purge(key, false, &mut rows)?,
            }
            Ok(goes_on)
        })?;
        let has_fields_left = self.ledger.due_from < numbered(KeyspaceId::DUE, now + 1).bytes;
        self.ledger.is_behind = rows == 0 || has_fields_left;
        if let Some(stop) = stop.filter(|stop| *stop < self.ledger.due_from) {
            self.ledger.due_from = stop;
        }
        Ok(())
    }

    /// Removes all of a key, or what has expired of it, and takes the cost from `rows`.
    fn purge(&mut self, key: Key, is_all: bool, rows: &mut u64) -> Result<(), V::Error> {
        let before = self.batch.writes.len();
        let bytes = self.write(key, self.commit_ts.into(), |slot, _| {
            if is_all {
                slot.clear();
            }
            slot.purge(rows.div_ceil(READ_ROWS))?;
            let [old, new] = slot.sizes().map(Option::unwrap_or_default);
            Ok(old.saturating_sub(new))
        })?;
        let cost = (self.batch.writes.len() - before) as u64
            + READ_ROWS
            + bytes.unwrap_or(0) / BYTES_PER_ROW;
        planted!(PurgeUnbounded, return Ok(()));
        *rows = rows.saturating_sub(cost);
        Ok(())
    }
}
