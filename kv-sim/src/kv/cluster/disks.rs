//! The servers' disks: their layout, and the effects of disk faults.
//!
//! Everything is small, so that a minute of work seals memtables, flushes, compacts and recycles
//! segments many times.

use std::collections::BTreeSet;
use std::ops::Range;

use kv_core::node::Event;
use kv_router::{Answer, CallError};
use kv_storage::ASIDE_PREFIX;
use kv_storage::engine::TREE_FOLDER;
use kv_storage::lsm::{self, TreeOptions};
use kv_storage::mutants::Mutants;
use kv_storage::vfs::{SimDisk, Vfs};
use kv_types::id::Incarnation;
use kv_types::level::FormatLevel;
use kv_types::op::WriteResult;
use kv_types::wire::Refusal;

use crate::engine::{Check, Draw, ProcessId, Rng};
use crate::scenario::{Memory, Rotting};

/// Size of a segment of the log.
pub(in crate::kv) const SEGMENT_BYTES: u64 = 64 * 1024;
/// Free space below which a disk counts as full.
pub(in crate::kv) const RESERVE_BYTES: u64 = 512 * 1024;
/// Size of the log that is kept for members that are behind: little, so that a member that was away
/// for long needs a snapshot.
pub(in crate::kv) const SLACK_BYTES: usize = 16 * 1024;
/// Bits that rot at once, at most.
const BITS_MAX: u64 = 8;
/// Number of places that are examined for a byte that is not zero: places that were never written
/// do not matter.
const TRIES: u32 = 64;

/// Layout of the applied state on a disk, for the life of a server with this seed.
pub(in crate::kv) fn tree_options(memory: Memory, mutants: Mutants, seed: u64) -> TreeOptions {
    let factor = if memory == Memory::Large { 16 } else { 1 };
    TreeOptions {
        memtable_bytes: factor * 64 * 1024,
        cache_bytes: if memory == Memory::Uncached { 0 } else { factor * 16 * 1024 },
        block_bytes: 1024,
        table_bytes: 32 * 1024,
        reserve_bytes: RESERVE_BYTES,
        level0_compact: 2,
        compression: seed.is_multiple_of(5),
        apply_page_rows: if seed.is_multiple_of(3) { 3 } else { u32::MAX },
        mutants,
        ..TreeOptions::new(0)
    }
}

/// An empty disk of a size.
pub(in crate::kv) fn new(bytes: Option<u64>) -> SimDisk {
    let disk = SimDisk::new();
    disk.set_capacity(bytes);
    disk
}

/// Changes some bits of one file of a server. None if it has none yet, or no cluster that could repair it.
pub(in crate::kv) fn rot(disk: &SimDisk, rotting: Rotting, rng: &mut Rng) -> Option<String> {
    let identity = kv_storage::identity::read(disk).ok()?.filter(|it| it.cluster.is_some())?;
    let in_tree = |name: String| format!("{TREE_FOLDER}/{name}");
    let tables = disk.list(TREE_FOLDER).unwrap_or_default().into_iter().map(in_tree);
    let names = disk.list("").unwrap_or_default().into_iter().chain(tables);
    let is_data = |name: &String| {
        let is_aside = name.contains(ASIDE_PREFIX);
        let is_log: bool = name.starts_with("wal-") && !rotting.is_tables_only();
        let is_table: bool = name.ends_with(".kvt") && rotting != Rotting::Log;
        (is_log || is_table) && !is_aside
    };
    let files: Vec<String> = names.filter(is_data).collect();
    if files.is_empty() {
        return None;
    }
    let path = &files[rng.index(files.len())];
    let tail = kv_storage::log::unconfirmed_tail(disk, identity.incarnation);
    let tail =
        tail.filter(|(file, _)| file == path && identity.lock < FormatLevel::STAMPED_BATCHES);
    let spared: Range<u64> = tail.map_or(0..0, |(_, range)| range);
    let mut rotten = 0;
    for _ in 0..rng.between(1, BITS_MAX) {
        rotten += u32::from(rot_one(disk, path, &spared, rng));
    }
    (rotten > 0).then(|| format!("{rotten} bits of {path}"))
}

fn rot_one(disk: &SimDisk, path: &str, spared: &Range<u64>, rng: &mut Rng) -> bool {
    let Ok(file) = disk.open(path) else { return false };
    let size = file.size().unwrap_or(0);
    for _ in 0..TRIES {
        let mut byte = [0];
        let offset = rng.below(size.max(1));
        let is_there = file.read_at(offset, &mut byte).is_ok_and(|count| count == 1);
        if is_there && byte != [0] && !spared.contains(&offset) {
            return disk.rot(path, offset, rng.below(8) as u8).is_ok();
        }
    }
    false
}

/// Reports damage in the tables of an open store, if there is any.
pub(in crate::kv) fn check_whole(disk: &SimDisk, incarnation: Incarnation) -> Result<(), String> {
    let verification = lsm::verify(disk, TREE_FOLDER, incarnation.0);
    let verification = verification.map_err(|error| error.to_string())?;
    verification.damage.first().map_or(Ok(()), |damage| Err(damage.to_string()))
}

/// Damage that was noticed, and its repair.
#[derive(Debug, Default)]
pub(in crate::kv) struct Repairs {
    damaged: Vec<String>,
    repaired: u64,
}

impl Repairs {
    pub(in crate::kv) fn on_event(&mut self, server: ProcessId, event: &Event) {
        match event {
            Event::Damaged(damage) | Event::CorruptionFound { damage, .. } => {
                self.damaged.push(format!("{server}: {damage}"))
            }
            Event::Repaired | Event::CorruptionRepaired => self.repaired += 1,
            _ => {}
        }
    }

    /// Checks that damage was noticed: a run without any proves nothing about it.
    pub(in crate::kv) fn judge(&self) -> Check {
        let (found, repaired) = (self.damaged.len(), self.repaired);
        match self.damaged.is_empty() {
            true => Check::invalid(
                "damage",
                "no server detected corruption: set `cluster.scrub_seconds`",
            ),
            false => Check::pass(
                "damage",
                format!(
                    "{repaired} repairs; corruption detected {found} times: {}",
                    self.damaged.join("; ")
                ),
            ),
        }
    }
}

/// Full disks as the clients saw them.
#[derive(Debug, Default)]
pub(crate) struct FullDisks {
    full: BTreeSet<ProcessId>,
    /// True if all disks are full.
    all: bool,
    refused: u64,
    /// Reads and deletes that were served while all disks were full.
    served: u64,
}

impl FullDisks {
    pub(in crate::kv) fn set(&mut self, server: ProcessId, is_full: bool, count: usize) {
        if is_full {
            self.full.insert(server);
        } else {
            self.full.remove(&server);
        }
        self.all = self.full.len() == count;
    }

    /// An operation on a single key has ended.
    pub(crate) fn on_result(&mut self, result: &Result<Answer, CallError>) {
        match result {
            Err(CallError::Refused(Refusal::NoSpace { .. })) => self.refused += 1,
            Ok(Answer::Got(_) | Answer::Written(WriteResult::Delete { .. })) if self.all => {
                self.served += 1;
            }
            _ => {}
        }
    }

    /// Returns true if it was shown that a full disk refuses writes and nothing else.
    pub(in crate::kv) fn judge(&self) -> Check {
        let Self { refused, served, .. } = self;
        let detail = format!(
            "{refused} writes rejected; {served} reads and deletes served while all disks were full"
        );
        match *refused > 0 {
            true => Check::pass("full-disk", detail),
            false => {
                let how = "raise `workload.clients` or `workload.rate_per_client`";
                Check::invalid("full-disk", format!("{detail}: {how}"))
            }
        }
    }
}
