//! A table: an immutable sorted file.
//!
//! ```text
//! part                             section: size  field
//! data blocks, one after the other             *  content, perhaps compressed
//! bloom filter                                 1  0 plain, 1 LZ4
//! block index                                  4  crc32c
//! footer
//! ```
//!
//! Every part but the footer is a *section*. Its checksum covers the content, the byte before the
//! checksum, and the place: owner, number of the table, offset. A section that the disk brings from
//! elsewhere is as damaged as one with a flipped bit. The checksum is verified whenever bytes come
//! from the disk, in compaction too.
//!
//! A compressed section is the content's size (4 bytes, little endian) and an LZ4 block.
//!
//! The block index has one entry for each data block: a key that is not below the block's last and
//! below the next block's first, and the size of the block's section (4 bytes). Sections lie side
//! by side from offset 0 on, so the sizes give the position of each. The index and the filter are
//! read when the table is opened and stay in memory.
//!
//! ```text
//! footer: size  field
//!            4  magic "KVTT"
//!            4  format version, 1
//!            8  number of the table
//!            8  offset of the filter's section
//!            8  offset of the index's section
//!            8  offset of the footer
//!            4  1 if the filter has the stems of index rows, which exist from level 2 on; else 0
//!            4  crc32c of the owner, the number, the offset of the footer and these 44 bytes
//! ```

mod builder;
mod cursor;
mod damage;
mod index;
mod recover;
mod verify;

pub(crate) use damage::Cause;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kv_types::id::LogIndex;
use kv_types::machine::UnknownFormat;
use serde::{Deserialize, Serialize};

pub(super) use builder::{TableBuilder, TableLayout};
pub(super) use cursor::{Reader, Run, RunCursor};
use damage::Damage;
use index::Index;
pub(super) use verify::{Suspect, verify};

use super::block::{self, BlockCursor, Lookup};
use super::bloom::Bloom;
use super::cache::{CacheAccess, Slots};
use super::error::{Corruption, Malformed, TreeError, UnknownVersion};
use super::key::{KEY_BYTES_MAX, VALUE_BYTES_MAX, prefix_of};
use super::options::TreeOptions;
use super::retention::AppliedIndexes;
use crate::mutants::Mutants;
use crate::vfs::{Vfs, VfsFile, join};

const MAGIC: [u8; 4] = *b"KVTT";
const FORMAT_VERSION: u32 = 1;
pub(super) const FOOTER_BYTES: usize = 48;
/// Bytes behind the content of a section.
pub(super) const TRAILER_BYTES: usize = 5;
/// More than the largest block: an entry of the largest key and value, and the entries before it.
const BLOCK_BYTES_MAX: usize = 2 * (VALUE_BYTES_MAX + KEY_BYTES_MAX);
const PLAIN: u8 = 0;
/// The last way in which a section is stored.
const LZ4: u8 = 1;

/// Record of a table in the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableMeta {
    /// Names the file. Never used twice.
    pub(super) number: u64,
    /// Size of the file.
    pub(super) size: u64,
    /// Count of entries.
    pub(super) entry_count: u64,
    /// The first key.
    pub(super) smallest: Bytes,
    /// The last key.
    pub(super) largest: Bytes,
}

impl TableMeta {
    /// Returns true if the table may hold versions of a key from `first` to `last`, all prefixes.
    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        prefix_of(&self.smallest) <= last && first <= prefix_of(&self.largest)
    }
}

/// Name of a table's file.
pub(super) fn table_name(number: u64) -> String {
    format!("table-{number:016x}.kvt")
}

/// Path of a table's file.
pub(super) fn table_path(folder: &str, number: u64) -> String {
    join(folder, &table_name(number))
}

/// The checksum of a section at a place.
fn section_crc(owner: u64, number: u64, offset: u64, bytes: &[u8]) -> u32 {
    let mut place = [0; 24];
    place[..8].copy_from_slice(&owner.to_le_bytes());
    place[8..16].copy_from_slice(&number.to_le_bytes());
    place[16..].copy_from_slice(&offset.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&place), bytes)
}

/// An open table.
#[derive(Debug)]
pub(super) struct Table {
    /// Record of the table in the manifest.
    pub(super) meta: TableMeta,
    path: String,
    owner: u64,
    mutants: Mutants,
    /// None if it is missing.
    file: Option<Box<dyn VfsFile>>,
    footer: Footer,
    index: Index,
    bloom: Bloom,
    slots: Arc<Slots>,
    /// The last estimate of the bytes that a rewrite would free.
    garbage_bytes: AtomicU64,
    /// The table has no rows of later entries.
    applied: OnceLock<AppliedIndexes>,
    damage: Damage,
}

impl Table {
    /// Opens a table whose footer, index and filter are intact.
    pub(super) fn open(
        vfs: &dyn Vfs,
        folder: &str,
        options: &TreeOptions,
        meta: TableMeta,
    ) -> Result<Self, TreeError> {
        let owner = options.owner;
        let path = table_path(folder, meta.number);
        let file = match vfs.open_shared(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(corruption(&path, 0, "the table is missing"));
            }
            Err(source) => return Err(TreeError::Read { file: path, source }),
        };
        let place = Place { file: Some(&*file), path: &path, owner, number: meta.number };
        let size = file.size().map_err(|source| place.unreadable(source))?;
        if size != meta.size {
            let what = "the table has another size than the manifest says";
            return Err(corruption(&path, size.min(meta.size), what));
        }
        let footer = Footer::read(&place, size)?;
        let filter = place.section(footer.filter_at, footer.index_at)?;
        let bloom = Bloom::parse(filter).map_err(|_| place.malformed(footer.filter_at))?;
        let content = place.section(footer.index_at, footer.at)?;
        let index = Index::parse(&content, footer.filter_at, &meta)
            .map_err(|_| place.malformed(footer.index_at))?;
        let slots = Arc::new(Slots::new(index.block_count()));
        let (mutants, file) = (options.mutants, Some(file));
        let (garbage_bytes, applied, damage) = Default::default();
        Ok(Self {
            meta,
            path,
            owner,
            mutants,
            file,
            footer,
            index,
            bloom,
            slots,
            garbage_bytes,
            applied,
            damage,
        })
    }

    /// Notes that the table has no rows of later entries, unless an earlier bound is known.
    pub(super) fn limit_applied(&self, applied: &AppliedIndexes) {
        self.applied.get_or_init(|| Arc::clone(applied));
    }

    /// The bound of [`Table::limit_applied`].
    pub(super) fn all_applied(&self) -> Option<&AppliedIndexes> {
        self.applied.get()
    }

    /// The last entry of a local id whose rows the table may have.
    pub(super) fn applied(&self, local_id: u32) -> LogIndex {
        let of_id = |all: &AppliedIndexes| all.get(&local_id).copied().unwrap_or_default();
        self.applied.get().map_or(LogIndex(u64::MAX), of_id)
    }

    /// The last estimate of the bytes that a rewrite would free; zero before the first one.
    pub(super) fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_garbage_bytes(&self, bytes: u64) {
        self.garbage_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Size of all data blocks.
    pub(super) fn data_bytes(&self) -> u64 {
        self.footer.filter_at
    }

    /// Start and end of the data block at an offset.
    pub(super) fn block_around(&self, offset: u64) -> (u64, u64) {
        self.index.section(self.index.block_at(offset))
    }

    /// The key and the value of the entry that would be at an offset if its block were not compressed in any way.
    pub(super) fn entry_near(&self, offset: u64) -> Result<(Vec<u8>, Bytes), TreeError> {
        let number: usize = self.index.block_at(offset);
        let (start, end) = self.index.section(number);
        let malformed = |_| self.malformed(number);
        let mut cursor = BlockCursor::new(self.block(number)?).map_err(malformed)?;
        let mut entries: Vec<(Vec<u8>, Bytes)> = Vec::new();
        while cursor.advance().map_err(malformed)? {
            entries.push((cursor.key().to_vec(), cursor.value_bytes()));
        }
        let size = |(key, value): &(Vec<u8>, Bytes)| (key.len() + value.len()) as u64;
        let wanted: u64 = entries.iter().map(size).sum::<u64>() * (offset - start) / (end - start);
        let mut passed: u64 = 0;
        let found = entries.into_iter().find(|entry| {
            passed += size(entry);
            passed > wanted
        });
        found.ok_or_else(|| self.malformed(number))
    }

    /// Path of the file.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Memory that the table takes while it is open.
    pub(super) fn memory(&self) -> u64 {
        self.index.memory() + self.bloom.memory() + self.slots.memory()
    }

    /// Returns true if a key with this hash may be here.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        self.bloom.may_contain(hash)
    }

    /// Returns true if a key may be here that has a stem with this hash.
    pub(super) fn may_contain_stem(&self, hash: u64) -> bool {
        !self.footer.has_stems || self.bloom.may_contain(hash)
    }

    /// The version and the stored value at the first entry that is not below `target`, if that
    /// still is a version of the key whose prefix the first `prefix_bytes` bytes are.
    pub(super) fn get(
        &self,
        target: &[u8],
        prefix_bytes: usize,
        cache: &CacheAccess,
    ) -> Result<Option<(u64, Bytes)>, TreeError> {
        let Some(first) = self.index.block_for(target) else { return Ok(None) };
        for number in first..self.index.block_count() {
            let block = self.cached_block(number, cache)?;
            if block.is_empty() {
                continue;
            }
            match block::find(&block, target, prefix_bytes).map_err(|_| self.malformed(number))? {
                Lookup::Found(found) => {
                    let value = block.slice(found.value);
                    return Ok(Some((!found.inverted_version, value)));
                }
                Lookup::OtherKey => return Ok(None),
                Lookup::Below => {}
            }
        }
        Ok(None)
    }

    /// The last key below `target`.
    pub(super) fn key_below(
        &self,
        target: &[u8],
        cache: &CacheAccess,
    ) -> Result<Option<Vec<u8>>, TreeError> {
        let count = self
            .index
            .block_for(target)
            .map_or_else(|| self.index.block_count(), |number| number + 1);
        // The block for the target may begin with it; then the key ends the block before.
        for number in (0..count).rev() {
            let block: Bytes = self.cached_block(number, cache)?;
            if block.is_empty() {
                continue;
            }
            let found = block::key_below(block, target);
            if let found @ Some(_) = found.map_err(|_| self.malformed(number))? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Verifies every block.
    pub(super) fn verify(&self) -> Result<u64, TreeError> {
        for number in 0..self.index.block_count() {
            self.block(number)?;
        }
        Ok(self.index.block_count() as u64)
    }

    /// Verifies one part of the file, read directly from the disk: the part at `start`, which is a
    /// row of blocks of about `bytes_max` bytes, or the filter, the index or the footer. Returns
    /// the end of the part.
    pub(super) fn verify_part(&self, start: u64, bytes_max: u64) -> Result<u64, TreeError> {
        let Footer { filter_at, index_at, at, .. } = self.footer;
        let place = self.place();
        if start >= at {
            let is_whole = place.read_stored(at, self.meta.size)?
                == self.footer.encode(self.owner, self.meta.number);
            let what = "the footer's checksum is wrong";
            return if is_whole {
                Ok(self.meta.size)
            } else {
                Err(corruption(&self.path, at, what))
            };
        }
        if start >= filter_at {
            let end = if start >= index_at { at } else { index_at };
            place.verified(start, &place.read_stored(start, end)?)?;
            return Ok(end);
        }
        let first = self.index.block_at(start);
        let last = self.last_of_span(first, bytes_max);
        let (_, end) = self.index.section(last);
        let bytes = place.read_stored(start, end)?;
        for number in first..=last {
            let (from, to) = self.index.section(number);
            place.verified(from, &bytes[(from - start) as usize..(to - start) as usize])?;
        }
        Ok(end)
    }

    fn cached_block(&self, number: usize, cache: &CacheAccess) -> Result<Bytes, TreeError> {
        if let Some(block) = cache.blocks.lookup(&self.slots, number) {
            return Ok(block);
        }
        let (start, end) = self.index.section(number);
        if !cache.may_read(end - start) {
            return Err(TreeError::NotCached(Vec::new()));
        }
        let block = self.block(number)?;
        cache.blocks.insert(&self.slots, number, block.clone());
        Ok(block)
    }

    /// The size of the blocks before the one in which a key would be.
    pub(super) fn bytes_before(&self, key: &[u8]) -> u64 {
        self.index
            .block_for(key)
            .map_or_else(|| self.data_bytes(), |block| self.index.section(block).0)
    }

    /// The content of a block, which is empty if a repair has left it without entries.
    fn block(&self, number: usize) -> Result<Bytes, TreeError> {
        if let Some(block) = self.replacement(number) {
            return Ok(block);
        }
        let (start, end) = self.index.section(number);
        let content = self.place().section(start, end);
        Ok(content.inspect_err(|error| self.note_error(Some(number), error))?.into())
    }

    /// Reads the blocks from `first` on, as many as fit into `bytes_max` and at least one.
    fn span(&self, first: usize, bytes_max: u64) -> Result<Vec<Bytes>, TreeError> {
        // One by one, a walk gets as far as the corrupt block, and the table learns which one that is.
        let blocks = (!self.is_damaged()).then(|| self.intact_span(first, bytes_max).ok());
        blocks.flatten().map_or_else(|| Ok(vec![self.block(first)?]), Ok)
    }

    fn intact_span(&self, first: usize, bytes_max: u64) -> Result<Vec<Bytes>, TreeError> {
        let (start, _) = self.index.section(first);
        let last = self.last_of_span(first, bytes_max);
        let (_, end) = self.index.section(last);
        let place = self.place();
        let bytes = Bytes::from(place.read(start, end)?);
        let block = |number| {
            let (from, to) = self.index.section(number);
            let section = bytes.slice((from - start) as usize..(to - start) as usize);
            if planted!(self.mutants, ChecksumIgnoredInCompaction) {
                return Ok(section.slice(..section.len().saturating_sub(TRAILER_BYTES)));
            }
            place.open_section(from, section)
        };
        (first..=last).map(block).collect()
    }

    /// The last of the blocks from `first` on that fit into `bytes_max`; at least that one.
    fn last_of_span(&self, first: usize, bytes_max: u64) -> usize {
        let (start, _) = self.index.section(first);
        let behind = first + 1..self.index.block_count();
        let fits = |block: &usize| self.index.section(*block).1 - start <= bytes_max;
        behind.take_while(fits).last().unwrap_or(first)
    }

    fn malformed(&self, block: usize) -> TreeError {
        self.place().malformed(self.index.section(block).0)
    }

    fn place(&self) -> Place<'_> {
        let Self { file, path, owner, .. } = self;
        Place { file: file.as_deref(), path, owner: *owner, number: self.meta.number }
    }
}

/// Positions of the parts after the data blocks.
#[derive(Clone, Copy, Debug)]
struct Footer {
    filter_at: u64,
    index_at: u64,
    at: u64,
    has_stems: bool,
}

impl Footer {
    fn encode(self, owner: u64, number: u64) -> [u8; FOOTER_BYTES] {
        let mut out = [0; FOOTER_BYTES];
        out[..4].copy_from_slice(&MAGIC);
        out[4..8].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[8..16].copy_from_slice(&number.to_le_bytes());
        out[16..24].copy_from_slice(&self.filter_at.to_le_bytes());
        out[24..32].copy_from_slice(&self.index_at.to_le_bytes());
        out[32..40].copy_from_slice(&self.at.to_le_bytes());
        out[40] = self.has_stems.into();
        let crc = section_crc(owner, number, self.at, &out[..FOOTER_BYTES - 4]);
        out[FOOTER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    fn read(place: &Place<'_>, size: u64) -> Result<Self, TreeError> {
        let Some(at) = size.checked_sub(FOOTER_BYTES as u64) else {
            return Err(corruption(place.path, 0, "the table is shorter than its footer"));
        };
        let bytes = place.read(at, size)?;
        let u64_at =
            |at: usize| bytes[at..].first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk));
        let footer =
            Self { filter_at: u64_at(16), index_at: u64_at(24), at, has_stems: bytes[40] == 1 };
        let (covered, crc) = bytes.split_at(FOOTER_BYTES - 4);
        let is_whole = section_crc(place.owner, place.number, at, covered).to_le_bytes() == *crc;
        let version = bytes[4..8].first_chunk().map_or(0, |version| u32::from_le_bytes(*version));
        if bytes[..4] == MAGIC && is_whole && version != FORMAT_VERSION {
            let format = UnknownFormat::version("a table", version, FORMAT_VERSION);
            return Err(place.unknown(at, format));
        }
        let expected = footer.encode(place.owner, place.number);
        match bytes == expected && footer.filter_at < footer.index_at && footer.index_at < at {
            true => Ok(footer),
            false => Err(corruption(place.path, at, "the footer's checksum is wrong")),
        }
    }
}

/// The place that a section's checksum covers besides its bytes, and that an error names.
struct Place<'a> {
    file: Option<&'a dyn VfsFile>,
    path: &'a str,
    owner: u64,
    number: u64,
}

impl Place<'_> {
    /// Reads the bytes from `start` to `end`, which lie in the file.
    fn read(&self, start: u64, end: u64) -> Result<Vec<u8>, TreeError> {
        self.read_by(start, end, |file, bytes| file.read_at(start, bytes))
    }

    /// [`Place::read`] that asks the disk itself.
    fn read_stored(&self, start: u64, end: u64) -> Result<Vec<u8>, TreeError> {
        self.read_by(start, end, |file, bytes| file.read_stored(start, bytes))
    }

    fn read_by(
        &self,
        start: u64,
        end: u64,
        read: impl Fn(&dyn VfsFile, &mut [u8]) -> io::Result<usize>,
    ) -> Result<Vec<u8>, TreeError> {
        let file = self.file.ok_or_else(|| corruption(self.path, 0, "the table is missing"))?;
        let mut bytes = vec![0; (end - start) as usize];
        let count = read(file, &mut bytes).map_err(|source| self.unreadable(source))?;
        match count == bytes.len() {
            true => Ok(bytes),
            false => Err(corruption(self.path, start + count as u64, "the file ends early")),
        }
    }

    fn section(&self, start: u64, end: u64) -> Result<Vec<u8>, TreeError> {
        let mut bytes = self.read(start, end)?;
        match self.verified(start, &bytes)? {
            PLAIN => {
                bytes.truncate(bytes.len() - TRAILER_BYTES);
                Ok(bytes)
            }
            _ => {
                decompress(&bytes[..bytes.len() - TRAILER_BYTES]).map_err(|_| self.malformed(start))
            }
        }
    }

    /// Verifies a section that was read along with others.
    fn open_section(&self, start: u64, section: Bytes) -> Result<Bytes, TreeError> {
        let content = ..section.len().saturating_sub(TRAILER_BYTES);
        match self.verified(start, &section)? {
            PLAIN => Ok(section.slice(content)),
            _ => decompress(&section[content]).map(Bytes::from).map_err(|_| self.malformed(start)),
        }
    }

    /// The compression of a section's content, if its checksum is right.
    fn verified(&self, start: u64, section: &[u8]) -> Result<u8, TreeError> {
        let Some((covered, crc)) = section.split_last_chunk::<4>() else {
            return Err(self.malformed(start));
        };
        if section_crc(self.owner, self.number, start, covered).to_le_bytes() != *crc {
            return Err(corruption(self.path, start, "the checksum is wrong"));
        }
        match covered.last() {
            Some(kind @ (&PLAIN | &LZ4)) => Ok(*kind),
            Some(kind) => {
                let format = UnknownFormat::kind("a section", (*kind).into(), LZ4.into());
                Err(self.unknown(start, format))
            }
            None => Err(self.malformed(start)),
        }
    }

    fn malformed(&self, offset: u64) -> TreeError {
        corruption(self.path, offset, "the checksum is right, but the content makes no sense")
    }

    /// The error of whole bytes of a later version.
    fn unknown(&self, offset: u64, format: UnknownFormat) -> TreeError {
        UnknownVersion { file: self.path.to_owned(), offset, format }.into()
    }

    fn unreadable(&self, source: io::Error) -> TreeError {
        TreeError::Read { file: self.path.to_owned(), source }
    }
}

fn decompress(stored: &[u8]) -> Result<Vec<u8>, Malformed> {
    let (size, compressed) = stored.split_first_chunk::<4>().ok_or(Malformed)?;
    let size = u32::from_le_bytes(*size) as usize;
    // LZ4 cannot shrink by more than a factor of 255.
    if size > BLOCK_BYTES_MAX || size / 255 > compressed.len() {
        return Err(Malformed);
    }
    let content = lz4_flex::block::decompress(compressed, size).map_err(|_| Malformed)?;
    match content.len() == size {
        true => Ok(content),
        false => Err(Malformed),
    }
}

fn corruption(file: &str, offset: u64, what: &'static str) -> TreeError {
    Corruption { file: file.to_owned(), offset, what }.into()
}
