//! Rebuilding the rows of corrupt blocks from a copy of their key range.
//!
//! The copy is logical: another replica has the same versions of the same keys, but in other tables, and has dropped
//! other garbage. So the blocks get what is needed to read the same as before:
//!
//! - Each version in the copy that can have been there: it passes the table's filter, and is newer than the versions
//!   below the blocks. That a newer run has it too is no reason to leave it out, because a merge may be about to remove
//!   that run.
//! - A tombstone over each version below the blocks that the copy lacks. The other replica has dropped that version
//!   along with the tombstone that hid it, which may have been in the blocks.
//!
//! The copy must be at least as new as the table, and at most as new as the tree. It lacks what its own watermarks have
//! released, so the blocks must not be replaced before the tree's durable watermarks are as high.
//!
//! Without any copy, the blocks get only tombstones, over every version that they may have hidden.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use kv_types::id::{LogIndex, Timestamp};
use kv_types::machine::encode_value;
use kv_types::storage::StorageDamage;

use super::bloom;
use super::error::TreeError;
use super::key::{VERSION_BYTES, is_tombstone, local_id_of, prefix_of, seek_key, version_of};
use super::retention::is_of_feed;
pub(crate) use super::table::Cause;
use super::table::{Reader, Run, RunCursor, Table};
use super::tree::Tree;

/// A stored key and its value.
type Row = (Vec<u8>, Bytes);

/// Stored keys with their values.
pub(crate) type Rows = BTreeMap<Vec<u8>, Bytes>;

/// Neighboring corrupt blocks of a table.
#[derive(Debug)]
pub(crate) struct CorruptBlocks {
    table: Arc<Table>,
    blocks: RangeInclusive<usize>,
    /// All of their keys lie within these.
    pub(crate) bounds: RangeInclusive<Vec<u8>>,
    pub(crate) damage: StorageDamage,
    pub(crate) cause: Cause,
}

impl CorruptBlocks {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.table, &other.table) && self.blocks == other.blocks
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.table.bytes_of(&self.blocks)
    }

    pub(crate) fn is_first_key_of_table(&self, key: &[u8]) -> bool {
        self.table.meta.smallest[..] == *key
    }

    /// Returns true if the blocks may have held rows of a local id.
    pub(crate) fn may_hold(&self, local_id: u32) -> bool {
        self.bounds.start()[..] < (local_id + 1).to_be_bytes()[..]
            && self.bounds.end()[..] > local_id.to_be_bytes()[..]
            && self.table.applied(local_id) > LogIndex(0)
    }

    /// The stored key of the oldest version of `prefix` above `version` that belongs into these blocks.
    fn key_above(&self, prefix: &[u8], version: u64) -> Option<Vec<u8>> {
        let mut key: Vec<u8> = Vec::new();
        seek_key(prefix, Timestamp(version.checked_add(1)?), &mut key);
        if key > *self.bounds.end() {
            // The blocks end between two versions of this key, perhaps at a bound with only a part of a version.
            let part: &[u8] = self.bounds.end().strip_prefix(prefix)?;
            let mut inverted: [u8; VERSION_BYTES] = [0; VERSION_BYTES];
            inverted[..part.len()].copy_from_slice(part);
            let inverted: u64 =
                u64::from_be_bytes(inverted).checked_sub(u64::from(part.len() < VERSION_BYTES))?;
            seek_key(prefix, Timestamp(!inverted), &mut key);
        }
        self.bounds.contains(&key).then_some(key)
    }
}

/// All readable versions of some keys of one local id, from other replicas.
pub(crate) struct Copy<'a> {
    /// The rows begin here.
    pub(crate) from: &'a [u8],
    /// They end before this, or with the corrupt blocks.
    pub(crate) to: &'a [u8],
    pub(crate) rows: &'a Rows,
    /// The last entry that they had applied.
    pub(crate) applied: LogIndex,
    pub(crate) gaps: Gaps,
}

/// Where a key that a copy lacks will count as lost, not as deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gaps {
    Nowhere,
    InPlaces,
    Everywhere,
}

impl Tree {
    /// Examines the tables that have had errors. Returns the new errors, and all corrupt blocks.
    pub(crate) fn find_corruption(&mut self) -> (Vec<StorageDamage>, Vec<CorruptBlocks>) {
        let (mut found, mut all): (Vec<StorageDamage>, Vec<CorruptBlocks>) = Default::default();
        let tables = self.view.version.tables().map(|(_, table)| table);
        for table in tables.filter(|table| table.is_damaged()) {
            found.extend(table.survey());
            all.extend(table.corrupt_blocks().into_iter().map(|(blocks, damage, cause)| {
                CorruptBlocks {
                    table: Arc::clone(table),
                    bounds: table.bounds(&blocks),
                    blocks,
                    damage,
                    cause,
                }
            }));
        }
        if !found.is_empty() || (all.is_empty() && self.is_compaction_blocked) {
            self.resume_compaction_if(all.is_empty());
        }
        (found, all)
    }

    /// Reads every block, so that [`Tree::find_corruption`] finds all of it.
    pub(crate) fn read_all_blocks(&self) {
        self.view.version.tables().for_each(|(_, table)| table.read_all_blocks());
    }

    /// Returns whether compaction waits for a corrupt block.
    pub(crate) fn is_compaction_blocked(&self) -> bool {
        self.is_compaction_blocked
    }

    /// The tombstones that take the place of corrupt blocks from `from` on and below `to`; none if they exceed
    /// `bytes_max`.
    ///
    /// # Errors
    /// [`TreeError`], if older runs cannot be read there either. *Nothing was changed.*
    pub(crate) fn tombstones_for(
        &self,
        corrupt: &CorruptBlocks,
        bounds: (&[u8], &[u8]),
        bytes_max: u64,
    ) -> Result<Option<Rows>, TreeError> {
        let (mut tombstones, mut bytes): (Rows, u64) = Default::default();
        planted!(self.disk.options.mutants, LossUncoversOldVersions, return Ok(Some(tombstones)));
        if !planted!(self.disk.options.mutants, LossTrustsCache) {
            self.forget_cached_blocks();
        }
        let older: Vec<Run> = self.runs_below(&corrupt.table);
        let visited = visit_rows_below(corrupt, &older, bounds, |key, value| {
            let (prefix, version): (&[u8], u64) = (prefix_of(key), version_of(key));
            // A merge under way may have brought a row of a newer run down there, which must stay visible.
            if !is_tombstone(value)
                && let Some(tombstone) = corrupt.key_above(prefix, version)
                && self.view.get(prefix, Timestamp(version_of(&tombstone))).is_err()
            {
                bytes += tombstone.len() as u64;
                tombstones.insert(tombstone, encode_value(None));
            }
            if bytes > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(visited.is_continue().then_some(tombstones))
    }

    /// Makes each read of a corrupt block fail. An intact copy in the cache would be gone after a restart.
    pub(crate) fn forget_cached_blocks(&self) {
        self.view.cache.blocks.clear();
    }

    /// Tries corrupt blocks again, because an I/O error may pass.
    pub(crate) fn retry_corrupt_blocks(&mut self) {
        let tables = self.view.version.tables().map(|(_, table)| table);
        tables.filter(|table| table.is_damaged()).for_each(|table| table.retry_corrupt_blocks());
        self.resume_compaction_if(false);
    }

    /// Lets the schedule look for tables to rewrite.
    fn resume_compaction_if(&mut self, is_unblocked: bool) {
        self.is_compaction_blocked &= !is_unblocked;
        self.schedule.on_edit();
    }

    /// The last entry whose rows corrupt blocks may have. An older copy may be outdated.
    pub(crate) fn applied_needed(&self, corrupt: &CorruptBlocks, local_id: u32) -> LogIndex {
        planted!(self.disk.options.mutants, RepairFromOlderCopy, return LogIndex(0));
        corrupt.table.applied(local_id)
    }

    /// The last entry of a local id that any table has.
    pub(crate) fn flushed(&self, local_id: u32) -> LogIndex {
        self.watermarks.applied.get(&local_id).copied().unwrap_or_default()
    }

    /// The rows that a copy contributes to corrupt blocks; none if the runs below them are newer than the copy. Its
    /// rows must be valid as of [`Tree::applied_needed`].
    ///
    /// # Errors
    /// [`TreeError`], if older runs cannot be read there either. *Nothing was changed.*
    pub(crate) fn lost_rows(
        &self,
        corrupt: &CorruptBlocks,
        copy: &Copy<'_>,
    ) -> Result<Option<Rows>, TreeError> {
        let mutants = self.disk.options.mutants;
        let local_id: u32 = local_id_of(copy.from);
        if copy.gaps != Gaps::Nowhere {
            self.forget_cached_blocks();
        }
        let older: Vec<Run> = self.runs_below(&corrupt.table);
        let below: BTreeMap<Vec<u8>, Vec<Row>> = rows_below(corrupt, &older, copy)?;
        let mut lost = Rows::new();
        for (key, value) in copy.rows {
            let prefix: &[u8] = prefix_of(key);
            let is_below: bool = below
                .get(prefix)
                .and_then(|rows| rows.first())
                .is_some_and(|(old, same)| old < key || (old == key && same == value));
            if corrupt.bounds.contains(key)
                && corrupt.table.may_contain(bloom::hash(prefix))
                && !is_below
                && !self.is_given_up(key)
            {
                lost.insert(key.clone(), value.clone());
            }
        }
        planted!(mutants, RepairWithoutTombstones, return Ok(Some(lost)));
        let mut run_count: usize = usize::MAX;
        planted!(mutants, RepairHidesOneRun, run_count = 1);
        for (key, value) in below.values().flat_map(|rows| rows.iter().take(run_count)) {
            let prefix: &[u8] = prefix_of(key);
            if is_tombstone(value) || is_of_feed(prefix) || copy.rows.contains_key(key) {
                continue;
            }
            let Some(tombstone) = corrupt.key_above(prefix, version_of(key)) else { continue };
            // A merge under way or a repair may have brought newer rows down there. The copy may be unable to read
            // them, or have yet to get them.
            if copy.gaps != Gaps::Nowhere
                && self.view.get(prefix, Timestamp(version_of(&tombstone))).is_ok()
            {
                continue;
            }
            let mut holders = older.iter().flat_map(|run| run.iter());
            if copy.gaps != Gaps::Everywhere
                && holders.any(|it| {
                    it.meta.overlaps(prefix, prefix) && self.applied_in(it, local_id) > copy.applied
                })
            {
                return Ok(None);
            }
            lost.entry(tombstone).or_insert_with(|| encode_value(None));
        }
        Ok(Some(lost))
    }

    /// Returns whether a newer run has a tombstone that stands for this version. Below it, the version would be hidden
    /// from reads, but not from a merge.
    fn is_given_up(&self, key: &[u8]) -> bool {
        let version = Timestamp(version_of(key));
        let found = self.view.get(prefix_of(key), version);
        matches!(found, Ok(Some((older, value))) if older < version && is_tombstone(&value))
            && !planted!(self.disk.options.mutants, RepairBelowLoss)
    }

    /// The runs that are older than a table.
    fn runs_below(&self, table: &Arc<Table>) -> Vec<Run> {
        let has_table = |run: &Run| run.iter().any(|it| Arc::ptr_eq(it, table));
        self.view.version.runs().skip_while(|run| !has_table(run)).skip(1).cloned().collect()
    }

    /// The last entry of a local id whose rows a table may have, including its replacement blocks.
    fn applied_in(&self, table: &Table, local_id: u32) -> LogIndex {
        let flushed = self.watermarks.applied.get(&local_id).filter(|_| table.is_damaged());
        flushed.copied().unwrap_or_else(|| table.applied(local_id))
    }

    /// Puts rows in place of corrupt blocks, and has their table rewritten. Views that are older see them too.
    pub(crate) fn replace_blocks(&mut self, corrupt: &CorruptBlocks, rows: &Rows) {
        corrupt.table.replace_blocks(corrupt.blocks.clone(), rows);
        // The replacements are right only together, so no original may be left in the cache.
        self.view.cache.blocks.clear();
        self.resume_compaction_if(true);
        planted!(self.disk.options.mutants, MergeSkipsRepairedRows, return);
        // The blocks may get rows that they never had, on which the repairs of newer tables rely. A merge that has
        // passed those keys would drop them.
        self.schedule.rewind_merges();
        if let Some(piece) = self.compaction.take() {
            self.end_of_compaction();
            piece.into_table_numbers().for_each(|number| self.disk.discard(number));
        }
    }
}

/// For each key of a copy's range that the blocks may have held, the row that a read would find without them. After a
/// repair or during a merge, runs further down may have newer ones, which follow because a merge would uncover them.
fn rows_below(
    corrupt: &CorruptBlocks,
    older: &[Run],
    copy: &Copy<'_>,
) -> Result<BTreeMap<Vec<u8>, Vec<Row>>, TreeError> {
    let mut below: BTreeMap<Vec<u8>, Vec<Row>> = BTreeMap::new();
    _ = visit_rows_below(corrupt, older, (copy.from, copy.to), |key, value| {
        let rows: &mut Vec<Row> = below.entry(prefix_of(key).to_vec()).or_default();
        if rows.last().is_none_or(|(newest, _)| version_of(key) > version_of(newest)) {
            rows.push((key.to_vec(), Bytes::copy_from_slice(value)));
        }
        ControlFlow::Continue(())
    })?;
    Ok(below)
}

/// Visits the newest version in each older run of the keys that the blocks may have held, the newest run first.
fn visit_rows_below(
    corrupt: &CorruptBlocks,
    older: &[Run],
    (from, to): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, TreeError> {
    let last: &[u8] = corrupt.bounds.end();
    let own: Run = Arc::new(vec![Arc::clone(&corrupt.table)]);
    let behind: Vec<u8> = [last, &[0]].concat();
    for (run, from) in [(&own, &behind[..])].into_iter().chain(older.iter().map(|it| (it, from))) {
        let mut cursor = RunCursor::seek(Arc::clone(run), Reader::streaming(), from)?;
        let mut previous: Vec<u8> = Vec::new();
        while !cursor.is_at_end() && cursor.key() < to && prefix_of(cursor.key()) <= last {
            let prefix: &[u8] = prefix_of(cursor.key());
            if prefix != previous && corrupt.table.may_contain(bloom::hash(prefix)) {
                previous = prefix.to_vec();
                if visit(cursor.key(), cursor.value()).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            cursor.advance()?;
        }
    }
    Ok(ControlFlow::Continue(()))
}
