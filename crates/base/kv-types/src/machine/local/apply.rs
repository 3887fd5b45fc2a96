//! The meaning of the entries of a node's own log.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use bytes::Buf as _;
use xxhash_rust::xxh3::xxh3_64;

use super::refill::Refill;
use super::rows::{QUEUES, Writer, first_rows, indexed};
use super::state::Local;
use super::work::{LocalCommand, LocalOutcome};
use crate::codec;
use crate::eventual::{AHEAD_MS_MAX, Action, Author, Cell, Cells, Origin, Progress, Refused, Span};
use crate::id::{KeyspaceId, NodeId, Timestamp};
use crate::keyspace::{Catalog, Setting};
use crate::machine::lost::{Lost, lost_key};
use crate::machine::view::{ReadView, WriteBatch};
use crate::op::{KEY_BYTES_MAX, Key, KeyRange, VALUE_BYTES_MAX};
use crate::values::{Lifetime, Only, Op, StringOp};

/// The most cells, and about the most bytes, that an entry of upkeep looks at.
const STEP_CELLS: u32 = 256;
const STEP_BYTES: usize = 1024 * 1024;

impl Local {
    /// Applies the entry whose index is `version`.
    pub(in crate::machine) fn apply<V: ReadView>(
        &mut self,
        (view, lost): (&V, &mut Lost),
        version: Timestamp,
        command: LocalCommand,
    ) -> Result<(WriteBatch, Option<LocalOutcome>), V::Error> {
        let mut writer = Writer {
            view,
            local: self,
            lost,
            version,
            batch: WriteBatch::default(),
            read_bytes: 0,
        };
        let mut outcome: Option<LocalOutcome> = None;
        match command {
            LocalCommand::Follow { catalog, me, life } => {
                writer.local.follow(catalog, me, life);
                writer.lost.forget_purged(&writer.local.catalog);
            }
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
            LocalCommand::BeginRefill(loss_count) => writer.begin_refill(loss_count),
            LocalCommand::Refill => writer.refill()?,
            LocalCommand::RecordLost(ranges) => writer.record_lost(ranges),
        }
        writer.end_refill();
        // A pass misses the tombstones that the index has lost, and the refill needs rounds.
        if writer.local.stray_count > 0 || writer.lost.refill != Refill::Done {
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
        self.count_strays();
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
        let is_put: bool = !author.has_siblings
            && matches!(action, Action::Run(Op::String(StringOp::Set(_, Only::Always, lifetime)))
                if *lifetime != Lifetime::Keep);
        if !is_put && self.lost.refill == (Refill::Replaying { is_actor_known: false }) {
            self.lose_cell(&key)?;
            return Ok(None);
        }
        if !is_put && self.is_cell_lost(&key)? {
            // During the replay, an earlier process may have carried the write out.
            let is_refused: bool = !self.lost.is_replaying();
            return Ok(is_refused.then(|| LocalOutcome::Updated(Err(lost_key()))));
        }
        let mut result = None;
        let cell = self.change(&key, |cell| {
            result.insert(cell.update(&key, action, (&author, origin))).is_ok()
        })?;
        let cells = Cells { round, cells: [(key, cell)].into() };
        Ok(result.map(|result| LocalOutcome::Updated(result.map(|effect| (effect, cells)))))
    }

    fn is_cell_lost(&self, key: &Key) -> Result<bool, V::Error> {
        Ok(!self.lost.ranges.is_empty() && self.is_lost(&self.local.row_of(key))?)
    }

    /// Gives up a cell whose update cannot be repeated, so that it does not stay outdated.
    fn lose_cell(&mut self, key: &Key) -> Result<(), V::Error> {
        self.lost.add_row(&self.local.row_of(key));
        self.clear(key)
    }

    fn clear(&mut self, key: &Key) -> Result<(), V::Error> {
        let clear = |cell: &mut Cell| {
            *cell = Cell::default();
            true
        };
        self.change(key, clear).map(drop)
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
            // The old actor would go on from whatever part of its writes the other node has.
            let is_open: bool =
                is_known && !(self.lost.is_replaying() && self.is_cell_lost(&key)?);
            if let Some(other) = other.filter(|_| is_open && key.bytes.len() <= KEY_BYTES_MAX) {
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
        let mut has_lost_cell: bool = false;
        for key in BTreeSet::from_iter(keys) {
            has_lost_cell |= self.is_cell_lost(&key)?;
            self.change(&key, |cell| {
                cell.lower_to(limit);
                true
            })?;
        }
        self.renew_actor(!self.batch.writes.is_empty(), has_lost_cell);
        Ok(())
    }

    /// Goes on under another identity if anything was given up. Other nodes may have states of this
    /// actor that the store cannot continue.
    fn renew_actor(&mut self, has_given_up: bool, lacks_rows: bool) {
        self.local.generation += u64::from(has_given_up);
        if lacks_rows && !has_given_up {
            self.lost.doubt_actor();
        }
    }

    /// Works on the queue by round if anything in it may be due, and else on the one by time.
    fn tidy(&mut self, now_ms: u64) -> Result<(), V::Error> {
        let Progress { round, horizon, .. } = self.local.progress;
        let is_round_due = self.local.summary(self.lost).due_round.is_some_and(|due| due < horizon);
        let (queue, end) = if is_round_due { (1, horizon) } else { (0, now_ms + 1) };
        let start = Key { keyspace: QUEUES[queue], bytes: self.local.queues[queue].from.clone() };
        let rows = first_rows(self.view, KeyRange { start, end: None }, STEP_CELLS)?;
        // After a loss, the count may be off.
        if rows.is_empty() {
            self.local.queues[queue].count = 0;
        }
        // The cursor moves first. The changes may put cells back into the queue, and take it back.
        let stop = rows
            .iter()
            .find(|(row, ..)| row.bytes[..] >= end.to_be_bytes()[..])
            .or_else(|| rows.last());
        self.local.queues[queue].from = stop.map(|(row, ..)| row.bytes.clone()).unwrap_or_default();
        for (Key { bytes: row, .. }, ..) in rows {
            let mut bytes = row.clone();
            let due: u64 = bytes.get_u64();
            if due >= end || self.read_bytes > STEP_BYTES {
                let from = &mut self.local.queues[queue].from;
                *from = row.min(mem::take(from));
                break;
            }
            let key = Key { keyspace: KeyspaceId(bytes.get_u32()), bytes };
            if self.is_left_over(queue, due, &key)? {
                self.requeue(queue, &key, Some(due), None);
                continue;
            }
            self.change(&key, |cell| {
                cell.expire(now_ms, round);
                true
            })?;
        }
        Ok(())
    }

    /// Returns whether a row of a queue belongs to a state of its cell that was lost.
    fn is_left_over(&self, queue: usize, due: u64, key: &Key) -> Result<bool, V::Error> {
        if self.lost.count == 0 {
            return Ok(false);
        }
        let cell: Cell = Cell::decode(&self.local.load(self.view, key)?, 0).unwrap_or_default();
        Ok([cell.due_ms(), cell.due_round()][queue] != Some(due))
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
        let mut has_dropped: bool = false;
        for (count, row) in (1..).zip(indexed(self.view, span, first, STEP_CELLS)?) {
            if count == STEP_CELLS || self.read_bytes > STEP_BYTES {
                next = (span.keyspace, row.position);
                break;
            }
            if row.changed_at <= begun_at || planted!(HintDroppedUnsent) {
                self.clear(&row.key)?;
                has_dropped = true;
            }
        }
        let index: KeyspaceId = span.keyspace.of_nodes();
        let lacks_rows: bool = self.lost.ranges.iter().any(|it| it.rows.overlaps_keyspace(index));
        self.renew_actor(has_dropped, lacks_rows);
        Ok(Some(next))
    }
}
