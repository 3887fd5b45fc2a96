//! Search for damage in all tables, in a circle and past all caches.
//!
//! The tables are read in the order of their numbers, with their filters and indexes, which stay in
//! memory and so would otherwise be read again only at the next start; then the manifest. Tables
//! that are made meanwhile have higher numbers, and removed ones need no reading. The bytes that
//! are read are not kept, not even in the system's cache.

use std::sync::Arc;

use super::error::TreeError;
use super::table::Table;
use super::tree::Tree;
use super::version::LEVEL_MAX;
use crate::scrub::Scrubbed;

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
    /// was changed.*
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
        let end = table.verify_part(start, bytes_max)?;
        self.scrub_position = match end < table.meta.size {
            true => ScrubPosition { table: table.meta.number, at: end },
            false => ScrubPosition { table: table.meta.number + 1, at: 0 },
        };
        Ok(Scrubbed { bytes_read: end - start, bytes_total })
    }

    fn tables_by_number(&self) -> Vec<Arc<Table>> {
        let skips = planted!(self.disk.options.mutants, ScrubSkipsLastLevel);
        let tables = self.view.version.tables().filter(|(level, _)| !skips || *level < LEVEL_MAX);
        let mut tables: Vec<_> = tables.map(|(_, table)| table.clone()).collect();
        tables.sort_by_key(|table| table.meta.number);
        tables
    }
}
