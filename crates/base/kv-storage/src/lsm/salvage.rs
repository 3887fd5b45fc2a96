//! Making a corrupt tree readable, by rewriting its tables in place.
//!
//! The tree must be closed, and must be a copy: a crash in between loses tables, and [`drop_corrupt_blocks`] uncovers
//! the older versions that the dropped entries have hidden.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::disk::Disk;
use super::error::TreeError;
use super::manifest::{self, Edit, Manifest};
use super::open::{State, replay};
use super::options::TreeOptions;
use super::table::salvage::Entry;
pub(crate) use super::table::salvage::KeySpan;
use super::table::{Table, TableBuilder, TableLayout, TableMeta, table_path};
use crate::vfs::Vfs;

/// Rewrites the tables that have corrupt blocks without them. Returns where their keys were.
///
/// # Errors
/// [`TreeError`].
pub(crate) fn drop_corrupt_blocks(
    vfs: &Arc<dyn Vfs>,
    folder: &str,
    options: TreeOptions,
) -> Result<Vec<KeySpan>, TreeError> {
    let mut lost: Vec<KeySpan> = Vec::new();
    rewrite(vfs, folder, options, |disk, meta| {
        let table = Table::open_or_recover(&*disk.vfs, folder, &options, meta.clone())?;
        if table.verify().is_ok() {
            return Ok(None);
        }
        let (entries, spans) = table.intact_entries()?;
        lost.extend(spans);
        Ok(Some(entries))
    })?;
    Ok(lost)
}

/// Replaces each table for which `new_entries` gives some. It keeps its number, which is its place in level 0.
fn rewrite(
    vfs: &Arc<dyn Vfs>,
    folder: &str,
    options: TreeOptions,
    mut new_entries: impl FnMut(&Disk, &TableMeta) -> Result<Option<Vec<Entry>>, TreeError>,
) -> Result<(), TreeError> {
    let Some(found) = manifest::read(&**vfs, folder, options.owner)? else { return Ok(()) };
    let State { next_number, tables, ids_deleted, metadata } = replay(folder, found.edits)?;
    let disk = Disk {
        vfs: Arc::clone(vfs),
        folder: folder.into(),
        options,
        next_number,
        unsettled: BTreeSet::new(),
    };
    let mut added: Vec<(u8, TableMeta)> = Vec::new();
    for (number, (level, meta)) in tables {
        let Some(entries) = new_entries(&disk, &meta)? else {
            added.push((level, meta));
            continue;
        };
        let path: String = table_path(folder, number);
        if vfs.exists(&path).map_err(TreeError::from_write)? {
            vfs.remove(&path).map_err(TreeError::from_write)?;
        }
        if !entries.is_empty() {
            let mut builder =
                TableBuilder::create(&**vfs, TableLayout { folder, number, options: &options })?;
            entries.iter().try_for_each(|(key, value)| builder.add(key, value))?;
            added.push((level, builder.finish()?));
        }
    }
    let ids_deleted: Vec<u32> = ids_deleted.into_iter().collect();
    let whole =
        Edit { next_number, added, metadata: Some(metadata), ids_deleted, ..Edit::default() };
    Manifest::create(&**vfs, folder, manifest::place_after(options.owner, found.number), &whole)
        .map(drop)
}
