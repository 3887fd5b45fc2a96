//! The stamps by which a corrupt last batch is told from a torn one.
//!
//! A disk writes a sector whole or not at all. So a batch is cut at the boundaries of sectors, and each *piece* ends
//! with a stamp that derives from the batch's header. A write was torn only if a piece lacks its stamp. If all are
//! there and the checksum is wrong, the batch was written whole, may have been acknowledged, and has changed since.
//!
//! Checksums and the positions of records ignore the stamps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_types::level::FormatLevel;
use xxhash_rust::xxh3::xxh3_64;

use super::format::BATCH_HEADER_BYTES;
use crate::vfs::SECTOR_BYTES;

const STAMP_BYTES: usize = 8;
/// The content of a whole piece.
const PIECE_BYTES: usize = SECTOR_BYTES - STAMP_BYTES;

/// Whether a log stamps its batches. The identity file decides that, on another thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stamping(Arc<AtomicBool>);

impl Stamping {
    /// Takes the durable lock of the data directory.
    pub(crate) fn follow(&self, lock: FormatLevel) {
        self.0.store(lock >= FormatLevel::STAMPED_BATCHES, Ordering::Relaxed);
    }

    pub(super) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

fn offset_in_sector(position: u64) -> usize {
    (position % SECTOR_BYTES as u64) as usize
}

/// Returns whether a stamped batch can begin at a position: its header and first stamp must share a sector.
pub(super) fn can_begin_at(position: u64) -> bool {
    offset_in_sector(position) + BATCH_HEADER_BYTES + STAMP_BYTES <= SECTOR_BYTES
}

/// The most bytes that a batch with so much content takes anywhere.
pub(super) fn size_max(content_bytes: usize) -> usize {
    content_bytes + (content_bytes / PIECE_BYTES + 2) * STAMP_BYTES + BATCH_HEADER_BYTES
}

/// The content, padded so that the next batch can begin behind it, and the size of the batch with its stamps.
pub(super) fn sizes(position: u64, content_bytes: usize) -> (usize, usize) {
    let piece_count: usize = (offset_in_sector(position) + content_bytes).div_ceil(PIECE_BYTES);
    let size: usize = content_bytes + piece_count * STAMP_BYTES;
    let end: u64 = position + size as u64;
    let padding: usize = if can_begin_at(end) { 0 } else { SECTOR_BYTES - offset_in_sector(end) };
    (content_bytes + padding, size + padding)
}

fn stamp_of(batch: &[u8]) -> [u8; STAMP_BYTES] {
    xxh3_64(&batch[..BATCH_HEADER_BYTES]).to_le_bytes()
}

fn pieces(stamped: &[u8], position: u64) -> impl Iterator<Item = &[u8]> {
    let first_bytes: usize = SECTOR_BYTES - offset_in_sector(position);
    let (first, rest) = stamped.split_at(first_bytes.min(stamped.len()));
    [first].into_iter().chain(rest.chunks(SECTOR_BYTES))
}

/// Writes content, which begins with its finished header, to `stamped`.
pub(super) fn add(content: &[u8], position: u64, stamped: &mut Vec<u8>) {
    let stamp: [u8; STAMP_BYTES] = stamp_of(content);
    let first_bytes: usize = PIECE_BYTES - offset_in_sector(position);
    let (first, rest) = content.split_at(first_bytes.min(content.len()));
    stamped.clear();
    for piece in [first].into_iter().chain(rest.chunks(PIECE_BYTES)) {
        stamped.extend_from_slice(piece);
        stamped.extend_from_slice(&stamp);
    }
}

/// The content of a batch.
pub(super) fn strip(stamped: &[u8], position: u64) -> Vec<u8> {
    let mut content: Vec<u8> = Vec::with_capacity(stamped.len());
    for piece in pieces(stamped, position) {
        content.extend_from_slice(&piece[..piece.len().saturating_sub(STAMP_BYTES)]);
    }
    content
}

/// Returns whether a torn write can explain bytes that begin with the header of a batch and have a wrong checksum.
/// `size` is what that header states.
pub(super) fn may_be_torn(bytes: &[u8], position: u64, size: usize) -> bool {
    // The file has not grown as far as the batch.
    if bytes.len() < size.min(SECTOR_BYTES - offset_in_sector(position)) {
        return true;
    }
    let stamp: [u8; STAMP_BYTES] = stamp_of(bytes);
    let mut pieces = pieces(&bytes[..size.min(bytes.len())], position);
    // The first stamp was written with the header, so if they differ, one of them is corrupt.
    let is_header_intact: bool = pieces.next().is_some_and(|piece| piece.ends_with(&stamp));
    is_header_intact && (size > bytes.len() || pieces.any(|piece| !piece.ends_with(&stamp)))
}
