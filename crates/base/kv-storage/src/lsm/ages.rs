//! How old the rows of each table are, in log entries.
//!
//! A [repair](super::repair) can use a copy only if that is at least as new as the corrupt table. Without this record,
//! each table would be as new as the last flush after a restart, and the intact copy of a replica that has stalled a
//! little earlier would be of no use.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::id::LogIndex;
use serde::{Deserialize, Serialize};

use super::table::Table;
use super::tree::Tree;

/// Older tables share a group, so that the number of groups grows with the logarithm of the number of tables. A group
/// has at most this part of the number of all newer tables, as a divisor.
const GROUP_SHARE: usize = 2;

/// Tables that have no rows of later entries.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct AgeGroup {
    numbers: Vec<u64>,
    /// The last entry of each local id.
    applied: BTreeMap<u32, LogIndex>,
}

impl Tree {
    /// The ages of all tables, to be stored in the metadata.
    pub(crate) fn ages(&self) -> Vec<AgeGroup> {
        let mut tables: Vec<&Arc<Table>> = self.view.version.tables().map(|(_, it)| it).collect();
        tables.sort_by_key(|table| table.meta.number);
        let (mut groups, mut newer_count): (Vec<AgeGroup>, usize) = (Vec::new(), 0);
        while !tables.is_empty() {
            let count: usize = (newer_count / GROUP_SHARE).clamp(1, tables.len());
            let mut group = AgeGroup::default();
            for table in tables.split_off(tables.len() - count) {
                let Some(applied) = table.all_applied() else { continue };
                group.numbers.push(table.meta.number);
                for (id, index) in applied.iter() {
                    let last: &mut LogIndex = group.applied.entry(*id).or_default();
                    *last = (*last).max(*index);
                }
            }
            groups.push(group);
            newer_count += count;
        }
        groups
    }

    /// Takes the ages from the metadata that the tree was opened with. This comes before [`Tree::set_watermarks`].
    pub(crate) fn set_ages(&self, groups: Vec<AgeGroup>) {
        planted!(self.disk.options.mutants, TableAgesForgotten, return);
        let tables = self.view.version.tables().map(|(_, table)| (table.meta.number, table));
        let tables: BTreeMap<u64, &Arc<Table>> = tables.collect();
        for AgeGroup { numbers, applied } in groups {
            let applied = Arc::new(applied);
            let members = numbers.iter().filter_map(|number| tables.get(number));
            members.for_each(|table| table.limit_applied(&applied));
        }
    }
}
