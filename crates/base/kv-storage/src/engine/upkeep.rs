//! Upkeep: flushing memory to the disk, and compacting, in bounded steps.

use std::time::Duration;

use kv_types::storage::StorageReply;

use super::{Engine, Sealed};
use crate::lsm::{Tree, TreeError};
use crate::scrub::Scrubbed;

/// Work of a step when nothing was written since the last one.
const IDLE_STEP_BYTES: u64 = 256 * 1024;

/// Memtable and log that an engine at rest may keep, as a divisor of the log between two flushes: 4 MiB by default.
const REST_SHARE: u64 = 64;

/// The time without requests after which an engine should rest.
pub const REST_AFTER: Duration = Duration::from_secs(5);

impl Engine {
    /// Returns true if [`Engine::work`] has anything to do.
    pub fn is_work_due(&self) -> bool {
        self.damage.is_none()
            && self.tree.as_ref().is_some_and(|tree| {
                self.untold.is_some()
                    || self.repairs.is_report_due
                    || self.compaction_result().is_some()
                    || self.is_seal_due(tree)
                    || tree.sealed_count() > 0
                    || tree.is_compaction_due()
            })
    }

    /// Returns true if a driver may put the next step off in favour of its clients: nothing was applied
    /// since the last one, and no reply waits for it.
    pub fn can_work_wait(&self) -> bool {
        let is_awaited = self.sealed.iter().any(|sealed| !sealed.replies.is_empty());
        let is_repairing: bool = self.repairs.is_report_due || self.repairs.is_waiting();
        self.unpaid_bytes == 0 && self.unsealed_replies.is_empty() && !is_awaited && !is_repairing
    }

    /// Gives memory back: drops cached blocks, and makes a flush due if that frees much. A driver calls it
    /// from time to time while there have been no requests for [`REST_AFTER`].
    pub fn rest(&mut self) {
        let bytes = self.tree.as_ref().map_or(0, Tree::shed_memory) + self.unsealed_log_bytes;
        if bytes > self.seal_log_bytes / REST_SHARE {
            self.unsealed_log_bytes = self.seal_log_bytes;
        }
    }

    fn is_seal_due(&self, tree: &Tree) -> bool {
        tree.should_seal()
            || self.unsealed_log_bytes >= self.seal_log_bytes
            || !self.unsealed_replies.is_empty()
            || self.has_leftovers
            || self.repairs.awaits_seal(self.seal_count + 1)
            || self.is_collection_due(tree)
    }

    /// Returns true if the last step found no room on the disk, and no compaction can make any. The next step tries
    /// again.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Does a step of the work that is due: in proportion to the bytes applied since the last step,
    /// and a little if nothing was applied. A driver that calls this after every apply, and from
    /// time to time while [`Engine::is_work_due`], never has to wait long.
    ///
    /// Returns [`StorageReply::Flushed`] when more became durable, preceded by the replies for
    /// installed and removed shards; [`StorageReply::Corruption`] or [`StorageReply::Damaged`] when stored bytes turned
    /// out to be damaged. On a full disk nothing is done.
    ///
    /// # Errors
    /// [`TreeError::Write`] if the disk failed to write or to sync, [`TreeError::UnknownVersion`]
    /// if the data are of a later version of the program. *The node must stop.*
    pub fn work(&mut self) -> Result<Vec<StorageReply>, TreeError> {
        let mut replies = self.untold.take().transpose()?.unwrap_or_default();
        replies.extend(self.step()?);
        if self.damage.is_none() {
            replies.extend(self.advance_repairs());
            replies.extend(self.take_compacted());
        }
        Ok(replies)
    }

    /// Does a step in the middle of an apply, whose own reply must come first.
    pub(super) fn work_meanwhile(&mut self) {
        self.untold = Some(self.work());
    }

    /// Returns true if the active memtable has reached its size, so that an apply may have to wait for a flush.
    pub fn is_memtable_full(&self) -> bool {
        self.damage.is_none() && self.tree.as_ref().is_some_and(Tree::should_seal)
    }

    /// Finishes a flush that has fallen a whole memtable behind. Applies wait meanwhile, and so do new writes.
    pub(super) fn catch_up(&mut self) {
        while self.tree.as_ref().is_some_and(|tree| tree.sealed_count() > 0)
            && self.is_memtable_full()
            && !self.is_full
            && !matches!(self.untold, Some(Err(_)))
        {
            self.work_meanwhile();
        }
    }

    fn step(&mut self) -> Result<Vec<StorageReply>, TreeError> {
        if self.damage.is_some() {
            return Ok(Vec::new());
        }
        let seals = |tree: &Tree| self.is_seal_due(tree) && tree.sealed_count() == 0;
        if self.tree.as_ref().is_some_and(seals) {
            self.seal();
        }
        let Some(tree) = &mut self.tree else { return Ok(Vec::new()) };
        let applied_bytes = std::mem::take(&mut self.unpaid_bytes);
        let result = match applied_bytes {
            0 => idle_step(tree),
            bytes => tree.pay(bytes).map(|_| ()),
        };
        match self.answer(result) {
            Err(TreeError::NoSpace(_)) => Ok(self.take_flushed()),
            answer => answer,
        }
    }

    /// Turns the result of a step into replies, and gives up if necessary.
    fn answer(&mut self, result: Result<(), TreeError>) -> Result<Vec<StorageReply>, TreeError> {
        let can_compact: bool = self.tree.as_ref().is_some_and(Tree::is_compaction_due);
        self.is_full = matches!(result, Err(TreeError::NoSpace(_))) && !can_compact;
        match result {
            Ok(()) => Ok(self.take_flushed()),
            Err(error) if self.is_repairable(&error) => Ok(self.take_flushed()),
            Err(error @ (TreeError::Corruption(_) | TreeError::Read { .. })) => {
                self.give_up(error);
                Ok(vec![self.damage_reply()])
            }
            Err(TreeError::UnknownVersion(version)) => {
                self.give_up(version.clone().into());
                Err(version.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Goes to where so many thousandths of a cycle of [`Engine::scrub`] are done.
    pub fn scrub_from(&mut self, thousandths: u64) {
        if let Some(tree) = &mut self.tree {
            tree.scrub_from(thousandths);
        }
    }

    /// Reads the next part of the stored data, about `bytes_max` bytes, to find damage. [`Engine::work`] reports what
    /// it finds.
    pub fn scrub(&mut self, bytes_max: u64) -> Scrubbed {
        let (None, Some(tree)) = (&self.damage, &mut self.tree) else {
            return Scrubbed::default();
        };
        let error: TreeError = match tree.scrub(bytes_max) {
            Ok(scrubbed) => return scrubbed,
            Err(error) => error,
        };
        match error.damage().map(|damage| (tree.repair_manifest(&damage), damage)) {
            Some((Ok(false), _)) => self.find_corruption(),
            Some((result, damage)) => {
                self.repairs.found.push(damage);
                self.repairs.is_report_due = true;
                // On a full disk, the next cycle tries again.
                if let Err(error @ TreeError::Write(_)) = result {
                    self.untold = Some(Err(error));
                }
            }
            // The driver hears of an unknown version by itself.
            None => _ = self.give_up(error),
        }
        Scrubbed { bytes_read: bytes_max, bytes_total: self.tree.as_ref().map_or(0, Tree::bytes) }
    }

    /// Seals the memtable, so that everything applied so far becomes durable as a whole.
    pub(super) fn seal(&mut self) {
        let staged: Vec<_> = self.staged.values().map(|staged| staged.local_id).collect();
        let ages = self.tree.as_ref().map(Tree::ages).unwrap_or_default();
        let metadata = self.state.encode(&staged, &ages);
        let watermarks = self.state.watermarks(self.staged.values(), self.mutants);
        let applied = self.all_applied();
        let collection = self.take_collection();
        if let Some(tree) = &mut self.tree {
            tree.seal(metadata.into(), watermarks);
            if let Some(collection) = collection {
                tree.collect_garbage_after_flush(collection);
            }
            (self.unsealed_log_bytes, self.has_leftovers) = (0, false);
            self.seal_count += 1;
            let replies = std::mem::take(&mut self.unsealed_replies);
            self.sealed.push_back(Sealed { applied, replies });
        }
    }

    /// Replies for everything that became durable since the last call.
    fn take_flushed(&mut self) -> Vec<StorageReply> {
        let waiting = self.tree.as_ref().map_or(0, Tree::sealed_count);
        let mut replies = Vec::new();
        let mut flushed = None;
        while self.sealed.len() > waiting {
            let Some(sealed) = self.sealed.pop_front() else { break };
            replies.extend(sealed.replies);
            flushed = Some(sealed.applied);
        }
        replies.extend(flushed.map(|applied| StorageReply::Flushed { applied }));
        replies
    }

    /// Makes all applied entries durable, at once. Returns the same replies as [`Engine::work`].
    ///
    /// # Errors
    /// [`TreeError::NoSpace`]: the call can be repeated. [`TreeError::Write`]: *the node must
    /// stop.*
    pub fn flush(&mut self) -> Result<Vec<StorageReply>, TreeError> {
        // After damage the machines may be ahead of the memtable.
        if self.damage.is_some() {
            return Ok(Vec::new());
        }
        // A flush that found no room has sealed before.
        let sealed = self.sealed.back().map(|sealed| &sealed.applied);
        if sealed != Some(&self.all_applied()) || !self.unsealed_replies.is_empty() {
            self.seal();
        }
        let Some(tree) = &mut self.tree else { return Ok(Vec::new()) };
        let result = flush_all(tree);
        self.answer(result)
    }
}

fn flush_all(tree: &mut Tree) -> Result<(), TreeError> {
    while tree.sealed_count() > 0 {
        tree.flush_step(u64::MAX)?;
    }
    Ok(())
}

fn idle_step(tree: &mut Tree) -> Result<(), TreeError> {
    if tree.sealed_count() == 0 {
        return tree.compact_step(IDLE_STEP_BYTES).map(drop);
    }
    let flushed = tree.flush_step(IDLE_STEP_BYTES).map(drop);
    // A compaction may make room for the flush.
    if let Err(TreeError::NoSpace(_)) = flushed {
        tree.compact_step(IDLE_STEP_BYTES)?;
    }
    flushed
}
