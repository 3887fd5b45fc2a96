//! The open tree: writing, and the steps that keep it in shape.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::id::Timestamp;

use super::cache::{BlockCache, CacheAccess, OnMiss};
use super::checkpoint;
use super::compaction::{Piece, Schedule};
use super::debt::{self, Debt};
use super::disk::Disk;
use super::error::TreeError;
use super::flush::{FlushJob, Sealed};
use super::key::{KEY_BYTES_MAX, KEY_BYTES_MIN, VALUE_BYTES_MAX, local_id_of};
use super::manifest::{Edit, Manifest};
use super::memtable::{Memtable, Pool};
use super::open::{self, ClosedTree, Found};
use super::options::TreeOptions;
use super::retention::Watermarks;
use super::scrub::ScrubPosition;
use super::stats::{TreeCounters, TreeStats};
use super::table::Table;
use super::view::{Page, ReadView, Scan};
use crate::vfs::Vfs;

/// Result of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Approximate number of bytes of entries that were processed.
    pub bytes_done: u64,
    /// True if there is more of the same work.
    pub is_more_due: bool,
}

/// A log-structured merge tree in one folder.
///
/// - `view.memtables` are the active memtable and then the sealed ones, the newest first; `sealed`
///   are the same, the oldest first.
/// - After a failed write nothing more is written.
#[derive(Debug)]
pub struct Tree {
    pub(super) disk: Disk,
    pub(super) manifest: Manifest,
    pub(super) view: ReadView,
    /// Source of the memtables' memory.
    pub(super) pool: Arc<Pool>,
    pub(super) sealed: VecDeque<Sealed>,
    /// Local ids that were deleted since the last seal.
    pub(super) active_ids_deleted: Vec<u32>,
    /// Deleted local ids in the manifest.
    pub(super) ids_deleted: BTreeSet<u32>,
    /// For each of them, the number from which on tables hold none of its keys, because they were
    /// begun later.
    pub(super) clean_from: BTreeMap<u32, u64>,
    /// The metadata of the last flush.
    pub(super) metadata: Bytes,
    /// Timestamps from which on the versions of each local id can be read, according to the
    /// metadata.
    pub(super) watermarks: Watermarks,
    pub(super) flush: Option<FlushJob>,
    pub(super) compaction: Option<Piece>,
    pub(super) schedule: Schedule,
    /// The free space after a flush that found no room; none if the last one did.
    flush_failed_at: Option<u64>,
    /// Tables that have left the tree, but may be part of a view.
    pub(super) retired: Vec<Arc<Table>>,
    /// Position of the search for damage.
    pub(super) scrub_position: ScrubPosition,
    /// True from a compaction that has met a corrupt block until a repair.
    pub(super) is_compaction_blocked: bool,
    is_poisoned: bool,
    pub(super) counters: TreeCounters,
}

impl Tree {
    /// Opens the tree in `folder`, or begins an empty one, and returns the metadata of the last
    /// flush, empty if there was none. The caller has locked the folder.
    ///
    /// # Errors
    /// [`TreeError`]. If it is [`TreeError::Corruption`] or [`TreeError::UnknownVersion`], *nothing
    /// was changed.*
    pub fn open(
        vfs: Arc<dyn Vfs>,
        folder: &str,
        options: TreeOptions,
    ) -> Result<(Self, Bytes), TreeError> {
        Self::open_closed(ClosedTree::read(vfs, folder, options)?)
    }

    /// [`Tree::open`] behind [`ClosedTree::read`].
    pub(crate) fn open_closed(closed: ClosedTree) -> Result<(Self, Bytes), TreeError> {
        let Found { disk, manifest, version, ids_deleted, metadata } = open::open(closed)?;
        let options = disk.options;
        let pool = Arc::new(Pool::new(options.memtable_bytes));
        let clean_from = ids_deleted.iter().map(|id| (*id, disk.next_number)).collect();
        let mut tree = Self {
            view: ReadView {
                skips_corrupt_blocks: false,
                memtables: vec![Arc::new(Memtable::new(pool.clone()))],
                version: Arc::new(version),
                deleted: Arc::new(ids_deleted.clone()),
                cache: CacheAccess {
                    blocks: Arc::new(BlockCache::new(options.cache_bytes)),
                    on_miss: OnMiss::Read,
                },
                tombstones: Arc::default(),
            },
            pool,
            disk,
            manifest,
            sealed: VecDeque::new(),
            active_ids_deleted: Vec::new(),
            ids_deleted,
            clean_from,
            metadata: metadata.clone(),
            // No version is dropped before the owner has given its watermarks.
            watermarks: Watermarks::everywhere(Timestamp(0)),
            flush: None,
            compaction: None,
            schedule: Schedule::default(),
            flush_failed_at: None,
            retired: Vec::new(),
            scrub_position: ScrubPosition::default(),
            is_compaction_blocked: false,
            is_poisoned: false,
            counters: TreeCounters::default(),
        };
        tree.share_cache();
        tree.look_at_space();
        if tree.view.version.bytes() > 0 || !tree.ids_deleted.is_empty() {
            tree.schedule.on_edit();
        }
        Ok((tree, metadata))
    }

    /// Adds entries, stored keys with stored values, in memory: they are durable with the flush of
    /// the memtable that they go to. A new version of a key is later than all versions of it that
    /// are there; writing the same version again is allowed and changes nothing but the value.
    ///
    /// # Panics
    /// If a key is no stored key, a key or value is too long, or its local id is deleted.
    pub fn write<K: AsRef<[u8]>, V: AsRef<[u8]>>(&mut self, batch: &[(K, V)]) {
        for (key, value) in batch {
            let (key, value) = (key.as_ref(), value.as_ref());
            assert!((KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&key.len()), "a key is bounded");
            assert!(value.len() <= VALUE_BYTES_MAX, "a value is bounded");
            let is_deleted = self.view.deleted.contains(&local_id_of(key));
            assert!(!is_deleted, "a deleted local id is never used again");
            self.counters.bytes_put += (key.len() + value.len()) as u64;
        }
        self.view.memtables[0].write(batch);
    }

    /// Deletes all keys of a local id, which is never used again. Durable with the flush of the
    /// active memtable, and visible at once, except to views that are older.
    pub fn range_delete(&mut self, local_id: u32) {
        self.active_ids_deleted.push(local_id);
        let mut deleted = (*self.view.deleted).clone();
        deleted.insert(local_id);
        self.view.deleted = Arc::new(deleted);
    }

    /// Pins the current state.
    pub fn view(&self) -> ReadView {
        self.view.clone()
    }

    /// The current state.
    pub(crate) fn current(&self) -> &ReadView {
        &self.view
    }

    /// The current state under a memtable of its own, for [`ReadView::write_to_overlay`].
    pub(crate) fn view_with_overlay(&self) -> ReadView {
        let mut view: ReadView = self.view();
        view.memtables.insert(0, Arc::new(Memtable::new(self.pool.clone())));
        view
    }

    /// Pins the sealed memtables and the tables: later writes never become visible in the view.
    pub fn sealed_view(&self) -> ReadView {
        let mut view = self.view.clone();
        view.memtables.remove(0);
        view
    }

    /// Returns true if nothing was written since the last seal.
    pub fn is_active_empty(&self) -> bool {
        self.view.memtables[0].read().content_bytes() == 0
    }

    /// [`ReadView::get`] in the current state.
    ///
    /// # Errors
    /// Those of [`ReadView::get`].
    pub fn get(
        &self,
        prefix: &[u8],
        at: Timestamp,
    ) -> Result<Option<(Timestamp, Bytes)>, TreeError> {
        self.view.get(prefix, at)
    }

    /// [`ReadView::scan`] in the current state.
    ///
    /// # Errors
    /// Those of [`ReadView::scan`].
    pub fn scan(
        &self,
        scan: Scan<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Page, TreeError> {
        self.view.scan(scan, rows_max, bytes_max)
    }

    /// Makes reads fail with [`TreeError::NotCached`] where they would wait for the disk, or ends that.
    pub(crate) fn defer_misses(&mut self, defers: bool) {
        self.view.cache.on_miss = if defers { OnMiss::Defer } else { OnMiss::Read };
    }

    pub(crate) fn apply_page_rows(&self) -> u32 {
        self.disk.options.apply_page_rows
    }

    /// Returns true if the active memtable has reached its size.
    pub fn should_seal(&self) -> bool {
        self.view.memtables[0].read().memory() >= self.disk.options.memtable_bytes
    }

    /// Gives up the memory that only saves time. Returns the size of the active memtable.
    pub(crate) fn shed_memory(&self) -> u64 {
        self.pool.clear();
        self.view.cache.blocks.clear();
        self.view.memtables[0].read().content_bytes()
    }

    /// Sets the watermarks in the metadata that the tree was opened with: there are no reads below
    /// them.
    pub fn set_watermarks(&mut self, watermarks: Watermarks) {
        self.view.version.tables().for_each(|(_, table)| table.limit_applied(&watermarks.applied));
        self.watermarks = watermarks;
    }

    /// Seals the active memtable. `metadata` are the caller's state at this point of its log; they
    /// become durable together with everything that was written so far.
    ///
    /// From this point of the log on there are no reads below `watermarks`, which must be part of
    /// the metadata. Versions that only such a read could see are dropped by the flush, which makes
    /// the metadata durable, and by compactions that begin after it. So a crash, which takes the
    /// caller back to older metadata with lower watermarks, leaves no gap above those.
    pub fn seal(&mut self, metadata: Bytes, watermarks: Watermarks) {
        let memtable = self.view.memtables[0].clone();
        let ids_deleted = std::mem::take(&mut self.active_ids_deleted);
        self.sealed.push_back(Sealed {
            memtable,
            metadata,
            watermarks,
            ids_deleted,
            collection: None,
        });
        self.view.memtables.insert(0, Arc::new(Memtable::new(self.pool.clone())));
    }

    /// Count of memtables that wait for their flush.
    pub fn sealed_count(&self) -> usize {
        self.sealed.len()
    }

    /// Goes on with writing the oldest sealed memtable to a table, for about `budget` bytes.
    ///
    /// # Errors
    /// [`TreeError`]. The memtable stays as it is, and its flush begins anew.
    pub fn flush_step(&mut self, budget: u64) -> Result<Progress, TreeError> {
        self.check_poison()?;
        self.collect();
        self.check_flush_can_fit()?;
        let Some(sealed) = self.sealed.front() else { return Ok(Progress::default()) };
        let mut job = match self.flush.take() {
            Some(job) => job,
            None => FlushJob::new(sealed, self.ids_deleted.clone()),
        };
        let before = job.done;
        let result = match job.step(&mut self.disk, budget) {
            Ok(true) => self.complete_flush(&mut job),
            result => result,
        };
        let bytes_done = job.done - before;
        match result {
            Ok(true) => self.counters.flush_count += 1,
            Ok(false) => self.flush = Some(job),
            Err(error) => {
                job.abort(&self.disk, &error);
                if matches!(error, TreeError::NoSpace(_)) {
                    self.flush_failed_at = Some(self.look_at_space());
                }
                return Err(self.failed(error));
            }
        }
        Ok(Progress { bytes_done, is_more_due: !self.sealed.is_empty() })
    }

    /// Keeps a flush that has found no room from filling the disk again and again.
    fn check_flush_can_fit(&mut self) -> Result<(), TreeError> {
        let (Some(failed_at), Some(sealed)) = (self.flush_failed_at, self.sealed.front()) else {
            return Ok(());
        };
        // The table may be much smaller, so any real gain is worth another attempt.
        let bytes_max: u64 = sealed.memtable.read().content_bytes();
        if self.look_at_space() < bytes_max.min(failed_at.saturating_add(bytes_max / 16)) {
            return Err(TreeError::NoSpace(io::ErrorKind::StorageFull.into()));
        }
        self.flush_failed_at = None;
        Ok(())
    }

    /// Makes a flushed memtable, its metadata and its range deletions durable in one edit.
    fn complete_flush(&mut self, job: &mut FlushJob) -> Result<bool, TreeError> {
        let table = job.finish(&self.disk)?;
        kv_types::mark!(TableWritten);
        let sealed = self.sealed.front().expect("a flush has its memtable");
        let watermarks = sealed.watermarks.clone();
        table.iter().for_each(|table| table.limit_applied(&watermarks.applied));
        let forgets = planted!(self.disk.options.mutants, FlushWithoutApplied);
        let edit = Edit {
            metadata: (!forgets).then(|| sealed.metadata.clone()),
            ids_deleted: sealed.ids_deleted.clone(),
            ..Edit::default()
        };
        let number = table.as_ref().map(|table| table.meta.number);
        let bytes: u64 = table.as_ref().map_or(0, |table| table.meta.size);
        let added = table.into_iter().map(|table| (0, table)).collect();
        if let Err(error) = self.install(edit, added) {
            number.into_iter().for_each(|number| self.disk.discard_after(&error, number));
            return Err(error);
        }
        self.watermarks = watermarks;
        self.counters.bytes_flushed += bytes;
        if let Some(collection) = self.sealed.pop_front().and_then(|sealed| sealed.collection) {
            self.schedule.collect(collection);
        }
        self.view.memtables.pop();
        Ok(true)
    }

    /// Bytes of all tables and memtables.
    pub(crate) fn bytes(&self) -> u64 {
        let memtables = self.view.memtables.iter().map(|memtable| memtable.read().content_bytes());
        self.view.version.bytes() + memtables.sum::<u64>()
    }

    /// The work that the tree has to catch up on, for slowing down writes.
    pub fn debt(&self) -> Debt {
        debt::of(self)
    }

    /// Does the steps that are due after `bytes_put` bytes were written: a share of the remaining
    /// work, which grows as the time for it runs out. A caller that does this after every write,
    /// and seals in time, never waits long.
    ///
    /// # Errors
    /// Those of [`Tree::flush_step`] and [`Tree::compact_step`].
    pub fn pay(&mut self, bytes_put: u64) -> Result<Progress, TreeError> {
        let Debt { flush, compaction, .. } = self.debt();
        let flushed = match flush.for_bytes(bytes_put) {
            0 => Ok(Progress::default()),
            due => self.flush_step(due),
        };
        // A compaction may make room for the flush.
        let (mut done, no_space) = match flushed {
            Err(error @ TreeError::NoSpace(_)) => (Progress::default(), Some(error)),
            flushed => (flushed?, None),
        };
        let mut due = compaction.for_bytes(bytes_put);
        while due > 0 {
            let step = self.compact_step(due)?;
            done.bytes_done += step.bytes_done;
            done.is_more_due |= step.is_more_due;
            // A step may end early, at the end of a table.
            due = if step.is_more_due { due.saturating_sub(step.bytes_done.max(1)) } else { 0 };
        }
        no_space.map_or(Ok(done), Err)
    }

    /// Gives the tables of the last flush and compaction a second name in a new folder, which then
    /// is a tree of its own, without the data that are only in memory. Its metadata are those of
    /// the last flush.
    ///
    /// # Errors
    /// [`TreeError`]. *The tree was not changed; the folder may be there in part.*
    pub fn checkpoint(&self, folder: &str) -> Result<(), TreeError> {
        self.check_poison()?;
        let version = &self.view.version;
        let whole = open::whole(version, self.disk.next_number, &self.ids_deleted, &self.metadata);
        checkpoint::write(&self.disk, version, folder, &whole)
    }

    /// The metadata of the last flush.
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    /// Contents of the tree.
    pub fn stats(&self) -> TreeStats {
        TreeStats::of(self)
    }

    pub(super) fn check_poison(&self) -> Result<(), TreeError> {
        if self.is_poisoned { Err(TreeError::Poisoned) } else { Ok(()) }
    }

    /// Notes an error after which the durable state is unknown.
    pub(super) fn failed(&mut self, error: TreeError) -> TreeError {
        self.is_poisoned |= matches!(error, TreeError::Write(_));
        error
    }
}
