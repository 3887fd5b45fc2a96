//! One piece of a compaction: some neighboring tables of a level, merged with the newer runs over their keys.
//!
//! Without newer runs, it rewrites one table. With them, it ends at the first gap between two old tables after it has
//! done a table's worth, or where it can skip old tables that no newer key falls into.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::super::disk::Disk;
use super::super::error::TreeError;
use super::super::key::{local_id_of, prefix_of, version_of};
use super::super::merge::{Merge, Source};
use super::super::options::TreeOptions;
use super::super::retention::Retention;
use super::super::table::{Reader, Run, RunCursor, Table, TableBuilder};
use super::super::version::{LEVEL_COUNT, may_hold_key};
use super::super::view::ReadView;
use super::Inputs;
use super::tiers::RunMerge;

/// Number of bytes written before an early sync. Fewer gain little, and cost much on a disk with slow syncs.
const EARLY_SYNC_BYTES: u64 = 512 * 1024;
/// A table that is this many times smaller than a full one joins its neighbor, so that small tables do not pile up.
const SMALL_SHARE: u64 = 4;

/// A piece in the making.
#[derive(Debug)]
pub(crate) struct Piece {
    /// The level of the old tables and the new ones.
    pub(crate) level: usize,
    /// The entries of the newer runs.
    newer: Merge<'static>,
    /// True once one of those was taken.
    has_begun: bool,
    /// The first key of the newer runs that is left to the next piece; none while this one takes more.
    pub(super) resume_at: Option<Vec<u8>>,
    /// The run of the level, and the first of its tables that the piece has not reached.
    run: Run,
    next_table: usize,
    /// The entries of the old table that is being read.
    old: Option<RunCursor<'static>>,
    /// The old tables that the piece replaces.
    pub(super) replaced: Vec<Arc<Table>>,
    filter: Filter,
    builder: Option<TableBuilder>,
    /// The new tables that are complete.
    pub(crate) outputs: Vec<Arc<Table>>,
    /// Bytes of the entries that were looked at.
    pub(crate) done: u64,
}

/// The choice of the entries that a piece keeps.
#[derive(Debug)]
struct Filter {
    /// Local ids whose keys are left out.
    deleted: BTreeSet<u32>,
    retention: Retention,
    /// The runs below the piece, whose versions a tombstone must go on hiding.
    older: Vec<Run>,
    /// The runs above the piece, if it is to drop the versions that they hide. That costs a lookup for each key.
    hiding: Option<ReadView>,
}

impl Filter {
    fn keeps(&mut self, key: &[u8], value: &[u8]) -> Result<bool, TreeError> {
        let is_bottom = |prefix: &[u8]| !may_hold_key(&self.older, prefix);
        // The retention comes first, because it must see every key.
        if !self.retention.keeps(key, value, is_bottom) || self.deleted.contains(&local_id_of(key))
        {
            return Ok(false);
        }
        let watermark = self.retention.watermark();
        let Some(hiding) = self.hiding.as_ref().filter(|_| version_of(key) < watermark.0) else {
            return Ok(true);
        };
        // An equal version is a copy that an unfinished merge is about to remove.
        let newest = hiding.get(prefix_of(key), watermark)?;
        Ok(newest.is_none_or(|(version, _)| version.0 <= version_of(key)))
    }
}

impl Piece {
    fn new(
        inputs: &Inputs<'_>,
        level: usize,
        newer: Merge<'static>,
        hiding: Option<ReadView>,
    ) -> Self {
        let version = &inputs.view.version;
        let mut older: Vec<Run> =
            (level + 1..LEVEL_COUNT).map(|it| version.run(it).clone()).collect();
        planted!(inputs.options.mutants, TombstoneDroppedEarly, older.clear());
        let filter = Filter {
            deleted: inputs.deleted.clone(),
            retention: Retention::new(inputs.watermarks.clone()),
            older,
            hiding,
        };
        Self {
            level,
            newer,
            has_begun: false,
            resume_at: None,
            run: version.run(level).clone(),
            next_table: 0,
            old: None,
            replaced: Vec::new(),
            filter,
            builder: None,
            outputs: Vec::new(),
            done: 0,
        }
    }

    /// The next piece of a merge. With `drops_hidden`, it also drops the versions that other runs hide.
    pub(super) fn of_merge(
        inputs: &Inputs<'_>,
        merge: &RunMerge,
        drops_hidden: bool,
    ) -> Result<Self, TreeError> {
        let mut sources: Vec<Source<'static>> = Vec::new();
        for run in merge.newer_runs(&inputs.view.version) {
            sources.push(Source::Run(RunCursor::seek(run, Reader::streaming(), &merge.resume_at)?));
        }
        let hiding = drops_hidden.then(|| inputs.view.tables_above(1));
        Ok(Self::new(inputs, merge.output_level(), Merge::new(sources), hiding))
    }

    /// The piece that writes one table anew, without its garbage.
    pub(super) fn of_table(
        inputs: &Inputs<'_>,
        level: usize,
        table: &Arc<Table>,
    ) -> Result<Self, TreeError> {
        let hiding = inputs.view.tables_above(level);
        let mut piece = Self::new(inputs, level, Merge::new(Vec::new()), Some(hiding));
        piece.open(table.clone())?;
        Ok(piece)
    }

    fn open(&mut self, table: Arc<Table>) -> Result<(), TreeError> {
        self.old = Some(RunCursor::seek(Arc::new(vec![table.clone()]), Reader::streaming(), &[])?);
        self.replaced.push(table);
        Ok(())
    }

    /// Continues for about `budget` bytes, or to the end of a table. Returns true when everything is done.
    pub(crate) fn step(&mut self, disk: &mut Disk, budget: u64) -> Result<bool, TreeError> {
        let end: u64 = self.done.saturating_add(budget);
        while self.done < end {
            self.old.take_if(|old| old.is_at_end());
            self.plan_next_key(&disk.options)?;
            // A repair may have left the next old table without entries.
            if self.old.as_ref().is_some_and(RunCursor::is_at_end) {
                continue;
            }
            let newer = self.newer.entry().filter(|_| self.resume_at.is_none());
            let old = self.old.as_ref().map(|old| (old.key(), old.value()));
            let ((key, value), is_newer) = match (newer, old) {
                (Some(newer), Some(old)) if old.0 < newer.0 => (old, false),
                (Some(newer), _) => (newer, true),
                (None, Some(old)) => (old, false),
                (None, None) => return self.end_table(disk).map(|()| true),
            };
            if let Some(builder) = &self.builder
                && builder.size() >= disk.options.table_bytes
                && prefix_of(builder.last_key()) != prefix_of(key)
            {
                return self.end_table(disk).map(|()| false);
            }
            if self.filter.keeps(key, value)? {
                match &mut self.builder {
                    Some(builder) => builder.add(key, value)?,
                    None => self.builder.insert(disk.begin_table()?).add(key, value)?,
                }
            }
            self.done += (key.len() + value.len()) as u64;
            match &mut self.old {
                Some(old) if !is_newer => old.advance()?,
                _ => self.advance_newer()?,
            }
        }
        Ok(false)
    }

    /// Unlike [`Self::done`], these are compressed, as the limits of tables are.
    fn written_bytes(&self) -> u64 {
        let complete: u64 = self.outputs.iter().map(|table| table.meta.size).sum();
        complete + self.builder.as_ref().map_or(0, TableBuilder::size)
    }

    fn advance_newer(&mut self) -> Result<(), TreeError> {
        self.has_begun = true;
        self.newer.advance()
    }

    /// Before a new key of the newer runs: ends the piece, or opens the old table that comes with that key.
    fn plan_next_key(&mut self, options: &TreeOptions) -> Result<(), TreeError> {
        let Some((key, _)) = self.newer.entry().filter(|_| self.resume_at.is_none()) else {
            return Ok(());
        };
        let key: &[u8] = prefix_of(key);
        // In the middle of an old table the rest must still be copied, only to be read again by the next piece.
        let bytes_max: u64 = match self.old {
            Some(_) => options.piece_bytes_max() - options.table_bytes,
            None => options.table_bytes,
        };
        let may_end = || self.has_begun && !self.filter.retention.is_at(key);
        if self.written_bytes() >= bytes_max && may_end() {
            self.resume_at = Some(key.to_vec());
        }
        if self.resume_at.is_some() || self.old.is_some() {
            return Ok(());
        }
        let is_before = |table: &Arc<Table>| prefix_of(&table.meta.largest) < key;
        let is_small = |table: &Arc<Table>| table.meta.size < options.table_bytes / SMALL_SHARE;
        if !self.has_begun && self.replaced.is_empty() {
            let reached: usize = self.run.partition_point(is_before);
            self.next_table =
                reached - usize::from(self.run[..reached].last().is_some_and(is_small));
        }
        let Some(table) = self.run.get(self.next_table) else { return Ok(()) };
        if is_before(table) && !is_small(table) {
            // The new tables must not span a table that stays.
            assert!(self.has_begun, "a piece begins at the table of its first key");
            self.resume_at = Some(key.to_vec());
        } else if prefix_of(&table.meta.smallest) <= key {
            self.next_table += 1;
            self.open(table.clone())?;
        }
        Ok(())
    }

    /// Syncs sooner than a table does by itself. That takes more time in all, but clients wait for shorter syncs.
    pub(crate) fn sync_early(&mut self) -> Result<(), TreeError> {
        self.builder.as_mut().map_or(Ok(()), |builder| builder.sync_beyond(EARLY_SYNC_BYTES))
    }

    fn end_table(&mut self, disk: &Disk) -> Result<(), TreeError> {
        let Some(builder) = self.builder.take() else { return Ok(()) };
        let number: u64 = builder.number();
        let table = builder.finish().and_then(|meta| disk.open_table(meta));
        self.outputs.push(table.inspect_err(|error| disk.discard_after(error, number))?);
        Ok(())
    }

    /// Gives up, and returns the tables that it has written or begun.
    pub(crate) fn into_table_numbers(self) -> impl Iterator<Item = u64> {
        let begun: Option<u64> = self.builder.map(|builder| builder.number());
        self.outputs.into_iter().map(|table| table.meta.number).chain(begun)
    }
}
