//! Reads keys from MVCC, and events from the change feed.

use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use kv_router::{Call, TxnOp};
use kv_task::{Store, answer, catalog, join_all, mismatch};
use kv_types::etcd::{self, Detail, Entry, Keys, Page, key_range};
use kv_types::feed::{Change, Changes, Position, Question};
use kv_types::id::Timestamp;
use kv_types::op::{self, Found, Key, KeyRange, PageLimit, Value};
use kv_types::read::Inspection;
use kv_types::revision;
use kv_types::values::{Kind, Output};

use crate::events::{PAUSE, Revisions};
use crate::memory::Reservation;
use crate::range::Source;
use crate::session::Etcd;
use crate::status::{Result, Status};

/// The number of previous values that are read at a time.
const READS_MAX: usize = 32;
/// The size from which a batch ends with its current revision.
const BATCH_BYTES: usize = 256 * 1024;
/// How exactly the end of the history is determined.
const PRECISION_MS: u64 = 50;
/// That end moves on with every write. Without a margin, a client that resumes from it would always be too late.
const MARGIN_MS: u64 = 1_000;

fn entry(key: Bytes, Found { version, value: Value::String(string) }: Found) -> Entry {
    Entry::stored(key, revision::of(version), Some(string))
}

impl<S: Store + 'static> Etcd<S> {
    pub(super) fn stored_key(&self, bytes: Bytes) -> Key {
        Key { keyspace: self.home.keyspace, bytes }
    }

    pub(crate) async fn legacy_page(
        &self,
        store: &S,
        source: Source,
        keys: Keys,
        rows: u32,
        detail: Detail,
    ) -> Result<Page> {
        let at: Timestamp = match source {
            Source::Current => catalog::timestamp(store).await?,
            Source::Revision(revision) => revision::timestamp(revision),
            Source::Locked(_) => Timestamp::MAX,
        };
        let mut page = Page { revision: revision::of(at), ..Page::default() };
        let range: KeyRange = key_range(self.home.keyspace, &keys);
        let limit: PageLimit = PageLimit { rows, ..PageLimit::MAX }.clamped();
        if keys == etcd::only(keys.start.clone()) {
            let call: Call = match source {
                Source::Locked(txn) => Call::Txn { txn, op: TxnOp::Get { key: range.start } },
                Source::Current | Source::Revision(_) => Call::GetAt { key: range.start, at },
            };
            page.entries.extend(
                answer::found(store.call(call).await?).map(|found| entry(keys.start, found)),
            );
        } else if detail == Detail::Count {
            let call = Call::Inspect(self.home.shard(), at, Inspection::StringCount(range).into());
            let output: Output =
                answer::done(store.call(call).await?).result.map_err(S::Error::from)?;
            let Output::Values(values) = output else { mismatch() };
            let [Some(count), next] = &values[..] else { mismatch() };
            return Ok(Page { count: count.clone().get_u64(), next: next.clone(), ..page });
        } else {
            let call: Call = match source {
                Source::Locked(txn) => Call::Txn { txn, op: TxnOp::Scan { range, limit } },
                Source::Current | Source::Revision(_) => Call::ScanAt { range, at, limit },
            };
            let op::Page { rows, next } = answer::page(store.call(call).await?);
            page.entries.extend(rows.into_iter().map(|row| entry(row.key.bytes, row.found)));
            page.next = next.map(|key| key.bytes);
        }
        Ok(Page { count: page.entries.len() as u64, ..page })
    }

    async fn ask_feed(
        &self,
        keys: &Keys,
        from: Position,
        until: Option<i64>,
        wants_values: bool,
    ) -> Result<Changes> {
        let (range, until) = (key_range(self.home.keyspace, keys), until.map(revision::timestamp));
        let call =
            Call::Changes(self.home.shard(), Question { range, from, until, wants_values }.into());
        match self.store.call(call).await.map_err(Status::from) {
            Ok(answer) => Ok(*answer::changes(answer)),
            // After the switch, an operator may turn the feed off.
            Err(status) if status == Status::RESET && !self.is_legacy() => Err(Status::COMPACTED),
            Err(status) => Err(status),
        }
    }

    /// Waits until the shard records changes.
    pub(super) async fn await_feed(&self) -> Result {
        for _ in 0..100 {
            let now: i64 = self.clock_revision().await?;
            match self.probe_feed(now).await {
                Err(status) if status == Status::RESET || status == Status::COMPACTED => {
                    self.store.sleep(PAUSE).await
                }
                result => return result,
            }
        }
        Err(Status::NO_LEADER)
    }

    async fn probe_feed(&self, after: i64) -> Result {
        let from = Position::behind(revision::timestamp(after));
        self.ask_feed(&etcd::only(etcd::ALL.start), from, Some(after), false).await.map(drop)
    }

    /// The next whole revisions in the feed.
    pub(crate) async fn feed_revisions(
        &self,
        keys: &Keys,
        (after, until): (i64, Option<i64>),
        detail: Detail,
    ) -> Result<Revisions> {
        let (changes, mark) =
            self.whole_commits(keys, after, until, detail >= Detail::Values).await?;
        let mut read = Revisions { events: Vec::new(), mark, reserved: self.memory.reserve() };
        for part in changes.chunks(READS_MAX) {
            let reads: Vec<_> =
                part.iter().map(|(at, change)| self.feed_event(*at, change, detail)).collect();
            for (event, (at, _)) in join_all(reads).await.into_iter().zip(part) {
                let revision: i64 = revision::of(*at);
                let last: Option<i64> =
                    read.events.last().map(|(entry, _)| entry.metadata.mod_revision);
                if let Some(mark) =
                    last.filter(|last| *last < revision && read.reserved.bytes() > BATCH_BYTES)
                {
                    return Ok(Revisions { mark, ..read });
                }
                // The earlier revisions are delivered, so that an error always concerns the first one.
                if let Err(status) = event.and_then(|event| read.push(event)) {
                    read.events.retain(|(entry, _)| entry.metadata.mod_revision < revision);
                    let mark: i64 = read.events.last().ok_or(status)?.0.metadata.mod_revision;
                    return Ok(Revisions { mark, ..read });
                }
            }
        }
        Ok(read)
    }

    /// The next changes, and the revision up to which they are complete.
    async fn whole_commits(
        &self,
        keys: &Keys,
        after: i64,
        until: Option<i64>,
        wants_values: bool,
    ) -> Result<(Vec<(Timestamp, Change)>, i64)> {
        let mut all: Vec<(Timestamp, Change)> = Vec::new();
        let mut from = Position::behind(revision::timestamp(after));
        let (reserved, mut first_cut): (Reservation, Option<Timestamp>) =
            (self.memory.reserve(), None);
        loop {
            let Changes { changes, next, .. } =
                self.ask_feed(keys, from, until, wants_values).await?;
            reserved.add(
                changes
                    .iter()
                    .map(|(_, it)| it.key.len() + it.value.as_ref().map_or(0, Bytes::len))
                    .sum(),
            )?;
            all.extend(changes.into_iter().filter(|(_, change)| etcd::is_key(&change.key)));
            // A page may end inside a revision, which is then left for the next call, unless it is the first one.
            let whole_count: usize = all.partition_point(|(at, _)| *at < next.at);
            if whole_count > 0 || next.key.is_empty() || *first_cut.get_or_insert(next.at) < next.at
            {
                all.truncate(whole_count);
                return Ok((all, revision::of(next.mark())));
            }
            from = next;
        }
    }

    async fn feed_event(
        &self,
        at: Timestamp,
        change: &Change,
        detail: Detail,
    ) -> Result<(Entry, Option<Entry>)> {
        let read = |at: Timestamp| async move {
            let key: Key = self.stored_key(change.key.clone());
            let found: Option<Found> =
                answer::found(self.store.call(Call::GetAt { key, at }).await?);
            Ok::<Option<Entry>, Status>(found.map(|found| entry(change.key.clone(), found)))
        };
        let mut new = Entry::stored(change.key.clone(), revision::of(at), change.value.clone());
        // An operator has switched the feed to keys only.
        if detail > Detail::Count && change.value.is_none() && change.kind == Some(Kind::String) {
            new = Box::pin(read(at)).await?.unwrap_or(new);
        }
        let mut previous: Option<Entry> = None;
        if detail == Detail::Previous && change.previous.is_some() {
            // The previous version itself may be older than the retention.
            previous = Box::pin(read(Timestamp(at.0 - 1))).await?;
        }
        Ok((new, previous))
    }

    /// The revision of the first change after `after`, or `until` if there is none before it.
    pub(crate) async fn first_in_feed(&self, keys: &Keys, after: i64, until: i64) -> Result<i64> {
        let mut from = Position::behind(revision::timestamp(after));
        loop {
            let page: Changes = self.ask_feed(keys, from, Some(until), false).await?;
            match page.changes.first() {
                Some((at, _)) => return Ok(until.min(revision::of(*at))),
                None if revision::of(page.next.mark()) >= until => return Ok(until),
                None => from = page.next,
            }
        }
    }

    /// The oldest revision from `first` on whose events can be read.
    ///
    /// Events end with the feed's retention, and their previous values with the keyspace's. Shards do not tell where
    /// either ends, so this bisects.
    pub(crate) async fn oldest_in_feed(
        &self,
        first: i64,
        current: i64,
        wants_previous: bool,
    ) -> Result<i64> {
        // A feed without values also needs old versions.
        let feed = catalog::schema(&self.store).await?.schema.feed(self.home.keyspace);
        let needs_versions: bool = wants_previous || feed.is_some_and(|feed| !feed.has_values);
        if self.feed_reaches(first - 1, needs_versions).await? {
            return Ok(first);
        }
        let newest: i64 = current.min(self.history_from.load(Ordering::Relaxed));
        let [mut gone_ms, mut kept_ms] =
            [first - 1, newest].map(|it| revision::timestamp(it).millis());
        while kept_ms > gone_ms + PRECISION_MS {
            let middle_ms: u64 = gone_ms.midpoint(kept_ms);
            match self
                .feed_reaches(revision::of(Timestamp::at_millis(middle_ms)), needs_versions)
                .await?
            {
                true => kept_ms = middle_ms,
                false => gone_ms = middle_ms,
            }
        }
        Ok(revision::of(Timestamp::at_millis(kept_ms + MARGIN_MS)).min(newest) + 1)
    }

    /// Returns whether all events after a revision still exist.
    async fn feed_reaches(&self, after: i64, needs_versions: bool) -> Result<bool> {
        let probe = async {
            self.probe_feed(after).await?;
            if needs_versions {
                let (key, at) = (self.stored_key(etcd::ALL.start), revision::timestamp(after));
                self.store.call(Call::GetAt { key, at }).await?;
            }
            Ok(true)
        };
        probe
            .await
            .or_else(|status| if status == Status::COMPACTED { Ok(false) } else { Err(status) })
    }
}
