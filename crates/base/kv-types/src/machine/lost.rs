//! Ranges of rows that corruption has destroyed, and of which no replica had a copy.
//!
//! The store has dropped the corrupt blocks, and has deleted the older versions that they may have hidden. So a row
//! that exists in such a range is right, and one that is absent may be lost. Reading an absent row fails, and so does a
//! write that depends on the old value. Only a put brings the key back, until an operator *accepts* the loss. From then
//! on a missing key of a client is absent. A missing internal row still fails, because other rows refer to it.
//!
//! The ranges are part of the machine, so they reach new replicas with its snapshot. They are the one part that does
//! not come from the log, so a replica that adds any must be the only one, or be [frozen](Machine::is_frozen).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use super::Machine;
use super::local::{Local, Refill};
use super::view::{ReadView, with_rows};
use super::writer::Writer;
use crate::eventual::Losses;
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::Catalog;
use crate::op::Key;
use crate::values::{Datum, ErrorKind, Saved, Slot, ValueError, node_key, subtrees_of};
use crate::wire::repair::{CorruptRange, RowRange};

/// The losses of a shard, or of a node's eventual keyspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lost {
    pub(super) ranges: Vec<CorruptRange>,
    /// The first so many ranges are accepted.
    pub(super) accepted_count: usize,
    /// The number of losses so far.
    pub(super) count: u64,
    /// The progress of eventual keyspaces since the last one.
    pub(super) refill: Refill,
    /// Their share of the ranges, as other hosts learn it.
    pub(super) eventual: Arc<Losses>,
    pub(super) is_frozen: bool,
}

impl Lost {
    /// Returns whether a row is lost if it is absent.
    pub(super) fn covers(&self, row: &Key) -> bool {
        self.ranges.iter().any(|range| range.rows.contains(row))
    }

    fn unaccepted(&self) -> &[CorruptRange] {
        &self.ranges[self.accepted_count..]
    }

    /// Accepts the ranges that an operator has seen. The shard may have lost more since.
    pub(super) fn accept(&mut self, seen: &[RowRange]) {
        let accepted = self.unaccepted().iter().take_while(|range| seen.contains(&range.rows));
        self.accepted_count += accepted.count();
    }

    /// Adds a row that the existing losses have made unusable.
    pub(super) fn add_row(&mut self, row: &Key) {
        if let Some(CorruptRange { rows, damage }) = self.ranges.last().cloned() {
            self.ranges.push(CorruptRange { rows: RowRange::of_row(rows.shard, row), damage });
        }
    }

    /// Forgets the ranges that lie within one keyspace that was purged.
    pub(super) fn forget_purged(&mut self, catalog: &Catalog) {
        let is_kept =
            |range: &CorruptRange| !range.rows.keyspace().is_some_and(|id| is_purged(catalog, id));
        self.accepted_count =
            self.ranges[..self.accepted_count].iter().filter(|range| is_kept(range)).count();
        self.ranges.retain(is_kept);
        if !self.eventual.lost.iter().all(is_kept) {
            Arc::make_mut(&mut self.eventual).lost.retain(is_kept);
        }
    }
}

fn is_purged(catalog: &Catalog, id: KeyspaceId) -> bool {
    id != KeyspaceId::DEFAULT && catalog.knows(id) && catalog.get(id).is_none()
}

/// The error of a write that needs the value of a lost key. It names no bounds, which are keys of other users.
pub(super) fn lost_key() -> ValueError {
    ErrorKind::Broken.because(
        "the key is in a range that was lost to disk corruption, so its value is unknown; 'kv doctor' names the range",
    )
}

impl Machine {
    /// The ranges in which an absent row may be a lost one.
    pub fn lost(&self) -> &[CorruptRange] {
        &self.ledger.lost.ranges
    }

    /// Those of them that no operator has accepted.
    pub fn unaccepted_losses(&self) -> &[CorruptRange] {
        self.ledger.lost.unaccepted()
    }

    /// Returns whether a keyspace of clients is gone for good.
    pub fn is_purged(&self, keyspace: KeyspaceId) -> bool {
        is_purged(&self.ledger.catalog, keyspace)
    }

    /// Returns whether entries can be applied without the rows of a range. Those of the etcd API cannot, because each
    /// revision depends on all earlier writes.
    pub fn can_lose(&self, rows: &RowRange) -> bool {
        let etcd = self.ledger.etcd.stored().flat_map(|id| [id, id.of_nodes()]);
        let mut etcd = etcd.chain([KeyspaceId::ETCD_HISTORY, KeyspaceId::ETCD_ATTACHED]);
        !self.ledger.etcd.is_used() || !etcd.any(|id| rows.overlaps_keyspace(id))
    }

    /// Returns whether other nodes have all keys of this machine, because it is that of eventual keyspaces.
    pub fn is_refillable(&self) -> bool {
        self.local.as_deref().is_some_and(Local::is_replicated)
    }

    /// Returns whether the other nodes may yet fill some of the [lost](Self::lost) ranges.
    pub fn is_refilling(&self) -> bool {
        self.ledger.lost.refill != Refill::Done
    }

    /// Returns whether the replica must apply nothing, because the others may have lost different rows. That ends with
    /// a snapshot from one of them, or when all of them are frozen and let this one go on.
    pub fn is_frozen(&self) -> bool {
        self.ledger.lost.is_frozen
    }

    /// Sets [`Machine::is_frozen`].
    pub fn set_frozen(&mut self, is_frozen: bool) {
        self.ledger.lost.is_frozen = is_frozen;
    }

    /// Notes that the store has given up the rows of a range.
    pub fn lose(&mut self, range: CorruptRange) {
        let lost: &mut Lost = &mut self.ledger.lost;
        lost.count += 1;
        if let Some(local) = &self.local {
            lost.refill = Refill::Replaying { is_actor_known: true };
            Arc::make_mut(&mut lost.eventual).unfilled.extend(local.cells_in(&range));
        }
        // A crash may have come before the corrupt table was rewritten.
        if !lost.unaccepted().contains(&range) {
            lost.ranges.push(range);
        }
    }

    /// Returns whether a value is a collection or a chunked string that has lost a node.
    ///
    /// # Errors
    /// Those of the view.
    pub fn lacks_node<V: ReadView>(
        &self,
        view: &V,
        key: &Key,
        datum: Datum,
    ) -> Result<bool, V::Error> {
        let nodes = || datum.node_keys(key.keyspace);
        let (Some(first), Some(last)) = (nodes().next(), nodes().next_back()) else {
            return Ok(false);
        };
        if !self.lost().iter().any(|range| range.rows.overlaps_rows(&first, &last)) {
            return Ok(false);
        }
        with_rows(view, Timestamp::MAX, |fetch| {
            // Removing the value yields the roots of its trees.
            let slot =
                Slot::open((key.keyspace, Some(datum)), fetch, Timestamp(0).into(), u64::MAX);
            let removed = slot.and_then(|mut slot| {
                slot.clear();
                slot.save(&mut 0)
            });
            let Ok(Saved { generation, mut garbage, .. }) = removed else { return true };
            while let Some(subtree) = garbage.pop() {
                match fetch(&node_key(key.keyspace, generation, subtree.node)) {
                    Some(row) => garbage.extend(subtrees_of(row)),
                    None => return true,
                }
            }
            false
        })
    }

    /// Lets all lost rows read as absent from now on, and returns the ranges that were not accepted.
    pub fn forget_losses(&mut self) -> Vec<CorruptRange> {
        let Lost { ranges, accepted_count, eventual, .. } = &mut self.ledger.lost;
        *eventual = Arc::default();
        mem::take(ranges).split_off(mem::take(accepted_count))
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Returns whether a write to a key cannot be carried out, because the key may be lost. `is_put` says that the new
    /// value does not depend on the old one.
    pub(super) fn needs_lost_value(&self, key: &Key, is_put: bool) -> Result<bool, V::Error> {
        planted!(LostKeyCountsAsAbsent, return Ok(false));
        let may_be_lost: bool =
            self.ledger.lost.unaccepted().iter().any(|it| it.rows.contains(key));
        // An index needs the old value to find its entries.
        if !may_be_lost || (is_put && self.ledger.derived.over(key).next().is_none()) {
            return Ok(false);
        }
        Ok(self.view.newest(key, Timestamp::MAX)?.is_none_or(|(_, datum)| datum.is_none()))
    }

    /// Gives up a collection whose update has met a lost node. An earlier process may have applied and acknowledged the
    /// update, so the rest of the collection may be outdated.
    pub(super) fn lose_collection(&mut self, key: Key) {
        if self.ledger.catalog.check_kept(key.keyspace).is_ok() {
            self.ledger.lost.add_row(&key);
        }
        self.put(key, None);
    }
}
