//! The steps of the sweep that build an index, and that remove the rows of a dropped one.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use super::derived::{Change, Derived, Progress, Stage, states};
use super::transactions::Transactions;
use super::view::{ReadView, with_rows};
use super::writer::{ROW_BYTES, Writer};
use crate::id::{KeyspaceId, Timestamp};
use crate::index::{Build, Index};
use crate::op::{Key, KeyRange};
use crate::txn::TxnWrite;
use crate::values::Datum;

/// The keys that a step of a build passes: about a millisecond of work.
const STEP_KEYS: u64 = 200;
/// The keys that can be counted in the time for indexing one.
const COUNTED_PER_KEY: u64 = 10;
/// The bytes of a value that count as a further key.
const BYTES_PER_KEY: u64 = 2_048;

impl<V: ReadView> Writer<'_, V> {
    /// Does a step of the oldest build, or else removes rows of a dropped index.
    pub(super) fn sweep_indexes(&mut self, transactions: &Transactions) -> Result<(), V::Error> {
        let Derived { schema, progress, dropped, .. } = &self.ledger.derived;
        let stages = schema.indexes().zip(progress.values()).map(|(index, it)| (index, &it.stage));
        let next = stages.into_iter().find(|(_, stage)| !matches!(stage, Stage::Built(_)));
        let Some((index, stage)) = next.map(|(index, stage)| (index.clone(), stage.clone())) else {
            let first = dropped.first_key_value().map(|(id, from)| (*id, from.clone()));
            return first.map_or(Ok(()), |(id, from)| self.remove_rows(id, from));
        };
        let rest = |bytes: Bytes| KeyRange {
            start: Key { bytes, ..index.shape.prefix },
            ..index.shape.keys()
        };
        let (stage, counted, done) = match stage {
            Stage::Counting(from) => {
                let (stop, count) = self.count_keys(rest(from))?;
                let filling = || Stage::Filling(index.shape.prefix.bytes.clone(), self.commit_ts);
                (stop.map_or_else(filling, Stage::Counting), count, 0)
            }
            Stage::Filling(from, since) => {
                let (stop, count) = self.fill(&index, rest(from), transactions)?;
                (
                    stop.map_or(Stage::Built(self.commit_ts), |stop| Stage::Filling(stop, since)),
                    0,
                    count,
                )
            }
            Stage::Built(_) => unreachable!("this index has work"),
        };
        // The build has passed over lost keys as if they were absent.
        if matches!(stage, Stage::Built(_)) {
            self.ledger.lost.spread_to(&index);
        }
        let progress: &mut Progress =
            self.ledger.derived.progress.get_mut(&index.id).expect("it was found there");
        let build: &mut Build = &mut progress.build;
        build.keys_done += done;
        // Clients add and remove keys meanwhile.
        build.key_count = (build.key_count + counted).max(build.keys_done);
        planted!(BuildNotCounted, build.key_count = build.keys_done);
        build.left_ms = None;
        if let Stage::Filling(_, since) = stage {
            let taken_ms: u64 = self.commit_ts.millis() - since.millis();
            build.left_ms = taken_ms
                .saturating_mul(build.key_count - build.keys_done)
                .checked_div(build.keys_done);
        } else if let Stage::Built(_) = stage {
            (build.built_count, build.key_count) = (1, build.keys_done);
        }
        progress.stage = stage;
        Ok(())
    }

    /// Counts the first keys of a range. Returns the key at which it stops, and the count.
    pub(super) fn count_keys(&mut self, range: KeyRange) -> Result<(Option<Bytes>, u64), V::Error> {
        let (mut count, mut spent): (u64, u64) = (0, 0);
        let stop = self.visit(range, |_, _, datum| {
            let goes_on: bool = spent < STEP_KEYS * COUNTED_PER_KEY;
            (count, spent) = (count + u64::from(goes_on), spent + cost(&datum));
            Ok(goes_on)
        })?;
        Ok((stop, count))
    }

    /// Gives the first keys of a range their rows. Returns the key at which it stops, and their number.
    fn fill(
        &mut self,
        index: &Index,
        range: KeyRange,
        transactions: &Transactions,
    ) -> Result<(Option<Bytes>, u64), V::Error> {
        // A prepared transaction may write below this timestamp, and could not replace these rows then.
        let prepared = transactions.prepared.values().flat_map(|prepared| &prepared.part.writes);
        let prepared: BTreeSet<Key> = prepared.map(TxnWrite::target).collect();
        let (mut count, mut spent): (u64, u64) = (0, 0);
        let stop = self.visit(range, |writer, key, datum| {
            if spent >= STEP_KEYS || prepared.contains(key) && !planted!(BuildPassesPrepared) {
                return Ok(false);
            }
            (count, spent) = (count + 1, spent + cost(&datum));
            let new = with_rows(writer.view, Timestamp::MAX, |nodes| {
                states(&index.shape, Some(&datum), nodes)
            })?;
            writer.move_rows(key, Change { id: index.id, old: Vec::new(), new });
            Ok(true)
        })?;
        Ok((stop, count))
    }

    fn remove_rows(&mut self, id: u32, bytes: Bytes) -> Result<(), V::Error> {
        let (keyspace, mut count): (KeyspaceId, u64) = (KeyspaceId::of_index(id), 0);
        let range: KeyRange = KeyRange { start: Key { keyspace, bytes }, end: None }.closed();
        let stop = self.visit(range, |writer, row, _| {
            count += 1;
            if count <= STEP_KEYS {
                writer.ledger.free(keyspace, row.bytes.len() as u64 + ROW_BYTES, writer.commit_ts);
                writer.put(row.clone(), None);
            }
            Ok(count <= STEP_KEYS)
        })?;
        match stop {
            Some(stop) => self.ledger.derived.dropped.insert(id, stop),
            None => self.ledger.derived.dropped.remove(&id),
        };
        Ok(())
    }
}

/// The work for a stored value, in keys.
fn cost(datum: &Datum) -> u64 {
    1 + datum.joined_size() as u64 / BYTES_PER_KEY
}
