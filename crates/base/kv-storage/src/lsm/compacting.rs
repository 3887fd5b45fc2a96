//! The steps in which an open tree carries out its [compactions](super::compaction).

use std::sync::Arc;

use super::compaction::{Collection, Inputs, Piece, Task};
use super::error::TreeError;
use super::manifest::Edit;
use super::retention::Watermarks;
use super::table::Table;
use super::tree::{Progress, Tree};

/// A flush that scans have asked for counts as a compaction of this part of a memtable, for its syncs.
const FLUSH_COST_SHARE: u64 = 4;

impl Tree {
    /// Goes on with the compaction that is due, for about `budget` bytes. Also deletes tables of
    /// which the last view is gone.
    ///
    /// # Errors
    /// [`TreeError`]. The tree stays as it is, and the piece begins anew; after [`TreeError::NoSpace`], only once there
    /// is more room, and after a corrupt block only once that can be read.
    pub fn compact_step(&mut self, budget: u64) -> Result<Progress, TreeError> {
        self.check_poison()?;
        self.collect();
        if self.is_compaction_blocked {
            return Ok(Progress::default());
        }
        let result = match self.compaction.take() {
            Some(piece) => self.continue_piece(piece, budget),
            None => self.begin_task(budget),
        };
        // The replaced tables go at once, because the next piece may need their space.
        self.collect();
        if let Err(TreeError::NoSpace(_)) = &result {
            self.look_at_space();
            self.schedule.on_no_space();
        }
        self.is_compaction_blocked = result.as_ref().is_err_and(|error| error.damage().is_some());
        let bytes_done: u64 = result.map_err(|error| self.failed(error))?;
        Ok(Progress { bytes_done, is_more_due: self.is_compaction_due() })
    }

    /// Returns true if [`Tree::compact_step`] may have anything to do.
    pub fn is_compaction_due(&self) -> bool {
        let has_unread_tables = || self.retired.iter().any(|table| Arc::strong_count(table) == 1);
        let has_task: bool = self.compaction.is_some() || self.schedule.may_have_task();
        (has_task && !self.is_compaction_blocked) || has_unread_tables()
    }

    /// Returns the bytes that were processed.
    fn begin_task(&mut self, budget: u64) -> Result<u64, TreeError> {
        if !self.schedule.may_have_task() {
            return Ok(0);
        }
        self.look_at_space();
        let inputs = Inputs {
            view: self.view.tables(),
            options: &self.disk.options,
            watermarks: &self.watermarks,
            deleted: &self.ids_deleted,
            clean_from: &self.clean_from,
            next_number: self.disk.next_number,
        };
        let task: Option<Task> = self.schedule.next_task(&inputs)?;
        drop(inputs);
        match task {
            Some(Task::Write(piece)) => return self.continue_piece(*piece, budget),
            Some(Task::Sampled(bytes)) => return Ok(bytes),
            Some(Task::Drop(tables)) => self.exchange(&tables, &[], 0)?,
            Some(Task::Move(tables, level)) => self.exchange(&tables, &tables, level)?,
            None => self.purge_ids()?,
        }
        Ok(0)
    }

    fn continue_piece(&mut self, mut piece: Piece, budget: u64) -> Result<u64, TreeError> {
        let before: u64 = piece.done;
        let result = match piece.step(&mut self.disk, budget) {
            Ok(true) => self.complete_piece(&piece).map(|()| true),
            // Freeing space may go on for minutes beside clients.
            Ok(false) if self.is_reclaiming() => piece.sync_early().map(|()| false),
            result => result,
        };
        let bytes_done: u64 = piece.done - before;
        match result {
            Ok(true) => self.end_of_compaction(),
            Ok(false) => {
                self.compaction = Some(piece);
                self.share_cache();
            }
            Err(error) => {
                self.end_of_compaction();
                piece
                    .into_table_numbers()
                    .for_each(|number| self.disk.discard_after(&error, number));
                return Err(error);
            }
        }
        Ok(bytes_done)
    }

    fn complete_piece(&mut self, piece: &Piece) -> Result<(), TreeError> {
        kv_types::mark!(Compacted);
        let replaced = self.schedule.replaced_by(piece, &self.view.version, &self.disk.options);
        piece.outputs.iter().for_each(|table| table.limit_applied(&self.watermarks.applied));
        self.exchange(&replaced, &piece.outputs, piece.level)?;
        self.schedule.on_installed(piece);
        self.counters.compaction_count += 1;
        self.counters.bytes_compacted +=
            piece.outputs.iter().map(|table| table.meta.size).sum::<u64>();
        Ok(())
    }

    /// Removes tables, and adds others to a level, in one edit.
    fn exchange(
        &mut self,
        removed: &[Arc<Table>],
        added: &[Arc<Table>],
        level: usize,
    ) -> Result<(), TreeError> {
        let removed: Vec<u64> = removed.iter().map(|table| table.meta.number).collect();
        let added = added.iter().map(|table| (level, table.clone())).collect();
        self.install(Edit { removed, ..Edit::default() }, added)
    }

    /// Deleted local ids of which no table holds keys.
    pub(super) fn purgeable_ids(&self) -> impl Iterator<Item = u32> {
        let version = &self.view.version;
        let is_held = |(id, from): (&u32, &u64)| version.may_hold(*id, *from);
        self.clean_from.iter().filter(move |id| !is_held(*id)).map(|(id, _)| *id)
    }

    /// About the bytes that the tables have of a local id.
    pub(crate) fn bytes_of(&self, local_id: u32) -> u64 {
        let (from, to) = (local_id.to_be_bytes(), (local_id + 1).to_be_bytes());
        let tables = self.view.version.tables().map(|(_, table)| table);
        tables.map(|table| table.bytes_before(&to) - table.bytes_before(&from)).sum()
    }

    /// Makes the following compaction steps merge all tables into one run without garbage.
    pub fn request_full_compaction(&mut self) {
        self.schedule.merge_all();
    }

    /// Checks the free space, on which the choice of compactions depends, and returns it.
    pub(crate) fn look_at_space(&mut self) -> u64 {
        // A disk that cannot tell has its writes fail instead.
        let bytes: u64 = self.disk.vfs.free_space().unwrap_or(u64::MAX);
        self.schedule.on_free_space(bytes);
        bytes
    }

    /// Returns true if the disk was nearly full at the last check.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.schedule.is_short_of_space(&self.disk.options)
    }

    /// Collects garbage with the watermarks of the last flush.
    pub(crate) fn collect_garbage(&mut self, collection: Collection) {
        if self.view.version.bytes() > 0 {
            self.schedule.collect(collection);
        }
    }

    /// Collects garbage with the watermarks of the memtable that was just sealed, once it is flushed.
    pub(crate) fn collect_garbage_after_flush(&mut self, collection: Collection) {
        self.sealed.back_mut().expect("a memtable was sealed").collection = Some(collection);
    }

    /// Returns true if a collection was asked for and has not begun.
    pub(crate) fn is_collection_waiting(&self) -> bool {
        self.schedule.is_collection_waiting()
            || self.sealed.iter().any(|sealed| sealed.collection.is_some())
    }

    /// Returns true while compactions free space, of garbage or of deleted local ids.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.is_collection_waiting() || self.schedule.is_collecting() || !self.clean_from.is_empty()
    }

    /// The time that scans have spent on tombstones, in the least cost of removing some.
    pub(crate) fn tombstone_cost(&self) -> u64 {
        self.view.tombstones.wasted_bytes() / self.flush_cost()
    }

    /// The collection of the [tombstones](super::tombstones) that have slowed scans down, if it pays.
    pub(crate) fn take_tombstone_ranges(&self, watermarks: &Watermarks) -> Option<Collection> {
        self.view.tombstones.take_paid(&self.view.version, watermarks, self.flush_cost())
    }

    fn flush_cost(&self) -> u64 {
        self.disk.options.memtable_bytes.div_ceil(FLUSH_COST_SHARE)
    }
}
