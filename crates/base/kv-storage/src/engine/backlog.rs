//! Using the copy of a replica that has stalled before a corrupt table was written.
//!
//! Its rows may be outdated, and it cannot apply the entries that would tell. But it has those entries, and each names
//! the keys that it may write, or is a sweep of those that have expired. All other keys are still the same, and so are
//! their elements. Index entries and internal records are not kept, because any write may change them.

use std::collections::{BTreeSet, VecDeque};

use kv_types::id::{KeyspaceId, LogIndex, Timestamp};
use kv_types::machine::{Command, Machine, ReadView as _, StoredKey, decode_value};
use kv_types::op::Key;
use kv_types::storage::Entry;
use kv_types::values::Datum;
use kv_types::wire::repair::{Backlog, Change, RowRange};

use super::copies::Page;
use super::reading::ShardView;
use super::stored::Shard;
use crate::lsm::Tree;
use crate::mutants::Mutants;

/// The most bytes of keys that a backlog lists, so that it fits into a message beside the rows.
const KEY_BYTES_MAX: usize = 256 << 10;
/// The most expired keys that are looked up for one copy.
const EXPIRED_KEYS_MAX: usize = 100_000;

/// What the entries that a replica has yet to apply may write in a range.
pub(super) fn backlog_of(
    (shard, tree): (&Shard, &Tree),
    entries: &[Entry],
    range: &RowRange,
    mutants: Mutants,
) -> Backlog {
    let (machine, view) = (&shard.machine, ShardView::new(tree, shard.local_id));
    let applied: LogIndex = machine.applied().index;
    let unapplied = entries.iter().skip_while(|entry| entry.id.index <= applied);
    let commands: Vec<Command> = unapplied
        .zip(applied.0 + 1..)
        .take_while(|(entry, index)| entry.id.index.0 == *index)
        .map_while(|(entry, _)| Command::decode(&entry.payload).ok())
        .collect();
    // The row of a key shows whether something of it has expired, and those of its elements do not.
    let mut expired: Option<VecDeque<(u64, Key)>> = match commands.iter().rev().find_map(sweep_time)
    {
        Some(at) if range.overlaps_elements() => {
            let due = machine.due_by(&view, at, EXPIRED_KEYS_MAX).ok();
            due.filter(|due| due.len() < EXPIRED_KEYS_MAX).map(VecDeque::from)
        }
        Some(_) | None => Some(VecDeque::new()),
    };
    expired.take_if(|_| machine.deletes_incomplete_collections());
    planted!(mutants, BacklogIgnoresSweeps, expired = Some(VecDeque::new()));
    let written = commands.iter().map_while(|command| match sweep_time(command) {
        Some(at) => {
            let expired: &mut VecDeque<(u64, Key)> = expired.as_mut()?;
            let count: usize = expired.partition_point(|(due_ms, _)| *due_ms <= at.millis());
            Some(expired.drain(..count).map(|(_, key)| key).collect())
        }
        None => command.written_keys(),
    });
    let prepared = machine.transactions().prepared.values().flat_map(|it| &it.part.writes);
    let prepared: Vec<Key> = prepared.map(|write| write.target()).collect();

    let mut backlog = Backlog { until: applied, changes: Vec::new() };
    let (mut seen, mut key_bytes): (BTreeSet<Key>, usize) = Default::default();
    for (keys, index) in [prepared].into_iter().chain(written).zip((applied.0..).map(LogIndex)) {
        if key_bytes >= KEY_BYTES_MAX {
            break;
        }
        backlog.until = index;
        for key in keys.into_iter().filter(|key| seen.insert(key.clone())) {
            for change in changes_of(&view, &key, range) {
                key_bytes += key.bytes.len() + size_of::<Change>();
                backlog.changes.push((index, change));
            }
        }
    }
    backlog
}

fn sweep_time(command: &Command) -> Option<Timestamp> {
    if let Command::Sweep { commit_ts } = command { Some(*commit_ts) } else { None }
}

/// The rows of a range that a write to a key may change.
fn changes_of(view: &ShardView<'_>, key: &Key, range: &RowRange) -> Vec<Change> {
    let mut changes: Vec<Change> = Vec::new();
    if range.contains(key) {
        changes.push(Change::Key(key.clone()));
    }
    if range.overlaps_elements_of(key.keyspace) {
        match view.newest(key, Timestamp::MAX) {
            Ok(newest) => {
                let value = newest.and_then(|(_, value)| value);
                let rows =
                    value.and_then(|it| RowRange::of_elements(range.shard, key.keyspace, &it));
                changes.extend(rows.and_then(|it| it.intersection(range)).map(Change::Elements));
            }
            Err(_) => changes.push(Change::ElementsOf(key.clone())),
        }
    }
    changes
}

impl Page {
    /// Drops all rows but the keys of clients and their elements.
    pub(super) fn keep_values(&mut self) {
        self.rows
            .retain(|stored, _| key_of(stored).is_some_and(|it| it.keyspace < KeyspaceId::DUE));
    }

    /// Makes the page valid as of a later entry, with a hole for all that may have changed. None if that cannot be
    /// told.
    pub(super) fn valid_at(
        mut self,
        index: LogIndex,
        (backlog, range): (&Backlog, &RowRange),
        (shard, tree): (&Shard, &Tree),
        mutants: Mutants,
    ) -> Option<Self> {
        if backlog.until < index {
            return None;
        }
        tree.forget_cached_blocks();
        let view = ShardView::new(tree, shard.local_id);
        let mut keys: BTreeSet<Key> = self.take_swept_keys(range, &shard.machine);
        let last: Option<Key> = self.rows.keys().next_back().and_then(|it| key_of(it));
        let has_elements: bool = last.is_some_and(|it| !it.keyspace.is_of_clients());
        let mut elements: Vec<RowRange> = Vec::new();
        let mut changes: &[(LogIndex, Change)] = &backlog.changes;
        planted!(mutants, BacklogIgnored, changes = &[]);
        for (_, change) in changes.iter().filter(|(first, _)| *first <= index) {
            match change {
                Change::Key(key) => _ = keys.insert(key.clone()),
                Change::Elements(rows) => elements.push(rows.clone()),
                Change::ElementsOf(key) if has_elements => {
                    // If it has other elements by now, only older reads could find those of the page.
                    let (version, value) =
                        view.newest(key, Timestamp::MAX).ok()?.unwrap_or_default();
                    self.readable_from = self.readable_from.max(version);
                    elements.extend(
                        value.and_then(|it| RowRange::of_elements(range.shard, key.keyspace, &it)),
                    );
                }
                Change::ElementsOf(_) => {}
            }
        }
        planted!(mutants, BacklogIgnoresElements, elements.clear());
        let is_unchanged =
            |key: Key| !keys.contains(&key) && !elements.iter().any(|rows| rows.contains(&key));
        self.rows.retain(|stored, _| key_of(stored).is_some_and(is_unchanged));
        for key in keys {
            // If a newer table has the key, only its past is unknown.
            match view.newest(&key, Timestamp::MAX) {
                Ok(Some((version, _))) => self.readable_from = self.readable_from.max(version),
                Ok(None) | Err(_) => self.holes.push(RowRange::of_row(range.shard, &key)),
            }
        }
        self.holes.extend(RowRange::of_internal_rows(range.shard).intersection(range));
        Some(self.cut_at_next())
    }

    /// Sweeps remove the keys of purged keyspaces, and what has expired. Drops the former, and returns the keys of the
    /// latter.
    fn take_swept_keys(&mut self, range: &RowRange, machine: &Machine) -> BTreeSet<Key> {
        let (mut expired, mut purged): (BTreeSet<Key>, BTreeSet<KeyspaceId>) = Default::default();
        let mut previous: Option<Key> = None;
        self.rows.retain(|stored, value| {
            let Some(key) = key_of(stored).filter(|it| it.keyspace.is_of_clients()) else {
                return true;
            };
            if machine.is_purged(key.keyspace) {
                purged.insert(key.keyspace);
                return false;
            }
            let is_newest: bool = previous.replace(key.clone()).is_none_or(|it| it != key);
            let is_live =
                |value: Option<Datum>| value.is_none_or(|it| !it.expires_by(machine.newest()));
            if is_newest && !decode_value(value).is_ok_and(is_live) {
                expired.insert(key);
            }
            true
        });
        let purged = purged.into_iter().map(|id| RowRange::of_keyspace(range.shard, id));
        self.holes.extend(purged.filter_map(|rows| rows.intersection(range)));
        expired
    }
}

fn key_of(stored: &[u8]) -> Option<Key> {
    StoredKey(stored.into()).decode().ok().map(|(_, key, _)| key)
}
