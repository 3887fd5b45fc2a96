//! Corrupt blocks of SSTables, which cost only the requests that need them until they are replaced.
//!
//! The engine reports the ranges of rows that it lacks ([`StorageReply::Corruption`]), and its node fetches them from
//! other replicas, page by page. When all pages of some blocks are there, a flush makes the state durable that they
//! belong to. Then they replace the blocks in memory, and a compaction rewrites the table.
//!
//! A shard whose next entries need such rows is *stalled*. The other replicas are soon ahead of it, so their rows are
//! of no use, and it needs a snapshot. That gives the shard a new local id, after which the blocks need none of its
//! rows.
//!
//! Rows that no replica can supply are given up, [together](super::copies) or [by the only one](super::abandon).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::id::ShardId;
use kv_types::machine::Machine;
use kv_types::storage::{StorageDamage, StorageReply};
use kv_types::wire::repair::{CorruptRange, Corruption, RowRange};

use super::Engine;
use super::stored::Shard;
use crate::lsm::TreeError;
use crate::lsm::repair::{Cause, CorruptBlocks, Rows};

const LOCAL_ID_BYTES: usize = 4;

/// The periodic checks, about one a second, for which wrong bytes and errors of the drive must last.
pub(super) const CHECKSUM_CHECKS: u64 = 4;
const MEDIA_CHECKS: u64 = 64;

/// The repairs under way.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    pub(super) open: Vec<Repair>,
    pub(super) stalled: BTreeSet<ShardId>,
    /// What was found since the last report.
    pub(super) found: Vec<StorageDamage>,
    /// The last report, without its findings.
    reported: Corruption,
    /// True if the next report may differ.
    pub(super) is_report_due: bool,
    /// The most bytes of blocks to replace, because their rows stay in memory for a while.
    pub(super) bytes_max: u64,
    /// The periodic checks since the last finding.
    pub(super) check_count: u64,
    /// The number of the seal whose flush makes all [freezing](super::freezing) so far durable.
    pub(super) freezing_seal: u64,
}

#[derive(Debug)]
pub(super) struct Repair {
    pub(super) blocks: CorruptBlocks,
    /// For each local id whose rows are not all there, the stored key with which the next page begins.
    pub(super) missing: BTreeMap<u32, Vec<u8>>,
    pub(super) rows: Rows,
    /// True if the tombstones that would replace the blocks do not fit into memory.
    pub(super) hides_too_much: bool,
    /// Once nothing is missing: the number of the seal whose flush lets the rows be used.
    seal: Option<u64>,
}

impl Repair {
    /// The rows of a shard that are still missing.
    pub(super) fn range(&self, shard: ShardId, local_id: u32) -> CorruptRange {
        let mut rows: RowRange = self.whole_range(shard, local_id);
        if let Some(from) = self.missing.get(&local_id) {
            rows.from = Bytes::copy_from_slice(&from[LOCAL_ID_BYTES..]);
        }
        CorruptRange { rows, damage: self.blocks.damage.clone() }
    }

    /// The rows of a shard that cannot be read until the repair is complete.
    pub(super) fn whole_range(&self, shard: ShardId, local_id: u32) -> RowRange {
        let id: [u8; LOCAL_ID_BYTES] = local_id.to_be_bytes();
        let without_id = |key: &[u8]| key.strip_prefix(&id).map(Bytes::copy_from_slice);
        let from: Bytes = without_id(self.blocks.bounds.start()).unwrap_or_default();
        RowRange { shard, from, last: without_id(self.blocks.bounds.end()) }
    }
}

impl Repairs {
    /// Returns true if rows of a local id may be unreadable.
    pub(super) fn affects(&self, local_id: u32) -> bool {
        self.open.iter().any(|repair| repair.blocks.may_hold(local_id))
    }

    /// Returns true if a repair waits for the seal with this number.
    pub(super) fn awaits_seal(&self, number: u64) -> bool {
        self.freezing_seal == number || self.open.iter().any(|repair| repair.seal == Some(number))
    }

    /// Returns true if a repair waits for a flush.
    pub(super) fn is_waiting(&self) -> bool {
        self.open.iter().any(|repair| repair.seal.is_some())
    }

    /// Returns true if an error has outlasted so many retries that its blocks will not be readable again.
    pub(super) fn is_lasting(&self, repair: &Repair) -> bool {
        match repair.blocks.cause {
            Cause::Checksum | Cause::Index => self.check_count >= CHECKSUM_CHECKS,
            Cause::Media => self.check_count >= MEDIA_CHECKS,
            Cause::File | Cause::Other => false,
        }
    }

    pub(super) fn is_extensive(&self) -> bool {
        self.open.iter().map(|repair| repair.blocks.bytes()).sum::<u64>() > self.bytes_max
            || self.open.iter().any(|repair| repair.hides_too_much)
    }
}

/// Returns true if other nodes may yet supply the rows that a machine has lost.
fn awaits_others(machine: &Machine) -> bool {
    machine.is_refilling() || machine.is_frozen()
}

impl Engine {
    /// Begins and ends repairs according to the errors that the tables have had.
    pub(super) fn find_corruption(&mut self) {
        let Some(tree) = &mut self.tree else { return };
        let (found, corrupt): (Vec<StorageDamage>, Vec<CorruptBlocks>) = tree.find_corruption();
        let repairs: &mut Repairs = &mut self.repairs;
        let mut before: Vec<Repair> = std::mem::take(&mut repairs.open);
        repairs.is_report_due |= !found.is_empty() || before.len() != corrupt.len();
        if !found.is_empty() {
            repairs.check_count = 0;
        }
        repairs.found.extend(found);
        for blocks in corrupt {
            if let Some(at) = before.iter().position(|it| it.blocks.is_same(&blocks)) {
                repairs.open.push(Repair { blocks, ..before.swap_remove(at) });
                continue;
            }
            repairs.open.push({
                // The meta group has no rows.
                let shards = self.state.shards.iter().filter(|(id, _)| **id != ShardId::META);
                let shards = shards.map(|(_, shard)| shard.local_id.0);
                let ids = shards.chain(self.staged.values().map(|staged| staged.local_id.0));
                let first = |id: u32| blocks.bounds.start().clone().max(id.to_be_bytes().into());
                let missing = ids.filter(|id| blocks.may_hold(*id)).map(|id| (id, first(id)));
                Repair {
                    missing: missing.collect(),
                    blocks,
                    rows: Rows::new(),
                    hides_too_much: false,
                    seal: None,
                }
            });
        }
    }

    /// Notices the errors of prefetches and samples, and tries corrupt blocks again at growing intervals.
    pub(super) fn check_corruption(&mut self) {
        self.repairs.check_count += 1;
        if let Some(tree) = &mut self.tree
            && !self.repairs.open.is_empty()
            && self.repairs.check_count.is_power_of_two()
        {
            tree.retry_corrupt_blocks();
        }
        self.find_corruption();
        let has_new_losses: bool = !self.lost_for_good().eq(&self.repairs.reported.lost);
        let is_or_was_unrepaired: bool =
            self.is_unrepaired() || self.repairs.reported.is_unrepaired;
        self.repairs.is_report_due |= is_or_was_unrepaired || has_new_losses;
    }

    /// Returns true if an error comes from corrupt blocks, whose repair has then begun.
    pub(super) fn is_repairable(&mut self, error: &TreeError) -> bool {
        planted!(self.mutants, CorruptBlockEndsStore, return false);
        let Some(StorageDamage { file, .. }) = error.damage() else { return false };
        self.find_corruption();
        self.repairs.open.iter().any(|repair| repair.blocks.damage.file == file)
    }

    /// The rows of a shard that a [repairable](Self::is_repairable) error stands for.
    pub(super) fn corrupt_range(&self, shard: ShardId, damage: StorageDamage) -> CorruptRange {
        let local_id: u32 = self.state.shards.get(&shard).map_or(0, |it| it.local_id.0);
        let mut repairs =
            self.repairs.open.iter().filter(|it| it.blocks.damage.file == damage.file);
        let repair = repairs.rfind(|it| it.blocks.damage.offset <= damage.offset);
        let whole = RowRange { shard, from: Bytes::new(), last: None };
        let rows: RowRange = repair.map_or(whole, |repair| repair.range(shard, local_id).rows);
        CorruptRange { rows, damage }
    }

    /// Returns true if some rows of a shard are known to be unreadable.
    pub fn has_corrupt_blocks(&self, shard: ShardId) -> bool {
        let state: Option<&Shard> =
            self.state.shards.get(&shard).filter(|_| shard != ShardId::META);
        state.is_some_and(|it| self.repairs.affects(it.local_id.0))
    }

    /// Returns the corruption that has stalled a shard as an error.
    pub(crate) fn check_not_stalled(&self, shard: ShardId) -> Result<(), StorageDamage> {
        let stalled = self.state.shards.get(&shard).filter(|_| self.interrupted.contains(&shard));
        let cause = |it: &Shard| {
            self.repairs.open.iter().find(|repair| repair.blocks.may_hold(it.local_id.0))
        };
        stalled.and_then(cause).map_or(Ok(()), |repair| Err(repair.blocks.damage.clone()))
    }

    /// Goes on with the repairs after a step, and returns a report if anything has changed.
    pub(super) fn advance_repairs(&mut self) -> Option<StorageReply> {
        if !std::mem::take(&mut self.repairs.is_report_due) && self.repairs.open.is_empty() {
            return None;
        }
        // A compaction may have dropped a whole table.
        self.find_corruption();
        self.forget_deleted_ids();
        self.replace_complete_blocks();
        // The node must hear of a stall even if it is over, or it would not repeat the entries.
        let (state, repairs) = (&self.state, &mut self.repairs);
        let is_affected = |it: &Shard| it.awaits_snapshot() || repairs.affects(it.local_id.0);
        let is_over = |id: &&ShardId| !state.shards.get(id).is_some_and(is_affected);
        let over: Vec<ShardId> = repairs.stalled.iter().filter(is_over).copied().collect();
        repairs.stalled.retain(|id| !over.contains(id) || !repairs.reported.stalled.contains(id));
        repairs.is_report_due = over.iter().any(|id| repairs.stalled.contains(id));
        let report: Corruption = self.corruption();
        if report == self.repairs.reported && self.repairs.found.is_empty() {
            return None;
        }
        self.repairs.reported = report.clone();
        let found: Vec<StorageDamage> = std::mem::take(&mut self.repairs.found);
        Some(StorageReply::Corruption(Box::new(Corruption { found, ..report })))
    }

    /// The rows of a deleted local id are not needed. The flush before the replacement makes the deletion durable.
    pub(super) fn forget_deleted_ids(&mut self) {
        let is_in_use = |id: u32| {
            self.state.shards.values().any(|shard| shard.local_id.0 == id)
                || self.staged.values().any(|staged| staged.local_id.0 == id)
        };
        for repair in &mut self.repairs.open {
            repair.missing.retain(|id, _| is_in_use(*id));
            if repair.missing.is_empty() {
                repair.seal.get_or_insert(self.seal_count + 1);
            }
        }
    }

    /// The number of seals that are durable.
    pub(super) fn flush_count(&self) -> u64 {
        self.seal_count - self.sealed.len() as u64
    }

    pub(super) fn replace_complete_blocks(&mut self) {
        let flush_count: u64 = self.flush_count();
        let Some(tree) = &mut self.tree else { return };
        let is_durable = |repair: &mut Repair| repair.seal.is_some_and(|seal| seal <= flush_count);
        for Repair { blocks, rows, .. } in self.repairs.open.extract_if(.., is_durable) {
            tree.replace_blocks(&blocks, &rows);
            // A snapshot of an earlier state may need versions that the copy no longer had.
            self.outgoing.retain(|open| !blocks.may_hold(open.local_id.0));
        }
    }

    fn is_unrepaired(&self) -> bool {
        let mut machines = self.state.shards.values().map(|shard| &shard.machine);
        !self.repairs.open.is_empty() || machines.any(awaits_others)
    }

    fn lost_for_good(&self) -> impl Iterator<Item = &CorruptRange> {
        let machines = self.state.shards.values().map(|shard| &shard.machine);
        machines.filter(|machine| !awaits_others(machine)).flat_map(Machine::unsettled_losses)
    }

    fn corruption(&self) -> Corruption {
        let mut ranges: Vec<CorruptRange> = Vec::new();
        for repair in &self.repairs.open {
            let shards = self.state.shards.iter().map(|(shard, state)| (*shard, state.local_id.0));
            let missing = shards.filter(|(_, id)| repair.missing.contains_key(id));
            ranges.extend(missing.map(|(shard, id)| repair.range(shard, id)));
        }
        Corruption {
            found: Vec::new(),
            ranges,
            lost: self.lost_for_good().cloned().collect(),
            stalled: self.repairs.stalled.iter().copied().collect(),
            frozen: self.candidates(),
            is_extensive: self.repairs.is_extensive(),
            is_unrepaired: self.is_unrepaired(),
        }
    }
}
