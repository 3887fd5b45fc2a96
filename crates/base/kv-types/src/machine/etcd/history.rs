//! Gives the writes of an entry their revision, and adds them to the history.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Phase;
use super::rows::{Change, Rows, Table};
use crate::etcd::{self, Entry, Metadata};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::view::{ReadView, VersionedWrite, WriteBatch, joined, with_rows};
use crate::machine::writer::{ROW_BYTES, Writer};
use crate::op::Key;
use crate::revision;
use crate::values::Datum;

/// An allowance for an event and the version that it replaces, beside their keys and the value.
const EVENT_BYTES: u64 = 2 * ROW_BYTES + 64;
/// The highest create revision that a write through another API can raise the counter to. Any writer may do that, so it
/// must harm no client, and some cannot handle more than 14 digits.
const FOREIGN_REVISION_MAX: i64 = 1_000_000_000_000;

impl<V: ReadView> Writer<'_, V> {
    pub(super) fn etcd_rows(&mut self, keyspace: KeyspaceId) -> Option<Rows<'_, V>> {
        let state = self.ledger.etcd.keyspaces.get_mut(&keyspace)?;
        Some(Rows { view: self.view, keyspace, state, pending: &mut self.etcd })
    }

    /// Completes the entry's rows with those of the etcd API.
    pub(in crate::machine) fn finish(mut self) -> Result<WriteBatch, V::Error> {
        if !self.ledger.etcd.is_used() {
            return Ok(self.batch);
        }
        let (view, at) = (self.view, self.commit_ts);
        for (&keyspace, state) in &mut self.ledger.etcd.keyspaces {
            // The sweep of a dropped keyspace is no history.
            if self.ledger.catalog.get(keyspace).is_none() {
                continue;
            }
            let mut writes: Vec<(Bytes, Option<Bytes>)> = Vec::new();
            for write in &self.batch.writes {
                if write.key.keyspace == keyspace && etcd::is_key(&write.key.bytes) {
                    writes.push((write.key.bytes.clone(), string_of(view, write, &self.batch)?));
                }
            }
            Rows { view, keyspace, state, pending: &mut self.etcd }.record(writes, at)?;
        }
        self.etcd.move_into(&mut self.batch, &mut self.ledger.etcd.row_version);
        Ok(self.batch)
    }
}

/// The string that a write of a batch stores. A collection is invisible to the API.
fn string_of<V: ReadView>(
    view: &V,
    write: &VersionedWrite,
    batch: &WriteBatch,
) -> Result<Option<Bytes>, V::Error> {
    let Some(datum) = write.value.clone() else { return Ok(None) };
    with_rows(view, Timestamp::MAX, |stored| {
        let mut chunk = |row: &Key| match batch.writes.iter().find(|it| it.key == *row) {
            Some(written) => written.value.clone()?.into_string().ok(),
            None => stored(row),
        };
        datum.joined(write.key.keyspace, &mut chunk).into_string().ok()
    })
}

impl<V: ReadView> Rows<'_, V> {
    fn record(
        &mut self,
        writes: Vec<(Bytes, Option<Bytes>)>,
        at: Timestamp,
    ) -> Result<(), V::Error> {
        if !self.pending.is_request {
            self.state.has_clients &= self.state.key_count > 0;
            self.pass_foreign_revisions(&writes);
        }
        let revision: i64 = self.state.next_revision(at);
        let mut number: u32 = 0;
        for (key, string) in writes {
            let previous: Option<Metadata> = self.live_head(&key)?;
            if previous.is_none() && string.is_none() {
                continue;
            }
            let change = Change {
                key: key.clone(),
                previous: previous.map_or(0, |it| it.mod_revision),
                is_delete: string.is_none(),
                bytes: EVENT_BYTES + 2 * key.len() as u64 + previous.map_or(0, |it| it.size),
                at,
            };
            let previous_lease: i64 = previous.map_or(0, |it| it.lease);
            self.state.key_count += u64::from(string.is_some());
            self.state.key_count -= u64::from(previous.is_some());
            self.state.has_clients |= self.pending.is_request;
            let mut entry = Entry::stored(key, revision, string);
            if !self.pending.is_request {
                self.limit_lease(&mut entry.metadata, previous_lease)?;
            }
            self.store(entry, previous_lease, at)?;
            self.state.revision = self.state.revision.max(revision);
            if !self.pending.is_request {
                planted!(DirectWriteWithoutEvent, continue);
            }
            let position = (revision, number);
            number += 1;
            self.put(self.event_row(position), &change);
            self.state.history_bytes += change.bytes;
            if self.state.oldest.is_none_or(|(oldest, _)| position < oldest) {
                self.state.oldest = Some((position, at));
            }
        }
        Ok(())
    }

    /// Anybody who may write a key through another API chooses its header, but only a request of the etcd API is
    /// checked for the permission to use a lease.
    fn limit_lease(&self, metadata: &mut Metadata, previous_lease: i64) -> Result<(), V::Error> {
        let is_attaching: bool = metadata.lease != 0 && metadata.lease != previous_lease;
        if is_attaching && self.lease(metadata.lease)?.is_some_and(|lease| lease.timer.is_some()) {
            metadata.lease = 0;
        }
        Ok(())
    }

    /// The `kv restore` and `kv migrate` of release 0.4.0 copy keys with the create revisions of another server into an
    /// empty keyspace. Revisions jump about a second after they end. A key that is created before that must not
    /// overtake the copied ones at a lock.
    fn pass_foreign_revisions(&mut self, writes: &[(Bytes, Option<Bytes>)]) {
        if !self.state.is_counted || self.state.has_clients {
            return;
        }
        for string in writes.iter().flat_map(|(_, string)| string) {
            let created: i64 =
                Entry::stored(Bytes::new(), 0, Some(string.clone())).metadata.create_revision;
            if created <= FOREIGN_REVISION_MAX {
                self.state.revision = self.state.revision.max(created);
            }
        }
    }

    /// The metadata of a key that exists.
    fn live_head(&mut self, key: &Bytes) -> Result<Option<Metadata>, V::Error> {
        let mut head: Option<Metadata> = self.head(key)?;
        if head.is_none() && matches!(self.state.phase, Phase::Filling(_)) {
            let key = Key { keyspace: self.keyspace, bytes: key.clone() };
            if let Some((version, Some(datum))) = self.view.newest(&key, Timestamp::MAX)? {
                head = self.add_old_key(key, version, datum)?;
            }
        }
        Ok(head.filter(Metadata::exists))
    }

    /// Adds the rows of a key that was written before the activation.
    pub(super) fn add_old_key(
        &mut self,
        key: Key,
        version: Timestamp,
        datum: Datum,
    ) -> Result<Option<Metadata>, V::Error> {
        let Ok(string) = joined(self.view, &key, datum, Timestamp::MAX)?.into_string() else {
            return Ok(None);
        };
        let entry = Entry::stored(key.bytes, revision::of(version), Some(string));
        let metadata: Metadata = entry.metadata;
        self.store(entry, 0, version)?;
        self.state.key_count += 1;
        Ok(Some(metadata))
    }

    fn store(&mut self, entry: Entry, previous_lease: i64, at: Timestamp) -> Result<(), V::Error> {
        let Entry { key, metadata, value } = entry;
        self.put(self.row(Table::Heads, &key), &metadata);
        self.put(self.version_row(&key, metadata.mod_revision), &(metadata, value));
        self.move_key(&key, [previous_lease, metadata.lease], at)
    }
}
