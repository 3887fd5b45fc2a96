//! Search for damage in all tables, in a circle and past all caches.
//!
//! The tables are read in the order of their numbers, with their filters and indexes, which stay in
//! memory and so would otherwise be read again only at the next start; then the manifest. Tables
//! that are made meanwhile have higher numbers, and removed ones need no reading. The bytes that
//! are read are not kept, not even in the system's cache.

use std::sync::Arc;

use kv_types::storage::StorageDamage;

use super::error::TreeError;
use super::manifest::{self, Manifest};
use super::open;
use super::table::Table;
use super::tree::Tree;
use super::version::LEVEL_MAX;
use crate::scrub::Scrubbed;
use crate::vfs::join;

/// Position of the search.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScrubPosition {
    /// Number of the table; the next one if it is gone.
    table: u64,
    /// Offset in the table's file.
    at: u64,
}

impl Tree {
    /// Goes to where so many thousandths of a cycle are done.
    pub fn scrub_from(&mut self, thousandths: u64) {
        let tables = self.tables_by_number();
        let total: u64 = tables.iter().map(|table| table.meta.size).sum();
        let passed = u128::from(total) * u128::from(thousandths) / 1_000;
        let mut end = 0;
        let next = tables.iter().find(|table| {
            end += u128::from(table.meta.size);
            end > passed
        });
        let table = next.map_or(0, |table| table.meta.number);
        self.scrub_position = ScrubPosition { table, at: 0 };
    }

    /// Reads and verifies the next part of a table, about `bytes_max` bytes, or at the end of a
    /// cycle the manifest.
    ///
    /// # Errors
    /// [`TreeError::Corruption`], [`TreeError::Read`] or [`TreeError::UnknownVersion`]. *Nothing
    /// was changed.* Later calls leave out a table that has had an error.
    pub fn scrub(&mut self, bytes_max: u64) -> Result<Scrubbed, TreeError> {
        let ScrubPosition { table: number, at } = self.scrub_position;
        let tables = self.tables_by_number();
        let bytes_total = tables.iter().map(|table| table.meta.size).sum();
        let Some(table) = tables.iter().find(|table| table.meta.number >= number) else {
            self.scrub_position = ScrubPosition::default();
            self.manifest.verify(&self.disk.folder)?;
            return Ok(Scrubbed { bytes_read: 0, bytes_total });
        };
        let start = if table.meta.number == number { at } else { 0 };
        let end: u64 = table
            .verify_part(start, bytes_max)
            .inspect_err(|error| table.note_error(None, error))?;
        self.scrub_position = match end < table.meta.size {
            true => ScrubPosition { table: table.meta.number, at: end },
            false => ScrubPosition { table: table.meta.number + 1, at: 0 },
        };
        Ok(Scrubbed { bytes_read: end - start, bytes_total })
    }

    /// Replaces the manifest if `damage` is in it, because all that it says is in memory. Returns whether it did.
    ///
    /// # Errors
    /// [`TreeError::NoSpace`] or [`TreeError::Write`].
    pub(crate) fn repair_manifest(&mut self, damage: &StorageDamage) -> Result<bool, TreeError> {
        if damage.file != join(&self.disk.folder, manifest::NAME) {
            return Ok(false);
        }
        self.check_poison()?;
        let (version, next_number) = (&self.view.version, self.disk.next_number);
        let whole = open::whole(version, next_number, &self.ids_deleted, &self.metadata);
        let place = self.manifest.next_place();
        let created = Manifest::create(&*self.disk.vfs, &self.disk.folder, place, &whole);
        self.manifest = created.map_err(|error| self.failed(error))?;
        Ok(true)
    }

    fn tables_by_number(&self) -> Vec<Arc<Table>> {
        let skips = planted!(self.disk.options.mutants, ScrubSkipsLastLevel);
        let tables = self.view.version.tables().filter(|(level, _)| !skips || *level < LEVEL_MAX);
        let tables = tables.filter(|(_, table)| !table.is_damaged());
        let mut tables: Vec<_> = tables.map(|(_, table)| table.clone()).collect();
        tables.sort_by_key(|table| table.meta.number);
        tables
    }
}
