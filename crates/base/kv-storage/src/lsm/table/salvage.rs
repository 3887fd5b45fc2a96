//! Reading what is left of a corrupt table.

use bytes::Bytes;

use super::super::block::BlockCursor;
use super::super::disk::Disk;
use super::super::error::TreeError;
use super::super::key::prefix_of;
use super::{LZ4, Place, Table, TableMeta, corruption, section_crc, table_path};
use crate::vfs::read_all;

/// A key and its value.
pub(crate) type Entry = (Vec<u8>, Bytes);

/// Keys without their versions, from the first to the last, both included.
pub(crate) type KeySpan = (Vec<u8>, Vec<u8>);

impl Table {
    /// The entries of all intact blocks, and the keys between which the others lie.
    pub(crate) fn intact_entries(&self) -> Result<(Vec<Entry>, Vec<KeySpan>), TreeError> {
        let (mut entries, mut gaps): (Vec<Entry>, Vec<usize>) = Default::default();
        for number in 0..self.index.block_count() {
            match self.block(number) {
                Ok(block) => {
                    entries.extend(entries_of(block).ok_or_else(|| self.malformed(number))?)
                }
                Err(TreeError::Corruption(_)) => gaps.push(entries.len()),
                Err(error) => return Err(error),
            }
        }
        gaps.dedup();
        let span = |at: usize| {
            let first: &[u8] = entries[..at].last().map_or(&self.meta.smallest, |(key, _)| key);
            let last: &[u8] = entries.get(at).map_or(&self.meta.largest, |(key, _)| key);
            (prefix_of(first).to_vec(), prefix_of(last).to_vec())
        };
        let spans: Vec<KeySpan> = gaps.into_iter().map(span).collect();
        Ok((entries, spans))
    }
}

/// All entries of a table whose footer, index or filter is corrupt. Each block ends with a checksum of its content and
/// its offset, so the blocks can be found one after the other.
pub(crate) fn entries_without_index(
    disk: &Disk,
    meta: &TableMeta,
) -> Result<Vec<Entry>, TreeError> {
    let path: String = table_path(&disk.folder, meta.number);
    let unreadable = |source| TreeError::Read { file: path.clone(), source };
    let file = disk.vfs.open(&path).map_err(unreadable)?;
    let place = Place { file: &*file, path: &path, owner: disk.options.owner, number: meta.number };
    let mut bytes: Vec<u8> = Vec::new();
    read_all(&*file, &mut bytes).map_err(unreadable)?;
    let mut entries: Vec<Entry> = Vec::new();
    let mut start: u64 = 0;
    while (entries.len() as u64) < meta.entry_count {
        let lost =
            || corruption(&path, start, "both a block and the index of the table are corrupt");
        let end: u64 = section_end(&place, start, &bytes[start as usize..]).ok_or_else(lost)?;
        entries.extend(entries_of(place.section(start, end)?.into()).ok_or_else(lost)?);
        start = end;
    }
    Ok(entries)
}

/// The end of the section with which `rest` begins, at the offset `start`.
fn section_end(place: &Place<'_>, start: u64, rest: &[u8]) -> Option<u64> {
    let mut crc: u32 = section_crc(place.owner, place.number, start, &[]);
    for (at, [kind, stored @ ..]) in rest.array_windows::<5>().enumerate() {
        crc = crc32c::crc32c_append(crc, &[*kind]);
        if *kind <= LZ4 && *stored == crc.to_le_bytes() {
            return Some(start + at as u64 + 5);
        }
    }
    None
}

fn entries_of(block: Bytes) -> Option<Vec<Entry>> {
    let mut cursor: BlockCursor = BlockCursor::new(block).ok()?;
    let mut entries: Vec<Entry> = Vec::new();
    while cursor.advance().ok()? {
        entries.push((cursor.key().to_vec(), cursor.value_bytes()));
    }
    Some(entries)
}
