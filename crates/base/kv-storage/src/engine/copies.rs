//! Copying the rows of corrupt blocks from one replica to another.
//!
//! A copy may have *holes*, where its replica is corrupt too. Within a hole it still has each key that can be read, so
//! the copies of all replicas together have every key that is intact anywhere. Only where all of them have a hole can
//! keys be lost. The receiver records that range, and [freezes](super::freezing) the shard.

use bytes::Bytes;
use kv_types::id::{LogId, LogIndex, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{Machine, decode_value};
use kv_types::storage::Entry;
use kv_types::wire::repair::{Backlog, CorruptRange, RangeCopy, RowRange};
use kv_types::wire::snapshot::{ChunkContent, RowsBuilder, SnapshotChunk};

use super::Engine;
use super::backlog::backlog_of;
use super::outgoing::read_page;
use super::repair::Repair;
use super::staging::{is_row, stored_key};
use super::stored::Shard;
use crate::lsm::repair::{Copy, Gaps, Rows};
use crate::lsm::{ReadView, Tree, TreeError, Watermarks};

const LOCAL_ID_BYTES: usize = 4;
const VERSION_BYTES: usize = 8;

/// The key with which a read would go on, or the error that has ended it.
type NextKey = Result<Option<Vec<u8>>, TreeError>;

/// The first rows of a range, from any number of replicas.
pub(super) struct Page {
    pub(super) rows: Rows,
    /// The stored key with which the next page begins; none at the end of the range.
    next: Option<Vec<u8>>,
    pub(super) holes: Vec<RowRange>,
    /// The last entry that all of the replicas had applied.
    applied: LogIndex,
    pub(super) readable_from: Timestamp,
    /// True if the replica that had applied the least will apply no more.
    is_stalled: bool,
}

impl Page {
    /// The page of no replica, which is one hole.
    fn empty(range: &RowRange) -> Self {
        let (rows, holes) = (Rows::new(), vec![range.clone()]);
        let (applied, readable_from) = (LogIndex(0), Timestamp(0));
        Self { rows, next: None, holes, applied, readable_from, is_stalled: true }
    }

    /// The page of one replica; none if it is malformed.
    fn of(copy: &RangeCopy, shard: &Shard) -> Option<Self> {
        let id = RangeCopy::id(copy.range.shard, copy.applied);
        let Ok(ChunkContent::Rows { readable_from, rows }) = copy.chunk.open(&id, 0) else {
            return None;
        };
        if !rows.iter().all(|row| is_row(row, shard.machine.newest())) {
            return None;
        }
        let rows: Rows =
            rows.into_iter().map(|row| (stored_key(shard.local_id, &row.key), row.value)).collect();
        let next: Option<Vec<u8>> =
            rows.keys().next_back().filter(|_| !copy.chunk.is_last).map(|key| {
                // No version of the last key is as great, and no later key is smaller.
                [&key[..key.len() - VERSION_BYTES], &[0xff; VERSION_BYTES + 1]].concat()
            });
        let (applied, is_stalled) = (copy.applied.index, copy.backlog.is_some());
        let own = shard.machine.lost().iter().filter_map(|it| it.rows.intersection(&copy.range));
        let own: Vec<RowRange> = own.collect();
        let mut holes: Vec<RowRange> = copy.holes.clone();
        // Replicas that apply entries have lost the same keys, and must go on doing so.
        if is_stalled || shard.machine.is_frozen() || own != copy.lost {
            holes.extend_from_slice(&copy.lost);
        }
        if own != copy.lost && !shard.machine.is_frozen() {
            holes.extend(own);
        }
        Some(Self { rows, next, holes, applied, readable_from, is_stalled }.cut_at_next())
    }

    /// All rows of both pages, as far as both reach.
    fn merge(mut self, other: Self) -> Self {
        let in_both = |own| other.holes.iter().filter_map(move |it| it.intersection(own));
        self.holes = self.holes.iter().flat_map(in_both).collect();
        self.rows.extend(other.rows);
        self.next = self.next.into_iter().chain(other.next).min();
        (self.applied, self.is_stalled) =
            (self.applied, self.is_stalled).min((other.applied, other.is_stalled));
        self.readable_from = self.readable_from.max(other.readable_from);
        self.cut_at_next()
    }

    pub(super) fn cut_at_next(mut self) -> Self {
        if let Some(next) = &self.next {
            self.rows.split_off(next);
            self.holes.retain(|hole| hole.overlaps(&[], &next[LOCAL_ID_BYTES..]));
        }
        self
    }
}

fn is_lost(machine: &Machine, hole: &RowRange) -> bool {
    let whole: Option<RowRange> = hole.intersection(hole);
    machine.unaccepted_losses().iter().any(|lost| lost.rows.intersection(hole) == whole)
}

impl Engine {
    /// Reads the first rows of a range, for another replica that has lost them. None if not even the first key can be
    /// read, and that may yet change.
    pub(super) fn copy_range(
        &mut self,
        range: &RowRange,
        unapplied: &[Entry],
    ) -> Option<RangeCopy> {
        let tree: &Tree = self.tree.as_ref().filter(|_| self.damage.is_none())?;
        let has_rows: bool = self.has_rows(range.shard);
        let applied: LogId = if has_rows { self.applied(range.shard) } else { LogId::default() };
        let shard: Option<&Shard> = self.state.shards.get(&range.shard);
        let stalled: Option<&Shard> = shard.filter(|_| self.repairs.stalled.contains(&range.shard));
        let backlog: Option<Backlog> =
            stalled.map(|shard| backlog_of((shard, tree), unapplied, range, self.mutants));
        let lost = self.machine(range.shard).into_iter().flat_map(Machine::lost);
        let lost: Vec<RowRange> = lost.filter_map(|it| it.rows.intersection(range)).collect();
        let copy = |rows: RowsBuilder, is_last: bool, holes: Vec<RowRange>| {
            let chunk: SnapshotChunk = rows.seal(&RangeCopy::id(range.shard, applied), 0, is_last);
            Some(RangeCopy { range: range.clone(), applied, chunk, holes, lost, backlog })
        };
        if !has_rows {
            return copy(RowsBuilder::new(Timestamp(0)), true, vec![range.clone()]);
        }
        let (rows, next) = self.read_range(range, None)?;
        if let Ok(next) = next {
            return copy(rows, next.is_none(), Vec::new());
        }
        self.find_corruption();
        // Another replica may have the keys behind the corrupt block.
        if !rows.is_empty() {
            return copy(rows, false, Vec::new());
        }
        let corrupt: Vec<RowRange> = self.lasting_holes(range)?;
        let (rows, next) = self.read_range(range, Some(&corrupt))?;
        // The read must not have skipped any other block.
        self.find_corruption();
        self.lasting_holes(range).filter(|now| *now == corrupt)?;
        copy(rows, next.ok()?.is_none(), corrupt)
    }

    /// The corrupt parts of a range; none if one of them may become readable again.
    fn lasting_holes(&self, range: &RowRange) -> Option<Vec<RowRange>> {
        let id: u32 = self.state.shards.get(&range.shard)?.local_id.0;
        let repairs = self.repairs.open.iter().filter(|repair| repair.blocks.may_hold(id));
        let holes = repairs
            .filter_map(|it| Some((it, it.whole_range(range.shard, id).intersection(range)?)));
        holes.map(|(repair, hole)| self.repairs.is_lasting(repair).then_some(hole)).collect()
    }

    /// Reads a page. Without `holes`, it ends at the first corrupt block.
    fn read_range(
        &self,
        range: &RowRange,
        holes: Option<&[RowRange]>,
    ) -> Option<(RowsBuilder, NextKey)> {
        let (view, shard): (&ReadView, &Shard) =
            (self.tree.as_ref()?.current(), self.state.shards.get(&range.shard)?);
        let mut watermarks = Watermarks::everywhere(Timestamp::MAX);
        watermarks.follow(shard.local_id.0, &shard.machine);
        let from: Vec<u8> = stored_key(shard.local_id, &range.from);
        let last: Option<Vec<u8>> = range.last.as_ref().map(|it| stored_key(shard.local_id, it));
        let bounds: (&[u8], Option<&[u8]>) = (&from, last.as_deref());
        let mut rows = RowsBuilder::new(shard.readable_from);
        let is_known = |key: &[u8], value: &[u8], at: Timestamp| {
            let row: &[u8] = &key[LOCAL_ID_BYTES..];
            let contains = |range: &RowRange| range.overlaps(row, &[row, &[0]].concat());
            // Such a tombstone may only stand for a lost version, and would hide that of another replica.
            let mut is_made_up: bool = shard.machine.lost().iter().any(|it| contains(&it.rows))
                && matches!(decode_value(&Bytes::copy_from_slice(value)), Ok(None));
            planted!(self.mutants, LossSpreadsToCopies, is_made_up = false);
            let is_in_hole: bool = holes.is_some_and(|holes| holes.iter().any(contains));
            planted!(self.mutants, HoleShowsOldVersions, return !is_made_up);
            planted!(self.mutants, HoleOmitsIntactKeys, return !is_made_up && !is_in_hole);
            // A corrupt block may hide a newer version, and then a read fails before it gets to this one.
            !is_made_up && (!is_in_hole || view.get(key, at).is_ok())
        };
        let walked: &ReadView = if holes.is_some() { &view.without_corrupt_blocks() } else { view };
        let next = read_page((walked, &watermarks), bounds, &mut rows, is_known);
        Some((rows, next))
    }

    /// Takes rows that other replicas have sent. `is_from_all` says that no other replica exists.
    pub(super) fn take_copies(&mut self, copies: &[RangeCopy], is_from_all: bool) {
        let Some(RangeCopy { range, .. }) = copies.first() else { return };
        if self.damage.is_some() || self.repairs.is_extensive() {
            return;
        }
        for at in 0..self.repairs.open.len() {
            self.fill(at, range, copies, is_from_all);
        }
        self.find_corruption();
        self.repairs.is_report_due = true;
    }

    /// Adds a page to a repair, if that has asked for it and the copies are of use.
    fn fill(
        &mut self,
        at: usize,
        range: &RowRange,
        copies: &[RangeCopy],
        is_from_all: bool,
    ) -> Option<()> {
        let (tree, shard): (&Tree, &Shard) =
            (self.tree.as_ref()?, self.state.shards.get(&range.shard)?);
        let (repair, id): (&Repair, u32) = (&self.repairs.open[at], shard.local_id.0);
        let from: &[u8] = repair.missing.get(&id)?;
        let asked: CorruptRange = repair.range(range.shard, id);
        if asked.rows != *range {
            return None;
        }
        let mut may_lose: bool = is_from_all && self.may_lose_rows(shard);
        let mut pages: Vec<Page> = Vec::new();
        let mut needed: LogIndex = tree.applied_needed(&repair.blocks, id);
        // The newer tables no longer hide an outdated row there.
        if shard.machine.lost().iter().any(|it| it.rows.intersection(range).is_some()) {
            needed = needed.max(tree.flushed(id));
        }
        for copy in copies.iter().filter(|copy| copy.applied != LogId::default()) {
            if copy.applied.index > shard.machine.applied().index {
                // Then that replica will send the snapshot, so nothing that it has is lost.
                may_lose &= self.repairs.stalled.contains(&range.shard);
                continue;
            }
            let mut page: Page = Page::of(copy, shard)?;
            if copy.applied.index >= needed {
                pages.push(page);
            } else if let Some(backlog) = &copy.backlog {
                page.keep_values();
                let has_nothing: bool = page.rows.is_empty();
                let page = page.valid_at(needed, (backlog, range), (shard, tree), self.mutants);
                // Rows that may be current are not given up without the operator.
                may_lose &= page.is_some() || has_nothing;
                pages.extend(page);
            } else {
                may_lose = false;
            }
        }
        let complete = pages.extract_if(.., |page| page.holes.is_empty());
        let complete: Option<Page> = complete.max_by_key(|page| page.applied);
        let merged: Option<Page> = complete.or_else(|| pages.into_iter().reduce(Page::merge));
        let mut page: Page = merged.unwrap_or_else(|| Page::empty(range));
        if !page.holes.is_empty() && !may_lose {
            return None;
        }

        // A table may begin with a tombstone that an earlier repair has put just above a deleted or lost version. The
        // copy then begins behind what has replaced that version, and has only what the tombstone hid.
        let first: &[u8] = &from[..from.len().saturating_sub(VERSION_BYTES).max(LOCAL_ID_BYTES)];
        let mut is_hidden: bool =
            repair.blocks.is_first_key_of_table(from) && !page.rows.contains_key(from);
        planted!(self.mutants, RepairBehindTombstone, is_hidden = false);
        if is_hidden {
            page.rows.retain(|key, _| key[..key.len() - VERSION_BYTES] != *first);
        }
        let gaps: Gaps = if page.holes.is_empty() { Gaps::Nowhere } else { Gaps::InPlaces };
        let to: Vec<u8> = page.next.clone().unwrap_or_else(|| (id + 1).to_be_bytes().into());
        let mut copy = Copy { from, to: &to, rows: &page.rows, applied: page.applied, gaps };
        // An error has noted the older blocks that must be repaired first.
        let mut rows: Option<Rows> = tree.lost_rows(&repair.blocks, &copy).ok()?;
        if rows.is_none() && may_lose && page.is_stalled {
            // No newer copy will come, so a key that this one lacks may be deleted or just be too new.
            (copy.gaps, page.holes) = (Gaps::Everywhere, vec![range.clone()]);
            rows = tree.lost_rows(&repair.blocks, &copy).ok()?;
        }
        let rows: Rows = rows?;
        // The same may hold for a block that begins between two versions of a key, but only for reads of the past.
        let split = page.rows.keys().next().map(|key| &key[..key.len() - VERSION_BYTES]);
        let is_split =
            |key: &&[u8]| from.strip_prefix(*key).is_some_and(|it| it.len() <= VERSION_BYTES);
        if split.filter(is_split).is_some_and(|split| rows.keys().all(|it| !it.starts_with(split)))
            && !repair.blocks.is_first_key_of_table(from)
            && !planted!(self.mutants, RepairBehindTombstone)
        {
            page.readable_from = page.readable_from.max(shard.machine.newest());
        }
        let rows = rows.into_iter().map(|(key, value)| (key, Bytes::copy_from_slice(&value)));

        let repair: &mut Repair = &mut self.repairs.open[at];
        repair.rows.extend(rows);
        match page.next {
            Some(next) => repair.missing.insert(id, next),
            None => repair.missing.remove(&id),
        };
        let shard: &mut Shard = self.state.shards.get_mut(&range.shard)?;
        shard.readable_from = shard.readable_from.max(page.readable_from);
        for rows in &page.holes {
            if !is_lost(&shard.machine, rows) {
                shard.machine.lose(CorruptRange { rows: rows.clone(), ..asked.clone() });
            }
        }
        if !page.holes.is_empty() {
            self.freeze(range.shard);
        }
        Some(())
    }

    /// Returns whether a shard may give up rows. It could send no snapshot afterwards if any corrupt block remained.
    fn may_lose_rows(&self, shard: &Shard) -> bool {
        let can_go = |repair: &Repair| {
            let shards = self.state.shards.iter();
            let mut missing = shards.filter(|(_, it)| repair.missing.contains_key(&it.local_id.0));
            missing.all(|(id, it)| {
                self.repairs.is_lasting(repair)
                    && it.machine.can_lose(&repair.range(*id, it.local_id.0).rows)
            })
        };
        let mut repairs =
            self.repairs.open.iter().filter(|it| it.blocks.may_hold(shard.local_id.0));
        shard.machine.level() >= FormatLevel::LOST_RANGES && repairs.all(can_go)
    }
}
