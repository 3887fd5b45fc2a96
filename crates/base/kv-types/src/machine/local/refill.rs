//! The way back for a node that has [lost](crate::machine::lost) some rows of its eventual keyspaces.
//!
//! Other nodes have the cells, but no node has the same rows, and the node's own index and sums still claim the lost
//! cells. So the node first makes those agree with the cells that it has, in small entries. Anti-entropy then sees the
//! difference and fills it. Until that is certain, a read of an absent key in a lost range goes to another node.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::rows::{Mark, Writer, index_row, indexed, queue_row};
use super::state::Local;
use crate::codec;
use crate::eventual::{BUCKET_BITS, Cell, Span, Sum, Unfilled};
use crate::id::{KeyspaceId, ShardId, Timestamp};
use crate::machine::lost::Lost;
use crate::machine::view::{ReadView, own_row};
use crate::op::{Key, KeyRange, PageLimit};
use crate::values::Datum;
use crate::wire::repair::{CorruptRange, RowRange};

/// The rows, and about the bytes, that one entry looks at. Only rows that exist count, so that a replay does the same.
const STEP_ROWS: usize = 1_024;
const STEP_BYTES: usize = 1024 * 1024;
const PAGE: PageLimit = PageLimit { rows: 256, bytes: 256 * 1024 };
/// The rows that the search for one bucket counts as.
const BUCKET_ROWS: usize = 8;
/// The rounds after which every host has compared its cells with the corrected index. The others may be one ahead
/// already, and their passes of that round may have begun.
const FILL_ROUNDS: u64 = 3;

/// The steps after a loss, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) enum Refill {
    /// The entries from before the loss are applied. An earlier process may have applied them and sent their cells out,
    /// so each must do the same again or nothing: an increment under another actor would count twice.
    Replaying {
        /// False after an entry that may have changed the actor by rows that are lost.
        is_actor_known: bool,
    },
    /// The rows from this one on are compared with the cells.
    Rows(Key),
    /// The sums from this bucket on are computed from the index.
    Sums(KeyspaceId, u16),
    /// The other hosts send their cells, until this round.
    Filling(u64),
    /// No host could fill the ranges that are left.
    #[default]
    Done,
}

/// The entry that a node has to propose next after a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefillStep {
    /// [`LocalCommand::BeginRefill`](super::LocalCommand::BeginRefill), with this number.
    Begin(u64),
    /// [`LocalCommand::Refill`](super::LocalCommand::Refill).
    Continue,
}

impl Lost {
    pub(in crate::machine) fn next_step(&self) -> Option<RefillStep> {
        match self.refill {
            Refill::Replaying { .. } => Some(RefillStep::Begin(self.count)),
            Refill::Rows(_) | Refill::Sums(..) => Some(RefillStep::Continue),
            Refill::Filling(_) | Refill::Done => None,
        }
    }

    pub(super) fn is_replaying(&self) -> bool {
        matches!(self.refill, Refill::Replaying { .. })
    }

    /// Notes that the entry at hand may have done something else before the loss.
    pub(super) fn doubt_actor(&mut self) {
        if let Refill::Replaying { is_actor_known } = &mut self.refill {
            *is_actor_known = false;
        }
    }
}

impl Local {
    /// Returns whether all keys are on several nodes.
    pub(in crate::machine) fn is_replicated(&self) -> bool {
        self.catalog.eventual().all(|it| self.catalog.homes(it.id, ShardId(1)).len() > 1)
    }

    /// The parts of a range in which the node has had cells, by its sums.
    pub(in crate::machine) fn cells_in(
        &self,
        range: &CorruptRange,
    ) -> impl Iterator<Item = Unfilled> {
        self.ranges().filter_map(|(shard, Span { keyspace, .. }, _)| {
            let rows: RowRange = range.rows.intersection(&RowRange::of_cells(keyspace, shard))?;
            Some(Unfilled {
                keyspace,
                shard,
                range: CorruptRange { rows, damage: range.damage.clone() },
            })
        })
    }

    /// The first keyspace from `from` on that has cells, or may get some.
    fn keyspace_from(&self, from: KeyspaceId) -> Option<KeyspaceId> {
        let stored = self.sums.range((from, 0)..).next().map(|((id, _), _)| *id);
        let listed = self.catalog.eventual().map(|it| it.id).find(|id| *id >= from);
        stored.into_iter().chain(listed).min()
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Ends the replay, unless there has been another loss since the entry was proposed.
    pub(super) fn begin_refill(&mut self, loss_count: u64) {
        // The node cannot continue what it has written to the lost cells.
        self.local.generation += 1;
        if self.lost.count != loss_count || !self.lost.is_replaying() {
            return;
        }
        // The cells are most of the data, and are read only if rows that derive from them are lost.
        let first_index: KeyspaceId = KeyspaceId::DEFAULT.of_nodes();
        let has_only_cells =
            |range: &CorruptRange| range.rows.keyspace().is_some_and(|id| id < first_index);
        let keyspace: KeyspaceId = if self.lost.ranges.iter().all(has_only_cells) {
            first_index
        } else {
            KeyspaceId::DEFAULT
        };
        self.lost.refill = Refill::Rows(Key { keyspace, bytes: Bytes::new() });
    }

    /// Does the next part of the work.
    pub(super) fn refill(&mut self) -> Result<(), V::Error> {
        self.lost.refill = match self.lost.refill.clone() {
            Refill::Rows(from) => match self.correct_rows(from)? {
                Some(next) => Refill::Rows(next),
                None => Refill::Sums(KeyspaceId::DEFAULT, 0),
            },
            Refill::Sums(keyspace, bucket) => match self.correct_sums((keyspace, bucket))? {
                Some((keyspace, bucket)) => Refill::Sums(keyspace, bucket),
                None => Refill::Filling(self.local.progress.round.saturating_add(FILL_ROUNDS)),
            },
            other @ (Refill::Replaying { .. } | Refill::Filling(_) | Refill::Done) => other,
        };
        Ok(())
    }

    /// Forgets the ranges that the other hosts have filled.
    pub(super) fn end_refill(&mut self) {
        let round: u64 = self.local.progress.round;
        if !matches!(self.lost.refill, Refill::Filling(until) if round >= until) {
            return;
        }
        Arc::make_mut(&mut self.lost.eventual).unfilled.clear();
        self.lost.ranges.clone_from(&self.lost.eventual.lost);
        self.lost.refill = Refill::Done;
    }

    pub(super) fn record_lost(&mut self, ranges: Vec<CorruptRange>) {
        for range in ranges {
            if self.lost.eventual.lost.iter().all(|it| it.rows != range.rows) {
                Arc::make_mut(&mut self.lost.eventual).lost.push(range.clone());
                self.lost.ranges.push(range);
            }
        }
        self.lost.forget_purged(&self.local.catalog);
    }

    /// Returns the row at which to go on.
    fn correct_rows(&mut self, from: Key) -> Result<Option<Key>, V::Error> {
        let end = Key { keyspace: KeyspaceId::DUE, bytes: Bytes::new() };
        let (mut next, mut row_count): (Option<Key>, usize) = (Some(from), 0);
        while let Some(start) = next {
            let range = KeyRange { start, end: Some(end.clone()) };
            let page = self.view.page(&range, Timestamp::MAX, PAGE)?;
            for (row, _, content) in page.rows {
                if row_count == STEP_ROWS || self.read_bytes > STEP_BYTES {
                    return Ok(Some(row));
                }
                row_count += 1;
                self.read_bytes += content.size();
                if row.keyspace.is_of_clients() {
                    self.restore_rows_of_cell(&row, content)?;
                } else {
                    self.remove_if_orphaned(row)?;
                }
            }
            next = page.next;
        }
        Ok(None)
    }

    fn restore_rows_of_cell(&mut self, row: &Key, content: Datum) -> Result<(), V::Error> {
        let key = Key { keyspace: row.keyspace, bytes: row.bytes.slice(size_of::<u16>()..) };
        let bytes: Bytes = content.into_string().expect("a cell is stored as a string");
        let cell: Cell = Cell::decode(&bytes, 0).expect("a stored cell was encoded here");
        let index: Key = index_row(&key, self.local.catalog.ring.shard_count);
        if self.is_lost(&index)? {
            self.put(index, Some(codec::encode(&Mark::of(&key, &cell, &bytes)).into()));
        }
        for (queue, due) in [cell.due_ms(), cell.due_round()].into_iter().enumerate() {
            if let Some(due) = due
                && self.is_lost(&queue_row(queue, due, &key))?
            {
                self.requeue(queue, &key, None, Some(due));
            }
        }
        Ok(())
    }

    /// Removes a row of the index whose cell is lost.
    fn remove_if_orphaned(&mut self, row: Key) -> Result<(), V::Error> {
        planted!(IndexKeepsLostCells, return Ok(()));
        let mut bytes: Bytes = row.bytes.clone();
        bytes.advance(size_of::<u64>());
        let key = Key { keyspace: row.keyspace.owner(), bytes };
        if self.is_lost(&self.local.row_of(&key))? {
            self.put(row, None);
        }
        Ok(())
    }

    /// Returns whether a row is absent, and may be so because of a loss.
    pub(super) fn is_lost(&self, row: &Key) -> Result<bool, V::Error> {
        Ok(self.lost.covers(row) && own_row(self.view, row, Timestamp::MAX)?.is_none())
    }

    /// Returns the bucket at which to go on.
    fn correct_sums(
        &mut self,
        (mut keyspace, mut bucket): (KeyspaceId, u16),
    ) -> Result<Option<(KeyspaceId, u16)>, V::Error> {
        let bucket_count: u32 = 1 << BUCKET_BITS;
        let mut row_count: usize = 0;
        while let Some(found) = self.local.keyspace_from(keyspace) {
            if found != keyspace {
                (keyspace, bucket) = (found, 0);
            }
            if row_count >= STEP_ROWS {
                return Ok(Some((keyspace, bucket)));
            }
            let span = Span::of_shard(keyspace, ShardId(u32::from(bucket) + 1), bucket_count);
            let rows = indexed(self.view, span, 0, u32::MAX)?;
            row_count += BUCKET_ROWS + rows.len();
            let sum: Sum = rows.iter().map(|row| Sum { count: 1, hash: row.mark.hash }).sum();
            if sum.count == 0 {
                self.local.sums.remove(&(keyspace, bucket));
            } else {
                self.local.sums.insert((keyspace, bucket), sum);
            }
            bucket += 1;
            if u32::from(bucket) == bucket_count {
                (keyspace, bucket) = (KeyspaceId(keyspace.0 + 1), 0);
            }
        }
        self.local.count_strays();
        Ok(None)
    }
}
