//! The accounts of a shard: its keyspaces, and the work that waits for the sweep.
//!
//! Numbers that many keys share cannot be rows, because a prepared transaction writes below the
//! newest timestamp of its shard, and the versions of a row must grow.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::local::LocalSummary;
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::{Catalog, Hold, Setting, Usage};
use crate::level::FormatLevel;

/// The least space of old versions for which an idle shard keeps its time going.
const FREED_BYTES_MIN: u64 = 16 * 1024;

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
    floors: BTreeMap<KeyspaceId, Timestamp>,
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
    freed: BTreeMap<KeyspaceId, Freed>,
    /// All bytes that have passed through `freed`.
    reclaimable: u64,
}

/// Bytes of versions that were replaced and can still be read, in two lots, each with the timestamp
/// of its last replacement. The older lot takes nothing more, so the watermark passes it in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Freed {
    older: (u64, Timestamp),
    newer: (u64, Timestamp),
}

/// The part of a shard's accounts that its node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The catalog that the shard follows.
    pub catalog: Arc<Catalog>,
    /// The shard's share of the keyspaces.
    pub usage: Usage,
    /// The newest commit timestamp.
    pub newest: Timestamp,
    /// True if a sweep has work at once.
    pub is_behind: bool,
    /// The millisecond from which on a sweep may find something that has expired.
    pub due_ms: Option<u64>,
    /// True if space waits for the watermark of the shard.
    pub awaits_watermark: bool,
    /// The state of the node's own log, which has nothing else.
    pub local: Option<Box<LocalSummary>>,
}

impl Ledger {
    /// Notes that a write at `at` has replaced so many bytes.
    pub(super) fn free(&mut self, keyspace: KeyspaceId, bytes: u64, at: Timestamp) {
        let newer = &mut self.freed.entry(keyspace).or_default().newer;
        *newer = (newer.0 + bytes, newer.1.max(at));
    }

    fn retention_ms(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.catalog.get(keyspace)?.setting(Setting::RetentionMs)
    }
}

impl Machine {
    /// The accounts for the node; none at the first level.
    pub fn summary(&self) -> Option<Summary> {
        if let Some(local) = &self.local {
            return Some(Summary { local: Some(local.summary().into()), ..Summary::default() });
        }
        if self.level < FormatLevel::VALUES {
            return None;
        }
        let ledger = &self.ledger;
        let mut due_ms =
            (ledger.due_count > 0).then(|| (&ledger.due_from[..]).try_get_u64().unwrap_or(0));
        let oldest_result = ledger.results.keys().next().map(|at| at.millis() + RESULT_MS_MAX);
        due_ms = due_ms.into_iter().chain(oldest_result).min();
        let mut awaits_watermark = false;
        for (keyspace, Freed { older, newer }) in &ledger.freed {
            let since = if older.0 > 0 { older.1 } else { newer.1 };
            match ledger.retention_ms(*keyspace) {
                _ if older.0 + newer.0 < FREED_BYTES_MIN => {}
                Some(ms) => due_ms = due_ms.into_iter().chain([since.millis() + ms + 1]).min(),
                None => awaits_watermark = true,
            }
        }
        Some(Summary {
            catalog: Arc::clone(&ledger.catalog),
            usage: ledger.usage.clone(),
            newest: self.newest,
            is_behind: ledger.is_behind || !ledger.garbage.is_empty() || !ledger.dropped.is_empty(),
            due_ms,
            awaits_watermark,
            local: None,
        })
    }

    /// The oldest timestamp at which a keyspace can be read.
    pub fn watermark_of(&self, keyspace: KeyspaceId) -> Timestamp {
        self.ledger
            .catalog
            .check_kept(keyspace)
            .map_or(Timestamp::MAX, |()| self.kept_from(keyspace))
    }

    /// The timestamp from which on the store keeps the versions of a keyspace.
    pub(super) fn kept_from(&self, keyspace: KeyspaceId) -> Timestamp {
        let own = |ms: u64| Timestamp::at_millis(self.newest.millis().saturating_sub(ms));
        let floor = self.ledger.floors.get(&keyspace).copied().unwrap_or_default();
        let retained = self.ledger.retention_ms(keyspace).map_or(self.watermark, own);
        let lasts = |hold: &&Hold| hold.lasts_at(self.newest) && !planted!(HoldIgnored);
        let holds = self.ledger.catalog.holds.iter().filter(lasts);
        holds.fold(retained, |oldest, hold| oldest.min(hold.from)).max(floor)
    }

    /// The keyspaces whose versions are not kept by [`Machine::watermark`], with their own watermarks.
    pub fn other_watermarks(&self) -> Vec<(KeyspaceId, Timestamp)> {
        if self.level < FormatLevel::VALUES {
            return Vec::new();
        }
        let named = self.ledger.catalog.keyspaces.iter().map(|keyspace| keyspace.id);
        let named = named.flat_map(|id| [id, id.of_nodes()].map(|rows| (rows, self.kept_from(id))));
        let own = [KeyspaceId::DUE, KeyspaceId::GARBAGE, KeyspaceId::RESULTS];
        named.chain(own.map(|id| (id, self.newest))).collect()
    }

    /// The sum of all bytes that were removed or replaced and that no read can see any more, about. A
    /// string that a put replaces does not count. A store compacts when this has grown by much.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.local.as_ref().map_or(self.ledger.reclaimable, |local| local.freed_bytes)
    }

    /// Counts the freed bytes that the watermarks have passed.
    pub(super) fn ripen(&mut self) {
        let mut freed = mem::take(&mut self.ledger.freed);
        freed.retain(|keyspace, Freed { older, newer }| {
            let watermark = self.kept_from(*keyspace);
            while older.1 <= watermark && older.0 + newer.0 > 0 {
                self.ledger.reclaimable += mem::replace(older, mem::take(newer)).0;
            }
            older.0 + newer.0 > 0
        });
        self.ledger.freed = freed;
    }

    /// Follows a catalog, unless it is an old one.
    pub(super) fn follow(&mut self, catalog: Arc<Catalog>) {
        if catalog.version <= self.ledger.catalog.version {
            return;
        }
        let ids = catalog.keyspaces.iter().map(|keyspace| keyspace.id).chain([KeyspaceId::DEFAULT]);
        self.ledger.floors = ids.map(|id| (id, self.kept_from(id))).collect();
        let Ledger { usage, dropped, .. } = &mut self.ledger;
        let is_gone = |id: &&KeyspaceId| {
            catalog.get(**id).is_none_or(|it| planted!(RetiredSwept) && it.retired().is_some())
        };
        dropped.extend(usage.keys().filter(is_gone).map(|id| (*id, Bytes::new())));
        usage.retain(|id, _| catalog.get(*id).is_some());
        self.ledger.catalog = catalog;
    }
}
