//! The work that a tree has to catch up on, and the necessary speed.
//!
//! A flush should be complete when the active memtable is half full, and a compaction of level 0
//! before the level has twice as many tables as start one. The rest of the work, and the number of
//! bytes that can be written until then, determine the bytes of work that each written byte has to
//! pay for. Evenly paid work needs no pause at the end. Major merges and garbage have no such deadline,
//! and are paid at a fixed rate.

use super::tree::Tree;

/// The bytes of a major merge or a collection that each written byte pays for. Meanwhile level 0 has few levels to go
/// to, so a lower rate would make the minor merges costlier; a higher one would slow the writers more.
const BACKGROUND_RATE: u64 = 8;

/// Work for each byte that is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Bytes of work that are left.
    pub work: u64,
    /// Bytes that may be written until they should be done, at least 1 if there is work.
    pub room: u64,
}

impl Share {
    /// The work that is due for `bytes_put` written bytes: none only if none is left.
    pub fn for_bytes(self, bytes_put: u64) -> u64 {
        let due = u128::from(bytes_put) * u128::from(self.work) / u128::from(self.room.max(1));
        // A share that rounds to nothing would never be paid.
        u64::try_from(due).unwrap_or(u64::MAX).min(self.work).max(u64::from(self.work > 0))
    }
}

/// The work that a tree has to catch up on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Debt {
    /// Flushes.
    pub flush: Share,
    /// Compactions.
    pub compaction: Share,
    /// Distance of the tree from its limits, in thousandths: at 0 writes may go at full speed, at
    /// 1000 they should stop until some steps are done.
    pub pressure: u64,
}

pub(super) fn of(tree: &Tree) -> Debt {
    let options = &tree.disk.options;
    let active = tree.view.memtables[0].read().memory();
    let level0 = tree.view.version.level0.len() as u64;
    let (compact, stop) = (options.level0_compact as u64, options.level0_stop as u64);
    // A little room is always left, so that one write never pays for all.
    let room_min = options.memtable_bytes / 64 + 1;
    let flush_room = (options.memtable_bytes / 2).saturating_sub(active).max(room_min);
    let tables_left = (2 * compact).min(stop).saturating_sub(level0).max(1);
    let compaction_room =
        (tables_left * options.memtable_bytes).saturating_sub(active).max(room_min);
    let is_due: bool = tree.is_compaction_due();
    let has_background_work: bool =
        tree.schedule.major_bytes_left().is_some() || tree.is_reclaiming();
    let background_work: u64 =
        if has_background_work { BACKGROUND_RATE * compaction_room } else { 0 };
    // What is not due waits for disk space, which no writer can pay for.
    let compaction_work: u64 = if is_due { minor_work(tree) + background_work } else { 0 };
    let unflushed = tree.sealed.len() as u64;
    let flush_pressure = match unflushed {
        0 => 0,
        _ => (active * 1000 / options.memtable_bytes.max(1)).max((unflushed - 1) * 1000),
    };
    let level0_pressure =
        level0.saturating_sub(2 * compact) * 1000 / stop.saturating_sub(2 * compact).max(1);
    Debt {
        flush: Share { work: flush_work(tree), room: flush_room },
        compaction: Share { work: compaction_work.max(u64::from(is_due)), room: compaction_room },
        pressure: flush_pressure.max(level0_pressure).min(1000),
    }
}

fn flush_work(tree: &Tree) -> u64 {
    let waiting = tree.sealed.iter().map(|sealed| sealed.memtable.read().content_bytes());
    let done = tree.flush.as_ref().map_or(0, |job| job.done);
    // Completing a flush is work, even when all entries are written or there were none.
    waiting.map(|bytes| bytes + 1).sum::<u64>().saturating_sub(done)
}

/// The bytes that remain to be read until level 0 is small again.
pub(super) fn minor_work(tree: &Tree) -> u64 {
    let version = &tree.view.version;
    let is_due: bool = version.level0.len() >= tree.disk.options.level0_compact;
    let unplanned: u64 = if is_due { version.level_bytes(0) } else { 0 };
    tree.schedule.minor_bytes_left().unwrap_or(unplanned)
}
