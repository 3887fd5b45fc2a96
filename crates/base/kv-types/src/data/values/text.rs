//! The bytes of a string: in the key's own row, or in chunks.
//!
//! Every change stores a new version of each row that it touches, and old versions stay for the retention period. So a
//! large string that is changed in part is split into chunks, which are the entries of a [`Tree`]. A string that is
//! written as a whole stays in one row, where it is cheapest to read.

use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use bytes::Bytes;

use super::output::ValueError;
use super::rows::Rows;
use super::tree::{ENTRY_BYTES, Tree};
use crate::op::VALUE_BYTES_MAX;

/// The size of every chunk but the last.
const CHUNK_BYTES: u64 = 4_096;
/// The largest string that stays in one row when a part of it changes.
const WHOLE_BYTES_MAX: usize = 32 * 1024;
/// The share of the bytes that an operation touches that counts as its work, as a divisor.
const COPY_WORK: u64 = 16;

/// The key of a chunk is its index, big endian.
type Index = u16;
const _: () = assert!(VALUE_BYTES_MAX as u64 / CHUNK_BYTES <= Index::MAX as u64);

/// A string while operations run on it.
///
/// - An operation on chunks counts as no more work than it would on the whole string, so chunks never make one fail.
#[derive(Clone, Debug)]
pub(super) enum Text {
    Whole(Bytes),
    /// The tree, and the bytes of all chunks that were written since it was opened.
    Chunks(Tree, u64),
}

impl Default for Text {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl Text {
    /// The chunks whose root is the body of a record.
    pub(super) fn of_root(mut body: Bytes) -> Result<Self, ValueError> {
        Ok(Self::Chunks(Tree::decode(&mut body).ok_or_else(ValueError::broken)?, 0))
    }

    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Whole(bytes) => bytes.len() as u64,
            Self::Chunks(tree, _) => {
                tree.bytes().saturating_sub(tree.len() * (ENTRY_BYTES + size_of::<Index>() as u64))
            }
        }
    }

    /// The work of one operation, apart from the chunks that it reads.
    pub(super) fn base_work(&self) -> usize {
        let bytes: u64 = if let Self::Whole(_) = self { self.len() } else { CHUNK_BYTES };
        (bytes / COPY_WORK) as usize
    }

    /// The bytes that storing the string would write.
    pub(super) fn unsaved_bytes(&self) -> u64 {
        let Self::Chunks(_, written) = self else { return self.len() };
        self.len().min(*written)
    }

    /// The bytes in a range, as far as they exist.
    pub(super) fn read(
        &mut self,
        rows: &mut Rows<'_>,
        range: Range<u64>,
    ) -> Result<Bytes, ValueError> {
        let (start, end): (u64, u64) = (range.start.min(self.len()), range.end.min(self.len()));
        let tree: &mut Tree = match self {
            Self::Whole(bytes) => return Ok(bytes.slice(start as usize..end as usize)),
            Self::Chunks(..) if start == end => return Ok(Bytes::new()),
            Self::Chunks(tree, _) => tree,
        };
        rows.spend(((end - start).saturating_sub(CHUNK_BYTES) / COPY_WORK) as usize)?;
        let mut bytes: Vec<u8> = Vec::with_capacity((end - start) as usize);
        for index in start / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES) {
            let chunk: Bytes = unmetered(rows, |rows| tree.at(rows, index))?.value;
            let part: Option<&[u8]> = chunk.get(within(index, start..end));
            bytes.extend_from_slice(part.ok_or_else(ValueError::broken)?);
        }
        Ok(bytes.into())
    }

    /// Overwrites bytes from `start` on, and fills a gap before them with zeros. The caller has checked the size.
    pub(super) fn write(
        &mut self,
        rows: &mut Rows<'_>,
        start: u64,
        part: &[u8],
    ) -> Result<(), ValueError> {
        let (len, end): (u64, u64) = (self.len(), start + part.len() as u64);
        rows.is_changed = true;
        let (tree, written): (&mut Tree, &mut u64) = match self {
            Self::Whole(old) => {
                *old = overwritten(old, len.max(end) as usize, start as usize, part);
                return Ok(());
            }
            Self::Chunks(tree, written) => (tree, written),
        };
        let first: u64 = if planted!(ChunkGapUnfilled) { start } else { start.min(len) };
        for index in first / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES) {
            let old: Bytes = match index < tree.len() {
                true => unmetered(rows, |rows| tree.at(rows, index))?.value,
                false => Bytes::new(),
            };
            let place: Range<usize> = within(index, start..end);
            let from = (index * CHUNK_BYTES).saturating_sub(start) as usize;
            let own: &[u8] = &part[from..from + place.len()];
            let new: Bytes = overwritten(&old, old.len().max(place.end), place.start, own);
            if new != old {
                *written += CHUNK_BYTES;
                unmetered(rows, |rows| tree.put(rows, key_of(index), new))?;
            }
        }
        Ok(())
    }

    /// Splits the string into chunks if it is large.
    pub(super) fn split(&mut self, rows: &mut Rows<'_>) -> Result<(), ValueError> {
        if let Self::Whole(bytes) = self
            && bytes.len() > WHOLE_BYTES_MAX
        {
            let bytes: Bytes = mem::take(bytes);
            *self = Self::Chunks(Tree::default(), 0);
            self.write(rows, 0, &bytes)?;
        }
        Ok(())
    }

    /// Gives up all rows of the string.
    pub(super) fn discard(self, rows: &mut Rows<'_>) {
        if let Self::Chunks(tree, _) = self {
            planted!(ReplacedStringKeepsChunks, return);
            tree.discard(rows);
        }
    }
}

/// The place in its string of the chunk with this key.
pub(super) fn offset_of(key: &[u8]) -> Result<u64, ValueError> {
    let index = key.try_into().map_err(|_| ValueError::broken())?;
    Ok(u64::from(Index::from_be_bytes(index)) * CHUNK_BYTES)
}

fn key_of(index: u64) -> Bytes {
    Bytes::copy_from_slice(&(index as Index).to_be_bytes())
}

/// The part of a range that lies in a chunk, as offsets in that chunk.
fn within(index: u64, range: Range<u64>) -> Range<usize> {
    let offset = |at: u64| at.saturating_sub(index * CHUNK_BYTES).min(CHUNK_BYTES) as usize;
    offset(range.start)..offset(range.end)
}

fn overwritten(old: &[u8], len: usize, start: usize, part: &[u8]) -> Bytes {
    let mut new: Vec<u8> = alloc::vec![0; len];
    new[..old.len()].copy_from_slice(old);
    new[start..start + part.len()].copy_from_slice(part);
    new.into()
}

/// Works on the tree without counting its rows, because the limit on a string's size bounds them.
fn unmetered<T>(rows: &mut Rows<'_>, work: impl FnOnce(&mut Rows<'_>) -> T) -> T {
    let work_left: u64 = mem::replace(&mut rows.work_left, u64::MAX);
    let result: T = work(rows);
    rows.work_left = work_left;
    result
}
