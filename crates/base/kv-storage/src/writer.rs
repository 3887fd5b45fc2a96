//! The log as its driver uses it: with a watch on free space and damage.
//!
//! Fullness is noticed before there is no room at all: below the *reserve* a node still writes
//! records that make room, and everything that was promised before. The core decides which writes
//! these are (`Refusal::NoSpace`); this module only measures. The disk counts as full until it has
//! twice the reserve, so that a node at the edge does not change its state with every write. When
//! half of the reserve is used up, the rest is *scarce* and should be kept for writes that make
//! room.
//!
//! The free space that a disk reports is not everything: a quota may be used up, and some file
//! systems need more space than they report. So the disk also counts as full after a write that
//! found no room, and as long as the log cannot claim its reserve.
//!
//! A log that turns out to be damaged takes no more writes: the node is told, and its earlier
//! requests are dropped, as if a crash had lost them.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use kv_types::id::{LogId, ShardId};
use kv_types::storage::{Append, StorageDamage, StorageReply};

use crate::log::{Log, LogError};
use crate::scrub::Scrubbed;
use crate::vfs::Vfs;

/// A log and its disk.
#[derive(Debug)]
pub struct LogWriter {
    log: Log,
    vfs: Arc<dyn Vfs>,
    reserve_bytes: u64,
    /// Releases for which there was no room. Appends wait for them: an installed snapshot may lie
    /// behind the end of the log, and the entries behind it fit only then.
    owed: BTreeMap<ShardId, LogId>,
    is_full: bool,
    is_scarce: bool,
    /// True if the last append found no room.
    is_starved: bool,
    is_damaged: bool,
}

impl LogWriter {
    /// A writer of a log on the disk under `vfs`, which counts as full when less than
    /// `reserve_bytes` are left.
    pub fn new(log: Log, vfs: Arc<dyn Vfs>, reserve_bytes: u64) -> Self {
        let is_damaged = log.is_read_only();
        Self {
            log,
            vfs,
            reserve_bytes,
            owed: BTreeMap::new(),
            is_full: false,
            is_scarce: false,
            is_starved: false,
            is_damaged,
        }
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Writes appends as one batch, if need be into the log's reserve. Returns only
    /// [`StorageReply::Damaged`] if a release that comes before them finds damage.
    ///
    /// # Errors
    /// Those of [`Log::append_from_reserve`].
    pub fn append(&mut self, appends: &[Append]) -> Result<Vec<StorageReply>, LogError> {
        let result = self.try_append(appends);
        match &result {
            Err(error) => self.is_starved = error.is_retryable(),
            Ok(_) => self.is_starved &= appends.is_empty(),
        }
        result
    }

    fn try_append(&mut self, appends: &[Append]) -> Result<Vec<StorageReply>, LogError> {
        let damage = self.release_owed()?;
        if self.is_damaged {
            return Ok(damage.into_iter().collect());
        }
        match self.log.append(appends) {
            Err(error) if error.is_retryable() => self.log.append_from_reserve(appends),
            result => result,
        }
    }

    /// [`Log::release`]. Where there is no room even for that, the next release or append does it.
    /// Returns [`StorageReply::Damaged`] if the needed part of a segment is damaged.
    ///
    /// # Errors
    /// Those of [`Log::release`].
    pub fn release(
        &mut self,
        floors: &BTreeMap<ShardId, LogId>,
    ) -> Result<Option<StorageReply>, LogError> {
        self.owed.extend(floors);
        match self.release_owed() {
            Err(error) if error.is_retryable() => Ok(None),
            result => result,
        }
    }

    fn release_owed(&mut self) -> Result<Option<StorageReply>, LogError> {
        if self.is_damaged || self.owed.is_empty() {
            return Ok(None);
        }
        match self.log.release(&self.owed) {
            Ok(_) => {
                self.owed.clear();
                Ok(None)
            }
            Err(LogError::Damaged(damage)) => {
                self.is_damaged = true;
                Ok(Some(StorageReply::Damaged(damage.reported())))
            }
            Err(error) => Err(error),
        }
    }

    /// [`Log::write_idle_batch`].
    ///
    /// # Errors
    /// The same.
    pub fn write_idle_batch(&mut self) -> Result<(), LogError> {
        if !self.is_damaged {
            self.log.write_idle_batch()?;
        }
        Ok(())
    }

    /// [`Log::scrub`].
    ///
    /// # Errors
    /// The same.
    pub fn scrub(&mut self, bytes_max: u64) -> Result<Scrubbed, StorageDamage> {
        match self.is_damaged {
            true => Ok(Scrubbed::default()),
            false => self.log.scrub(bytes_max),
        }
    }

    /// Returns true if [`LogWriter::write_idle_batch`] would write.
    pub fn owes_idle_batch(&self) -> bool {
        !self.is_damaged && self.log.owes_idle_batch()
    }

    /// Returns true if the disk counts as full.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Checks the free space. Returns [`StorageReply::Space`] if the disk became full or has room
    /// again, and [`StorageReply::Scarce`] if the rest of the reserve became scarce, or is enough
    /// again.
    ///
    /// # Errors
    /// The disk's. *Nothing was changed.*
    pub fn look_at_space(&mut self) -> io::Result<Vec<StorageReply>> {
        let free = self.vfs.free_space()?;
        let quarter = self.reserve_bytes / 4;
        let full_below = if self.is_full { 8 * quarter } else { 4 * quarter };
        let scarce_below = if self.is_scarce { 3 * quarter } else { 2 * quarter };
        let is_starved = self.is_starved || !self.owed.is_empty();
        let is_full = free < full_below || is_starved || !self.holds_reserve()?;
        let is_scarce = free < scarce_below || is_starved;
        let space = (is_full != self.is_full).then_some(StorageReply::Space { is_full });
        let scarce = (is_scarce != self.is_scarce).then_some(StorageReply::Scarce { is_scarce });
        (self.is_full, self.is_scarce) = (is_full, is_scarce);
        Ok(space.into_iter().chain(scarce).collect())
    }

    /// Returns true if the log has its reserve, or needs none.
    fn holds_reserve(&mut self) -> io::Result<bool> {
        if self.is_damaged || self.log.has_reserve() {
            return Ok(true);
        }
        self.log.claim_reserve().map_err(|error| match error {
            LogError::Io(error) => error,
            error => io::Error::other(error),
        })
    }
}
