//! Turns the change feed into watch events.

use std::time::Duration;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store, answer, catalog, join_all};
use kv_types::feed::{Change, Changes, Position, Question};
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key, Value};
use kv_types::revision;
use kv_types::values::Kind;

use crate::memory::Reservation;
use crate::messages::{Event, KeyValue, event_type};
use crate::session::Etcd;
use crate::span::{Span, TAG};
use crate::status::{Result, Status};

/// The pause before a question to the shard is repeated.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// The number of previous values that are read at a time.
const READS_MAX: usize = 32;
/// The size from which a batch ends with its current revision.
const BATCH_BYTES: usize = 256 * 1024;

/// The events of whole revisions.
pub(crate) struct Batch {
    pub(crate) events: Vec<(Timestamp, Event)>,
    /// Their keys in order, so that a watch finds out quickly that none concerns it.
    keys: Vec<Bytes>,
    /// The timestamp up to which the batch is complete.
    pub(crate) mark: Timestamp,
    pub(crate) has_previous: bool,
    pub(crate) reserved: Reservation,
}

impl Batch {
    pub(crate) fn concerns(&self, span: &Span) -> bool {
        self.keys
            .get(self.keys.partition_point(|key| *key < span.key))
            .is_some_and(|key| span.contains(key))
    }
}

impl Event {
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>()
            + self
                .kv
                .iter()
                .chain(&self.prev_kv)
                .map(|kv| kv.key.len() + kv.value.len())
                .sum::<usize>()
    }
}

/// The changes of whole revisions, and the timestamp up to which they are complete.
pub(crate) type Revisions = (Vec<(Timestamp, Change)>, Timestamp);

impl<S: Store + 'static> Etcd<S> {
    /// Waits until the shard records changes.
    pub(crate) async fn await_feed(&self) -> Result {
        for _ in 0..100 {
            let now: Timestamp = catalog::timestamp(&self.store).await?;
            match self.changes(&Span::ALL, now, Some(now)).await {
                Err(status) if status == Status::RESET || status == Status::COMPACTED => {
                    self.store.sleep(PAUSE).await
                }
                result => return result.map(drop),
            }
        }
        Err(Status::NO_LEADER)
    }

    /// The next revisions after a timestamp. Without `until`, the shard waits a moment for one.
    pub(crate) async fn changes(
        &self,
        span: &Span,
        after: Timestamp,
        until: Option<Timestamp>,
    ) -> Result<Revisions> {
        let (mut all, mut from): (Vec<(Timestamp, Change)>, Position) =
            (Vec::new(), Position::behind(after));
        let (reserved, mut first_cut): (Reservation, Option<Timestamp>) =
            (self.memory.reserve(), None);
        loop {
            let question =
                Question { range: span.stored(self.keyspace), from, until, wants_values: true };
            let Changes { changes, next, .. } = *answer::changes(
                self.store.call(Call::Changes(self.shard, question.into())).await?,
            );
            reserved.add(
                changes
                    .iter()
                    .map(|(_, it)| it.key.len() + it.value.as_ref().map_or(0, Bytes::len))
                    .sum(),
            )?;
            all.extend(changes);
            // A page may end inside a revision, which is then left for the next call, unless it is the first one.
            let whole_count: usize = all.partition_point(|(at, _)| *at < next.at);
            if whole_count > 0 || next.key.is_empty() || *first_cut.get_or_insert(next.at) < next.at
            {
                all.truncate(whole_count);
                return Ok((all, next.mark()));
            }
            from = next;
        }
    }

    /// The timestamp of the first change after `after`, or `until` if there is none before it.
    pub(crate) async fn first_change(
        &self,
        span: &Span,
        after: Timestamp,
        until: Timestamp,
    ) -> Result<Timestamp> {
        let mut from = Position::behind(after);
        loop {
            let range = span.stored(self.keyspace);
            let question = Question { range, from, until: Some(until), wants_values: false };
            let page =
                answer::changes(self.store.call(Call::Changes(self.shard, question.into())).await?);
            match page.changes.first() {
                Some((at, _)) => return Ok(until.min(*at)),
                None if page.next.mark() >= until => return Ok(until),
                None => from = page.next,
            }
        }
    }

    /// The events of the first revisions, with their previous values if `has_previous` is set.
    pub(crate) async fn batch(
        &self,
        (changes, mark): &Revisions,
        has_previous: bool,
    ) -> Result<Batch> {
        let (events, keys) = Default::default();
        let mut batch =
            Batch { events, keys, mark: *mark, has_previous, reserved: self.memory.reserve() };
        'all: for part in changes.chunks(READS_MAX) {
            let reads: Vec<_> =
                part.iter().map(|(at, change)| self.event(*at, change, has_previous)).collect();
            for (event, (at, change)) in join_all(reads).await.into_iter().zip(part) {
                if let Some((last, _)) = batch.events.last()
                    && last < at
                    && batch.reserved.bytes() > BATCH_BYTES
                {
                    batch.mark = *last;
                    break 'all;
                }
                let event: Event =
                    match event.and_then(|it| batch.reserved.add(it.size()).map(|()| it)) {
                        Ok(event) => event,
                        // The earlier revisions are delivered, so that an error always concerns the first one.
                        Err(status) => {
                            batch.events.retain(|(earlier, _)| earlier < at);
                            batch.mark = batch.events.last().ok_or(status)?.0;
                            break 'all;
                        }
                    };
                batch.keys.push(change.key.slice(TAG.len()..));
                batch.events.push((*at, event));
            }
        }
        batch.keys.sort_unstable();
        Ok(batch)
    }

    async fn event(&self, at: Timestamp, change: &Change, has_previous: bool) -> Result<Event> {
        let read = |at: Timestamp| async move {
            let key = Key { keyspace: self.keyspace, bytes: change.key.clone() };
            let found: Option<Found> =
                answer::found(self.store.call(Call::GetAt { key, at }).await?);
            Ok::<Option<KeyValue>, Status>(found.map(|found| KeyValue::of(&change.key, found)))
        };
        let kv: Option<KeyValue> = match change.value.clone() {
            Some(value) => {
                Some(KeyValue::of(&change.key, Found { version: at, value: Value::String(value) }))
            }
            // An operator has switched the feed to keys only.
            None if change.kind == Some(Kind::String) => Box::pin(read(at)).await?,
            None => None,
        };
        let mut prev_kv: Option<KeyValue> = None;
        if has_previous && change.previous.is_some() {
            // The previous version itself may be older than the retention.
            prev_kv = Box::pin(read(Timestamp(at.0 - 1))).await?;
        }
        let kind: i32 = if kv.is_some() { event_type::PUT } else { event_type::DELETE };
        let deleted = || KeyValue {
            key: change.key.slice(TAG.len()..),
            mod_revision: revision::of(at),
            ..KeyValue::default()
        };
        Ok(Event { kind, kv: Some(kv.unwrap_or_else(deleted)), prev_kv })
    }
}
