//! A coordinator's own copy of a key that its transaction has locked.
//!
//! The leader sends the head of the key, and the rows of its trees when they are needed. Operations run on the draft
//! with the code that apply uses, so each costs the same however many came before it. The commit carries the
//! operations, never the draft.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::op::{Op, Script};
use super::output::{Trial, ValueError};
use super::record::Datum;
use super::rows::node_of;
use super::slot::{Parked, Slot};
use super::time::Moment;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::Key;

/// The stored rows of a key as far as they are known, and its value behind the updates so far.
#[derive(Debug)]
pub struct Draft {
    keyspace: KeyspaceId,
    version: Timestamp,
    head: Option<Datum>,
    rows: BTreeMap<u64, Bytes>,
    /// None before the first update on this draft.
    updated: Option<Parked>,
}

/// The reason for which a draft cannot try operations.
#[derive(Debug, PartialEq, Eq)]
pub enum Lack {
    /// The row of this node is not known.
    Row(u64),
    /// The earlier updates do not fit the stored value.
    Misfit(ValueError),
}

impl Draft {
    /// The draft of a key whose row has this version and content.
    pub fn new(keyspace: KeyspaceId, (version, head): (Timestamp, Option<Datum>)) -> Self {
        Self { keyspace, version, head, rows: BTreeMap::new(), updated: None }
    }

    /// The version of the head. Rows of another version may not fit it.
    pub fn version(&self) -> Timestamp {
        self.version
    }

    /// The first millisecond in which the stored value is gone, or `u64::MAX` if it never expires. None if nothing is
    /// stored. A hash also ends with its last field.
    pub fn stored_end(&self) -> Option<u64> {
        let head: &Datum = self.head.as_ref()?;
        let mut end: Option<u64> = head.end();
        planted!(EndIgnoresLastField, end = end.filter(|_| head.kind() != super::Kind::Hash));
        Some(end.unwrap_or(u64::MAX))
    }

    /// Returns whether the next trial first repeats the earlier updates.
    pub fn is_stored_value(&self) -> bool {
        self.updated.is_none()
    }

    /// Takes rows by the numbers of their nodes.
    pub fn add_rows(&mut self, rows: Vec<(u64, Bytes)>) {
        self.rows.extend(rows);
    }

    /// Tries operations behind the `earlier` updates, and keeps them if they are updates and succeed. Also returns the
    /// first millisecond in which something that they have seen is gone.
    ///
    /// # Errors
    /// If they cannot be tried. *The value of the draft is as before.*
    pub fn try_out(
        &mut self,
        earlier: &Script,
        ops: &[Op],
        now: Moment,
    ) -> Result<(Trial, Option<u64>), Lack> {
        let mut missing: Option<u64> = None;
        let fetch = &mut |key: &Key| {
            let row: Option<Bytes> = self.rows.get(&node_of(key)).cloned();
            missing = missing.or_else(|| row.is_none().then(|| node_of(key)));
            row
        };
        // Reads work on a copy too. The nodes that they open would otherwise spare later updates work that apply has.
        let slot: Result<Slot<'_>, ValueError> = match self.updated.clone() {
            Some(parked) => parked.resume(self.keyspace, fetch, now),
            None => Slot::behind(earlier, (self.keyspace, self.head.clone()), fetch, now),
        };
        let tried = slot.map(|mut slot| {
            slot.version = self.version;
            let (trial, until) = (slot.try_out(ops, Some(now)), slot.until());
            let is_kept: bool = trial.done.result.is_ok() && ops.iter().any(Op::is_update);
            if is_kept && !(planted!(DraftForgetsUpdate) && earlier.steps.len() == 1) {
                self.updated = Some(slot.park());
            }
            (trial, until)
        });
        missing.map_or_else(|| tried.map_err(Lack::Misfit), |node| Err(Lack::Row(node)))
    }
}
