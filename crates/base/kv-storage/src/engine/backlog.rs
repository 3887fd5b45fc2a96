//! Using the copy of a replica that has stalled before a corrupt table was written.
//!
//! Its rows may be outdated, and it cannot apply the entries that would tell. But it has those entries, and each names
//! the keys that it may write. All other keys are still the same. That holds only for the rows of the keys themselves:
//! the elements of collections, index entries and internal records depend on values that the replica cannot read.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::id::{LogIndex, Timestamp};
use kv_types::machine::{Command, Machine, StoredKey, decode_value};
use kv_types::op::Key;
use kv_types::storage::Entry;
use kv_types::wire::repair::{Backlog, RowRange};

use super::copies::Page;
use super::stored::Shard;
use crate::lsm::Tree;
use crate::mutants::Mutants;

/// The most bytes of keys that a backlog lists, so that it fits into a message beside the rows.
const KEY_BYTES_MAX: usize = 256 << 10;

/// What the entries that a machine has yet to apply may write in a range.
pub(super) fn backlog_of(machine: &Machine, entries: &[Entry], range: &RowRange) -> Backlog {
    let prepared = machine.transactions().prepared.values().flat_map(|it| &it.part.writes);
    let mut until: LogIndex = machine.applied().index;
    let prepared = prepared.map(|write| write.target()).filter(|key| range.contains(key));
    let mut writes: BTreeMap<Key, LogIndex> = prepared.map(|key| (key, until)).collect();
    let mut key_bytes: usize = 0;
    for entry in entries.iter().skip_while(|entry| entry.id.index <= machine.applied().index) {
        let keys = Command::decode(&entry.payload).ok().and_then(|command| command.written_keys());
        let goes_on: bool = entry.id.index == until.next() && key_bytes < KEY_BYTES_MAX;
        let Some(keys) = keys.filter(|_| goes_on) else { break };
        until = entry.id.index;
        for key in keys.into_iter().filter(|key| range.contains(key)) {
            writes.entry(key).or_insert_with_key(|key| {
                key_bytes += key.bytes.len() + size_of::<Key>();
                until
            });
        }
    }
    Backlog { until, writes: writes.into_iter().collect() }
}

impl Page {
    /// Makes the page valid as of a later entry, with a hole for each key that may have changed. None if it has a row
    /// of which that cannot be told.
    pub(super) fn valid_at(
        mut self,
        index: LogIndex,
        (backlog, range): (&Backlog, &RowRange),
        (shard, tree): (&Shard, &Tree),
        mutants: Mutants,
    ) -> Option<Self> {
        let machine: &Machine = &shard.machine;
        let key_of = |stored: &[u8]| StoredKey(stored.into()).decode().ok().map(|(_, key, _)| key);
        // Sweeps name no keys. They remove those that have expired, and those of dropped keyspaces.
        let is_stable = |(stored, value): (&Vec<u8>, &Bytes)| {
            let is_kept = |key: Key| {
                key.keyspace.is_of_clients() && machine.watermark_of(key.keyspace) < Timestamp::MAX
            };
            key_of(stored).is_some_and(is_kept)
                && decode_value(value)
                    .is_ok_and(|datum| datum.is_none_or(|it| !it.expires_by(machine.newest())))
        };
        if backlog.until < index || !self.rows.iter().all(is_stable) {
            return None;
        }
        let mut changed: Vec<&Key> = backlog
            .writes
            .iter()
            .filter(|(_, first)| *first <= index)
            .map(|(key, _)| key)
            .collect();
        planted!(mutants, BacklogIgnored, changed.clear());
        self.rows.retain(|stored, _| {
            key_of(stored).is_some_and(|it| changed.binary_search(&&it).is_err())
        });
        tree.forget_cached_blocks();
        for key in changed {
            // If a newer table has the key, only its past is unknown.
            match tree.current().get(&StoredKey::prefix(shard.local_id, key), Timestamp::MAX) {
                Ok(Some((version, _))) => self.readable_from = self.readable_from.max(version),
                Ok(None) | Err(_) => self.holes.push(RowRange::of_row(range.shard, key)),
            }
        }
        self.holes.extend(RowRange::of_internal_rows(range.shard).intersection(range));
        Some(self.cut_at_next())
    }
}
