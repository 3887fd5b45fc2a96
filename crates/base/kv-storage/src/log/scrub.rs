//! Search for damage in the log.
//!
//! A log is read only when it is opened, and when a release copies needed entries. Damage found
//! then is found too late: after a power loss all nodes open their logs at once. So every batch is
//! read from time to time, a few at once, directly from the disk.

use kv_types::storage::StorageDamage;

use super::Log;
use super::error::{Damage, DamageKind};
use super::format::{BATCH_HEADER_BYTES, Batch, FileId};
use super::segment::segment_name;
use crate::scrub::Scrubbed;
use crate::vfs::VfsFile;

/// Position of the search.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScrubPosition {
    /// Number of the segment; the next one if it is gone.
    segment: u64,
    /// Offset in the segment's file.
    at: u64,
}

impl Log {
    /// Reads the next batches, about `bytes_max` bytes and at least one. A log that takes no writes
    /// is not read.
    ///
    /// # Errors
    /// The damage. *Nothing was changed.*
    pub fn scrub(&mut self, bytes_max: u64) -> Result<Scrubbed, StorageDamage> {
        if self.check_usable().is_err() {
            return Ok(Scrubbed::default());
        }
        let head = self.head.iter().map(|head| (head.number, head.position));
        let segments = self.segments.iter().map(|segment| (segment.number, segment.end));
        let segments: Vec<_> = segments.chain(head).collect();
        let bytes_total = segments.iter().map(|(_, end)| end).sum();
        let ScrubPosition { segment, at } = self.scrub_position;
        let Some((number, end)) = segments.into_iter().find(|(number, _)| *number >= segment)
        else {
            self.scrub_position = ScrubPosition::default();
            return Ok(Scrubbed { bytes_read: 0, bytes_total });
        };
        let start = if number == segment { at } else { 0 };
        let position = self
            .verify_batches(number, start..end, bytes_max)
            .map_err(|damage| damage.reported())?;
        self.scrub_position = match position < end {
            true => ScrubPosition { segment: number, at: position },
            false => ScrubPosition { segment: number + 1, at: 0 },
        };
        Ok(Scrubbed { bytes_read: position - start, bytes_total })
    }

    /// Returns where the last batch that was read ends.
    fn verify_batches(
        &self,
        segment: u64,
        range: std::ops::Range<u64>,
        bytes_max: u64,
    ) -> Result<u64, Damage> {
        let name = segment_name(segment);
        let unreadable = |position, error| {
            let kind = DamageKind::Unreadable(error);
            Damage { file: name.clone(), position, kind }
        };
        let file = self.vfs.open(&name).map_err(|error| unreadable(range.start, error))?;
        let id = FileId { incarnation: self.options.incarnation, segment };
        let mut position = range.start;
        while position < range.end && position - range.start < bytes_max {
            let read = read_batch(&*file, position, range.end);
            let bytes = read.map_err(|error| unreadable(position, error))?;
            let Ok(batch) = Batch::parse(&bytes, id, position) else {
                let kind = DamageKind::Corrupt { durable: self.offset };
                return Err(Damage { file: name.clone(), position, kind });
            };
            position += batch.size() as u64;
        }
        Ok(position)
    }
}

/// The bytes of the batch at `position`, as long as its header claims and no further than the log.
fn read_batch(file: &dyn VfsFile, position: u64, end: u64) -> std::io::Result<Vec<u8>> {
    let mut header = [0; BATCH_HEADER_BYTES];
    file.read_stored(position, &mut header)?;
    let size = header[8..].first_chunk().map_or(0, |size| u32::from_le_bytes(*size));
    let mut bytes = vec![0; u64::from(size).min(end - position) as usize];
    let count = file.read_stored(position, &mut bytes)?;
    bytes.truncate(count);
    Ok(bytes)
}
