//! The [drafts](Draft) of a transaction, and the order in which it locks the keys that it names.
//!
//! A transaction that has begun with [`TxnOp::Lock`](crate::TxnOp::Lock) drafts every key. Any other one drafts only
//! the keys whose updates have become too many to send again with each step. Those were read earlier and have been
//! locked since, so their drafts need no confirmation of their own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{ShardId, Timestamp};
use kv_types::op::{Found, Key};
use kv_types::read::{Fetch, Fetched, Need};
use kv_types::tables::SortedMap;
use kv_types::time::Instant;
use kv_types::values::{Datum, Draft, Moment};

/// The bytes of rows from which on all drafts are dropped. They are fetched again if they are needed.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most heads that are asked for beside one that is needed.
const AHEAD_MAX: usize = 1_000;
/// The time after which a moment is renewed. A lifetime begins at most so long before its operation.
const MOMENT_AGE_MAX: Duration = Duration::from_millis(25);

/// The drafts of one transaction.
#[derive(Debug, Default)]
pub(super) struct Drafts {
    pub(super) keys: BTreeMap<Key, Draft>,
    /// Keys that are locked, and whose heads have not fitted into the answer.
    headless: SortedMap<ShardId, BTreeSet<Key>>,
    /// Keys whose operations run at the leader: they read too much.
    pub(super) undrafted: BTreeSet<Key>,
    pub(super) bytes: usize,
    /// The wall clock at the time zero of the router, if all keys are drafted.
    pub(super) wall: Option<Duration>,
    /// The moment of the operations, and the time at which it came.
    pub(super) moment: Option<(Moment, Instant)>,
    /// The seed of the random pick that is running. It is kept while rows are fetched, so that it needs no others.
    pub(super) pick_seed: Option<u64>,
    /// The newest version of a draft.
    newest: Timestamp,
    pub(super) plan: Option<Plan>,
}

/// The progress of a step that locks keys.
///
/// Transactions that wait only at a shard above all that they hold cannot deadlock. So the first `ordered` shards are
/// asked one by one and may wait, and the rest at once, without waiting. A busy one among these makes the transaction
/// begin again with more ordered ones.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) shards: Vec<(ShardId, Vec<Key>)>,
    /// The number of shards that were asked.
    pub(super) asked: usize,
    pub(super) ordered: usize,
    /// The lowest shard that was busy.
    pub(super) busy: Option<ShardId>,
    /// False if the transaction has locks already, which it cannot give back.
    pub(super) is_first: bool,
    /// In a prefetch, the strings and missing keys that were read. Otherwise the keys become drafts.
    pub(super) prefetched: Option<Vec<(Key, Option<Found>)>>,
}

impl Plan {
    /// The next requests.
    pub(super) fn next(&mut self) -> Vec<(ShardId, Fetch)> {
        let rest: &[(ShardId, Vec<Key>)] = &self.shards[self.asked..];
        let count: usize = if self.asked < self.ordered { 1 } else { rest.len() };
        let waits: bool = count == 1 || !self.is_first;
        self.asked += count;
        let fetch = |keys: &Vec<Key>| Fetch { keys: keys.clone(), need: None, waits };
        rest[..count].iter().map(|(shard, keys)| (*shard, fetch(keys))).collect()
    }
}

impl Drafts {
    /// The moment of an operation: never below a version that it may see.
    pub(super) fn moment(&self) -> Option<Moment> {
        self.moment.map(|(moment, _)| Moment { at: moment.at.max(self.newest), ..moment })
    }

    /// Puts the seed of a random pick into a moment. The timestamp seeds the pick, and all operations of the
    /// transaction share it. Expiry depends only on its millisecond, so the counter bits are free to vary.
    pub(super) fn seeded(&self, moment: Moment) -> Moment {
        let start = Timestamp::at_millis(moment.at.millis());
        Moment { at: self.pick_seed.map_or(moment.at, |seed| start.after(seed)), ..moment }
    }

    pub(super) fn drop_old_moment(&mut self, now: Instant) {
        self.moment.take_if(|(_, since)| *since + MOMENT_AGE_MAX < now);
    }

    /// Drops the drafts if they are too large. To be called between two operations only.
    pub(super) fn trim(&mut self) {
        if self.bytes > BYTES_MAX {
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        (self.keys, self.bytes) = Default::default();
    }

    /// Returns whether a key is certainly locked.
    pub(super) fn has_locked(&self, shard: ShardId, key: &Key) -> bool {
        self.keys.contains_key(key) || self.headless.get(&shard).is_some_and(|it| it.contains(key))
    }

    /// The request for the rows that operations on a key need.
    pub(super) fn fetch(&self, shard: ShardId, key: &Key, need: Need) -> Fetch {
        let headless = self.headless.get(&shard).filter(|keys| keys.contains(key));
        let ahead = headless.into_iter().flat_map(|keys| keys.range(key..).skip(1).take(AHEAD_MAX));
        Fetch {
            keys: [key].into_iter().chain(ahead).cloned().collect(),
            need: Some(need),
            waits: true,
        }
    }

    /// Takes the answer to a request.
    pub(super) fn add(&mut self, shard: ShardId, keys: &[Key], Fetched { heads, rows }: Fetched) {
        let headless: &mut BTreeSet<Key> = self.headless.entry(shard).or_default();
        headless.extend(keys.iter().skip(heads.len()).cloned());
        for (key, head) in keys.iter().zip(heads) {
            headless.remove(key);
            // The sweep needs no lock, so the stored value may have lost what has expired.
            let mut is_current: bool =
                self.keys.get(key).is_some_and(|draft| draft.version() == head.0);
            planted!(DraftsKeptOverRetry, is_current = self.keys.contains_key(key));
            if !is_current {
                self.newest = self.newest.max(head.0);
                self.bytes += head.1.as_ref().map_or(0, Datum::size);
                self.keys.insert(key.clone(), Draft::new(key.keyspace, head));
            }
        }
        let Some(key) = keys.first() else { return };
        let Some(rows) = rows else { return self.undrafted.extend([key.clone()]) };
        self.bytes += rows.iter().map(|(_, row)| row.len()).sum::<usize>();
        self.keys
            .get_mut(key)
            .into_iter()
            .zip([rows])
            .for_each(|(draft, rows)| draft.add_rows(rows));
    }

    /// Forgets all that was locked.
    pub(super) fn unlock(&mut self) {
        self.headless.clear();
        planted!(DraftsKeptOverRetry, return);
        self.clear();
    }
}
