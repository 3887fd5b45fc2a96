//! Finding the tables that are worth a rewrite for their garbage.
//!
//! A version becomes garbage long after its table was written: when the watermark passes a newer version, which lies in
//! another table. So no count at the time of writing can tell, and a table's garbage is estimated from a sample of its
//! entries instead. That needs nothing in the files, and works for the tables of any release.
//!
//! A *collection* goes through all tables once, the oldest run first: a tombstone can go only after the versions that
//! it hides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::error::TreeError;
use super::super::key::{is_tombstone, local_id_of, prefix_of, version_of};
use super::super::retention::is_of_feed;
use super::super::table::{Run, Table};
use super::super::version::may_hold_key;
use super::Inputs;

/// The entries in the sample of a table.
const SAMPLE_COUNT: u64 = 32;
/// Most tables have hardly any garbage. A routine sample ends after so many entries if none of them is.
const CLEAN_SAMPLE_COUNT: u64 = 8;
/// The order of the sample's strata. It is coprime to their number, and spreads the first ones over the table.
const STRIDE: u64 = 13;
/// A block of this size is read only once for a sample. It is nearly all one value.
const LARGE_BLOCK_BYTES: u64 = 64 * 1024;

/// How much garbage makes a table worth a rewrite, from the strictest on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Threshold {
    /// None does.
    #[default]
    Never,
    /// A third. A rewrite then copies two bytes for each that it frees, and tables take at most 1.5 times their data.
    Third,
    /// Any that the sample shows, because the disk is nearly full.
    Any,
    /// Every table is rewritten.
    Always,
}

/// The tables that a collection rewrites.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collection {
    /// Those with enough garbage.
    pub(crate) threshold: Threshold,
    /// And those that overlap one of these ranges of keys, both ends included.
    pub(crate) ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Collection {
    pub(crate) fn of(threshold: Threshold) -> Self {
        Self { threshold, ranges: Vec::new() }
    }

    /// Makes this one do the work of both.
    pub(crate) fn join(&mut self, other: Self) {
        self.threshold = self.threshold.max(other.threshold);
        self.ranges.extend(other.ranges);
    }
}

/// A collection under way.
#[derive(Debug)]
pub(super) struct Pass {
    pub(super) collection: Collection,
    /// The number of the first table that was written after the pass began.
    first_new: u64,
    /// The tables that were looked at. New tables of a merge are not, because they inherit the garbage of their inputs.
    examined: BTreeSet<u64>,
    /// Those that await their rewrite, with the bytes that it will write, about.
    chosen: BTreeMap<u64, u64>,
}

impl Pass {
    pub(super) fn new(collection: Collection, next_number: u64) -> Self {
        Self {
            collection,
            first_new: next_number,
            examined: BTreeSet::new(),
            chosen: BTreeMap::new(),
        }
    }

    /// The bytes that the rewrite of a table will write; none if it was not chosen for one.
    pub(super) fn live_bytes(&self, table: &Table) -> Option<u64> {
        self.chosen.get(&table.meta.number).copied()
    }

    pub(super) fn has_examined(&self, table: &Table) -> bool {
        self.examined.contains(&table.meta.number)
    }

    /// Notes the output of a rewrite, which has no garbage.
    pub(super) fn skip(&mut self, tables: &[Arc<Table>]) {
        self.examined.extend(tables.iter().map(|table| table.meta.number));
    }

    /// Decides on a table, below which lie the runs `older`. Returns the bytes that were read.
    pub(super) fn examine(&mut self, inputs: &Inputs<'_>, table: &Table, older: &[Run]) -> u64 {
        let Collection { threshold, ranges } = &self.collection;
        let (number, size) = (table.meta.number, table.meta.size);
        self.examined.insert(number);
        // Under load there are always new tables, and a pass that rewrote them all would never end.
        let is_old: bool = number < self.first_new;
        let is_in_range: bool = ranges.iter().any(|(first, last)| table.meta.overlaps(first, last));
        let is_forced: bool = is_old && (is_in_range || *threshold == Threshold::Always);
        if !is_forced && *threshold == Threshold::Never {
            return 0;
        }
        // The table has noted the error, and is rewritten after its repair.
        let Ok(sample) = Sample::take(inputs, table, older, *threshold) else { return 0 };
        let garbage: u64 = size * sample.garbage_count / SAMPLE_COUNT;
        table.set_garbage_bytes(garbage);
        let is_enough: bool = match threshold {
            Threshold::Never => false,
            Threshold::Third => 3 * garbage >= size,
            Threshold::Any | Threshold::Always => garbage > 0,
        };
        if is_forced || is_enough {
            self.chosen.insert(number, size - garbage);
        }
        sample.bytes_read
    }
}

/// A sample of a table's entries, each of which is drawn in proportion to its size.
#[derive(Default)]
struct Sample {
    garbage_count: u64,
    bytes_read: u64,
}

impl Sample {
    fn take(
        inputs: &Inputs<'_>,
        table: &Table,
        older: &[Run],
        threshold: Threshold,
    ) -> Result<Self, TreeError> {
        let mut sample = Self::default();
        let mut large_blocks: BTreeMap<u64, bool> = BTreeMap::new();
        for count in 0..SAMPLE_COUNT {
            if count == CLEAN_SAMPLE_COUNT
                && sample.garbage_count == 0
                && threshold <= Threshold::Third
            {
                break;
            }
            // The place within a stratum varies, or keys that are deleted in a regular pattern could all be missed.
            let jitter: u64 =
                xxh3_64_with_seed(&count.to_le_bytes(), table.meta.number) % table.data_bytes();
            let offset: u64 =
                (count * STRIDE % SAMPLE_COUNT * table.data_bytes() + jitter) / SAMPLE_COUNT;
            let (start, end) = table.block_around(offset);
            let is_garbage: bool = match large_blocks.get(&start) {
                Some(known) => *known,
                None => {
                    sample.bytes_read += end - start;
                    let (key, value) = table.entry_near(offset)?;
                    is_garbage(inputs, (&key, &value), older)?
                }
            };
            if end - start >= LARGE_BLOCK_BYTES {
                large_blocks.insert(start, is_garbage);
            }
            sample.garbage_count += u64::from(is_garbage);
        }
        Ok(sample)
    }
}

/// Returns whether a rewrite would drop an entry.
fn is_garbage(
    inputs: &Inputs<'_>,
    (key, value): (&[u8], &[u8]),
    older: &[Run],
) -> Result<bool, TreeError> {
    if inputs.deleted.contains(&local_id_of(key)) {
        return Ok(true);
    }
    let prefix: &[u8] = prefix_of(key);
    let watermark = inputs.watermarks.of_key(prefix);
    if version_of(key) > watermark.0 {
        return Ok(false);
    }
    if is_of_feed(prefix) || (is_tombstone(value) && !may_hold_key(older, prefix)) {
        return Ok(true);
    }
    planted!(inputs.options.mutants, ReplacedVersionsNotCounted, return Ok(false));
    let newest = inputs.view.get(prefix, watermark)?;
    Ok(newest.is_some_and(|(version, _)| version.0 > version_of(key)))
}
