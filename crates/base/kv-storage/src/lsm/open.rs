//! Opening a tree: reading its manifest, and removing files that the manifest does not list.
//!
//! These are two steps, so that the caller can examine the metadata before anything is changed: a
//! tree of a later version of the program must stay as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::Disk;
use super::error::{Corruption, TreeError};
use super::key::KEY_BYTES_MIN;
use super::key::prefix_of;
use super::manifest::{self, Edit, Manifest};
use super::options::TreeOptions;
use super::table::{Table, TableMeta};
use super::version::{LEVEL_COUNT, Version};
use crate::vfs::{Vfs, join};

/// Contents of a folder.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) disk: Disk,
    pub(super) manifest: Manifest,
    pub(super) version: Version,
    pub(super) ids_deleted: BTreeSet<u32>,
    pub(super) metadata: Bytes,
}

/// State after all edits of a manifest.
///
/// - No two tables of a level from 1 on have versions of the same key.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) next_number: u64,
    /// Tables with their levels, by number.
    pub(super) tables: BTreeMap<u64, (u8, TableMeta)>,
    pub(super) ids_deleted: BTreeSet<u32>,
    pub(super) metadata: Bytes,
}

/// A tree that was read, and not changed yet.
#[derive(Debug)]
pub(crate) struct ClosedTree {
    disk: Disk,
    /// Names in the folder.
    names: Vec<String>,
    /// The manifest, without its edits; none if there is no tree yet.
    found: Option<manifest::Found>,
    state: State,
    version: Version,
}

impl ClosedTree {
    /// Reads the tree in a folder, or sees that there is none. Changes nothing.
    pub(crate) fn read(
        vfs: Arc<dyn Vfs>,
        folder: &str,
        options: TreeOptions,
    ) -> Result<Self, TreeError> {
        let names = match vfs.list(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            result => result.map_err(|source| TreeError::Read { file: folder.into(), source })?,
        };
        let mut found = manifest::read(&*vfs, folder, options.owner)?;
        let state = match &mut found {
            Some(found) => replay(folder, std::mem::take(&mut found.edits))?,
            None if names.iter().any(|name| table_number(name).is_some()) => {
                return Err(damaged(folder, "there are tables but no manifest"));
            }
            None => State { next_number: 1, ..State::default() },
        };
        let next_number = state.next_number;
        let (folder, unsettled) = (folder.to_owned(), BTreeSet::new());
        let disk = Disk { vfs, folder, options, next_number, unsettled };
        let version = open_tables(&disk, &state)?;
        Ok(Self { disk, names, found, state, version })
    }

    /// The metadata of the last flush, empty if there was none.
    pub(crate) fn metadata(&self) -> &Bytes {
        &self.state.metadata
    }
}

/// Opens the tree that was read, or begins an empty one.
pub(super) fn open(closed: ClosedTree) -> Result<Found, TreeError> {
    let ClosedTree { mut disk, names, found, state, version } = closed;
    begin_folder(&*disk.vfs, &disk.folder)?;
    // A file that is there by an opening that was forgotten must not be met again.
    let last = names.iter().filter_map(|name| table_number(name)).max().unwrap_or(0);
    disk.next_number = disk.next_number.max(last + 1);
    let owner = disk.options.owner;
    let place = match &found {
        Some(found) => manifest::place_after(owner, found.number),
        None => manifest::first_place(owner),
    };
    let State { ids_deleted, metadata, tables, .. } = state;
    // Edits of a process that died may not be durable; a new manifest is.
    let whole = whole(&version, disk.next_number, &ids_deleted, &metadata);
    let manifest = match (Manifest::create(&*disk.vfs, &disk.folder, place, &whole), &found) {
        // A tree on a full disk must be readable, and go on when there is room.
        (Err(TreeError::NoSpace(_)), Some(found)) => {
            Manifest::resume(&*disk.vfs, &disk.folder, owner, found)?
        }
        (result, _) => result?,
    };
    let leftovers = names.iter().filter_map(|name| table_number(name));
    for number in leftovers.filter(|number| !tables.contains_key(number)) {
        disk.discard(number);
    }
    Ok(Found { disk, manifest, version, ids_deleted, metadata })
}

/// The edit that describes a whole tree.
pub(super) fn whole(
    version: &Version,
    next_number: u64,
    ids_deleted: &BTreeSet<u32>,
    metadata: &Bytes,
) -> Edit {
    Edit {
        next_number,
        added: version.tables().map(|(level, table)| (level as u8, table.meta.clone())).collect(),
        metadata: Some(metadata.clone()),
        ids_deleted: ids_deleted.iter().copied().collect(),
        ..Edit::default()
    }
}

/// Makes sure that the folder is there, durably.
fn begin_folder(vfs: &dyn Vfs, folder: &str) -> Result<(), TreeError> {
    let parent = folder.rsplit_once('/').map_or("", |(parent, _)| parent);
    let unreadable = |source| TreeError::Read { file: folder.to_owned(), source };
    if !folder.is_empty() && !vfs.exists(folder).map_err(unreadable)? {
        vfs.create_dir(folder).map_err(TreeError::from_write)?;
    }
    vfs.sync_dir(parent).map_err(TreeError::Write)
}

/// Applies all edits of a manifest in `folder`, which must make sense one after the other.
pub(super) fn replay(folder: &str, edits: Vec<Edit>) -> Result<State, TreeError> {
    let mut state = State::default();
    for edit in edits {
        state.next_number = state.next_number.max(edit.next_number);
        for number in &edit.removed {
            if state.tables.remove(number).is_none() {
                return Err(damaged(folder, "the manifest removes a table that it does not have"));
            }
        }
        for (level, meta) in edit.added {
            let is_table = usize::from(level) < LEVEL_COUNT
                && meta.smallest.len() >= KEY_BYTES_MIN
                && meta.largest.len() >= KEY_BYTES_MIN
                && meta.smallest <= meta.largest
                && meta.number < state.next_number;
            if !is_table || state.tables.insert(meta.number, (level, meta)).is_some() {
                return Err(damaged(folder, "the manifest adds what is no new table"));
            }
        }
        state.ids_deleted.extend(&edit.ids_deleted);
        state.ids_deleted.retain(|id| !edit.ids_purged.contains(id));
        if let Some(metadata) = edit.metadata {
            state.metadata = metadata;
        }
    }
    match (1..LEVEL_COUNT).all(|level| is_sorted(&state, level)) {
        true => Ok(state),
        false => Err(damaged(folder, "tables of a level overlap")),
    }
}

/// Returns true if no two tables of a level have versions of the same key.
fn is_sorted(state: &State, level: usize) -> bool {
    let tables = state.tables.values().filter(|(found, _)| usize::from(*found) == level);
    let mut run: Vec<_> = tables.map(|(_, meta)| meta).collect();
    run.sort_by(|a, b| a.smallest.cmp(&b.smallest));
    run.array_windows().all(|[a, b]| prefix_of(&a.largest) < prefix_of(&b.smallest))
}

fn open_tables(disk: &Disk, state: &State) -> Result<Version, TreeError> {
    let mut tables: Vec<(usize, Arc<Table>)> = Vec::new();
    for (level, meta) in state.tables.values() {
        let table = Table::open_or_recover(&*disk.vfs, &disk.folder, &disk.options, meta.clone())?;
        tables.push((usize::from(*level), Arc::new(table)));
    }
    Ok(Version::default().with(&BTreeSet::new(), tables))
}

/// The number in a table's name.
pub(super) fn table_number(name: &str) -> Option<u64> {
    let digits = name.strip_circumfix("table-", ".kvt")?;
    match digits.len() {
        16 => u64::from_str_radix(digits, 16).ok(),
        _ => None,
    }
}

/// Damage to the manifest of which the place is not known.
pub(super) fn damaged(folder: &str, what: &'static str) -> TreeError {
    Corruption { file: join(folder, manifest::NAME), offset: 0, what }.into()
}
