//! Reads the events of whole revisions.

use std::time::Duration;

use bytes::Bytes;
use kv_task::Store;
use kv_types::etcd::{Detail, Entry, Events, Freshness, Keys, Position, Query};

use crate::memory::Reservation;
use crate::messages::{Event, KeyValue, event_type};
use crate::session::Etcd;
use crate::span::{self, Span};
use crate::status::{Result, Status};

/// The pause before a question to the shard is repeated.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// The events of whole revisions, each with the version that it has replaced if that was asked for.
pub(crate) struct Revisions {
    pub(crate) events: Vec<(Entry, Option<Entry>)>,
    /// The revision up to which they are complete.
    pub(crate) mark: i64,
    pub(crate) reserved: Reservation,
}

impl Revisions {
    pub(crate) fn push(&mut self, event: (Entry, Option<Entry>)) -> Result {
        let bytes: usize =
            [&event.0].into_iter().chain(&event.1).map(|it| it.key.len() + it.value.len()).sum();
        self.reserved.add(size_of::<Event>() + bytes)?;
        self.events.push(event);
        Ok(())
    }

    pub(crate) fn changed_keys(&self) -> ChangedKeys {
        let mut keys: Vec<Bytes> =
            self.events.iter().map(|(entry, _)| span::visible(&entry.key)).collect();
        keys.sort_unstable();
        keys.dedup();
        ChangedKeys(keys)
    }

    /// The events of a span in the revisions after `after` and up to `until`.
    pub(crate) fn select(
        &self,
        span: &Span,
        (after, until): (i64, i64),
        wants_previous: bool,
    ) -> Vec<Event> {
        let keys: Keys = span.stored();
        let is_selected = |(entry, _): &&(Entry, Option<Entry>)| {
            (after + 1..=until).contains(&entry.metadata.mod_revision) && keys.contains(&entry.key)
        };
        let event = |(entry, previous): &(Entry, Option<Entry>)| Event {
            kind: if entry.metadata.exists() { event_type::PUT } else { event_type::DELETE },
            kv: Some(entry.clone().into()),
            prev_kv: previous.clone().filter(|_| wants_previous).map(KeyValue::from),
        };
        self.events.iter().filter(is_selected).map(event).collect()
    }
}

/// The keys of some events in order, so that a watch finds out quickly that none concerns it.
pub(crate) struct ChangedKeys(pub(crate) Vec<Bytes>);

impl ChangedKeys {
    pub(crate) fn concern(&self, span: &Span) -> bool {
        self.0
            .get(self.0.partition_point(|key| *key < span.key))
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

    pub(crate) fn revision(&self) -> i64 {
        self.kv.as_ref().map_or(0, |kv| kv.mod_revision)
    }
}

impl<S: Store + 'static> Etcd<S> {
    /// The next revisions after one. Without `until`, the shard waits a moment for one. An error concerns the first.
    pub(crate) async fn next_revisions(
        &self,
        span: &Span,
        (after, mut until): (i64, Option<i64>),
        detail: Detail,
    ) -> Result<Revisions> {
        let mut read =
            Revisions { events: Vec::new(), mark: after, reserved: self.memory.reserve() };
        let mut from: Position = (after + 1, 0);
        loop {
            let Events { events, next } = self.events(span, from, until, detail).await?;
            events.into_iter().try_for_each(|event| read.push(event))?;
            read.mark = next.0 - 1;
            // A page may end inside a revision, which is then left for the next call, unless it is the first one.
            if read.mark > after || next.1 == 0 {
                read.events.retain(|(entry, _)| entry.metadata.mod_revision < next.0);
                return Ok(read);
            }
            (from, until) = (next, Some(next.0));
        }
    }

    /// The revision of the first event after `after`, or `until` if there is none before it.
    pub(crate) async fn first_change(&self, span: &Span, after: i64, until: i64) -> Result<i64> {
        let mut from: Position = (after + 1, 0);
        while from.0 <= until {
            let Events { events, next } =
                self.events(span, from, Some(until), Detail::Count).await?;
            if let Some((entry, _)) = events.first() {
                return Ok(entry.metadata.mod_revision);
            }
            from = next;
        }
        Ok(until)
    }

    async fn events(
        &self,
        span: &Span,
        from: Position,
        until: Option<i64>,
        detail: Detail,
    ) -> Result<Events> {
        let freshness =
            if until.is_some() { Freshness::Linearizable } else { Freshness::After(from.0 - 1) };
        let query = Query::Events { from, until: until.unwrap_or(i64::MAX), detail };
        self.home
            .read(&self.store, span.stored(), freshness, query)
            .await?
            .map_err(Status::of_failure)
    }
}
