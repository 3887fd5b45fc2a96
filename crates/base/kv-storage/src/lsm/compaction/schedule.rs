//! The choice of the next piece of compaction, within the free space of the disk.
//!
//! In the order of their urgency:
//!
//! 1. Tables of deleted local ids are dropped, which writes nothing.
//! 2. A minor merge empties level 0, because every table there slows down all reads.
//! 3. A major merge frees levels for the next minor ones.
//! 4. Garbage is collected, and repaired tables are rewritten.
//!
//! On a nearly full disk, garbage comes before the merges, which take space for a while and may free none. Nothing
//! begins that would not fit, and what has failed for lack of space waits until there is more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::error::TreeError;
use super::super::options::TreeOptions;
use super::super::retention::Watermarks;
use super::super::table::{Run, Table};
use super::super::version::{LEVEL_COUNT, Version, is_within, may_hold};
use super::super::view::ReadView;
use super::Piece;
use super::garbage::{Collection, Pass, Threshold};
use super::tiers::{self, RunMerge};

/// The durable state of a tree. A compaction must not act on anything that a crash could take back.
pub(crate) struct Inputs<'a> {
    /// The tables, without the memtables.
    pub(crate) view: ReadView,
    pub(crate) options: &'a TreeOptions,
    /// Those of the last flush.
    pub(crate) watermarks: &'a Watermarks,
    /// The deleted local ids in the manifest.
    pub(crate) deleted: &'a BTreeSet<u32>,
    /// For each of them, the number from which on tables hold none of its keys.
    pub(crate) clean_from: &'a BTreeMap<u32, u64>,
    /// The number of the next table.
    pub(crate) next_number: u64,
}

/// The next thing to do.
pub(crate) enum Task {
    /// Remove tables.
    Drop(Vec<Arc<Table>>),
    /// Put tables on another level as they are.
    Move(Vec<Arc<Table>>, usize),
    /// Write new tables.
    Write(Box<Piece>),
    /// Nothing: the choice itself has read so many bytes, and goes on with the next step.
    Sampled(u64),
}

/// The work that a piece belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    #[default]
    Rewrite,
    Minor,
    Major,
}

/// The compactions under way, and those that were asked for.
///
/// - The levels of `minor` lie above those of `major`.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    minor: Option<RunMerge>,
    /// True if the minor merge is for the garbage in level 0.
    is_minor_collecting: bool,
    major: Option<RunMerge>,
    pass: Option<Pass>,
    /// The collection that follows the one under way.
    next_collection: Option<Collection>,
    is_full_merge_wanted: bool,
    /// The origin of the last task, and the space that it was expected to need.
    last: (Origin, u64),
    /// The free space of the disk at the last check.
    free_bytes: u64,
    /// The need of a task that has found no room all the same, and the free space afterwards.
    failure: Option<(u64, u64)>,
    /// False if nothing has changed since the last search for a task found none.
    may_have_task: bool,
    /// True if the last search has passed over a task for lack of space.
    lacks_space: bool,
}

impl Schedule {
    /// Returns false if [`Schedule::next_task`] is known to find nothing.
    pub(crate) fn may_have_task(&self) -> bool {
        self.may_have_task
    }

    /// Notes that the tables or the watermarks have changed. The disk has taken a write, so a failed one may work now.
    pub(crate) fn on_edit(&mut self) {
        self.may_have_task = true;
        self.failure = None;
    }

    pub(crate) fn on_free_space(&mut self, bytes: u64) {
        // Other files come and go all the time, and a little more room would only make the task fail later.
        let has_recovered = |(need, free): &mut (u64, u64)| bytes > free.saturating_add(*need / 4);
        self.failure.take_if(has_recovered);
        self.may_have_task |= self.lacks_space && self.failure.is_none() && bytes > self.free_bytes;
        self.free_bytes = bytes;
    }

    /// Notes that the last task has found no room. The free space must be up to date.
    pub(crate) fn on_no_space(&mut self) {
        self.failure = Some((self.last.1, self.free_bytes));
    }

    /// Returns whether the disk counts as full, or would if it had been full before.
    pub(crate) fn is_short_of_space(&self, options: &TreeOptions) -> bool {
        self.free_bytes / 2 < options.reserve_bytes
    }

    pub(crate) fn collect(&mut self, collection: Collection) {
        self.next_collection.get_or_insert_default().join(collection);
        self.may_have_task = true;
    }

    /// Merges all tables into one run without garbage.
    pub(crate) fn merge_all(&mut self) {
        self.is_full_merge_wanted = true;
        self.may_have_task = true;
    }

    /// Makes the merges under way begin at the first key again.
    pub(crate) fn rewind_merges(&mut self) {
        self.minor.iter_mut().chain(&mut self.major).for_each(|merge| merge.resume_at.clear());
    }

    /// Returns whether a collection has been asked for and has not begun.
    pub(crate) fn is_collection_waiting(&self) -> bool {
        self.next_collection.is_some()
    }

    pub(crate) fn is_collecting(&self) -> bool {
        self.pass.is_some() || self.next_collection.is_some()
    }

    /// The bytes that the minor merge still has to read; none if there is none.
    pub(crate) fn minor_bytes_left(&self) -> Option<u64> {
        self.minor.as_ref().map(|merge| merge.bytes_left)
    }

    /// The same for the major merge.
    pub(crate) fn major_bytes_left(&self) -> Option<u64> {
        self.major.as_ref().map(|merge| merge.bytes_left)
    }

    /// The most urgent task that fits on the disk.
    pub(crate) fn next_task(&mut self, inputs: &Inputs<'_>) -> Result<Option<Task>, TreeError> {
        self.lacks_space = false;
        let mut task: Option<Task> = self.drop_deleted(inputs);
        if planted!(inputs.options.mutants, CompactionNeedsSecondCopy)
            && !self.admit(Origin::Rewrite, inputs.view.version.bytes())
        {
            self.may_have_task = false;
            return Ok(None);
        }
        if task.is_none() && self.is_short_of_space(inputs.options) {
            task = self.collect_garbage(inputs)?;
        }
        if task.is_none() {
            task = self.merge_runs(inputs)?;
        }
        if task.is_none() {
            task = self.collect_garbage(inputs)?;
        }
        self.may_have_task = task.is_some();
        Ok(task)
    }

    /// Returns whether a task that needs so much space may begin, and if so makes it the last task.
    fn admit(&mut self, origin: Origin, need: u64) -> bool {
        let fits: bool =
            need <= self.free_bytes && self.failure.is_none_or(|(failed, _)| need < failed / 2);
        if fits {
            self.last = (origin, need);
        }
        self.lacks_space |= !fits;
        fits
    }

    fn drop_deleted(&mut self, inputs: &Inputs<'_>) -> Option<Task> {
        let tables = inputs.view.version.tables().map(|(_, table)| table);
        let deleted: Vec<Arc<Table>> =
            tables.filter(|table| is_within(table, inputs.deleted)).cloned().collect();
        (!deleted.is_empty() && self.admit(Origin::Rewrite, 0)).then_some(Task::Drop(deleted))
    }

    fn merge_runs(&mut self, inputs: &Inputs<'_>) -> Result<Option<Task>, TreeError> {
        let version: &Version = &inputs.view.version;
        if std::mem::take(&mut self.is_full_merge_wanted) {
            self.major = None;
            self.begin_minor(RunMerge::full(version), false);
            // The merge skips the old tables that no newer key falls into.
            self.pass = Some(Pass::new(Collection::of(Threshold::Always), inputs.next_number));
        }
        // Only between two minor merges is it clear which levels are in use.
        if self.minor.is_none() {
            if let Some((from, to)) = tiers::next_move(version, self.major.as_ref()) {
                let task = Task::Move(version.run(from).to_vec(), to);
                return Ok(self.admit(Origin::Rewrite, 0).then_some(task));
            }
            if self.major.is_none() {
                self.major = RunMerge::major(version);
            }
            if version.level0.len() >= inputs.options.level0_compact {
                self.begin_minor(
                    RunMerge::minor(version, version.level0_end(), self.major.as_ref()),
                    false,
                );
            }
        }
        for (origin, merge) in
            [(Origin::Minor, self.minor.clone()), (Origin::Major, self.major.clone())]
        {
            let Some(merge) = merge else { continue };
            if self.admit(origin, room_for(&merge, inputs)) {
                let drops_hidden: bool = origin == Origin::Minor && self.is_minor_collecting;
                return Ok(Some(Task::Write(
                    Piece::of_merge(inputs, &merge, drops_hidden)?.into(),
                )));
            }
        }
        Ok(None)
    }

    fn begin_minor(&mut self, merge: RunMerge, is_collecting: bool) {
        self.minor = Some(merge);
        self.is_minor_collecting = is_collecting;
    }

    fn collect_garbage(&mut self, inputs: &Inputs<'_>) -> Result<Option<Task>, TreeError> {
        let version: &Version = &inputs.view.version;
        let runs: Vec<(usize, &Run)> = version.leveled_runs().collect();
        let mut is_stalled: bool = false;
        for (at, (level, run)) in runs.iter().enumerate().rev() {
            for table in run.iter() {
                if let Some(pass) = self.pass.as_mut().filter(|pass| !pass.has_examined(table)) {
                    let older: Vec<Run> =
                        runs[at + 1..].iter().map(|(_, run)| Run::clone(run)).collect();
                    let bytes_read: u64 = pass.examine(inputs, table, &older);
                    if bytes_read > 0 {
                        return Ok(Some(Task::Sampled(bytes_read)));
                    }
                }
                let chosen: Option<u64> =
                    self.pass.as_ref().and_then(|pass| pass.live_bytes(table));
                let has_deleted_keys: bool =
                    inputs.clean_from.iter().any(|(id, from)| may_hold(table, *id, *from));
                if chosen.is_none() && !has_deleted_keys && !table.is_due_for_rewrite() {
                    continue;
                }
                let live_bytes: u64 = chosen.unwrap_or(table.meta.size);
                if *level == 0 {
                    if let Some(task) = self.empty_level0(inputs, table, live_bytes)? {
                        return Ok(Some(task));
                    }
                } else if self.admit(Origin::Rewrite, live_bytes) {
                    return Ok(Some(Task::Write(Piece::of_table(inputs, *level, table)?.into())));
                }
                is_stalled = true;
            }
        }
        let Some(mut next) = self.next_collection.take() else {
            // One that waits for space stays, and goes on when there is more.
            self.pass.take_if(|_| !is_stalled);
            return Ok(None);
        };
        if let Some(unfinished) = self.pass.take().filter(|_| is_stalled) {
            next.threshold = next.threshold.max(unfinished.collection.threshold);
        }
        self.pass = Some(Pass::new(next, inputs.next_number));
        Ok(Some(Task::Sampled(0)))
    }

    /// Takes a table with garbage out of level 0, along with the older ones. It cannot be rewritten there, because the
    /// numbers of those tables give their order.
    fn empty_level0(
        &mut self,
        inputs: &Inputs<'_>,
        table: &Table,
        live_bytes: u64,
    ) -> Result<Option<Task>, TreeError> {
        let version: &Version = &inputs.view.version;
        // A merge that is given up leaves its first keys in two runs.
        let has_begun: bool = self.minor.as_ref().is_some_and(|merge| !merge.resume_at.is_empty());
        if has_begun || !self.is_short_of_space(inputs.options) {
            self.is_minor_collecting |= has_begun;
            let merge = RunMerge::minor(version, table.meta.number + 1, self.major.as_ref());
            if self.minor.is_none() && room_for(&merge, inputs) <= self.free_bytes {
                self.begin_minor(merge, true);
            }
            if let Some(task) = self.merge_runs(inputs)? {
                return Ok(Some(task));
            }
        }
        // One table at a time needs the least space, and none at all if a level is free for it.
        let oldest: &Arc<Table> = &version.level0[version.level0.len() - 1][0];
        let top = (1..LEVEL_COUNT).find(|level| !version.run(*level).is_empty());
        let free_level: usize = top.unwrap_or(LEVEL_COUNT) - 1;
        if free_level > 0 && self.admit(Origin::Rewrite, 0) {
            // A merge may have been about to write there. Its work so far stays valid.
            self.minor = None;
            self.major.take_if(|major| major.levels.contains(&free_level));
            return Ok(Some(Task::Move(vec![oldest.clone()], free_level)));
        }
        let merge: RunMerge = match self.minor.clone().filter(|_| self.is_minor_collecting) {
            Some(merge) => merge,
            None => RunMerge::minor(version, oldest.meta.number + 1, self.major.as_ref()),
        };
        // What is garbage in this table is not copied.
        let garbage: u64 =
            if oldest.meta.number == table.meta.number { table.meta.size - live_bytes } else { 0 };
        if !self.admit(
            Origin::Minor,
            merge.space_needed(version, inputs.options).saturating_sub(garbage),
        ) {
            return Ok(None);
        }
        let piece = Piece::of_merge(inputs, &merge, true)?;
        self.begin_minor(merge, true);
        Ok(Some(Task::Write(piece.into())))
    }

    /// The tables that a complete piece makes needless.
    pub(crate) fn replaced_by(
        &self,
        piece: &Piece,
        version: &Version,
        options: &TreeOptions,
    ) -> Vec<Arc<Table>> {
        let merge: Option<&RunMerge> = match self.last.0 {
            Origin::Rewrite => None,
            Origin::Minor => self.minor.as_ref(),
            Origin::Major => self.major.as_ref(),
        };
        let passed =
            merge.map(|merge| merge.passed_tables(version, piece.resume_at.as_deref(), options));
        [piece.replaced.clone(), passed.unwrap_or_default()].concat()
    }

    /// Notes that a piece has become part of the tree.
    pub(crate) fn on_installed(&mut self, piece: &Piece) {
        let merge: &mut Option<RunMerge> = match self.last.0 {
            Origin::Rewrite => {
                if let Some(pass) = &mut self.pass {
                    pass.skip(&piece.outputs);
                }
                return;
            }
            Origin::Minor => &mut self.minor,
            Origin::Major => &mut self.major,
        };
        match (merge.as_mut(), &piece.resume_at) {
            (Some(merge), Some(key)) => {
                merge.resume_at.clone_from(key);
                // Compressed tables hold more than their size, so this may run out before the end.
                merge.bytes_left = merge.bytes_left.saturating_sub(piece.done).max(piece.done);
            }
            _ => *merge = None,
        }
    }
}

/// The free space with which a merge may run. It may free nothing, so it leaves half to the log and the flushes.
fn room_for(merge: &RunMerge, inputs: &Inputs<'_>) -> u64 {
    2 * merge.space_needed(&inputs.view.version, inputs.options)
}
