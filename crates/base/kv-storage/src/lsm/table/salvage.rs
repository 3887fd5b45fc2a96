//! Reading what is left of a corrupt table.

use bytes::Bytes;

use super::super::block::BlockCursor;
use super::super::error::TreeError;
use super::super::key::prefix_of;
use super::Table;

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
                Err(TreeError::Corruption(_) | TreeError::Read { .. }) => gaps.push(entries.len()),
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

pub(super) fn entries_of(block: Bytes) -> Option<Vec<Entry>> {
    let mut cursor: BlockCursor = BlockCursor::new(block).ok()?;
    let mut entries: Vec<Entry> = Vec::new();
    while cursor.advance().ok()? {
        entries.push((cursor.key().to_vec(), cursor.value_bytes()));
    }
    Some(entries)
}
