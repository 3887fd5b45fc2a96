//! Size-tiered merges of sorted runs.
//!
//! Each level below level 0 holds one run, and the runs are kept at the bottom, the oldest last. When level 0 has
//! enough tables, a *minor* merge turns them into a new run on the free level above the others. When only one level is
//! left, a *major* merge joins some of the newest runs. It can take minutes, so it leaves at least level 1 to the minor
//! merges that come meanwhile.
//!
//! Leveled compaction would merge each table into about ten others on each level. Here a byte is rewritten only when
//! its run is merged with about as much other data.
//!
//! # Pieces
//!
//! A merge goes through the keys in order, and each piece replaces a few tables of the oldest run. The tables of the
//! newer runs end at other keys, so they stay until the merge has passed them, and their first keys exist twice
//! meanwhile. A read takes the first version that it finds, which is right as long as **no table goes before an older
//! one that overlaps it**: the older one would bring back a version that the newer one has hidden.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::super::key::prefix_of;
use super::super::options::TreeOptions;
use super::super::table::{Run, Table};
use super::super::version::{LEVEL_COUNT, LEVEL_MAX, Version};

/// The highest level of a major merge.
const MAJOR_LEVEL_MIN: usize = 2;
/// A major merge leaves out the newest runs if they are this many times smaller than all of its runs. Their levels are
/// worth more to the minor merges.
const NEGLIGIBLE_SHARE: u64 = 16;

/// A merge of neighboring runs into the oldest of them, or into a free level.
#[derive(Clone, Debug)]
pub(super) struct RunMerge {
    /// The tables of level 0 with a lower number are inputs. They are the oldest of that level.
    level0_below: u64,
    /// The levels from 1 on that take part. The last one receives the output.
    pub(super) levels: RangeInclusive<usize>,
    /// The key with which the next piece begins.
    pub(super) resume_at: Vec<u8>,
    /// The bytes of input that are left, about.
    pub(super) bytes_left: u64,
}

impl RunMerge {
    fn new(version: &Version, level0_below: u64, levels: RangeInclusive<usize>) -> Self {
        let level_bytes: u64 = levels.clone().map(|level| version.level_bytes(level)).sum();
        let bytes_left: u64 = level0_bytes(version, level0_below) + level_bytes;
        Self { level0_below, levels, resume_at: Vec::new(), bytes_left }
    }

    /// The merge of all tables.
    pub(super) fn full(version: &Version) -> Self {
        Self::new(version, version.level0_end(), 1..=LEVEL_MAX)
    }

    /// The merge of the tables of level 0 below a number. It stays above the levels of `major`.
    pub(super) fn minor(version: &Version, level0_below: u64, major: Option<&Self>) -> Self {
        let end: usize = major.map_or(LEVEL_COUNT, |major| *major.levels.start());
        let used: Vec<usize> = (1..end).filter(|level| !version.run(*level).is_empty()).collect();
        let top: usize = used.first().copied().unwrap_or(end);
        let mut sizes: Vec<u64> = vec![level0_bytes(version, level0_below)];
        sizes.extend(used.iter().map(|level| version.level_bytes(*level)));
        let run_count: usize = if top == 1 {
            tier_length(&sizes) - 1
        } else {
            // A much smaller run costs little to take along, and every read saves a lookup.
            (1..sizes.len()).take_while(|at| 2 * sizes[*at] <= sizes[..*at].iter().sum()).count()
        };
        let levels = match run_count {
            0 => top - 1..=top - 1,
            _ => top..=used[run_count - 1],
        };
        Self::new(version, level0_below, levels)
    }

    /// The merge that frees some levels, if at most one is free.
    pub(super) fn major(version: &Version) -> Option<Self> {
        let levels = MAJOR_LEVEL_MIN..LEVEL_COUNT;
        let sizes: Vec<u64> = levels.map(|level| version.level_bytes(level)).collect();
        if sizes.contains(&0) {
            return None;
        }
        let length: usize = tier_length(&sizes);
        let total: u64 = sizes[..length].iter().sum();
        let is_negligible = |size: &&u64| **size < total / NEGLIGIBLE_SHARE;
        let skipped: usize = sizes[..length - 2].iter().take_while(is_negligible).count();
        Some(Self::new(version, 0, MAJOR_LEVEL_MIN + skipped..=MAJOR_LEVEL_MIN + length - 1))
    }

    pub(super) fn output_level(&self) -> usize {
        *self.levels.end()
    }

    /// The inputs above the output level, the newest first.
    pub(super) fn newer_runs(&self, version: &Version) -> Vec<Run> {
        let level0 = version.level0.iter().filter(|run| run[0].meta.number < self.level0_below);
        let levels = (*self.levels.start()..self.output_level()).map(|level| version.run(level));
        level0.chain(levels).cloned().collect()
    }

    /// The free space that the merge needs. A table of level 0 spans all keys, so it is freed only at the end.
    pub(super) fn space_needed(&self, version: &Version, options: &TreeOptions) -> u64 {
        let copied: u64 =
            if self.resume_at.is_empty() { level0_bytes(version, self.level0_below) } else { 0 };
        self.bytes_left.min(copied + options.piece_bytes_max())
    }

    /// The tables above the output level that can go once all keys below `end` are merged; none is the end of all keys.
    pub(super) fn passed_tables(
        &self,
        version: &Version,
        end: Option<&[u8]>,
        options: &TreeOptions,
    ) -> Vec<Arc<Table>> {
        let mut passed: Vec<Arc<Table>> = Vec::new();
        // No table that stays, in the runs that were looked at, has a key below this one.
        let mut bound: Option<Vec<u8>> = end.map(Vec::from);
        for run in self.newer_runs(version).iter().rev() {
            let is_passed = |table: &Arc<Table>| {
                bound.as_deref().is_none_or(|bound| prefix_of(&table.meta.largest) < bound)
            };
            let count: usize = run.partition_point(is_passed);
            passed.extend_from_slice(&run[..count]);
            planted!(options.mutants, NewerTableRemovedFirst, continue);
            if let Some(staying) = run.get(count) {
                bound = bound.min(Some(prefix_of(&staying.meta.smallest).to_vec()));
            }
        }
        passed
    }
}

fn level0_bytes(version: &Version, below: u64) -> u64 {
    let tables = version.level0.iter().map(|run| &run[0].meta);
    tables.filter(|meta| meta.number < below).map(|meta| meta.size).sum()
}

/// How many of these runs to merge, from the newest on, and at least two. The oldest one is rewritten for the sake of
/// the others, so it may be at most half as large again as they are together.
fn tier_length(sizes: &[u64]) -> usize {
    let is_worth = |at: &usize| 2 * sizes[*at] <= 3 * sizes[..*at].iter().sum::<u64>();
    (2..sizes.len()).rfind(is_worth).unwrap_or(1) + 1
}

/// A run that can move down to free levels, with the last of those. The levels of `major` stay as they are.
pub(super) fn next_move(version: &Version, major: Option<&RunMerge>) -> Option<(usize, usize)> {
    let is_busy = |level: usize| major.is_some_and(|major| major.levels.contains(&level));
    let is_free = |level: &usize| version.run(*level).is_empty() && !is_busy(*level);
    let mut movable = (1..LEVEL_MAX).rev().filter(|level| !is_free(level) && !is_busy(*level));
    movable.find_map(|level| Some((level, (level + 1..LEVEL_COUNT).take_while(is_free).last()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_much_larger_run_is_left_alone() {
        assert_eq!(tier_length(&[1, 1, 1, 1, 1]), 5);
        assert_eq!(tier_length(&[1, 1, 3, 8, 100]), 3);
        assert_eq!(tier_length(&[1, 10, 100, 1_000]), 2);
        assert_eq!(tier_length(&[1, 1, 50, 60]), 4);
    }
}
