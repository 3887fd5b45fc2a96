//! The folder of a tree, and the creation and removal of its files.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::error::TreeError;
use super::options::TreeOptions;
use super::table::{Table, TableBuilder, TableLayout, TableMeta, table_path};
use crate::vfs::Vfs;

/// The folder of a tree.
///
/// - No file number is ever used twice.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) folder: String,
    pub(super) options: TreeOptions,
    pub(super) next_number: u64,
    /// Tables of edits that found no room, and may be in the manifest all the same.
    pub(super) unsettled: BTreeSet<u64>,
}

impl Disk {
    /// Starts a table.
    pub(super) fn begin_table(&mut self) -> Result<TableBuilder, TreeError> {
        let layout =
            TableLayout { folder: &self.folder, number: self.next_number, options: &self.options };
        self.next_number += 1;
        TableBuilder::create(&*self.vfs, layout)
    }

    /// Opens a table that is whole.
    pub(super) fn open_table(&self, meta: TableMeta) -> Result<Arc<Table>, TreeError> {
        Table::open(&*self.vfs, &self.folder, &self.options, meta).map(Arc::new)
    }

    /// Removes a file that a failed step does not need. The file stays if the manifest may list it:
    /// after a failed write its content is unknown.
    pub(super) fn discard_after(&self, error: &TreeError, number: u64) {
        match error {
            TreeError::Write(_) | TreeError::Poisoned => {}
            TreeError::Corruption(_)
            | TreeError::Lost(_)
            | TreeError::UnknownVersion(_)
            | TreeError::Read { .. }
            | TreeError::NotCached(_)
            | TreeError::NoSpace(_) => {
                self.discard(number);
            }
        }
    }

    /// Removes a file that no manifest lists. Should that fail, the next opening does it.
    pub(super) fn discard(&self, number: u64) {
        if !self.unsettled.contains(&number) {
            let _ = self.vfs.remove(&table_path(&self.folder, number));
        }
    }

    /// Removes the tables of edits that found no room: another one has taken their place.
    pub(super) fn settle(&mut self) {
        let numbers = std::mem::take(&mut self.unsettled);
        numbers.into_iter().for_each(|number| self.discard(number));
    }
}
