//! Reading a tree.
//!
//! A [`ReadView`] is a pinned version: memtables and tables. While the view lives, none of its
//! tables is deleted. The tree decides whether the active memtable is part of the view: if so,
//! later writes to that memtable become visible in it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::id::Timestamp;
use kv_types::machine::StoredKey;

use super::bloom;
use super::cache::CacheAccess;
use super::error::TreeError;
use super::key::{VERSION_BYTES, is_tombstone, local_id_of, prefix_of, seek_key, version_of};
use super::memtable::{Memtable, MemtableGuard};
use super::merge::{Merge, Source};
use super::prefetch::Access;
use super::retention::{Retention, Watermarks};
use super::table::{Reader, Run, RunCursor};
use super::tombstones::{Skipped, TombstoneRanges};
use super::version::Version;

/// Approximate number of entries that one page of a scan examines. A scan over tombstones, or over
/// versions that are newer than it, finds few rows and must not delay other work.
pub(crate) const PAGE_ENTRIES_MAX: usize = 100_000;

/// Versions of one key that a walk passes one by one; then it seeks, for a key that is written all
/// the time has any number of them.
const VERSIONS_PASSED_MAX: usize = 16;

/// A pinned version of the tree. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReadView {
    /// The newest first. In the tree's own view the first one is active.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) version: Arc<Version>,
    /// Local ids whose keys are deleted.
    pub(super) deleted: Arc<BTreeSet<u32>>,
    pub(super) cache: CacheAccess,
    pub(super) tombstones: Arc<TombstoneRanges>,
    pub(super) skips_corrupt_blocks: bool,
}

/// Range and timestamp of a scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// Start: all stored keys without versions that are not below it.
    pub from: &'a [u8],
    /// End, not included. None for the end of the tree.
    pub to: Option<&'a [u8]>,
    /// The newest version at or below this counts.
    pub at: Timestamp,
}

/// One key of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The stored key without its version.
    pub prefix: Bytes,
    /// The newest version.
    pub version: Timestamp,
    /// The stored value, which is no tombstone.
    pub value: Bytes,
}

/// Next wish of a visitor of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visit {
    /// The next older version of the key, or the next key.
    Version,
    /// The next key.
    Key,
    /// Nothing.
    Nothing,
}

/// A part of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys that exist, in order.
    pub rows: Vec<Row>,
    /// Start of the next page, as [`Scan::from`]. None if the scan is complete.
    pub next: Option<Vec<u8>>,
}

impl ReadView {
    /// Adds an entry that only this view sees, which must come from [`Tree::view_with_overlay`](super::Tree).
    pub(crate) fn write_to_overlay(&self, key: &[u8], value: &[u8]) {
        self.memtables[0].write(&[(key, value)]);
    }

    /// The view whose walks skip corrupt blocks, and so show the older versions that those may hide.
    pub(crate) fn without_corrupt_blocks(&self) -> Self {
        Self { skips_corrupt_blocks: true, ..self.clone() }
    }

    /// The view of the tables alone.
    pub(super) fn tables(&self) -> Self {
        Self { memtables: Vec::new(), ..self.clone() }
    }

    /// The view of the tables above a level.
    pub(super) fn tables_above(&self, level: usize) -> Self {
        Self { version: Arc::new(self.version.above(level)), ..self.tables() }
    }

    /// The newest version at or below `at` of the key whose stored form without version is
    /// `prefix`: its version and its stored value, which may be a tombstone.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn get(
        &self,
        prefix: &[u8],
        at: Timestamp,
    ) -> Result<Option<(Timestamp, Bytes)>, TreeError> {
        let mut target = Vec::with_capacity(prefix.len() + VERSION_BYTES);
        seek_key(prefix, at, &mut target);
        if !self.deleted.is_empty() && self.deleted.contains(&local_id_of(&target)) {
            return Ok(None);
        }
        // Newer places hold newer versions of a key, so the first version found is the newest.
        for memtable in &self.memtables {
            if let Some((version, value)) = memtable.read().get(&target, prefix.len()) {
                return Ok(Some((Timestamp(version), value)));
            }
        }
        let hash = bloom::hash(prefix);
        for run in self.version.runs() {
            let table = match run.len() {
                1 => 0,
                _ => run.partition_point(|table| *table.meta.largest < *target),
            };
            let Some(table) = run.get(table) else { continue };
            let may_be_here = table.meta.overlaps(prefix, prefix) && table.may_contain(hash);
            if !may_be_here {
                continue;
            }
            let found = table.get(&target, prefix.len(), &self.cache);
            let access = || Access::Get { prefix: prefix.into() };
            if let Some((version, value)) =
                found.map_err(|error| self.with_prefetch(error, at, access))?
            {
                return Ok(Some((Timestamp(version), value)));
            }
        }
        Ok(None)
    }

    /// Calls `visit` with the stored key and the stored value of each key that exists in a scan, in
    /// order, until it breaks.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn scan_with(
        &self,
        scan: Scan<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), TreeError> {
        let visit = |merge: &Merge<'_>| match merge.entry() {
            Some((key, value)) => visit(key, value),
            None => ControlFlow::Break(()),
        };
        self.walk(scan, usize::MAX, visit).map(|_| ())
    }

    /// Calls `visit` with the stored key and the stored value of each version of each key from
    /// `from` on and below `to` that a read at its watermark or later can see, tombstones included,
    /// in order.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn visit_versions(
        &self,
        (from, to): (&[u8], &[u8]),
        watermarks: &Watermarks,
        mut visit: impl FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), TreeError> {
        let guards: Vec<_> = self.memtables.iter().map(|memtable| memtable.read()).collect();
        let mut merge = self.merge(&guards, from, None)?;
        let mut retention = Retention::new(watermarks.clone());
        // The key of the last version that was skipped, and the number of skipped versions in a
        // row.
        let mut passed = (Vec::new(), 0);
        let mut target = Vec::new();
        while let Some((key, value)) = merge.entry().filter(|(key, _)| *key < to) {
            let is_deleted = self.deleted.contains(&local_id_of(key));
            let next = if !is_deleted && retention.keeps(key, value, |_| true) {
                passed.0.clear();
                visit(key, value)
            } else {
                if passed.0 != prefix_of(key) {
                    passed = (prefix_of(key).to_vec(), 0);
                }
                passed.1 += 1;
                if passed.1 < VERSIONS_PASSED_MAX { Visit::Version } else { Visit::Key }
            };
            match next {
                Visit::Version => merge.advance()?,
                Visit::Nothing => return Ok(()),
                Visit::Key => {
                    seek_key(prefix_of(key), Timestamp(0), &mut target);
                    merge = self.merge(&guards, &target, None)?;
                    while merge.entry().is_some_and(|(key, _)| *key == target) {
                        merge.advance()?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Scans up to `rows_max` keys, and up to `bytes_max` bytes of keys and values but at least one
    /// key. A page over much that does not exist ends early, perhaps without any key.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn scan(
        &self,
        scan: Scan<'_>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<Page, TreeError> {
        self.scan_bounded(scan, rows_max, bytes_max, PAGE_ENTRIES_MAX)
    }

    /// [`ReadView::scan`] that looks at about `entries_max` entries.
    pub(crate) fn scan_bounded(
        &self,
        scan: Scan<'_>,
        rows_max: usize,
        bytes_max: usize,
        entries_max: usize,
    ) -> Result<Page, TreeError> {
        let mut page = Page::default();
        let mut bytes = 0;
        let next = self.walk(scan, entries_max, |merge| {
            let Some((key, value)) = merge.entry() else { return ControlFlow::Break(()) };
            let prefix = prefix_of(key);
            bytes += prefix.len() + value.len();
            if page.rows.len() == rows_max || (bytes > bytes_max && !page.rows.is_empty()) {
                page.next = Some(prefix.to_vec());
                return ControlFlow::Break(());
            }
            page.rows.push(Row {
                prefix: Bytes::copy_from_slice(prefix),
                version: Timestamp(version_of(key)),
                value: merge.value_bytes(),
            });
            ControlFlow::Continue(())
        });
        let Scan { from, to, at } = scan;
        let access = || Access::Scan {
            from: from.into(),
            to: to.map(Vec::from),
            rows_max,
            bytes_max,
            entries_max,
        };
        let next: Option<Vec<u8>> = next.map_err(|error| self.with_prefetch(error, at, access))?;
        page.next = page.next.or(next);
        Ok(page)
    }

    /// Calls `visit` at each entry that a scan shows. After `entries_max` entries the walk ends
    /// with the key that they belong to; where it is to go on is returned then.
    fn walk(
        &self,
        scan: Scan<'_>,
        entries_max: usize,
        visit: impl FnMut(&Merge<'_>) -> ControlFlow<()>,
    ) -> Result<Option<Vec<u8>>, TreeError> {
        let mut skipped = Skipped::default();
        let next = self.walk_skipping(scan, entries_max, visit, &mut skipped)?;
        self.tombstones.record(skipped);
        Ok(next)
    }

    fn walk_skipping(
        &self,
        scan: Scan<'_>,
        entries_max: usize,
        mut visit: impl FnMut(&Merge<'_>) -> ControlFlow<()>,
        skipped: &mut Skipped,
    ) -> Result<Option<Vec<u8>>, TreeError> {
        let guards: Vec<_> = self.memtables.iter().map(|memtable| memtable.read()).collect();
        let stem: Option<&[u8]> = scan.to.and_then(|to| StoredKey::shared_stem(scan.from, to));
        let mut merge = self.merge(&guards, scan.from, stem)?;
        // The key of the last entry; then true if its version for this scan was found.
        let mut current: Option<Vec<u8>> = None;
        let mut is_decided = false;
        let (mut entry_count, mut passed_count) = (0, 0);
        let mut target = Vec::new();
        while let Some((key, value)) = merge.entry() {
            if scan.to.is_some_and(|to| key >= to) {
                return Ok(None);
            }
            let prefix = prefix_of(key);
            if current.as_deref() != Some(prefix) {
                // The next page begins with a whole key, so at least one must be done before the
                // limit counts.
                if entry_count >= entries_max {
                    return Ok(Some(prefix.to_vec()));
                }
                let current = current.get_or_insert_default();
                current.clear();
                current.extend_from_slice(prefix);
                (is_decided, passed_count) = (false, 0);
            }
            entry_count += 1;
            passed_count += 1;
            if !is_decided && version_of(key) <= scan.at.0 {
                (is_decided, passed_count) = (true, 0);
                if is_tombstone(value) {
                    skipped.add(key);
                } else if !self.deleted.contains(&local_id_of(key)) && visit(&merge).is_break() {
                    return Ok(None);
                }
            }
            if passed_count == VERSIONS_PASSED_MAX {
                let at = if is_decided { Timestamp(0) } else { scan.at };
                seek_key(prefix_of(key), at, &mut target);
                merge = self.merge(&guards, &target, stem)?;
            } else {
                merge.advance()?;
            }
        }
        Ok(None)
    }

    /// All entries from a key on; with a stem, at least those that have it.
    fn merge<'a>(
        &'a self,
        guards: &'a [MemtableGuard<'a>],
        from: &[u8],
        stem: Option<&[u8]>,
    ) -> Result<Merge<'a>, TreeError> {
        let mut sources = Vec::with_capacity(guards.len() + self.version.level0.len() + 2);
        sources.extend(guards.iter().map(|guard| Source::Memtable(guard, guard.seek(from))));
        for run in
            self.version.runs().filter(|run| stem.is_none_or(|stem| may_have_stem(run, stem)))
        {
            let reader: Reader<'_> = if self.skips_corrupt_blocks {
                Reader::Intact(&self.cache)
            } else {
                Reader::Cached(&self.cache)
            };
            sources.push(Source::Run(RunCursor::seek(run.clone(), reader, from)?));
        }
        Ok(Merge::new(sources))
    }

    /// Verifies every block of every table. Returns their number.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn verify(&self) -> Result<u64, TreeError> {
        self.version.tables().map(|(_, table)| table.verify()).sum()
    }
}

/// Returns true if a key with this stem may be in a run.
fn may_have_stem(run: &Run, stem: &[u8]) -> bool {
    // Only the first table that reaches the stem counts: if such keys go on in the next one, it ends with one of them.
    let first: usize = run.partition_point(|table| *table.meta.largest < *stem);
    run.get(first).is_some_and(|table| table.may_contain_stem(bloom::hash(stem)))
}
