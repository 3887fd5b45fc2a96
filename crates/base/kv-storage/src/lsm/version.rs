//! The set of tables in the tree.
//!
//! Level 0 holds flushed memtables, which overlap. Every level below is one run. Flushes and
//! compactions make a new [`Version`]; a read keeps the version that it began with.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::bloom;
use super::key::{LOCAL_ID_BYTES, local_id_of, prefix_of};
use super::table::{Run, Table};

/// Count of levels, level 0 included. The last one fills first. Part of the format.
pub(super) const LEVEL_COUNT: usize = 7;
/// The last level.
pub(super) const LEVEL_MAX: usize = LEVEL_COUNT - 1;

/// The tables of a tree at one time.
///
/// - Level 0 has one table per run, the newest first. A newer one has a higher number.
/// - For any timestamp that can be read, the first run with a version of a key at or below it has the newest such
///   version. Only an unfinished merge leaves a version in more than one run.
/// - Tables of a level from 1 on do not overlap, not even in a key's versions, and are sorted.
#[derive(Clone, Debug, Default)]
pub(super) struct Version {
    /// Level 0, the newest first.
    pub(super) level0: Vec<Run>,
    /// The levels from 1 on; empty runs included.
    pub(super) levels: [Run; LEVEL_MAX],
    /// Size of each level, level 0 included.
    level_bytes: [u64; LEVEL_COUNT],
}

impl Version {
    /// The version with some tables less and some more.
    pub(super) fn with(&self, removed: &BTreeSet<u64>, added: Vec<(usize, Arc<Table>)>) -> Self {
        let mut levels: [Vec<Arc<Table>>; LEVEL_COUNT] = Default::default();
        let kept = self.tables().filter(|(_, table)| !removed.contains(&table.meta.number));
        let mut level_bytes = [0; LEVEL_COUNT];
        for (level, table) in kept.map(|(level, table)| (level, table.clone())).chain(added) {
            level_bytes[level] += table.meta.size;
            levels[level].push(table);
        }
        let [mut level0, rest @ ..] = levels;
        level0.sort_by_key(|table| std::cmp::Reverse(table.meta.number));
        Self {
            level0: level0.into_iter().map(|table| Arc::new(vec![table])).collect(),
            levels: rest.map(|mut level| {
                level.sort_by(|a, b| a.meta.smallest.cmp(&b.meta.smallest));
                Arc::new(level)
            }),
            level_bytes,
        }
    }

    /// All runs, the newest first.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.level0.iter().chain(self.levels.iter().filter(|run| !run.is_empty()))
    }

    /// All runs with their levels, the newest first.
    pub(super) fn leveled_runs(&self) -> impl Iterator<Item = (usize, &Run)> {
        self.level0.iter().map(|run| (0, run)).chain((1..).zip(&self.levels))
    }

    /// The run of a level from 1 on.
    pub(super) fn run(&self, level: usize) -> &Run {
        &self.levels[level - 1]
    }

    /// All tables with their levels.
    pub(super) fn tables(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        self.leveled_runs().flat_map(|(level, run)| run.iter().map(move |table| (level, table)))
    }

    /// Size of all tables.
    pub(super) fn bytes(&self) -> u64 {
        self.level_bytes.iter().sum()
    }

    /// Size of a level.
    pub(super) fn level_bytes(&self, level: usize) -> u64 {
        self.level_bytes[level]
    }

    /// A number above those of all tables of level 0, and not above that of a flush under way.
    pub(super) fn level0_end(&self) -> u64 {
        self.level0.first().map_or(0, |run| run[0].meta.number + 1)
    }

    /// The version with only the levels above `level`.
    pub(super) fn above(&self, level: usize) -> Self {
        let mut above: Self = self.clone();
        above.levels[level - 1..].fill(Run::default());
        above.level_bytes[level..].fill(0);
        above
    }

    /// Returns true if any table may hold keys of a deleted local id. Tables with the number
    /// `clean_from` or a higher one do not.
    pub(super) fn may_hold(&self, local_id: u32, clean_from: u64) -> bool {
        self.tables().any(|(_, table)| may_hold(table, local_id, clean_from))
    }
}

/// Returns true if a table may hold keys of a deleted local id. Tables with the number `clean_from`
/// or a higher one do not, even if they hold keys of local ids before and behind it.
pub(super) fn may_hold(table: &Table, local_id: u32, clean_from: u64) -> bool {
    let ids = local_id_of(&table.meta.smallest)..=local_id_of(&table.meta.largest);
    table.meta.number < clean_from && ids.contains(&local_id)
}

/// Returns true if a table holds keys of these local ids only.
pub(super) fn is_within(table: &Table, local_ids: &BTreeSet<u32>) -> bool {
    assert!(table.meta.smallest.len() > LOCAL_ID_BYTES);
    let first = local_id_of(&table.meta.smallest);
    first == local_id_of(&table.meta.largest) && local_ids.contains(&first)
}

/// Returns true if one of the runs may hold a version of a key.
pub(super) fn may_hold_key(runs: &[Run], prefix: &[u8]) -> bool {
    let hash: u64 = bloom::hash(prefix);
    runs.iter().any(|run| {
        let at: usize = run.partition_point(|table| prefix_of(&table.meta.largest) < prefix);
        run.get(at)
            .is_some_and(|table| table.meta.overlaps(prefix, prefix) && table.may_contain(hash))
    })
}
