//! The meaning of the entries of a node's own log.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::Buf as _;
use xxhash_rust::xxh3::xxh3_64;

use super::rows::{QUEUES, Writer, first_rows, indexed};
use super::state::Local;
use super::work::{LocalCommand, LocalOutcome};
use crate::codec;
use crate::eventual::{AHEAD_MS_MAX, Action, Author, Cell, Cells, Origin, Progress, Refused, Span};
use crate::id::{KeyspaceId, NodeId, Timestamp};
use crate::keyspace::{Catalog, Setting};
use crate::machine::view::{ReadView, WriteBatch};
use crate::op::{KEY_BYTES_MAX, Key, KeyRange, VALUE_BYTES_MAX};

/// The most cells, and about the most bytes, that an entry of upkeep looks at.
const STEP_CELLS: u32 = 256;
const STEP_BYTES: usize = 1024 * 1024;

impl Local {
    /// Applies the entry whose index is `version`.
    pub(in crate::machine) fn apply<V: ReadView>(
        &mut self,
        view: &V,
        version: Timestamp,
        command: LocalCommand,
    ) -> Result<(WriteBatch, Option<LocalOutcome>), V::Error> {
        let mut writer =
            Writer { view, local: self, version, batch: WriteBatch::default(), read_bytes: 0 };
        let mut outcome: Option<LocalOutcome> = None;
        match command {
            LocalCommand::Follow { catalog, me, life } => writer.local.follow(catalog, me, life),
            LocalCommand::Advance(progress) => writer.local.advance(progress),
            LocalCommand::Update(key, action, origin, now_ms) => {
                outcome = writer.update(key, &action, &origin, now_ms)?
            }
            LocalCommand::Merge(cells, now_ms) => {
                outcome = Some(LocalOutcome::Merged(writer.merge(cells, now_ms)?))
            }
            LocalCommand::Lower(keys, limit) => writer.lower(keys, limit)?,
            LocalCommand::Tidy(now_ms) => writer.tidy(now_ms)?,
            LocalCommand::Drop { epoch, passes, from }
                if epoch == writer.local.catalog.ring.epoch =>
            {
                outcome = Some(LocalOutcome::Dropped(writer.drop_strays(&passes, from)?));
            }
            LocalCommand::Drop { .. } => {}
        }
        if writer.local.stray_count > 0 {
            writer.local.soil();
        }
        Ok((writer.batch, outcome))
    }

    /// Makes this round dirty, and the next one, in which other nodes may be already.
    fn soil(&mut self) {
        self.progress.dirty = self.progress.dirty.max(self.progress.round.saturating_add(1));
    }

    fn follow(&mut self, catalog: Arc<Catalog>, me: NodeId, life: u64) {
        if catalog.ring.epoch <= self.catalog.ring.epoch {
            return;
        }
        // No round has ended without a node that was there from the start and has lost nothing.
        if me < catalog.ring.first_newcomer && life == 0 {
            self.progress.round = self.progress.round.max(1);
        }
        (self.catalog, self.me, self.life) = (catalog, me, life);
        let strays = self.ranges().filter(|(shard, span, _)| !self.is_home(span.keyspace, *shard));
        self.stray_count = strays.map(|(.., sum)| sum.count).sum();
        self.soil();
    }

    fn advance(&mut self, news: Progress) {
        let before = self.progress.round;
        self.progress = self.progress.join(news);
        // Only a store that began empty can have missed a round.
        if before == 0 || self.progress.round - before > 1 {
            self.soil();
        }
    }

    /// Returns whether the store takes cells. Without a round, its tombstones would count as forgotten.
    fn is_open(&self) -> bool {
        self.progress.round > 0 && self.catalog.ring.active.contains(&self.me)
    }

    fn actor(&self) -> u64 {
        planted!(ActorOutlivesItsWrites, return self.me.0);
        xxh3_64(&codec::encode(&(self.me, self.life, self.generation)))
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Carries out a write. There is no outcome if the ring has changed against it since it was proposed.
    fn update(
        &mut self,
        key: Key,
        action: &Action,
        origin: &Origin,
        now_ms: u64,
    ) -> Result<Option<LocalOutcome>, V::Error> {
        let (local, round) = (&self.local, self.local.progress.round);
        let Some(keyspace) = local.catalog.get(key.keyspace).filter(|_| local.is_open()) else {
            return Ok(None);
        };
        let author = Author {
            node: local.me,
            actor: local.actor(),
            number: self.version.0,
            round,
            now_ms,
            ttl_ms: keyspace.setting(Setting::DefaultTtlMs),
            has_siblings: keyspace.has_siblings(),
        };
        let mut result = None;
        let cell = self.change(&key, |cell| {
            result.insert(cell.update(&key, action, (&author, origin))).is_ok()
        })?;
        let cells = Cells { round, cells: [(key, cell)].into() };
        Ok(result.map(|result| LocalOutcome::Updated(result.map(|effect| (effect, cells)))))
    }

    fn merge(&mut self, Cells { round, cells }: Cells, now_ms: u64) -> Result<Refused, V::Error> {
        let progress = self.local.progress;
        let is_stale = round.saturating_add(1) < progress.round && !planted!(StalePushTaken);
        if is_stale || !self.local.is_open() {
            return Ok(Refused::All);
        }
        let mut refused: Vec<Key> = Vec::new();
        for (key, bytes) in cells {
            let is_known =
                key.keyspace.is_eventual() && self.local.catalog.get(key.keyspace).is_some();
            let other = Cell::decode(&bytes, progress.horizon);
            let mut is_taken = false;
            if let Some(other) = other.filter(|_| is_known && key.bytes.len() <= KEY_BYTES_MAX) {
                self.change(&key, |cell| {
                    // A key that is ahead already, because all clocks were, must stay writable.
                    let limit = now_ms.max(cell.newest().millis()) + AHEAD_MS_MAX;
                    let is_sane = other.newest().millis() <= limit || planted!(FutureVersionTaken);
                    cell.merge(other);
                    is_taken = is_sane && codec::encoded_bytes(cell) <= VALUE_BYTES_MAX;
                    is_taken
                })?;
            }
            refused.extend((!is_taken).then_some(key));
        }
        Ok(Refused::Keys(refused))
    }

    fn lower(&mut self, keys: Vec<Key>, limit: Timestamp) -> Result<(), V::Error> {
        for key in BTreeSet::from_iter(keys) {
            self.change(&key, |cell| {
                cell.lower_to(limit);
                true
            })?;
        }
        self.renew_actor();
        Ok(())
    }

    /// Goes on under another identity if anything was given up. Other nodes may have states of this
    /// actor that the store cannot continue.
    fn renew_actor(&mut self) {
        self.local.generation += u64::from(!self.batch.writes.is_empty());
    }

    /// Works on the queue by round if anything in it may be due, and else on the one by time.
    fn tidy(&mut self, now_ms: u64) -> Result<(), V::Error> {
        let Progress { round, horizon, .. } = self.local.progress;
        let is_round_due = self.local.summary().due_round.is_some_and(|due| due < horizon);
        let (queue, end) = if is_round_due { (1, horizon) } else { (0, now_ms + 1) };
        let start = Key { keyspace: QUEUES[queue], bytes: self.local.queues[queue].from.clone() };
        let rows = first_rows(self.view, KeyRange { start, end: None }, STEP_CELLS)?;
        // The cursor moves first. The changes may put cells back into the queue, and take it back.
        let stop = rows
            .iter()
            .find(|(row, ..)| row.bytes[..] >= end.to_be_bytes()[..])
            .or_else(|| rows.last());
        self.local.queues[queue].from = stop.map(|(row, ..)| row.bytes.clone()).unwrap_or_default();
        for (Key { bytes: row, .. }, ..) in rows {
            let mut bytes = row.clone();
            if bytes.get_u64() >= end || self.read_bytes > STEP_BYTES {
                let from = &mut self.local.queues[queue].from;
                *from = row.min(mem::take(from));
                break;
            }
            self.change(&Key { keyspace: KeyspaceId(bytes.get_u32()), bytes }, |cell| {
                cell.expire(now_ms, round);
                true
            })?;
        }
        Ok(())
    }

    /// Drops strays of one range that have not changed since the passes with all its homes began. Returns
    /// the place at which to go on.
    fn drop_strays(
        &mut self,
        passes: &BTreeMap<NodeId, Timestamp>,
        from: (KeyspaceId, u64),
    ) -> Result<Option<(KeyspaceId, u64)>, V::Error> {
        let mut ranges = self
            .local
            .ranges()
            .filter(|(_, span, _)| (span.keyspace, *span.positions().end()) >= from);
        // There is no pass with this node itself, so a range of which it is a home is left alone.
        let handed: Option<(Span, Timestamp)> = ranges.find_map(|(shard, span, _)| {
            let homes = self.local.catalog.homes(span.keyspace, shard);
            Some((
                span,
                homes
                    .iter()
                    .try_fold(Timestamp::MAX, |least, home| Some(least.min(*passes.get(home)?)))?,
            ))
        });
        drop(ranges);
        let Some((span, begun_at)) = handed else { return Ok(None) };
        let behind = span.positions().end().checked_add(1);
        let mut next =
            behind.map_or((KeyspaceId(span.keyspace.0 + 1), 0), |it| (span.keyspace, it));
        let first = if span.keyspace == from.0 { from.1 } else { 0 };
        for (count, row) in (1..).zip(indexed(self.view, span, first, STEP_CELLS)?) {
            if count == STEP_CELLS || self.read_bytes > STEP_BYTES {
                next = (span.keyspace, row.position);
                break;
            }
            if row.changed_at <= begun_at || planted!(HintDroppedUnsent) {
                self.change(&row.key, |cell| {
                    *cell = Cell::default();
                    true
                })?;
            }
        }
        self.renew_actor();
        Ok(Some(next))
    }
}
