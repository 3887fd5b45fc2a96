//! The accounts of a shard: its keyspaces, and the work that waits for the sweep.
//!
//! Numbers that many keys share cannot be rows, because a prepared transaction writes below the
//! newest timestamp of its shard, and the versions of a row must grow.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::counts::KeyCounts;
use super::derived::Derived;
use super::etcd::Etcd;
use super::gaps::Gaps;
use super::lost::Lost;
use crate::access::Access;
use crate::cluster_time::TimeRecord;
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::{Catalog, HOLD_MS, Hold, Usage};
use crate::zones::Zones;

/// The longest time for which a large result waits for its client, who may have gone for good. A
/// repetition after that does not run either, and has an unknown outcome.
pub(super) const RESULT_MS_MAX: u64 = 600_000;

/// The accounts. They stay empty at the first level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    pub(super) catalog: Arc<Catalog>,
    pub(super) usage: Usage,
    /// The watermarks that keyspaces had at the last change of the catalog. A longer retention or a
    /// hold brings no version back.
    pub(super) floors: BTreeMap<KeyspaceId, Timestamp>,
    /// Dropped keyspaces that still have keys, each with a key below which it has none.
    pub(super) dropped: BTreeMap<KeyspaceId, Bytes>,
    pub(super) last_generation: u64,
    /// The number of rows in [`KeyspaceId::DUE`].
    pub(super) due_count: u64,
    /// A key below which there is none of these rows, but perhaps many tombstones.
    pub(super) due_from: Bytes,
    /// The numbers of the rows in [`KeyspaceId::GARBAGE`].
    pub(super) garbage: Range<u64>,
    /// Rows made since the last sweep that a sweep may have to remove.
    pub(super) debt: u64,
    /// True if the last sweep left expired keys for lack of time.
    pub(super) is_behind: bool,
    /// True if the next sweep is for dropped keyspaces, not for expired keys.
    pub(super) is_turn_of_dropped: bool,
    /// The rows in [`KeyspaceId::RESULTS`], with their sizes.
    pub(super) results: BTreeMap<Timestamp, u64>,
    /// Those of them that no session needs.
    pub(super) stale_results: Vec<Timestamp>,
    pub(super) freed: BTreeMap<KeyspaceId, Freed>,
    /// All bytes that have passed through `freed`.
    pub(super) reclaimable: u64,
    /// The indexes and feeds. They are a stored part of their own, because the encoding of this one is closed.
    #[serde(skip)]
    pub(super) derived: Derived,
    /// In the meta group: users and roles, once they were changed. They are a part of their own, too.
    #[serde(skip)]
    pub(super) access: Option<Arc<Access>>,
    /// In the meta group: the zones, once there was one. They are a part of their own, too.
    #[serde(skip)]
    pub(super) zones: Option<Arc<Zones>>,
    /// In the meta group: the lag and the gains of cluster time, from level 4 on. They are a part of their own, too.
    #[serde(skip)]
    pub(super) time: Option<Arc<TimeRecord>>,
    /// The periods that retention does not count, another part of their own.
    #[serde(skip)]
    pub(super) gaps: Gaps,
    /// The numbers of keys, another part of their own.
    #[serde(skip)]
    pub(super) counts: KeyCounts,
    /// The state of the etcd API, another part of its own.
    #[serde(skip)]
    pub(super) etcd: Etcd,
    /// The ranges that corruption has destroyed, another part of their own.
    #[serde(skip)]
    pub(super) lost: Lost,
    /// The expired keys that this replica has removed since it was opened.
    #[serde(skip)]
    pub(super) expired: Tally,
}

/// A count for monitors. It is no part of the replicated state, so all counts are equal.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub struct Tally(pub u64);

impl PartialEq for Tally {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Bytes of versions that were replaced and can still be read, in two lots, each with the timestamp
/// of its last replacement. The older lot takes nothing more, so the watermark passes it in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Freed {
    pub(super) older: (u64, Timestamp),
    pub(super) newer: (u64, Timestamp),
}

impl Ledger {
    /// Notes that a write at `at` has replaced so many bytes.
    pub(super) fn free(&mut self, keyspace: KeyspaceId, bytes: u64, at: Timestamp) {
        let newer = &mut self.freed.entry(keyspace).or_default().newer;
        *newer = (newer.0 + bytes, newer.1.max(at));
    }

    /// The first millisecond in which a hold keeps nothing.
    pub(super) fn end_of(&self, hold: &Hold) -> u64 {
        self.gaps.after(hold.renewed, HOLD_MS)
    }

    pub(super) fn retention_ms(&self, keyspace: KeyspaceId) -> Option<u64> {
        let of_feed: Option<u64> =
            self.derived.feed_in(keyspace).map(|state| state.feed.retention_ms);
        of_feed.or_else(|| self.catalog.retention_ms(keyspace))
    }
}
