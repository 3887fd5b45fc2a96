//! The rows of [feeds](crate::feed): their making, their floors, and their reading.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Machine;
use super::derived::{Derived, Nodes};
use super::gaps::Gaps;
use super::view::{ReadView, StoredPage};
use super::writer::{ROW_BYTES, Writer};
use crate::codec;
use crate::feed::{Change, Changes, End, Feed, Operation, Position, Question};
use crate::id::{KeyspaceId, Timestamp};
use crate::index::Schema;
use crate::op::{Key, KeyRange, PageLimit};
use crate::read::Answer;
use crate::txn::Prepared;
use crate::values::{Datum, ErrorKind, Output, Saved, ValueError};
use crate::wire::repair::CorruptRange;

/// The rows that an answer passes, whether they are of its range or not. A reader holds a page of each shard.
const PAGE: PageLimit = PageLimit { rows: 1_000, bytes: 64 * 1024 };

/// A feed in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FeedState {
    /// The keyspace of its rows.
    rows: KeyspaceId,
    pub(super) feed: Feed,
    /// The floor at the last change of the schema. A longer retention brings no row back.
    least_floor: Timestamp,
    /// The number of rows that it has ever got.
    row_count: u64,
}

impl FeedState {
    /// The floor of a shard whose last write is `newest`.
    fn floor(&self, newest: Timestamp, gaps: &Gaps) -> Timestamp {
        gaps.before(newest, self.feed.retention_ms).max(self.least_floor)
    }
}

impl Derived {
    /// A number that grows with each change of a keyspace in this shard; none without a feed.
    #[doc(hidden)]
    pub fn change_count(&self, keyspace: KeyspaceId) -> Option<u64> {
        self.feeds.get(&keyspace).map(|state| state.row_count)
    }

    /// Returns whether the feed of a keyspace has the new value of each string.
    #[doc(hidden)]
    pub fn has_feed_with_values(&self, keyspace: KeyspaceId) -> bool {
        self.feeds.get(&keyspace).is_some_and(|state| state.feed.has_values)
    }

    /// The feed whose rows lie in a keyspace.
    pub(super) fn feed_in(&self, rows: KeyspaceId) -> Option<&FeedState> {
        self.feeds.values().find(|state| rows.is_of_feed() && state.rows == rows)
    }

    /// The keyspaces of the feeds' rows, each with its floor.
    pub(super) fn floors(
        &self,
        newest: Timestamp,
        gaps: &Gaps,
    ) -> impl Iterator<Item = (KeyspaceId, Timestamp)> {
        self.feeds.values().map(move |state| (state.rows, state.floor(newest, gaps)))
    }

    /// Follows the feeds of a newer schema. A new one has missed all writes up to `newest`.
    pub(super) fn follow_feeds(&mut self, schema: &Schema, newest: Timestamp, gaps: &Gaps) {
        let state = |place: KeyspaceId, rows: KeyspaceId, feed: Feed| {
            let old: Option<&FeedState> = self.feeds.get(&place).filter(|old| old.rows == rows);
            let mut first = newest;
            planted!(FeedFromTheBeginning, first = Timestamp(0));
            let (least_floor, row_count) =
                old.map_or((first, 0), |old| (old.floor(newest, gaps), old.row_count));
            FeedState { rows, feed, least_floor, row_count }
        };
        let mut feeds: BTreeMap<KeyspaceId, FeedState> = BTreeMap::new();
        for (rows, keyspace) in schema.backup_feeds() {
            let feed = schema.feed(keyspace).unwrap_or(Feed::OF_BACKUPS);
            feeds.insert(keyspace, state(keyspace, rows, feed));
        }
        for (id, keyspace, feed) in schema.feeds() {
            let place = if feeds.contains_key(&keyspace) { id } else { keyspace };
            feeds.insert(place, state(place, id, feed));
        }
        self.feeds = feeds;
    }

    /// Makes the feeds that may have lost rows begin behind `newest`, so that their readers learn of the gap.
    pub(super) fn restart_feeds_in(&mut self, lost: &[CorruptRange], newest: Timestamp) {
        for state in self.feeds.values_mut() {
            if lost.iter().any(|range| range.rows.overlaps_keyspace(state.rows)) {
                state.least_floor = newest;
            }
        }
    }

    /// The feed of a keyspace as watchers may read it. Rows from the time of a backup feed may merge several commands.
    fn watchable(&self, keyspace: KeyspaceId) -> Option<FeedState> {
        let mut state: FeedState = *self.feeds.get(&keyspace)?;
        planted!(BackupFeedWatched, return Some(state));
        let (id, ..) = self.schema.feeds().find(|(_, of, _)| *of == keyspace)?;
        if let Some(own) = self.feeds.get(&id) {
            state.least_floor = state.least_floor.max(own.least_floor);
        }
        Some(state)
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Adds the row for a write that has left a key with the rows `saved`, if its keyspace has a feed.
    pub(super) fn record(
        &mut self,
        key: &Key,
        (operations, previous): (Vec<Operation>, Option<Timestamp>),
        saved: &Saved,
        nodes: Nodes<'_>,
    ) {
        // The removal of a missing key writes a tombstone, and is no change.
        let state = self.ledger.derived.feeds.get_mut(&key.keyspace);
        let Some(state) = state.filter(|_| !operations.is_empty()) else { return };
        planted!(
            FeedHasOneKeyPerCommit,
            if !self.batch.writes.is_empty() {
                return;
            }
        );
        state.row_count += 1;
        let (keyspace, mut has_values): (KeyspaceId, bool) = (state.rows, state.feed.has_values);
        planted!(KeysOnlyFeedHasValues, has_values = true);
        let head: Option<&Datum> = saved.head.as_ref();
        let string = |head: &Datum| {
            head.clone().joined(key.keyspace, &mut |row| saved.node(row, nodes)).into_string().ok()
        };
        let content: Vec<u8> = codec::encode(&Change {
            key: Bytes::new(),
            operations,
            previous,
            kind: head.map(Datum::kind),
            value: head.filter(|_| has_values).and_then(string),
            expires: head.and_then(Datum::end),
        });
        let bytes: Bytes = Position { at: self.commit_ts, key: key.bytes.clone() }.row();
        // No later row replaces it, so only this count makes the store look for it behind the floor.
        self.ledger.free(
            keyspace,
            (bytes.len() + content.len()) as u64 + ROW_BYTES,
            self.commit_ts,
        );
        self.put(Key { keyspace, bytes }, Some(content.into()));
    }
}

impl Machine {
    /// The next changes. The caller has waited for all writes up to the question's `until`.
    pub(super) fn changes<V: ReadView>(
        &self,
        view: &V,
        question: &Question,
    ) -> Result<Answer, V::Error> {
        let Question { range, from, until, wants_values } = question;
        let Some(state) = self.ledger.derived.watchable(range.start.keyspace) else {
            return Ok(Answer::Refused(Feed::missing()));
        };
        if from.mark() < state.floor(self.newest, &self.ledger.gaps) && !planted!(FloorUnchecked) {
            return Ok(Answer::Refused(too_old(from.mark())));
        }
        let (mark, end): (Timestamp, End) = self.mark(range);
        let last: Position =
            Position::behind(mark.max(until.unwrap_or_default())).max(from.clone());
        let row = |position: &Position| Key { keyspace: state.rows, bytes: position.row() };
        // Each row has one version, and the past before a snapshot cannot be read.
        let StoredPage { rows, next } = match last == *from {
            true => StoredPage::default(),
            false => view.page(
                &KeyRange { start: row(from), end: Some(row(&last)) },
                Timestamp::MAX,
                PAGE,
            )?,
        };
        let mut changes: Vec<(Timestamp, Change)> = Vec::new();
        for (row, _, content) in rows {
            let Position { at, key } = Position::of_row(row.bytes);
            let key = Key { keyspace: range.start.keyspace, bytes: key };
            if range.contains(&key) {
                let stored =
                    content.into_string().ok().and_then(|it| codec::decode::<Change>(&it).ok());
                let Some(stored) = stored else { return Ok(Answer::Refused(ValueError::broken())) };
                let value: Option<Bytes> = stored.value.filter(|_| *wants_values);
                changes.push((at, Change { key: key.bytes, value, ..stored }));
            }
        }
        let (mut next, end) =
            next.map_or((last, end), |next| (Position::of_row(next.bytes), End::Page));
        planted!(PageSkipsChange, next.key = [&next.key[..], &[0]].concat().into());
        Ok(Answer::Changes(Changes { changes, next, end }.into()))
    }

    /// Answers [`Inspection::ChangedKeys`](crate::read::Inspection). The caller has waited for all writes up to `at`.
    pub(super) fn changed_keys<V: ReadView>(
        &self,
        view: &V,
        keyspace: KeyspaceId,
        from: &Position,
        at: Timestamp,
    ) -> Result<Result<Output, ValueError>, V::Error> {
        let Some(state) = self.ledger.derived.feeds.get(&keyspace) else {
            return Ok(Err(Feed::missing()));
        };
        if from.mark() < state.floor(self.newest, &self.ledger.gaps) {
            return Ok(Err(too_old(from.mark())));
        }
        let last = Position::behind(at);
        let row = |position: &Position| Key { keyspace: state.rows, bytes: position.row() };
        let mut page = StoredPage::default();
        if *from < last {
            let range = KeyRange { start: row(from), end: Some(row(&last)) };
            page = view.page(&range, Timestamp::MAX, PAGE)?;
        }
        let keys: Vec<Bytes> =
            page.rows.into_iter().map(|(row, ..)| Position::of_row(row.bytes).key).collect();
        let next = page.next.map_or(last, |next| Position::of_row(next.bytes));
        Ok(Ok(Output::Bytes(codec::encode(&(keys, next)).into())))
    }

    /// The timestamp up to which the applied state has all changes of a range.
    pub(super) fn mark(&self, range: &KeyRange) -> (Timestamp, End) {
        let writes_there =
            |it: &&Prepared| it.part.writes.iter().any(|write| range.contains(&write.target()));
        let least =
            self.transactions.prepared.values().filter(writes_there).map(|it| it.min_commit).min();
        match least.filter(|least| *least <= self.newest && !planted!(MarkPassesPrepared)) {
            Some(least) => (Timestamp(least.0.saturating_sub(1)), End::Prepared),
            None => (self.newest, End::Newest),
        }
    }
}

fn too_old(mark: Timestamp) -> ValueError {
    ErrorKind::CursorTooOld.because(format!(
        "the cursor is too old: version {mark} predates the change feed or its retention period; start again \
         from a snapshot"
    ))
}
