//! The cells on the disk of a node, made from its log. A look into its store would change the caches, and so the run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::id::{LogIndex, Timestamp};
use kv_types::machine::{
    LocalOutcome, LocalSummary, Machine, ReadView, StoredPage, VersionedWrite,
};
use kv_types::op::{Key, KeyRange, PageLimit};
use kv_types::read::Newest;
use kv_types::storage::{Entry, Outcome};
use kv_types::values::Datum;

use super::state::{Shown, State};

#[derive(Debug, Default)]
struct Rows(BTreeMap<Key, (Timestamp, Datum)>);

impl ReadView for Rows {
    type Error = !;

    fn newest(&self, key: &Key, _at: Timestamp) -> Result<Option<Newest>, !> {
        Ok(self.0.get(key).map(|(version, datum)| (*version, Some(datum.clone()))))
    }

    fn page(&self, range: &KeyRange, _at: Timestamp, limit: PageLimit) -> Result<StoredPage, !> {
        let within = self.0.range(&range.start..).take_while(|(key, _)| range.contains(key));
        let mut rest = within.map(|(key, (version, datum))| (key.clone(), *version, datum.clone()));
        let rows = rest.by_ref().take(limit.rows as usize).collect();
        Ok(StoredPage { rows, next: rest.next().map(|(key, ..)| key) })
    }
}

/// One life of a store. It outlasts the processes of its node.
#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) life: u64,
    /// The true time at which the node has last lost data; zero if it never has.
    pub(super) lost_at: u64,
    pub(super) summary: LocalSummary,
    /// The cells, each with the true time of its last change.
    pub(super) cells: BTreeMap<Key, (Bytes, u64)>,
    /// The writes that have been here, and were replaced or deleted.
    pub(super) buried: BTreeMap<Key, BTreeSet<Shown>>,
    /// The cells that were not yet seen on all their homes, each with the round of its last change.
    pub(super) unshared: BTreeMap<Key, u64>,
    machine: Machine,
    rows: Rows,
    log: Vec<Entry>,
}

impl Disk {
    pub(super) fn empty(life: u64, now: u64) -> Self {
        Self { life, lost_at: if life == 0 { 0 } else { now }, ..Self::default() }
    }

    /// The disk without the end of its log.
    pub(super) fn cut_at(&self, last: LogIndex, now: u64) -> Self {
        let mut rest = Self { life: self.life, lost_at: now, ..Self::default() };
        for entry in self.log.iter().take_while(|entry| entry.id.index <= last) {
            rest.apply(entry, 0);
        }
        rest
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.machine.applied().index
    }

    pub(super) fn bytes(&self, key: &Key) -> &[u8] {
        self.cells.get(key).map_or(&[], |(bytes, _)| bytes)
    }

    pub(super) fn state(&self, key: &Key) -> State {
        State::decode(self.bytes(key))
    }

    /// Applies an entry. Returns the cells that it has changed as they were, and its outcome.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        now: u64,
    ) -> (BTreeMap<Key, (Bytes, u64)>, Option<LocalOutcome>) {
        self.log.push(entry.clone());
        let Ok((batch, outcome)) = self.machine.apply(&self.rows, entry);
        self.summary =
            *self.machine.summary().and_then(|summary| summary.local).unwrap_or_default();
        let mut before: BTreeMap<Key, (Bytes, u64)> = BTreeMap::new();
        for VersionedWrite { key: row, version, value } in batch.writes {
            if row.keyspace.is_eventual() {
                let key = Key { bytes: row.bytes.slice(size_of::<u16>()..), ..row };
                before.insert(key.clone(), self.cells.remove(&key).unwrap_or_default());
                self.unshared.insert(key.clone(), self.summary.progress.round);
                if let Some(Datum::String(bytes)) = &value {
                    self.cells.insert(key, (bytes.clone(), now));
                }
            }
            match value {
                Some(datum) => self.rows.0.insert(row, (version, datum)),
                None => self.rows.0.remove(&row),
            };
        }
        (before, if let Outcome::Local(outcome) = outcome { Some(*outcome) } else { None })
    }
}
