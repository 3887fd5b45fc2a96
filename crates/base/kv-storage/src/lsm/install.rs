//! Installation of a step's result in the tree, and removal of files that are not needed
//! afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::error::TreeError;
use super::manifest::{Edit, Manifest};
use super::open;
use super::table::Table;
use super::tree::Tree;

impl Tree {
    /// Makes an edit durable, and then applies it to the tree. Tables are removed before others are
    /// added, so a moved table may be in both lists.
    pub(super) fn install(
        &mut self,
        mut edit: Edit,
        added: Vec<(usize, Arc<Table>)>,
    ) -> Result<(), TreeError> {
        edit.next_number = self.disk.next_number;
        edit.added =
            added.iter().map(|(level, table)| (*level as u8, table.meta.clone())).collect();
        let skips_sync = planted!(self.disk.options.mutants, DirectorySyncSkipped);
        if !added.is_empty() && !skips_sync {
            self.disk.vfs.sync_dir(&self.disk.folder).map_err(TreeError::from_write)?;
        }
        let removed: BTreeSet<u64> = edit.removed.iter().copied().collect();
        // A compaction that is under way may still write keys that are deleted from here on.
        let clean_from = match self.compaction {
            None => self.disk.next_number,
            Some(_) => u64::MAX,
        };
        let version = self.view.version.with(&removed, added);
        let mut ids_deleted = self.ids_deleted.clone();
        ids_deleted.extend(&edit.ids_deleted);
        ids_deleted.retain(|id| !edit.ids_purged.contains(id));
        let metadata = edit.metadata.clone().unwrap_or_else(|| self.metadata.clone());
        if self.manifest.has_room_for(&edit) {
            self.manifest.append(&edit).inspect_err(|error| self.keep_tables_of(&edit, error))?;
        } else {
            let whole = open::whole(&version, self.disk.next_number, &ids_deleted, &metadata);
            let place = self.manifest.next_place();
            self.manifest = Manifest::create(&*self.disk.vfs, &self.disk.folder, place, &whole)?;
        }
        let stay: BTreeSet<u64> = version.tables().map(|(_, table)| table.meta.number).collect();
        let before = self.view.version.tables().map(|(_, table)| table);
        self.retired.extend(before.filter(|table| !stay.contains(&table.meta.number)).cloned());
        self.view.version = Arc::new(version);
        let mut visible = ids_deleted.clone();
        visible.extend(self.sealed.iter().flat_map(|sealed| &sealed.ids_deleted));
        visible.extend(&self.active_ids_deleted);
        self.view.deleted = Arc::new(visible);
        self.clean_from.extend(edit.ids_deleted.iter().map(|id| (*id, clean_from)));
        self.clean_from.retain(|id, _| ids_deleted.contains(id));
        (self.ids_deleted, self.metadata) = (ids_deleted, metadata);
        self.share_cache();
        self.disk.settle();
        self.schedule.on_edit();
        Ok(())
    }

    /// Keeps the new tables of an edit that found no room, and may be in the manifest all the same.
    fn keep_tables_of(&mut self, edit: &Edit, error: &TreeError) {
        if matches!(error, TreeError::NoSpace(_)) {
            let known: BTreeSet<u64> =
                self.view.version.tables().map(|(_, table)| table.meta.number).collect();
            let added = edit.added.iter().map(|(_, table)| table.number);
            self.disk.unsettled.extend(added.filter(|number| !known.contains(number)));
        }
    }

    /// Forgets deleted local ids of which no table holds keys.
    pub(super) fn purge_ids(&mut self) -> Result<(), TreeError> {
        let ids_purged: Vec<_> = self.purgeable_ids().collect();
        if ids_purged.is_empty() {
            return Ok(());
        }
        let edit = Edit { ids_purged, ..Edit::default() };
        self.install(edit, Vec::new()).map_err(|error| self.failed(error))
    }

    /// Notes that tables which are begun from here on hold no deleted keys.
    pub(super) fn end_of_compaction(&mut self) {
        let next = self.disk.next_number;
        self.clean_from.values_mut().for_each(|from| *from = next.min(*from));
    }

    /// Returns true if a file is a table that has left the tree.
    pub(crate) fn is_retired(&self, file: &str) -> bool {
        self.retired.iter().any(|table| table.path() == file)
    }

    /// Removes tables that no view reads. A file that cannot be removed stays until the next
    /// opening.
    pub(super) fn collect(&mut self) {
        let disk = &self.disk;
        self.retired.retain(|table| {
            let is_read = Arc::strong_count(table) > 1
                && !planted!(disk.options.mutants, TableDeletedUnderView);
            if !is_read {
                disk.discard(table.meta.number);
            }
            is_read
        });
    }

    /// Gives the block cache the rest of the budget, after filters and indexes. Those of tables
    /// that are not yet part of the tree, or have left it, count as well.
    pub(super) fn share_cache(&self) {
        let listed = self.view.version.tables().map(|(_, table)| table);
        let begun = self.compaction.iter().flat_map(|job| &job.outputs);
        let all = listed.chain(begun).chain(&self.retired);
        let pinned: u64 = all.map(|table| table.memory()).sum();
        let budget = self.disk.options.cache_bytes;
        self.view.cache.blocks.set_capacity(budget.saturating_sub(pinned).max(budget / 8));
    }
}
