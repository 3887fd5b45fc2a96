//! Ranges of rows that corruption has destroyed, and of which no replica had a copy.
//!
//! The store has dropped the corrupt blocks, and has deleted the older versions that they may have hidden. So a row
//! that exists in such a range is right, and one that is absent may be lost. Reading an absent row fails, and so does a
//! write that depends on the old value. Only a put brings the key back, until an operator *accepts* the loss. From then
//! on a missing key of a client is absent, and sweeps delete the collections that have lost elements. An index that
//! may lack entries because of a loss, or have stale ones, is lost as a whole, and has to be dropped before that.
//!
//! The ranges are part of the machine, so they reach new replicas with its snapshot. They are the one part that does
//! not come from the log, so a replica that adds any must be the only one, or be [frozen](Machine::is_frozen).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use super::Machine;
use super::ledger::Ledger;
use super::local::{Local, Refill};
use super::view::{ReadView, with_rows};
use super::writer::Writer;
use crate::eventual::Losses;
use crate::id::{KeyspaceId, Timestamp};
use crate::index::Index;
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
    /// After an acceptance: the key from which on collections may still lack elements.
    pub(super) unchecked: Option<Key>,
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

    /// Accepts the ranges that an operator has seen, and returns them. The shard may have lost more since.
    pub(super) fn accept(&mut self, seen: &[RowRange]) -> &[CorruptRange] {
        let first: usize = self.accepted_count;
        self.accepted_count +=
            self.unaccepted().iter().take_while(|it| seen.contains(&it.rows)).count();
        let accepted: &[CorruptRange] = &self.ranges[first..self.accepted_count];
        if accepted.iter().any(|range| range.rows.overlaps_elements()) {
            self.unchecked = Some(Key::new(""));
        }
        accepted
    }

    /// The ranges that may still affect the keys of clients.
    fn unsettled(&self) -> &[CorruptRange] {
        if self.unchecked.is_some() { &self.ranges } else { self.unaccepted() }
    }

    /// Gives up all entries of an index, if a loss may have kept them from following its keys.
    pub(super) fn spread_to(&mut self, index: &Index) {
        let Some(cause) = self.unsettled().iter().find(|range| range.rows.affects(index)) else {
            return;
        };
        let rows = RowRange::of_keyspace(cause.rows.shard, KeyspaceId::of_index(index.id));
        let range = CorruptRange { rows, damage: cause.damage.clone() };
        if self.ranges.iter().all(|it| it.rows != range.rows) {
            self.ranges.push(range);
        }
    }

    /// See [`Machine::lacks_node`].
    pub(super) fn lacks_node<V: ReadView>(
        &self,
        view: &V,
        key: &Key,
        datum: Datum,
    ) -> Result<bool, V::Error> {
        let nodes = || datum.node_keys(key.keyspace);
        let (Some(first), Some(last)) = (nodes().next(), nodes().next_back()) else {
            return Ok(false);
        };
        if !self.ranges.iter().any(|range| range.rows.overlaps_rows(&first, &last)) {
            return Ok(false);
        }
        with_rows(view, Timestamp::MAX, |fetch| {
            // Removing the value yields the children of its roots: leaves as removed nodes, and the others as garbage.
            let slot =
                Slot::open((key.keyspace, Some(datum)), fetch, Timestamp(0).into(), u64::MAX);
            let removed = slot.and_then(|mut slot| {
                slot.clear();
                slot.save(&mut 0)
            });
            let Ok(Saved { generation, nodes, mut garbage, .. }) = removed else { return true };
            if nodes
                .iter()
                .any(|(node, _)| fetch(&node_key(key.keyspace, generation, *node)).is_none())
            {
                return true;
            }
            while let Some(subtree) = garbage.pop() {
                match fetch(&node_key(key.keyspace, generation, subtree.node)) {
                    Some(row) => garbage.extend(subtrees_of(row)),
                    None => return true,
                }
            }
            false
        })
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

    /// The ranges in which the absence of a keyspace's row is an error. After an acceptance, indexes are built anew and
    /// feeds begin anew, but old reads may still look for elements.
    pub fn losses_for(&self, keyspace: KeyspaceId) -> &[CorruptRange] {
        let is_renewed: bool =
            keyspace.is_of_clients() || keyspace.is_of_index() || keyspace.is_of_feed();
        if is_renewed { self.unaccepted_losses() } else { self.lost() }
    }

    /// The [lost](Self::lost) ranges that no operator has accepted.
    pub fn unaccepted_losses(&self) -> &[CorruptRange] {
        self.ledger.lost.unaccepted()
    }

    /// The same, and the accepted ones too until the collections that lack elements are deleted.
    pub fn unsettled_losses(&self) -> &[CorruptRange] {
        self.ledger.lost.unsettled()
    }

    /// Returns whether sweeps may delete collections that lack elements.
    pub fn deletes_incomplete_collections(&self) -> bool {
        self.ledger.lost.unchecked.is_some()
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
        self.ledger.lost.lacks_node(view, key, datum)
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

    /// Gives up the indexes over a key whose old value has lost a node, because its entries cannot be found.
    pub(super) fn check_indexed_value(
        &mut self,
        key: &Key,
        old: Option<&Datum>,
    ) -> Result<(), V::Error> {
        let Ledger { lost, derived, .. } = &mut *self.ledger;
        if let Some(old) = old.filter(|_| !lost.ranges.is_empty())
            && lost.lacks_node(self.view, key, old.clone())?
        {
            derived.over(key).for_each(|index| lost.spread_to(index));
        }
        Ok(())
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
