//! The number of keys in each keyspace of a shard, so that counting them need not read them.
//!
//! The stored count is of the newest state, and includes expired keys until they are swept. A sum over all shards must
//! be that of one timestamp, or a key that moves between shards would count twice or not at all. So a replica also
//! remembers its last changes, and takes back those that the reader must not see. If it cannot, it gives no answer, and
//! the reader tries a newer timestamp or lists the keys.
//!
//! Keys from before the level are counted by the [sweep](super::sweep), in their order.

use alloc::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::Machine;
use super::view::ReadView;
use super::writer::{DUE_STEP_MS, Writer, numbered, of_due_key};
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Key, KeyRange, PageLimit};
use crate::values::Datum;

/// The most changes that a replica remembers, and the longest time for which it does.
const CHANGES_MAX: usize = 256;
const MEMORY_MS: u64 = 1_000;
/// The most rows of keys that have expired, or are about to, that a count reads.
const DUE_PAGE: PageLimit = PageLimit { rows: 4_096, ..PageLimit::MAX };

/// The counts of a shard.
#[derive(Clone, Debug, Eq)]
pub(super) struct KeyCounts {
    /// The stored keys below `uncounted`.
    pub(super) stored: BTreeMap<KeyspaceId, u64>,
    /// The first key that is not counted; none once all are.
    pub(super) uncounted: Option<Key>,
    changes: VecDeque<(Change, u32)>,
    /// `changes` has all that a read at this timestamp or a later one must take back.
    pub(super) complete_from: Timestamp,
}

/// A write, with the ends of its key before and after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    at: Timestamp,
    keyspace: KeyspaceId,
    ends: [u64; 2],
}

impl Default for KeyCounts {
    fn default() -> Self {
        let (stored, changes, complete_from) = Default::default();
        Self { stored, uncounted: Some(Key::new(Bytes::new())), changes, complete_from }
    }
}

// What a replica remembers is no part of the replicated state.
impl PartialEq for KeyCounts {
    fn eq(&self, other: &Self) -> bool {
        (&self.stored, &self.uncounted) == (&other.stored, &other.uncounted)
    }
}

/// The first millisecond in which a stored key does not exist. It is never zero, which stands for a missing key.
pub(super) fn end_of(datum: &Datum) -> u64 {
    datum.end().unwrap_or(u64::MAX)
}

impl KeyCounts {
    /// Follows a write that changes the [end](end_of) of a key from `old` to `new`.
    pub(super) fn note(&mut self, key: &Key, at: Timestamp, [old, new]: [u64; 2]) {
        let is_counted: bool = self.uncounted.as_ref().is_none_or(|first| key < first);
        if old == new || !is_counted {
            return;
        }
        if old == 0 {
            *self.stored.entry(key.keyspace).or_default() += 1;
        } else if let (0, Some(count)) = (new, self.stored.get_mut(&key.keyspace)) {
            *count = count.saturating_sub(1);
        }
        // Only reads before `at` take the change back, and to them all later ends are alike.
        let ends: [u64; 2] = [old, new].map(|end| if end > at.millis() { u64::MAX } else { end });
        let change = Change { at, keyspace: key.keyspace, ends };
        match self.changes.back_mut() {
            _ if ends[0] == ends[1] => return,
            Some((last, count)) if *last == change => *count += 1,
            _ => self.changes.push_back((change, 1)),
        }
        while let Some((first, _)) = self.changes.front()
            && (self.changes.len() > CHANGES_MAX || first.at.millis() + MEMORY_MS < at.millis())
        {
            self.complete_from = self.complete_from.max(first.at);
            self.changes.pop_front();
        }
    }
}

impl<V: ReadView> Writer<'_, V> {
    /// Counts the next keys that were stored before the level. Must come before all writes of the entry, which the view
    /// does not show.
    pub(super) fn count_old_keys(&mut self) -> Result<(), V::Error> {
        while self.level.counts_keys()
            && let Some(start) = self.ledger.counts.uncounted.clone()
        {
            let (keyspace, catalog) = (start.keyspace, self.ledger.catalog.clone());
            let (stop, count): (Option<Bytes>, u64) =
                match keyspace == KeyspaceId::DEFAULT || catalog.get(keyspace).is_some() {
                    true => self.count_keys(KeyRange { start, end: None }.closed())?,
                    false => (None, 0),
                };
            let later = catalog.keyspaces.iter().map(|it| it.id).filter(|id| *id > keyspace);
            let next = || Some(Key { keyspace: later.min()?, bytes: Bytes::new() });
            let counts: &mut KeyCounts = &mut self.ledger.counts;
            counts.uncounted = stop.map(|bytes| Key { keyspace, bytes }).or_else(next);
            counts.complete_from = counts.complete_from.max(self.commit_ts);
            if count > 0 {
                *counts.stored.entry(keyspace).or_default() += count;
                break;
            }
        }
        Ok(())
    }
}

impl Machine {
    /// The number of keys that exist at a timestamp; none if that cannot be told without listing them.
    pub(super) fn key_count<V: ReadView>(
        &self,
        view: &V,
        keyspace: KeyspaceId,
        at: Timestamp,
    ) -> Result<Option<u64>, V::Error> {
        let counts: &KeyCounts = &self.ledger.counts;
        // Nobody knows how many keys a lost range had, and a put there counts its key again.
        let is_exact: bool = counts.uncounted.is_none() && self.ledger.lost.count == 0;
        if !is_exact || at < counts.complete_from {
            return Ok(None);
        }
        let Some(expired) = self.expired_count(view, keyspace, at)? else { return Ok(None) };
        let mut count: i64 = counts.stored.get(&keyspace).map_or(0, |it| *it as i64) - expired;
        for (change, times) in &counts.changes {
            if change.keyspace == keyspace && change.at > at && !planted!(CountShowsLaterWrites) {
                let [old, new]: [i64; 2] = change.ends.map(|end| (end > at.millis()).into());
                count -= (new - old) * i64::from(*times);
            }
        }
        Ok(u64::try_from(count).ok())
    }

    /// The number of stored keys whose newest versions have expired at a timestamp; none if there may be many.
    fn expired_count<V: ReadView>(
        &self,
        view: &V,
        keyspace: KeyspaceId,
        at: Timestamp,
    ) -> Result<Option<i64>, V::Error> {
        let start = Key { keyspace: KeyspaceId::DUE, bytes: self.ledger.due_from.clone() };
        let end: Key = numbered(KeyspaceId::DUE, at.millis().next_multiple_of(DUE_STEP_MS) + 1);
        if self.ledger.due_count == 0 || start >= end || planted!(CountIncludesExpired) {
            return Ok(Some(0));
        }
        let page = view.page(&KeyRange { start, end: Some(end) }, Timestamp::MAX, DUE_PAGE)?;
        if page.next.is_some() {
            return Ok(None);
        }
        let mut count: i64 = 0;
        for (_, key) in page.rows.iter().filter_map(|(row, ..)| of_due_key(row)) {
            if key.keyspace == keyspace {
                let head: Option<Datum> = view.newest(&key, Timestamp::MAX)?.and_then(|it| it.1);
                count += i64::from(head.is_some_and(|head| !head.lives_at(at)));
            }
        }
        Ok(Some(count))
    }
}
