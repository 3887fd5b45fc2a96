//! What is known to be corrupt in a table, and the blocks that stand in for corrupt ones.
//!
//! None of it is stored. A table with any corruption is rewritten as soon as all of it can be read.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use kv_types::storage::StorageDamage;
use rustix::io::Errno;

use super::super::block::BlockBuilder;
use super::super::error::TreeError;
use super::Table;

/// That of a replacement block.
const RESTART_INTERVAL: usize = 8;

/// Why a block cannot be read, from the cause that is least likely to pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The bytes are wrong.
    Checksum,
    /// The drive reports an error, as for a bad sector.
    Media,
    /// The index is corrupt too, so the block stands for the rest of the file.
    Index,
    /// The file is truncated or missing. Somebody may yet put it back.
    File,
    /// Another error, such as too many open files.
    Other,
}

impl Cause {
    fn of(error: &TreeError) -> Self {
        match error {
            TreeError::Read { source, .. } if Errno::from_io_error(source) == Some(Errno::IO) => {
                Self::Media
            }
            TreeError::Read { .. } => Self::Other,
            _ => Self::Checksum,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Damage {
    /// Spares the reads of an intact table the lock.
    is_any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    corrupt: BTreeMap<usize, (StorageDamage, Cause)>,
    /// A block without entries has no bytes.
    replaced: BTreeMap<usize, Bytes>,
    /// The first error since the last [`Table::survey`].
    unsurveyed: Option<StorageDamage>,
}

impl Table {
    fn damage_state(&self) -> MutexGuard<'_, State> {
        self.damage.state.lock().expect("no holder of the lock panics")
    }

    /// Returns true if any part of the file has ever been unreadable.
    pub(in crate::lsm) fn is_damaged(&self) -> bool {
        self.damage.is_any.load(Ordering::Acquire)
    }

    /// Returns true if a rewrite would succeed, and end the damage.
    pub(in crate::lsm) fn is_due_for_rewrite(&self) -> bool {
        self.is_damaged() && self.damage_state().corrupt.is_empty()
    }

    /// Notes an error in a data block, or with `None` in any part of the file.
    pub(in crate::lsm) fn note_error(&self, block: Option<usize>, error: &TreeError) {
        let Some(damage) = error.damage() else { return };
        let mut state: MutexGuard<'_, State> = self.damage_state();
        let has_no_filter: bool = self.footer.filter_at == self.footer.index_at;
        let cause: Cause = match Cause::of(error) {
            cause if !has_no_filter => cause,
            Cause::Checksum if self.has_full_size() => Cause::Index,
            _ => Cause::File,
        };
        let is_known: bool = block
            .is_some_and(|block| state.corrupt.insert(block, (damage.clone(), cause)).is_some());
        if !is_known {
            state.unsurveyed.get_or_insert(damage);
        }
        self.damage.is_any.store(true, Ordering::Release);
    }

    fn has_full_size(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.size().is_ok_and(|it| it >= self.meta.size))
    }

    pub(super) fn replacement(&self, block: usize) -> Option<Bytes> {
        self.is_damaged().then(|| self.damage_state().replaced.get(&block).cloned())?
    }

    /// Reads all blocks if there was a new error, and returns that. Corruption often spans neighboring blocks.
    pub(in crate::lsm) fn survey(&self) -> Option<StorageDamage> {
        self.damage_state().unsurveyed.as_ref()?;
        self.read_all_blocks();
        self.damage_state().unsurveyed.take()
    }

    /// Notes the errors of all blocks.
    pub(in crate::lsm) fn read_all_blocks(&self) {
        (0..self.index.block_count()).for_each(|number| _ = self.block(number));
    }

    /// Forgets the errors of blocks that can be read again, up to the first that cannot.
    pub(in crate::lsm) fn retry_corrupt_blocks(&self) {
        let first = || self.damage_state().corrupt.keys().next().copied();
        while let Some(number) = first().filter(|number| self.block(*number).is_ok()) {
            self.damage_state().corrupt.remove(&number);
        }
    }

    /// Each row of neighboring corrupt blocks, with the error of its first one and the cause most likely to pass.
    pub(in crate::lsm) fn corrupt_blocks(
        &self,
    ) -> Vec<(RangeInclusive<usize>, StorageDamage, Cause)> {
        let mut rows: Vec<(RangeInclusive<usize>, StorageDamage, Cause)> = Vec::new();
        for (number, (damage, cause)) in &self.damage_state().corrupt {
            match rows.last_mut().filter(|(blocks, ..)| blocks.end() + 1 == *number) {
                Some((blocks, _, known)) => {
                    *blocks = *blocks.start()..=*number;
                    *known = (*cause).max(*known);
                }
                None => rows.push((*number..=*number, damage.clone(), *cause)),
            }
        }
        rows
    }

    /// The least and the greatest byte string that can be a key of these blocks.
    pub(in crate::lsm) fn bounds(&self, blocks: &RangeInclusive<usize>) -> RangeInclusive<Vec<u8>> {
        let first: Vec<u8> = match blocks.start().checked_sub(1) {
            Some(before) => [self.index.separator(before), &[0]].concat(),
            None => self.meta.smallest.to_vec(),
        };
        first..=self.index.separator(*blocks.end()).to_vec()
    }

    /// The size of these blocks in the file.
    pub(in crate::lsm) fn bytes_of(&self, blocks: &RangeInclusive<usize>) -> u64 {
        self.index.section(*blocks.end()).1 - self.index.section(*blocks.start()).0
    }

    /// Lets reads find these rows in place of the blocks. The rows lie within the [bounds](Self::bounds).
    pub(in crate::lsm) fn replace_blocks(
        &self,
        blocks: RangeInclusive<usize>,
        rows: &BTreeMap<Vec<u8>, Bytes>,
    ) {
        let mut rows = rows.iter().peekable();
        let mut state: MutexGuard<'_, State> = self.damage_state();
        for number in blocks {
            let mut block = BlockBuilder::default();
            while let Some((key, value)) =
                rows.next_if(|(key, _)| key[..] <= *self.index.separator(number))
            {
                block.add(key, value, RESTART_INTERVAL);
            }
            let bytes: Bytes = if block.is_empty() {
                Bytes::new()
            } else {
                Bytes::copy_from_slice(block.finish())
            };
            state.corrupt.remove(&number);
            state.replaced.insert(number, bytes);
        }
        assert!(rows.next().is_none(), "all rows lie within the blocks");
    }
}
