//! Opening a table whose footer, index or filter is corrupt, or whose file is cut or missing.
//!
//! Each block ends with a checksum of its content and its offset, so the blocks can be found one after the other. From
//! the first one that cannot, the rest of the table counts as one corrupt block.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::super::block::{BlockBuilder, BlockCursor};
use super::super::bloom::Bloom;
use super::super::cache::Slots;
use super::super::error::TreeError;
use super::super::options::TreeOptions;
use super::index::Index;
use super::{Footer, LZ4, Place, TRAILER_BYTES, Table, TableMeta, section_crc, table_path};
use crate::vfs::{Vfs, VfsFile, read_all};

impl Table {
    /// Opens a table that the manifest lists, however corrupt it is.
    pub(in crate::lsm) fn open_or_recover(
        vfs: &dyn Vfs,
        folder: &str,
        options: &TreeOptions,
        meta: TableMeta,
    ) -> Result<Self, TreeError> {
        let error: TreeError = match Self::open(vfs, folder, options, meta.clone()) {
            Err(error @ TreeError::Corruption(_)) => error,
            result => return result,
        };
        let path: String = table_path(folder, meta.number);
        let unreadable = |source| TreeError::Read { file: path.clone(), source };
        let file: Option<Box<dyn VfsFile>> = match vfs.open_shared(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => Some(result.map_err(unreadable)?),
        };
        let mut bytes: Vec<u8> = Vec::new();
        if let Some(file) = &file {
            read_all(&**file, &mut bytes).map_err(unreadable)?;
        }
        let (owner, number): (u64, u64) = (options.owner, meta.number);
        let place = Place { file: file.as_deref(), path: &path, owner, number };
        let (index, end): (Index, u64) = rebuild_index(&place, &bytes, &meta)?;
        let table = Self {
            footer: Footer { filter_at: end, index_at: end, at: end, has_stems: false },
            slots: Arc::new(Slots::new(index.block_count())),
            bloom: Bloom::of_everything(),
            mutants: options.mutants,
            garbage_bytes: Default::default(),
            applied: Default::default(),
            damage: Default::default(),
            meta,
            path,
            owner,
            file,
            index,
        };
        table.note_error(None, &error);
        Ok(table)
    }
}

/// The index of the blocks in `bytes`, and their end.
fn rebuild_index(
    place: &Place<'_>,
    bytes: &[u8],
    meta: &TableMeta,
) -> Result<(Index, u64), TreeError> {
    let mut index = BlockBuilder::default();
    let (mut start, mut entry_count): (u64, u64) = (0, 0);
    while entry_count < meta.entry_count {
        let (end, last_key): (u64, Vec<u8>) = match intact_block(place, start, bytes) {
            Some((end, mut keys)) => {
                entry_count += keys.len() as u64;
                (end, keys.pop().ok_or_else(|| place.malformed(start))?)
            }
            None => {
                entry_count = meta.entry_count;
                (meta.size.max(start + TRAILER_BYTES as u64), meta.largest.to_vec())
            }
        };
        index.add(&last_key, &((end - start) as u32).to_le_bytes(), 1);
        start = end;
    }
    let index: Index = Index::parse(index.finish(), start, meta).map_err(|_| place.malformed(0))?;
    Ok((index, start))
}

/// The end and the keys of the block at the offset `start` of the file `bytes`.
fn intact_block(place: &Place<'_>, start: u64, bytes: &[u8]) -> Option<(u64, Vec<Vec<u8>>)> {
    let mut crc: u32 = section_crc(place.owner, place.number, start, &[]);
    let mut trailers = bytes[start as usize..].array_windows::<TRAILER_BYTES>();
    let length: usize = trailers.position(|[kind, stored @ ..]| {
        crc = crc32c::crc32c_append(crc, &[*kind]);
        *kind <= LZ4 && *stored == crc.to_le_bytes()
    })?;
    let end: u64 = start + (length + TRAILER_BYTES) as u64;
    Some((end, keys_of(place.section(start, end).ok()?.into())?))
}

fn keys_of(block: Bytes) -> Option<Vec<Vec<u8>>> {
    let mut cursor: BlockCursor = BlockCursor::new(block).ok()?;
    let mut keys: Vec<Vec<u8>> = Vec::new();
    while cursor.advance().ok()? {
        keys.push(cursor.key().to_vec());
    }
    Some(keys)
}
