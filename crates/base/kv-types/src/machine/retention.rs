//! The versions that each keyspace keeps, and the space that returns when its watermark moves.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::{Buf as _, Bytes};

use super::Machine;
use super::derived::Derived;
use super::etcd::EtcdSummary;
use super::gaps::{Gap, Gaps};
use super::ledger::{Freed, Ledger, RESULT_MS_MAX};
use super::local::LocalSummary;
use crate::access::Access;
use crate::cluster_time::TimeRecord;
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::{Catalog, Hold, Usage};
use crate::zones::Zones;

/// The least space of old versions for which an idle shard keeps its time going.
const FREED_BYTES_MIN: u64 = 16 * 1024;
/// More than any store holds, and far from an overflow even for all keyspaces and shards together.
const UNCOUNTED_BYTES: u64 = 1 << 44;
/// For how long etcd history may be overdue before sweeps hurry. Under load some of it comes due all the time.
const ETCD_SLACK_MS: u64 = 1_000;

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
    /// The schema and the state of the indexes; none if there has never been one.
    pub derived: Option<Box<Derived>>,
    /// In the meta group: users and roles, once they were changed.
    pub access: Option<Arc<Access>>,
    /// The expired keys that the replica has removed.
    pub expired: super::ledger::Tally,
    /// In the meta group: the zones, once there was one.
    pub zones: Option<Arc<Zones>>,
    /// In the meta group: the record of cluster time, from level 4 on.
    pub time: Option<Arc<TimeRecord>>,
    /// The periods that retention does not count.
    pub gaps: Gaps,
    /// The keyspace of the etcd API, if it is active on this shard.
    pub etcd: Option<EtcdSummary>,
}

impl Machine {
    /// The accounts for the node; none at the first level.
    pub fn summary(&self) -> Option<Summary> {
        if let Some(local) = &self.local {
            let local: LocalSummary = local.summary(&self.ledger.lost);
            return Some(Summary { local: Some(local.into()), ..Summary::default() });
        }
        if !self.level.has_ledger() {
            return None;
        }
        let ledger = &self.ledger;
        let mut due_ms =
            (ledger.due_count > 0).then(|| (&ledger.due_from[..]).try_get_u64().unwrap_or(0));
        let oldest_result =
            ledger.results.keys().next().map(|at| ledger.gaps.after(*at, RESULT_MS_MAX));
        let etcd_due_ms: Option<u64> = ledger.etcd_due_ms();
        due_ms = due_ms.into_iter().chain(oldest_result).chain(etcd_due_ms).min();
        let mut awaits_watermark = false;
        for (keyspace, Freed { older, newer }) in &ledger.freed {
            let since = if older.0 > 0 { older.1 } else { newer.1 };
            // No sweep frees what a hold keeps.
            let keeps =
                |hold: &&Hold| hold.from < since && self.lasts(hold) && !planted!(SweepsUnderHold);
            let held_until: Option<u64> =
                ledger.catalog.holds.iter().filter(keeps).map(|hold| ledger.end_of(hold)).max();
            let end = |ms: u64| {
                ledger.gaps.after(since, if planted!(SweepsInRetention) { 0 } else { ms + 1 })
            };
            let kept_until: Option<u64> = ledger.retention_ms(*keyspace).map(end);
            match kept_until.max(held_until) {
                _ if older.0 + newer.0 < FREED_BYTES_MIN => {}
                Some(ms) => due_ms = due_ms.into_iter().chain([ms]).min(),
                None => awaits_watermark = true,
            }
        }
        Some(Summary {
            catalog: Arc::clone(&ledger.catalog),
            expired: ledger.expired,
            usage: ledger.usage.clone(),
            newest: self.newest,
            is_behind: ledger.is_behind
                || ledger.lost.unchecked.is_some()
                || etcd_due_ms
                    .is_some_and(|ms| ms.saturating_add(ETCD_SLACK_MS) <= self.newest.millis())
                || !ledger.garbage.is_empty()
                || !ledger.dropped.is_empty()
                || ledger.derived.has_work()
                || (self.level.counts_keys() && ledger.counts.uncounted.is_some()),
            due_ms,
            awaits_watermark,
            local: None,
            derived: self.derived(),
            access: ledger.access.clone(),
            zones: ledger.zones.clone(),
            time: ledger.time.clone(),
            gaps: ledger.gaps.clone(),
            etcd: ledger.etcd_summary(),
        })
    }

    fn lasts(&self, hold: &Hold) -> bool {
        self.newest.millis() < self.ledger.end_of(hold)
    }

    /// Remembers the gap before the next write, if there is one.
    pub(super) fn note_gap(&mut self, commit_ts: Timestamp) {
        let gap = Gap::between(self.newest, commit_ts);
        let Some(gap) = gap.filter(|_| self.level.skips_gaps()) else { return };
        let floors = self.other_watermarks().into_iter().map(|(_, floor)| floor);
        let oldest_result = self.ledger.gaps.before(self.newest, RESULT_MS_MAX);
        let needed_from = floors.fold(self.watermark().min(oldest_result), Timestamp::min);
        self.ledger.gaps.add(gap, needed_from);
    }

    pub(super) fn derived(&self) -> Option<Box<Derived>> {
        (self.ledger.derived.schema.version > 0).then(|| self.ledger.derived.clone().into())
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
        let own = |ms: u64| self.ledger.gaps.before(self.newest, ms);
        let floor = self.ledger.floors.get(&keyspace).copied().unwrap_or_default();
        let retained = self.ledger.retention_ms(keyspace).map_or(self.watermark, own);
        let lasts = |hold: &&Hold| self.lasts(hold) && !planted!(HoldIgnored);
        let holds = self.ledger.catalog.holds.iter().filter(lasts);
        holds.fold(retained, |oldest, hold| oldest.min(hold.from)).max(floor)
    }

    /// The keyspaces whose versions are not kept by [`Machine::watermark`], with their own watermarks.
    pub fn other_watermarks(&self) -> Vec<(KeyspaceId, Timestamp)> {
        if !self.level.has_ledger() {
            return Vec::new();
        }
        let named = self.ledger.catalog.keyspaces.iter().map(|keyspace| keyspace.id);
        let named = named.flat_map(|id| [id, id.of_nodes()].map(|rows| (rows, self.kept_from(id))));
        let own = [KeyspaceId::DUE, KeyspaceId::GARBAGE, KeyspaceId::RESULTS];
        let indexes = self.ledger.derived.schema.indexes();
        let indexes = indexes
            .map(|it| (KeyspaceId::of_index(it.id), self.kept_from(it.shape.prefix.keyspace)));
        let feeds = self.ledger.derived.floors(self.newest, &self.ledger.gaps);
        let attached = self.ledger.etcd.stored().map(|id| self.kept_from(id)).min();
        let etcd = self.ledger.etcd.is_used().then_some([
            (KeyspaceId::ETCD_HISTORY, self.newest),
            (KeyspaceId::ETCD_ATTACHED, attached.unwrap_or(self.newest)),
        ]);
        named
            .chain(indexes)
            .chain(feeds)
            .chain(etcd.into_iter().flatten())
            .chain(own.map(|id| (id, self.newest)))
            .collect()
    }

    /// The sum of all bytes that were removed or replaced and that no read can see any more, about. A store looks
    /// for garbage when this has grown by much.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.local.as_ref().map_or(self.ledger.reclaimable, |local| local.freed_bytes)
    }

    /// About the bytes of a keyspace that were removed or replaced, and that the retention still keeps.
    pub(super) fn retained_bytes(&self, keyspace: KeyspaceId) -> u64 {
        let Some(Freed { older, newer }) = self.ledger.freed.get(&keyspace) else { return 0 };
        let kept = [older, newer].into_iter().filter(|(_, at)| *at > self.kept_from(keyspace));
        kept.map(|(bytes, _)| bytes % UNCOUNTED_BYTES).sum()
    }

    /// Assumes that any amount was replaced while that was not counted. The watermarks then move past it, even on an
    /// idle shard, and the store looks for it.
    pub(super) fn free_uncounted(&mut self) {
        if self.newest == Timestamp(0) {
            return;
        }
        let named = self.ledger.catalog.keyspaces.iter().map(|keyspace| keyspace.id);
        let used = named.filter(|id| self.ledger.usage.contains_key(id));
        for id in Vec::from_iter(used.chain([KeyspaceId::DEFAULT])) {
            self.ledger.free(id, UNCOUNTED_BYTES, self.newest);
        }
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
        planted!(FreedBytesForgotten, return);
        self.ledger.freed = freed;
    }

    /// Follows a catalog, unless it is an old one.
    pub(super) fn follow(&mut self, catalog: Arc<Catalog>) {
        if catalog.version <= self.ledger.catalog.version {
            return;
        }
        let ids = catalog.keyspaces.iter().map(|keyspace| keyspace.id).chain([KeyspaceId::DEFAULT]);
        let mut floors = BTreeMap::new();
        floors.extend(ids.map(|id| (id, self.kept_from(id))));
        self.ledger.floors = floors;
        let Ledger { usage, dropped, counts, .. } = &mut self.ledger;
        let is_gone = |id: &&KeyspaceId| {
            catalog.get(**id).is_none_or(|it| planted!(RetiredSwept) && it.retired().is_some())
        };
        dropped.extend(usage.keys().filter(is_gone).map(|id| (*id, Bytes::new())));
        usage.retain(|id, _| catalog.get(*id).is_some());
        counts.stored.retain(|id, _| *id == KeyspaceId::DEFAULT || catalog.get(*id).is_some());
        self.ledger.lost.forget_purged(&catalog);
        self.ledger.catalog = catalog;
    }
}
