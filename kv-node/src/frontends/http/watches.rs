//! Feeds, and their changes as server-sent events.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use kv_client::feeds::{Change, Cursor, Event, Feed, Start, Subject, Watch};
use kv_client::{Client, ClientError, Timestamp};
use kv_types::access::Right;
use kv_types::op::Key;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::events::{self, write_changes, write_commit, write_id};
use super::hub::{Hubs, PAUSE, Seat, Told};
use super::large_event::{LargeEvent, WATCH_BYTES_MAX, is_large};
use super::words::Query;
use super::{Api, Availability, Failure, MemoryBudget};

/// The time between two marks for an idle watcher: half of the time after which common proxies give up.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// The bytes of events from which on they are sent. With a usual commit they stay below those that need the budget.
const CHUNK_BYTES: usize = 32 * 1024;
/// The pause of a watcher behind an event, for each hundred who watch the same keys, and its limit. A write to each of
/// their sockets costs more than a commit, so a crowd gets several commits in one.
const CROWD_PAUSE: Duration = Duration::from_millis(5);
const CROWD_PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) async fn feed(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let feed: Feed =
        api.client(&Query::of(&uri, &["keyspace"])?).await?.feed().await?.ok_or_else(missing)?;
    api.budget.json(&json!({ "retention_ms": feed.retention_ms, "values": feed.has_values }))
}

fn missing() -> ClientError {
    Feed::missing().into()
}

pub(super) async fn turn_on(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let query = Query::of(&uri, &["keyspace", "retention_ms", "values"])?;
    let client: Client = api.client(&query).await?;
    let mut feed: Feed = client.feed().await?.unwrap_or_default();
    feed.retention_ms = query.parsed("retention_ms")?.unwrap_or(feed.retention_ms);
    feed.has_values = query.parsed("values")?.unwrap_or(feed.has_values);
    api.budget.json(&json!({ "followed": client.set_feed(Some(feed)).await? }))
}

pub(super) async fn turn_off(
    Extension(api): Extension<Api>,
    uri: Uri,
) -> Result<Response, Failure> {
    let client: Client = api.client(&Query::of(&uri, &["keyspace"])?).await?;
    api.budget.json(&json!({ "followed": client.set_feed(None).await? }))
}

pub(super) async fn watch(
    Extension(api): Extension<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let query = Query::of(&uri, &["keyspace", "key", "prefix", "after", "cursor", "snapshot"])?;
    let (subject, first): (Subject, Bytes) = match (query.bytes("key"), query.bytes("prefix")) {
        (Some(key), None) => (Subject::Key(key.clone()), key),
        (None, prefix) => {
            (Subject::Prefix(prefix.clone().unwrap_or_default()), prefix.unwrap_or_default())
        }
        (Some(_), Some(_)) => {
            return Err(Failure::invalid("a watch takes a key or a prefix, not both"));
        }
    };
    // A browser repeats its first request, and adds the header.
    let resumed =
        headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).parse());
    let resumed: Option<Cursor> = resumed.transpose().map_err(ClientError::from)?;
    let start: Start =
        match (query.parsed("cursor")?, query.parsed("after")?, query.parsed("snapshot")?) {
            (Some(cursor), None, None | Some(false)) => Start::Resume(cursor),
            (None, Some(version), None | Some(false)) => Start::After(Timestamp(version)),
            (None, None, Some(true)) => Start::Snapshot,
            (None, None, _) => Start::Now,
            _ => {
                return Err(Failure::invalid(
                    "a watch takes only one of cursor, after and snapshot",
                ));
            }
        };
    let client: Client = api.client(&query).await?;
    let first: Key = client.qualified(first);
    // Without a grant the nodes give the refusal, and write the audit.
    let granted: Key =
        api.access.widest(api.login, Right::Read, &first).unwrap_or_else(|| first.clone());
    let seat: Seat = api.hubs.join(&client, api.login, granted, subject.clone()).await?;
    let beginning: Watch = client
        .watch(subject, resumed.map_or(start, Start::Resume))
        .await?
        .with_value_budget(WATCH_BYTES_MAX);
    let cursor = Cursor::new(first.keyspace, Timestamp(0));
    let position: Cursor = beginning.scoped(cursor);
    let watcher = Watcher {
        client,
        hubs: api.hubs,
        availability: api.availability,
        budget: api.budget,
        seat,
        beginning: Some(beginning),
        position,
        last_id: resumed,
        large: None,
        rests_until: None,
    };
    let chunks = stream::unfold(Some(watcher), |watcher: Option<Watcher>| async move {
        let mut watcher: Watcher = watcher?;
        let (chunk, rest): (Bytes, Option<Watcher>) = match watcher.next().await {
            Ok(chunk) => (chunk, Some(Watcher { last_id: None, ..watcher })),
            // The client discards an event that the end of the stream interrupts, and resumes before it.
            Err(_) if watcher.large.is_some() => return None,
            Err(failure) => (watcher.error_event(&failure), None),
        };
        Some((Ok::<Bytes, !>(chunk), rest))
    });
    Ok(events::response(Body::from_stream(chunks)))
}

/// The keys of an event whose values its watch has left out.
fn deferred_of(watch: &mut Watch, event: &Event) -> BTreeSet<Bytes> {
    if let Event::Commit(commit, _) = event {
        watch.take_deferred(commit.version)
    } else {
        BTreeSet::new()
    }
}

/// The events of one request. The next ones are made only when the socket has taken the last.
struct Watcher {
    client: Client,
    hubs: Arc<Hubs>,
    availability: Arc<Availability>,
    budget: MemoryBudget,
    seat: Seat,
    /// The source of the snapshot and of the first mark.
    beginning: Option<Watch>,
    position: Cursor,
    /// The `Last-Event-ID` of the request, until the first events are sent.
    last_id: Option<Cursor>,
    /// The event that is partly sent.
    large: Option<LargeEvent>,
    /// The time before which it sends nothing.
    rests_until: Option<Instant>,
}

impl Watcher {
    fn error_event(&self, failure: &Failure) -> Bytes {
        // By the HTML standard, a first event without an id makes the client forget its position.
        let id: String = self.last_id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        format!("{id}event: error\ndata: {}\n", failure.line()).into()
    }

    /// The next events, or an error once the client should resume at another node.
    async fn next(&mut self) -> Result<Bytes, Failure> {
        let availability: Arc<Availability> = Arc::clone(&self.availability);
        tokio::select! {
            biased;
            reason = availability.lost() => Err(Failure::unavailable(format!("{reason}; resume at another node"))),
            events = self.next_events() => events,
        }
    }

    async fn next_events(&mut self) -> Result<Bytes, Failure> {
        if let Some(end) = self.rests_until.take() {
            sleep_until(end).await;
        }
        let (idle_at, mut out): (Instant, Vec<u8>) = (Instant::now() + IDLE_TIME, Vec::new());
        while out.is_empty() {
            let done: Result<(), ClientError> = match &mut self.beginning {
                _ if self.large.is_some() => Box::pin(self.continue_large(&mut out)).await,
                Some(watch) => match watch.next().await {
                    Ok(event) => {
                        let deferred = deferred_of(watch, &event);
                        Box::pin(self.write_any(event, deferred, &mut out)).await;
                        Ok(())
                    }
                    Err(error) => Err(error),
                },
                None => match self.take(&mut out)? {
                    false => Box::pin(self.catch_up(&mut out)).await,
                    true if !out.is_empty() => {
                        let pause: Duration =
                            CROWD_PAUSE_MAX.min(CROWD_PAUSE * (self.seat.crowd() / 100) as u32);
                        self.rests_until = (!pause.is_zero() && out.len() < CHUNK_BYTES)
                            .then(|| Instant::now() + pause);
                        break;
                    }
                    true if Instant::now() >= idle_at => {
                        self.write(Event::Progress(self.position), &mut out);
                        break;
                    }
                    true => timeout_at(idle_at, self.seat.news.notified()).await.or(Ok(())),
                },
            };
            match done {
                Err(error) if error.is_retryable() => sleep(PAUSE).await,
                done => done?,
            }
        }
        // A large event has its memory, and must not fail halfway.
        if self.large.is_some() { Ok(out.into()) } else { self.budget.hold(out) }
    }

    async fn continue_large(&mut self, out: &mut Vec<u8>) -> Result<(), ClientError> {
        while let Some(large) = self.large.as_mut().filter(|_| out.len() < CHUNK_BYTES / 4) {
            if large.write_next(&self.client, out).await? {
                self.large = None;
            }
        }
        Ok(())
    }

    /// Writes an event, or the beginning of a large one.
    async fn write_any(&mut self, event: Event, deferred: BTreeSet<Bytes>, out: &mut Vec<u8>) {
        let budget = &self.budget.0;
        match event {
            Event::Snapshot(keys) if is_large(keys.iter().map(|(_, key)| key), &deferred) => {
                self.large = Some(LargeEvent::new(budget, keys, deferred, None).await);
                out.extend_from_slice(b"event: snapshot\ndata: {\"changes\":[");
            }
            Event::Commit(commit, cursor) if is_large(commit.changes.iter(), &deferred) => {
                let version = commit.version;
                let changes = commit.changes.into_iter().map(|change| (version, change)).collect();
                self.position.version = cursor.version;
                self.large =
                    Some(LargeEvent::new(budget, changes, deferred, Some(self.position)).await);
                _ = write!(out, "data: {{\"version\":\"{version}\",\"changes\":[");
            }
            event => self.write(event, out),
        }
    }

    /// Writes what the shared reader has. Returns false if that is too far ahead.
    fn take(&mut self, out: &mut Vec<u8>) -> Result<bool, Failure> {
        let mut id: Cursor = self.position;
        self.seat.take(&mut self.position.version, |Told { commit, event }| {
            let is_own = |change: &&Change| self.seat.subject.contains(&change.key);
            let own = commit.changes.iter().filter(is_own);
            let count: usize = own.clone().count();
            if count > 0 {
                id.version = commit.version;
                write_id(id, out);
                match count == commit.changes.len() {
                    true => out.extend_from_slice(event),
                    false => write_commit(commit.version, own, out),
                }
            }
            out.len() < CHUNK_BYTES
        })
    }

    /// Writes the next commits from a watch of its own, and keeps nothing of that.
    async fn catch_up(&mut self, out: &mut Vec<u8>) -> Result<(), ClientError> {
        let hubs: Arc<Hubs> = Arc::clone(&self.hubs);
        let _turn = hubs.catching_up.acquire().await;
        let mut watch: Watch = self
            .client
            .watch(self.seat.subject.clone(), Start::Resume(self.position))
            .await?
            .with_value_budget(WATCH_BYTES_MAX);
        // The first mark is the cursor itself.
        watch.next().await?;
        loop {
            let event = watch.hurried().next().await?;
            let deferred = deferred_of(&mut watch, &event);
            self.write_any(event, deferred, out).await;
            if !watch.has_ready() || self.large.is_some() || out.len() >= WATCH_BYTES_MAX / 4 {
                return Ok(());
            }
        }
    }

    fn write(&mut self, event: Event, out: &mut Vec<u8>) {
        match event {
            Event::Snapshot(keys) => {
                out.extend_from_slice(b"event: snapshot\ndata: {\"changes\":");
                write_changes(keys.iter().map(|(version, key)| (*version, key)), out);
            }
            Event::Commit(commit, cursor) => {
                self.position.version = cursor.version;
                write_id(self.position, out);
                write_commit(commit.version, commit.changes.iter(), out);
            }
            Event::Progress(cursor) => {
                (self.position.version, self.beginning) = (cursor.version, None);
                write_id(self.position, out);
                _ = write!(
                    out,
                    "event: progress\ndata: {{\"version\":\"{}\"}}\n\n",
                    cursor.version
                );
            }
        }
    }
}
