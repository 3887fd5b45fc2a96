//! Room on file systems that do not keep claimed space.
//!
//! A file system that copies on write needs room for each write. One on another machine, or with
//! quotas for users, may report a lack of room only at the sync. A batch that failed in this way
//! counts as not written, whatever part of it reached the disk: the next batch takes its place.
//! Writes that cannot wait then remove spares, one after the other, whose room is real.
//!
//! The same applies to names: a directory that found no room when it was synced is synced again
//! before anything else is written.

use std::io;

use super::error::RecoveryError;
use super::recovery::{self, Scan};
use super::segment::Segment;
use super::{Log, LogError, LogState, Urgency, opening_error};
use crate::vfs::{VfsFile, is_no_space};

impl Log {
    /// [`recovery::repair`], for which there may be room only if spares go.
    pub(super) fn repair(
        &mut self,
        last: &Segment,
        found: &Scan,
    ) -> Result<Box<dyn VfsFile>, RecoveryError> {
        loop {
            match recovery::repair(&*self.vfs, last, found, self.options.mutants) {
                Err(error) if is_no_space(&error) => match self.remove_spare() {
                    Ok(true) => {}
                    Ok(false) => {
                        return Err(RecoveryError::NoSpace { needed: found.bytes_to_repair() });
                    }
                    Err(error) => return Err(opening_error(error)),
                },
                result => return Ok(result?),
            }
        }
    }

    /// Claims space for the reserve, if it is missing. Returns true if the reserve exists
    /// afterwards.
    ///
    /// # Errors
    /// [`LogError`], but not for lack of room. *The node must stop.*
    pub fn claim_reserve(&mut self) -> Result<bool, LogError> {
        self.check_usable()?;
        match self.guarded(Self::hold_reserve) {
            Err(LogError::NoSpace { .. }) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Removes a spare to make room for others. Returns true if there was one.
    pub(crate) fn make_room(&mut self) -> Result<bool, RecoveryError> {
        match self.state {
            LogState::Open => self.guarded(Self::remove_spare).map_err(opening_error),
            LogState::Poisoned | LogState::ReadOnly => Ok(false),
        }
    }

    /// Removes a spare, if claimed space turned out to be no room. Returns true if another attempt
    /// makes sense.
    pub(super) fn finds_room_in_spares(&mut self, urgency: Urgency) -> Result<bool, LogError> {
        let is_void = std::mem::take(&mut self.claims_are_void);
        Ok(is_void && urgency != Urgency::Ordinary && self.remove_spare()?)
    }

    /// Removes a spare. Returns true if there was one that could be removed.
    fn remove_spare(&mut self) -> Result<bool, LogError> {
        let Some(spare) = self.spares.take(0) else { return Ok(false) };
        match self.vfs.remove(&spare.name) {
            Err(error) if is_no_space(&error) => {
                self.spares.add(spare);
                return Ok(false);
            }
            result => result?,
        }
        self.sync_names()?;
        Ok(true)
    }

    /// Syncs the directory if [`Log::sync_names`] could not, for lack of room.
    pub(super) fn settle_names(&mut self) -> Result<(), LogError> {
        if self.owes_names { self.sync_names() } else { Ok(()) }
    }

    /// Makes all names durable.
    pub(super) fn sync_names(&mut self) -> Result<(), LogError> {
        self.owes_names = true;
        self.vfs.sync_dir("").map_err(|error| LogError::of_space(error, 0))?;
        self.owes_names = false;
        Ok(())
    }

    /// The error of a write to claimed space.
    pub(super) fn of_claimed(&mut self, error: io::Error, size: u64) -> LogError {
        let error = LogError::of_space(error, size);
        self.claims_are_void |= matches!(error, LogError::NoSpace { .. });
        error
    }
}
