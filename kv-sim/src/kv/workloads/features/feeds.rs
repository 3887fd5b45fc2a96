//! The change feed of the tenant's keyspace, which must report exactly the changes that the model predicts.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Mutex;

use bytes::Bytes;
use kv_router::CallError;
use kv_task::{Store as _, StoreError as _};
use kv_types::access::Right;
use kv_types::feed::{Change, Feed, Operation};
use kv_types::id::Timestamp;
use kv_types::values::{ErrorKind, Kind};
use kv_watch::{Cursor, Event as WatchEvent, Start, Subject, Watch};

use super::connection::Connection;
use super::{PAUSE, Result, Stop, Tenant, ensure_eq, error_kind, pick};
use crate::engine::{Draw as _, Rng};

/// A change of a key, without the removal of expired values, whose time the model cannot know.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Event {
    pub(super) key: Bytes,
    /// None if the write has not told it.
    pub(super) version: Option<Timestamp>,
    pub(super) operations: Vec<Operation>,
    pub(super) kind: Option<Kind>,
    pub(super) value: Option<Bytes>,
    pub(super) expires: Option<u64>,
}

/// The lists of events that are legal for a step; none if any are.
type Alternatives = Option<Vec<Vec<Event>>>;

/// A watch that runs during the steps.
pub(super) struct Follower {
    /// The mutex only makes the tenant `Sync`.
    watch: Mutex<Watch<Connection>>,
    admin: Connection,
    subject: Subject,
    wants_values: bool,
    cursor: Cursor,
    /// The version and expiry of each key in its last event; none after its removal.
    copy: BTreeMap<Bytes, Option<(Timestamp, Option<u64>)>>,
    /// The events that are not checked yet, and the steps that the watch has not passed, each with its period.
    received: Vec<Event>,
    expected: VecDeque<(Range<Timestamp>, Alternatives)>,
    /// Writes that report no expiry although their key had expired by the commit: the version, and the expiry time.
    /// That is right if their transaction wrote before that time.
    overwrites: Vec<(Timestamp, u64)>,
}

impl Follower {
    fn watch(&mut self) -> &mut Watch<Connection> {
        self.watch.get_mut().expect("it is never locked")
    }

    pub(super) fn expect(&mut self, step: Range<Timestamp>, alternatives: Alternatives) {
        self.expected.push_back((step, alternatives));
    }

    /// Checks events until one is wrong. The future may be dropped at any time.
    pub(super) async fn run(&mut self) -> Stop {
        loop {
            if let Err(stop) = self.next().await {
                return stop;
            }
        }
    }

    async fn next(&mut self) -> Result {
        match self.watch().next().await {
            Ok(WatchEvent::Commit(commit, cursor)) if cursor.version > self.cursor.version => {
                ensure_eq("the cursor of a commit", cursor.version, commit.version)?;
                self.cursor = cursor;
                commit.changes.into_iter().try_for_each(|change| self.receive(change))?;
            }
            Ok(WatchEvent::Progress(cursor)) if cursor.version >= self.cursor.version => {
                self.cursor = cursor
            }
            Ok(event) => {
                return Err(Stop::Violation(format!(
                    "{event:?} follows the cursor {}",
                    self.cursor
                )));
            }
            Err(error) if error.kind().is_some() => return Err(error.into()),
            // The watch must continue at the same place.
            Err(_) => self.admin.sleep(PAUSE).await,
        }
        while let Some((Range { start, end: until }, alternatives)) =
            self.expected.pop_front_if(|(step, _)| step.end <= self.cursor.version)
        {
            for (version, end) in self.overwrites.extract_if(.., |(version, _)| *version <= until) {
                let what = format!("whether the write at {version} hides an earlier expiry");
                ensure_eq(&what, end < start.millis(), false)?;
            }
            let count: usize = self.received.partition_point(|event| event.version <= Some(until));
            let mut received: Vec<Event> = self.received.drain(..count).collect();
            received.sort_by(|one, other| one.key.cmp(&other.key));
            let all: Vec<Vec<Event>> = alternatives
                .into_iter()
                .flatten()
                .map(|events| self.visible(events, &received))
                .collect();
            if !all.is_empty() && !all.contains(&received) {
                return ensure_eq(
                    &format!("the feed events of the step up to {until}"),
                    &received,
                    &all[0],
                );
            }
        }
        Ok(())
    }

    fn receive(&mut self, change: Change) -> Result {
        let (Change { key, mut operations, previous, kind, value, expires, .. }, version) =
            (change, self.cursor.version);
        if let Some(last) = self.copy.insert(key.clone(), kind.map(|_| (version, expires))) {
            let ended: Option<u64> =
                last.and_then(|(_, end)| end).filter(|end| *end <= version.millis());
            let reports_expiry: bool = operations.first() == Some(&Operation::Expired);
            self.overwrites.extend(ended.filter(|_| !reports_expiry).map(|end| (version, end)));
            ensure_eq(
                &format!(
                    "the previous version of {key:?} at {version}, and whether it has expired early"
                ),
                (previous, reports_expiry && ended.is_none()),
                (last.map(|(version, _)| version), false),
            )?;
        }
        operations.retain(|name| !matches!(name, Operation::Expired | Operation::HashExpired));
        if !operations.is_empty() {
            self.received.push(Event {
                key,
                version: Some(version),
                operations,
                kind,
                value,
                expires,
            });
        }
        Ok(())
    }

    /// The predicted events as this watch must show them, with the versions that the model does not know filled in.
    fn visible(&self, mut events: Vec<Event>, received: &[Event]) -> Vec<Event> {
        events.retain(|event| match &self.subject {
            Subject::Key(key) => event.key == *key,
            Subject::Prefix(prefix) => event.key.starts_with(prefix),
        });
        events.sort_by(|one, other| one.key.cmp(&other.key));
        for (event, received) in events.iter_mut().zip(received) {
            event.version = event.version.or(received.version);
            event.value.take_if(|_| !self.wants_values);
        }
        events
    }
}

impl Tenant {
    fn draw_subject(&self, rng: &mut Rng) -> Subject {
        let prefix: &str = pick(rng, &["", "", "", "", "h/", "j"]);
        if rng.chance(100_000) { Subject::Key(self.draw_key(rng)) } else { Subject::prefix(prefix) }
    }

    async fn begin_watch(
        &self,
        connection: Connection,
        subject: &Subject,
        start: Start,
    ) -> Result<Watch<Connection>> {
        Ok(Watch::begin(connection, self.keyspace, subject.clone(), start).await?)
    }

    /// Waits until the watch has reported all steps so far.
    pub(super) async fn catch_up(&mut self) -> Result {
        while let Some(follower) =
            self.follower.as_mut().filter(|follower| !follower.expected.is_empty())
        {
            follower.watch().hurry(PAUSE);
            follower.next().await?;
        }
        Ok(())
    }

    /// Turns the feed on or off, or changes its settings under a running watch.
    pub(super) async fn configure_feed(&mut self, rng: &mut Rng) -> Result {
        let mut feed = Feed::default();
        (feed.has_values, feed.retention_ms) =
            (rng.chance(700_000), pick(rng, &[1_000_000, 3_600_000]));
        let feed: Option<Feed> =
            (self.definitions.feed.is_none() || rng.chance(700_000)).then_some(feed);
        if feed.is_none() || rng.chance(500_000) {
            self.catch_up().await?;
            self.follower = None;
        }
        let actor = self.draw_actor(rng, Right::Admin);
        let result =
            kv_watch::set_feed(&actor.connection, self.keyspace, feed).await.map_err(Stop::from);
        if actor.check("configure the feed", (Right::Admin, ""), result)?.is_some() {
            self.definitions.feed = feed;
        }
        self.check_definitions().await?;
        if self.follower.is_none() { self.start_watch(rng).await } else { Ok(()) }
    }

    pub(super) async fn start_watch(&mut self, rng: &mut Rng) -> Result {
        self.check_unchanged("a change of the feed", &[]).await?;
        let (subject, wants_values) = (self.draw_subject(rng), rng.chance(800_000));
        let start: Start =
            pick(rng, &[Start::Now, Start::Snapshot, Start::Snapshot, Start::After(self.state.at)]);
        let watch = self.begin_watch(self.admin.clone(), &subject, start).await;
        if self.definitions.feed.is_none() {
            return ensure_eq(
                "a watch without a feed",
                error_kind(watch)?,
                Some(ErrorKind::NoFeed),
            );
        }
        let mut watch: Watch<Connection> =
            if wants_values { watch? } else { watch?.without_values() };
        let mut snapshot: Vec<(Timestamp, Change)> = Vec::new();
        let cursor: Cursor = loop {
            match watch.next().await? {
                WatchEvent::Snapshot(page) => snapshot.extend(page),
                WatchEvent::Progress(cursor) if cursor.version >= self.state.at => break cursor,
                event => {
                    return Err(Stop::Violation(format!(
                        "a watch from {start:?} begins with {event:?}"
                    )));
                }
            }
        };
        let mut expected: Vec<(Timestamp, Change)> = Vec::new();
        for (key, entry) in self.observe(cursor.version).await?.keys {
            let (kind, value) = entry.kind_and_string();
            if start == Start::Snapshot && subject.contains(&key) {
                expected.push((
                    entry.version,
                    Change::existing(key, kind, value.filter(|_| wants_values), entry.expires),
                ));
            }
        }
        ensure_eq("the snapshot of a watch", snapshot, expected)?;
        // The short lease may have ended just before the cursor, so the events up to this step are unknown.
        self.check_unchanged("the start of a watch", &[]).await?;
        let (admin, expected) = (self.admin.clone(), [(Timestamp(0)..self.state.at, None)].into());
        let (watch, (copy, received)) = (Mutex::new(watch), Default::default());
        self.follower = Some(Follower {
            overwrites: Vec::new(),
            watch,
            admin,
            subject,
            wants_values,
            cursor,
            copy,
            received,
            expected,
        });
        Ok(())
    }

    /// Replaces the watch by one that resumes at its cursor, and whose connection may fail once.
    pub(super) async fn resume_watch(&mut self, rng: &mut Rng) -> Result {
        let Some(mut follower) = self.follower.take() else { return Ok(()) };
        let cursor: Cursor = follower.cursor;
        let stored: String = follower.watch().scoped(cursor).to_string();
        let resume = Start::Resume(stored.parse().map_err(CallError::from)?);
        let start: Start =
            pick(rng, &[resume, Start::Resume(cursor), Start::After(cursor.version)]);
        let watch: Watch<Connection> =
            match self.begin_watch(self.admin.unreliable(rng, 100), &follower.subject, start).await
            {
                Err(Stop::Failed(CallError::Unavailable { .. })) => {
                    self.begin_watch(self.admin.clone(), &follower.subject, start).await?
                }
                watch => watch?,
            };
        *follower.watch() = if follower.wants_values { watch } else { watch.without_values() };
        let foreign = Watch::begin(
            self.admin.clone(),
            self.lease_service.system,
            follower.subject.clone(),
            resume,
        );
        let error: Option<ErrorKind> = error_kind(foreign.await.map_err(Stop::from))?;
        self.follower = Some(follower);
        ensure_eq("a watch with the cursor of another keyspace", error, Some(ErrorKind::Invalid))
    }

    pub(super) async fn probe_watch_permission(&self, rng: &mut Rng) -> Result {
        let (user, subject) = (self.user(), self.draw_subject(rng));
        if self.definitions.feed.is_none() {
            return Ok(());
        }
        let (Subject::Key(prefix) | Subject::Prefix(prefix)) = &subject;
        let result = self.begin_watch(user.connection.clone(), &subject, Start::Now).await;
        user.check(
            &format!("watch {subject:?}"),
            (Right::Read, &String::from_utf8_lossy(prefix)),
            result,
        )
        .map(drop)
    }
}
