//! The ranges in which scans have to skip many tombstones.
//!
//! The head of a queue lies behind all jobs that were ever deleted. They may be too few bytes to count as garbage, but
//! every scan pays for them. So scans record what they skip, and once that has cost as much as a compaction of those
//! ranges would, the tree compacts them. That at most doubles the cost if no further scan comes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kv_types::id::Timestamp;

use super::compaction::Collection;
use super::key::{prefix_of, version_of};
use super::retention::Watermarks;
use super::version::Version;

/// The tombstones from which on a scan is recorded.
const SKIPPED_MIN: u64 = 128;
/// The most ranges that are remembered: one for each shard of a large cluster.
const RANGES_MAX: usize = 256;
/// The bytes that a compaction processes in the time in which a scan skips a tombstone and the version below it.
const BYTES_PER_TOMBSTONE: u64 = 256;

/// The tombstones that one scan has skipped.
#[derive(Debug, Default)]
pub(super) struct Skipped {
    count: u64,
    /// The smallest and the largest key.
    first: Vec<u8>,
    last: Vec<u8>,
    /// The watermark from which on at least [`SKIPPED_MIN`] of them can be dropped.
    droppable_at: Timestamp,
}

impl Skipped {
    /// Notes the stored key of a tombstone.
    pub(super) fn add(&mut self, key: &[u8]) {
        self.add_version(prefix_of(key), Timestamp(version_of(key)));
    }

    pub(super) fn add_version(&mut self, prefix: &[u8], version: Timestamp) {
        if self.count < SKIPPED_MIN {
            self.droppable_at = self.droppable_at.max(version);
        }
        if self.count == 0 || *prefix < *self.first {
            prefix.clone_into(&mut self.first);
        }
        if *prefix > *self.last {
            prefix.clone_into(&mut self.last);
        }
        self.count += 1;
    }
}

/// The records of all scans of a tree.
#[derive(Debug, Default)]
pub(super) struct TombstoneRanges {
    /// The oldest record first.
    ranges: Mutex<Vec<Skipped>>,
    /// All tombstones that recorded scans have skipped.
    skipped_count: AtomicU64,
}

impl TombstoneRanges {
    fn lock(&self) -> MutexGuard<'_, Vec<Skipped>> {
        self.ranges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, mut scan: Skipped) {
        if scan.count < SKIPPED_MIN {
            return;
        }
        self.skipped_count.fetch_add(scan.count, Ordering::Relaxed);
        let mut ranges = self.lock();
        if let Some(at) =
            ranges.iter().position(|old| old.first <= scan.last && scan.first <= old.last)
        {
            let old: Skipped = ranges.remove(at);
            scan = Skipped {
                count: scan.count + old.count,
                first: scan.first.min(old.first),
                last: scan.last.max(old.last),
                droppable_at: scan.droppable_at.min(old.droppable_at),
            };
        } else if ranges.len() == RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push(scan);
    }

    pub(super) fn skipped_count(&self) -> u64 {
        self.skipped_count.load(Ordering::Relaxed)
    }

    /// The time that all scans have spent on tombstones, in bytes of compaction.
    pub(super) fn wasted_bytes(&self) -> u64 {
        self.skipped_count() * BYTES_PER_TOMBSTONE
    }

    /// Takes the ranges whose tombstones can be dropped, if scans have paid for their tables and for `flush_bytes`.
    pub(super) fn take_paid(
        &self,
        version: &Version,
        watermarks: &Watermarks,
        flush_bytes: u64,
    ) -> Option<Collection> {
        let mut ranges = self.lock();
        let is_droppable = |range: &Skipped| range.droppable_at <= watermarks.of_key(&range.first);
        let droppable: Vec<&Skipped> = ranges.iter().filter(|range| is_droppable(range)).collect();
        // Together, because the shards of a queue share their tables.
        let paid: u64 = droppable.iter().map(|range| range.count * BYTES_PER_TOMBSTONE).sum();
        let tables = version.tables().map(|(_, table)| &table.meta);
        let overlapping = tables
            .filter(|meta| droppable.iter().any(|range| meta.overlaps(&range.first, &range.last)));
        if paid <= flush_bytes + overlapping.map(|meta| meta.size).sum::<u64>() {
            return None;
        }
        let taken = ranges.extract_if(.., |range| is_droppable(range));
        Some(Collection {
            ranges: taken.map(|range| (range.first, range.last)).collect(),
            ..Collection::default()
        })
    }
}
