//! The part of the etcd API that runs in the state machine: transactions, history and leases.
//!
//! The keys stay ordinary rows, which backups and native clients read and write. Whichever entry writes them,
//! [`history`] derives its own [`rows`] from the result. MVCC could not replace these: a snapshot carries only some
//! versions of a busy key, and versions expire by time rather than at a compaction.
//!
//! - [`write`](mod@write): the requests, with [`txn`] and [`leases`].
//! - [`read`]: ranges and events.
//! - [`upkeep`]: the work of sweeps.
//!
//! Limits count live rows and bytes, never pages or tombstones, which differ between replicas.

mod history;
mod leases;
mod read;
mod rows;
mod txn;
mod upkeep;
mod write;

use alloc::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use rows::Pending;

use super::ledger::Ledger;
use crate::etcd::{Position, Retention};
use crate::id::{KeyspaceId, Timestamp};
use crate::op::Key;
use crate::revision;

/// The etcd keyspaces of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Etcd {
    /// A dropped one stays, because the revisions of its successor must be higher.
    keyspaces: BTreeMap<KeyspaceId, State>,
    /// The MVCC version of the last rows. A commit timestamp would not do: a prepared transaction finishes below the
    /// newest one, and the versions of a row must grow.
    pub(super) row_version: u64,
    /// The time by which leases expire. Leaders advance it by their monotonic clocks, so it never jumps, and it stands
    /// still while nobody could renew a lease.
    pub(super) lease_clock_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    phase: Phase,
    is_counted: bool,
    /// The keys that have their rows and are not deleted.
    key_count: u64,
    /// True if the API has written a key since the keyspace was last found empty.
    has_clients: bool,
    /// The highest revision that was used.
    revision: i64,
    /// The oldest revision that clients may ask for.
    compacted: i64,
    /// The least mod revision that a key shows. Clients may know lower ones from another store, with other values, and
    /// their comparisons must fail.
    mod_revision_min: i64,
    history_from: i64,
    /// All events from this revision on are still stored, and so is the state just before it.
    floor: i64,
    /// The next floor, and the cluster time in milliseconds at which it takes effect.
    next_floor: Option<(i64, u64)>,
    /// The oldest stored event, and its time.
    oldest: Option<(Position, Timestamp)>,
    /// The bytes that removing all events would free.
    history_bytes: u64,
    retention: Retention,
    /// The leases that expire here, and those that are linked to native ones.
    timed_count: u64,
    linked_count: u64,
    /// No lease has an earlier deadline. The search for expired ones starts here, after the tombstones of renewals.
    deadline_from_ms: u64,
    /// True if the last search has left expired leases.
    has_expired: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// The keys from this one on may be older than the activation, and then lack their rows.
    Filling(Bytes),
    Ready,
    /// The keyspace was dropped, and the rows from this one on are left.
    Purging(Key),
    Purged,
}

impl State {
    /// The revision that an entry gets if it changes a key.
    fn next_revision(&self, at: Timestamp) -> i64 {
        if self.is_counted { self.revision + 1 } else { revision::of(at) }
    }

    /// The current revision at a time up to which all writes are applied.
    fn revision_at(&self, at: Timestamp) -> i64 {
        if self.is_counted { self.revision } else { revision::of(at) }
    }

    fn compact(&mut self, revision: i64, now: Timestamp) {
        self.compacted = self.compacted.max(revision);
        self.plan_floor(now);
    }

    fn plan_floor(&mut self, now: Timestamp) {
        if self.next_floor.is_none() && self.floor < self.compacted {
            let due_ms: u64 = now.millis().saturating_add(self.retention.delay_ms);
            self.next_floor = Some((self.compacted, due_ms));
        }
    }
}

impl Etcd {
    pub(super) fn is_used(&self) -> bool {
        !self.keyspaces.is_empty()
    }

    /// The keyspaces that have rows.
    pub(super) fn stored(&self) -> impl Iterator<Item = KeyspaceId> {
        self.keyspaces.iter().filter(|(_, state)| state.phase != Phase::Purged).map(|(id, _)| *id)
    }
}

/// What a shard's leader needs to know about the keyspace that the etcd API serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdSummary {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The highest revision that was used.
    pub revision: i64,
    /// True if the lease clock must keep running.
    pub has_leases: bool,
    /// True if leases are known to have expired.
    pub has_expired: bool,
}

impl Ledger {
    /// Returns whether the API serves a keyspace. One that was undropped under another name keeps its state.
    fn serves_etcd(&self, keyspace: KeyspaceId) -> bool {
        self.catalog.named(revision::KEYSPACE).is_ok_and(|named| named.id == keyspace)
    }

    pub(super) fn etcd_summary(&self) -> Option<EtcdSummary> {
        if !self.etcd.is_used() {
            return None;
        }
        let keyspace: KeyspaceId = self.catalog.named(revision::KEYSPACE).ok()?.id;
        let state: &State = self.etcd.keyspaces.get(&keyspace)?;
        Some(EtcdSummary {
            keyspace,
            revision: state.revision,
            has_leases: state.timed_count > 0,
            has_expired: state.has_expired,
        })
    }
}
