//! The occasions on which the tree looks for garbage.
//!
//! Looking costs some reads for each table, and a flush, because a compaction may use only watermarks that are durable.
//! So it needs a reason:
//!
//! - The machines have counted enough bytes that were replaced or deleted and have left the retention.
//! - The disk has become nearly full.
//! - Scans have skipped many tombstones.
//! - An operator has asked for it.

use kv_types::storage::{Compaction, StorageReply};

use super::Engine;
use crate::lsm::{Collection, Threshold, Tree};

/// The share of the tree that must have become garbage, as a divisor.
const TREE_SHARE: u64 = 8;
/// The least bytes that are worth it, as a divisor of the log between two flushes: 1 MiB by default.
const LOG_SHARE: u64 = 256;
/// The same on a nearly full disk, whatever the size of the tree: 64 KiB by default.
const LOG_SHARE_WHEN_FULL: u64 = 4_096;

/// The reasons that have gathered since the last collection was asked for.
#[derive(Debug, Default)]
pub(super) struct GarbageWatch {
    /// Bytes that have become garbage.
    pub(super) new_bytes: u64,
    /// A collection that waits for the next seal.
    wanted: Option<Collection>,
    /// [`Tree::tombstone_cost`] at the last look at the tombstones.
    tombstone_cost: u64,
    /// True if the disk was nearly full at the last [`Engine::look_at_space`].
    was_short_of_space: bool,
    /// From an operator's request until its reply: the size of the tables at that time.
    requested_at_bytes: Option<u64>,
}

impl Engine {
    /// Checks the free space, and the tables for errors. A driver calls this about once a second, and when the disk
    /// becomes full or recovers.
    pub fn look_at_space(&mut self) {
        self.check_corruption();
        let Some(tree) = &mut self.tree else { return };
        tree.look_at_space();
        let is_short: bool = tree.is_short_of_space();
        if is_short && !self.garbage.was_short_of_space {
            // The first one does not depend on a flush, for which there may be no room.
            tree.collect_garbage(Collection::of(Threshold::Any));
            self.want(Collection::of(Threshold::Any));
        }
        self.garbage.was_short_of_space = is_short;
    }

    /// Returns true while the space of removed data is freed. That work has no proportion to what is applied, so a
    /// driver that applies without pause must add steps that could wait.
    pub fn is_reclaiming(&self) -> bool {
        self.garbage.wanted.is_some() || self.tree.as_ref().is_some_and(Tree::is_reclaiming)
    }

    /// Rewrites every table, as of the present watermarks. A sample would sometimes miss a tenth of garbage.
    pub(super) fn compact(&mut self) {
        self.garbage.requested_at_bytes = self.tree.as_ref().map(Tree::bytes);
        self.want(Collection::of(Threshold::Always));
    }

    /// How the compaction that an operator has asked for has ended, until that is reported.
    pub(super) fn compaction_result(&self) -> Option<Compaction> {
        let (tree, bytes_before) = self.tree.as_ref().zip(self.garbage.requested_at_bytes)?;
        if !self.is_reclaiming() {
            return Some(Compaction::Done { bytes_before, bytes: tree.bytes() });
        }
        let is_flushing: bool = self.garbage.wanted.is_some() || tree.sealed_count() > 0;
        (self.is_full || !(is_flushing || tree.is_compaction_due())).then_some(Compaction::Blocked)
    }

    pub(super) fn take_compacted(&mut self) -> Option<StorageReply> {
        let result: Compaction = self.compaction_result()?;
        self.garbage.requested_at_bytes = None;
        Some(StorageReply::Compacted(result))
    }

    fn want(&mut self, collection: Collection) {
        self.garbage.wanted.get_or_insert_default().join(collection);
    }

    pub(super) fn look_at_tombstones(&mut self) {
        let Some(tree) = &self.tree else { return };
        let cost: u64 = tree.tombstone_cost();
        // Not after every scan, because the watermarks take time to gather.
        if cost > self.garbage.tombstone_cost {
            self.garbage.tombstone_cost = cost;
            let watermarks = self.state.watermarks(self.staged.values(), self.mutants);
            if let Some(collection) = tree.take_tombstone_ranges(&watermarks) {
                self.want(collection);
            }
        }
    }

    pub(super) fn is_collection_due(&self, tree: &Tree) -> bool {
        self.garbage.wanted.is_some() || self.has_much_garbage(tree)
    }

    /// This may be true during a collection. The flush then gives that one newer watermarks, so that it does not go on
    /// copying what has become garbage meanwhile.
    fn has_much_garbage(&self, tree: &Tree) -> bool {
        let bytes: u64 = self.garbage.new_bytes;
        let is_enough: bool = if tree.is_short_of_space() {
            bytes > self.seal_log_bytes / LOG_SHARE_WHEN_FULL
        } else {
            bytes > self.seal_log_bytes / LOG_SHARE && bytes >= tree.bytes() / TREE_SHARE
        };
        is_enough && !tree.is_collection_waiting()
    }

    /// The collection that follows the flush of the memtable that is about to be sealed.
    pub(super) fn take_collection(&mut self) -> Option<Collection> {
        let tree: &Tree = self.tree.as_ref()?;
        if self.has_much_garbage(tree) {
            let threshold =
                if tree.is_short_of_space() { Threshold::Any } else { Threshold::Third };
            self.garbage.new_bytes = 0;
            self.want(Collection::of(threshold));
        }
        self.garbage.wanted.take()
    }
}
