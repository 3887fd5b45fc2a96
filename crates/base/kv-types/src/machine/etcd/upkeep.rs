//! The work of sweeps: adding the keys from before the activation, removing compacted history, and removing the rows
//! of a dropped keyspace. None of it writes a key, so it needs no locks.

use alloc::vec::Vec;

use bytes::Bytes;

use super::rows::{self, Change, Rows, Table};
use super::{Phase, State};
use crate::etcd::{self, Position};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::ledger::Ledger;
use crate::machine::view::ReadView;
use crate::machine::writer::{ROW_BYTES, Writer};
use crate::op::Key;

/// The keys or events, and the bytes of copied values, after which a sweep stops.
const STEP_ROWS: u32 = 512;
const STEP_BYTES: u64 = 1 << 20;
/// The age below which history is not compacted automatically, if the keyspace has no retention.
const RETENTION_MS: u64 = 3_600_000;

impl Ledger {
    fn etcd_retention_ms(&self, keyspace: KeyspaceId) -> u64 {
        self.retention_ms(keyspace).unwrap_or(RETENTION_MS)
    }

    /// The cluster time in milliseconds from which on a sweep has work for the etcd API.
    pub(in crate::machine) fn etcd_due_ms(&self) -> Option<u64> {
        let due_ms = |(id, state): (&KeyspaceId, &State)| match state.phase {
            Phase::Purged => None,
            Phase::Ready if self.catalog.get(*id).is_some() => {
                let removal =
                    state.oldest.and_then(|((revision, _), at)| match revision < state.floor {
                        true => Some(0),
                        false => state
                            .is_excess(revision)
                            .then(|| self.gaps.after(at, self.etcd_retention_ms(*id))),
                    });
                removal.into_iter().chain(state.next_floor.map(|(_, due_ms)| due_ms)).min()
            }
            Phase::Ready | Phase::Filling(_) | Phase::Purging(_) => Some(0),
        };
        self.etcd.keyspaces.iter().filter_map(due_ms).min()
    }
}

impl State {
    /// Returns whether the oldest revision is to be compacted once it is old enough. The last one always stays, so that
    /// a watch that has missed nothing can resume.
    fn is_excess(&self, oldest: i64) -> bool {
        self.history_bytes > self.retention.bytes_max && oldest < self.revision
    }
}

impl<V: ReadView> Writer<'_, V> {
    pub(in crate::machine) fn sweep_etcd(&mut self) -> Result<(), V::Error> {
        let now: Timestamp = self.commit_ts;
        for keyspace in self.ledger.etcd.stored().collect::<Vec<KeyspaceId>>() {
            let is_dropped: bool = self.ledger.catalog.get(keyspace).is_none();
            let old_until: Timestamp =
                self.ledger.gaps.before(now, self.ledger.etcd_retention_ms(keyspace));
            let Some(mut rows) = self.etcd_rows(keyspace) else { continue };
            let freed: u64 = if is_dropped {
                rows.purge(now)?
            } else if rows.state.phase == Phase::Ready {
                rows.remove_history(now, old_until)?
            } else {
                rows.fill()?;
                0
            };
            // No read can see these rows any more, so the store may reclaim them at once.
            self.ledger.reclaimable += freed;
        }
        Ok(())
    }
}

impl<V: ReadView> Rows<'_, V> {
    /// Adds the next keys from before the activation.
    pub(super) fn fill(&mut self) -> Result<(), V::Error> {
        let Phase::Filling(from) = self.state.phase.clone() else { return Ok(()) };
        let (mut count, mut bytes): (u32, u64) = (0, 0);
        let place = (self.keyspace, Timestamp::MAX);
        let stop = self.visit(
            place,
            from..etcd::ALL.end,
            STEP_ROWS + 1,
            |rows, (key, version, datum)| {
                if count >= STEP_ROWS || bytes >= STEP_BYTES {
                    return Ok(false);
                }
                count += 1;
                bytes += datum.joined_size() as u64;
                planted!(
                    EtcdOldKeySkipped,
                    if count.is_multiple_of(4) {
                        return Ok(true);
                    }
                );
                if etcd::is_key(&key.bytes) && rows.head(&key.bytes)?.is_none() {
                    rows.add_old_key(key, version, datum)?;
                }
                Ok(true)
            },
        )?;
        self.state.phase = stop.map_or(Phase::Ready, Phase::Filling);
        Ok(())
    }

    /// Removes the oldest events that are no longer needed, with the versions that they replaced. Returns their bytes.
    fn remove_history(&mut self, now: Timestamp, old_until: Timestamp) -> Result<u64, V::Error> {
        if let Some((floor, _)) =
            self.state.next_floor.take_if(|(_, due_ms)| *due_ms <= now.millis())
        {
            self.state.floor = self.state.floor.max(floor);
            self.state.plan_floor(now);
        }
        let Some((oldest, _)) = self.state.oldest.take() else { return Ok(0) };
        let (mut count, before): (u32, u64) = (0, self.state.history_bytes);
        self.visit_table(self.event_row(oldest)..self.end_of(Table::Events), 8, |rows, row| {
            let position @ (revision, _) = rows::position_of(&row.0.bytes);
            let Some((_, change)) = rows::decode::<Change>(row) else { return Ok(true) };
            let state: &mut State = rows.state;
            if count < STEP_ROWS && change.at <= old_until && state.is_excess(revision) {
                state.floor = state.floor.max(revision + 1);
                state.compacted = state.compacted.max(state.floor);
            }
            if count >= STEP_ROWS || revision >= state.floor {
                state.oldest = Some((position, change.at));
                return Ok(false);
            }
            count += 1;
            rows.remove_event(position, &change)?;
            Ok(true)
        })?;
        Ok(before - self.state.history_bytes)
    }

    fn remove_event(&mut self, position: Position, change: &Change) -> Result<(), V::Error> {
        let (Change { key, previous, is_delete, bytes, .. }, revision) = (change, position.0);
        self.state.history_bytes -= bytes;
        self.remove(self.event_row(position));
        if *previous != 0 {
            self.remove(self.version_row(key, *previous));
        }
        if *is_delete || planted!(EtcdSweepRemovesKeptVersion) {
            self.remove(self.version_row(key, revision));
        }
        if *is_delete && self.head(key)?.is_some_and(|head| head.mod_revision == revision) {
            self.remove(self.row(Table::Heads, key));
        }
        Ok(())
    }

    /// Removes the next rows of a dropped keyspace. Returns their bytes.
    fn purge(&mut self, now: Timestamp) -> Result<u64, V::Error> {
        let all = self.everything();
        let Key { keyspace, bytes: from } = match self.state.phase.clone() {
            Phase::Purging(from) => from,
            Phase::Filling(_) | Phase::Ready | Phase::Purged => {
                Key { keyspace: KeyspaceId::ETCD_HISTORY, bytes: all.start.clone() }
            }
        };
        let is_history: bool = keyspace == KeyspaceId::ETCD_HISTORY;
        let (mut count, mut freed): (u32, u64) = (0, 0);
        let place = (keyspace, Timestamp::MAX);
        let stop: Option<Bytes> =
            self.visit(place, from..all.end, STEP_ROWS + 1, |rows, (row, _, content)| {
                if count >= STEP_ROWS || freed >= 4 * STEP_BYTES {
                    return Ok(false);
                }
                count += 1;
                freed += (row.bytes.len() + content.size()) as u64 + ROW_BYTES;
                match is_history {
                    true => rows.remove(row.bytes),
                    false => rows.set_attachment(row.bytes, now, false),
                }
                Ok(true)
            })?;
        self.state.phase = match stop {
            Some(bytes) => Phase::Purging(Key { keyspace, bytes }),
            None if is_history => {
                Phase::Purging(Key { keyspace: KeyspaceId::ETCD_ATTACHED, bytes: all.start })
            }
            None => Phase::Purged,
        };
        Ok(freed)
    }
}
