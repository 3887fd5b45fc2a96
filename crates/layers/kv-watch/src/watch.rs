//! The merge of the shards' changes into the order of their commits.
//!
//! Each shard has one question out that waits for news. When one shard has news, those whose marks lie below it are
//! asked to reach it, and then all changes up to the least mark are given out. The same happens from time to time with
//! a new timestamp, so that the cursor of an idle watch moves.
//!
//! A shard is asked only while the watch has no whole commit of it, and only while the watch is polled. So a slow
//! reader holds a page and a commit of each shard, and costs the nodes nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store, answer, catalog};
use kv_types::feed::{Change, Changes, End, Feed, Position, Question};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Row};
use kv_types::values::{ErrorKind, Head, ValueError};
use kv_types::{planted, ring};

use crate::PAUSE;
use crate::cursor::{Cursor, Scope};
use crate::mutants::Mutant;

/// The time between two marks of progress.
const PROGRESS: Duration = Duration::from_secs(1);
/// The size of a snapshot's page.
const SNAPSHOT_PAGE: PageLimit = PageLimit { rows: 1_000, bytes: 256 * 1024 };

type Pending<T, S> = Option<Pin<Box<dyn Future<Output = Result<T, <S as Store>::Error>> + Send>>>;

/// The keys to watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A single key. The watch reads one shard.
    Key(Bytes),
    /// All keys with this prefix. The watch reads one shard if the prefix contains a complete `{tag}`, and all shards
    /// otherwise.
    Prefix(Bytes),
}

impl Subject {
    /// Watches a single key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::Key(key.into())
    }

    /// Watches all keys with a prefix. An empty prefix watches the whole keyspace.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self::Prefix(prefix.into())
    }

    /// Returns whether `key` is watched.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    fn place(self, keyspace: KeyspaceId, shard_count: u32) -> (KeyRange, Option<ShardId>) {
        match self {
            Self::Key(bytes) => (
                KeyRange::from(bytes.clone()..=bytes.clone()).within(keyspace),
                Some(ring::shard_of(&Key { keyspace, bytes }, shard_count)),
            ),
            Self::Prefix(bytes) => (
                KeyRange::prefix(bytes.clone()).within(keyspace),
                ring::shard_of_prefix(&Key { keyspace, bytes }, shard_count),
            ),
        }
    }
}

/// Where a watch starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// Deliver all commits from now on.
    Now,
    /// Deliver the current state of the keys, and then all later commits.
    Snapshot,
    /// Deliver all commits after this version.
    After(Timestamp),
    /// Resume an earlier watch: deliver all commits after its cursor.
    /// A [scoped](Watch::scoped) cursor of another cluster, key or prefix is rejected.
    Resume(Cursor),
}

/// The changes of one transaction, batch or write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Commit {
    /// The commit timestamp, which is the new version of the keys.
    pub version: Timestamp,
    /// The changes to watched keys, sorted by key.
    pub changes: Vec<Change>,
}

/// An event delivered by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A page of the initial snapshot: keys with their versions. The snapshot is complete at the first other event.
    Snapshot(Vec<(Timestamp, Change)>),
    /// A commit, and the cursor from which to resume after it.
    Commit(Commit, Cursor),
    /// All commits up to this cursor have been delivered. A watch sends this first, and then about once per second.
    Progress(Cursor),
}

/// The changes of one shard.
struct Lane<S: Store> {
    shard: ShardId,
    /// The place before which all changes are given out or in `changes`.
    position: Position,
    changes: VecDeque<(Timestamp, Change)>,
    /// The question that waits for news, and the one for a mark.
    questions: [Pending<Box<Changes>, S>; 2],
    /// The mark at which each of them was asked.
    asked_at: [Timestamp; 2],
}

/// A reader of a feed.
///
/// - Commits come in the order of their versions, each once and whole.
/// - No commit comes at or below a cursor that was given.
pub struct Watch<S: Store> {
    store: S,
    range: KeyRange,
    /// None if the watch began without asking a node.
    scope: Option<Scope>,
    wants_values: bool,
    /// The most bytes of values that it keeps for one shard.
    lane_bytes_max: usize,
    /// The changes whose values it has dropped for that.
    deferred: BTreeSet<(Timestamp, Bytes)>,
    lanes: Vec<Lane<S>>,
    /// The part of the snapshot that is not given out.
    unlisted: Option<KeyRange>,
    /// The version up to which all commits are in `ready` or given out.
    mark: Timestamp,
    /// The version that all shards are asked to reach.
    target: Timestamp,
    /// The version at which the next mark of progress is given.
    progress: Option<Timestamp>,
    /// The wait for the timestamp of that mark.
    clock: Pending<Timestamp, S>,
    interval: Duration,
    ready: VecDeque<Commit>,
}

impl<S: Store> fmt::Debug for Watch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("range", &self.range)
            .field("mark", &self.mark)
            .finish_non_exhaustive()
    }
}

impl<S: Store + 'static> Watch<S> {
    /// Begins a watch.
    ///
    /// # Errors
    /// Those of the store, also if there is no feed or the cursor does not fit. *Nothing was changed.*
    pub async fn begin(
        store: S,
        keyspace: KeyspaceId,
        subject: Subject,
        start: Start,
    ) -> Result<Self, S::Error> {
        Feed::default().check(keyspace)?;
        let now: Timestamp = catalog::timestamp(&store).await?;
        let map = answer::map(store.call(Call::Map).await?).map;
        let scope = Scope::new(map.cluster, &subject);
        let after: Timestamp = match start {
            Start::Now | Start::Snapshot => now,
            Start::After(version) => version,
            Start::Resume(cursor) => cursor.version_for(keyspace, scope)?,
        };
        if after > now {
            let message = "the cursor or version is in the future, so it belongs to another cluster; \
                           start again from a snapshot";
            return Err(ErrorKind::Invalid.because(message).into());
        }
        let mut watch =
            Self::after(store, Cursor::new(keyspace, after), subject, map.shard_count());
        watch.scope = Some(scope);
        // One shard tells at once of a missing feed or right. The others may have floors of their own.
        let probe: Box<Question> = watch.question(&watch.lanes[0], Some(after));
        watch.store.call(Call::Changes(watch.lanes[0].shard, probe)).await?;
        watch.unlisted = (start == Start::Snapshot).then(|| watch.range.clone());
        watch.progress = Some(after);
        Ok(watch)
    }

    /// A watch behind an issued version, without a first mark. No node is asked.
    pub fn after(store: S, cursor: Cursor, subject: Subject, shard_count: u32) -> Self {
        let Cursor { keyspace, version, .. } = cursor;
        let (range, only) = subject.place(keyspace, shard_count);
        let lane = |shard: ShardId| Lane {
            shard,
            position: Position::behind(version),
            changes: VecDeque::new(),
            questions: [None, None],
            asked_at: [version; 2],
        };
        let shards =
            (1..=shard_count).map(ShardId).filter(|shard| only.is_none_or(|only| only == *shard));
        Self {
            store,
            range,
            scope: None,
            wants_values: true,
            lane_bytes_max: usize::MAX,
            deferred: BTreeSet::new(),
            lanes: shards.map(lane).collect(),
            unlisted: None,
            mark: version,
            target: version,
            progress: None,
            clock: None,
            interval: PROGRESS,
            ready: VecDeque::new(),
        }
    }

    /// Ties a cursor to the cluster and subject of this watch, so that no other watch accepts it.
    pub fn scoped(&self, cursor: Cursor) -> Cursor {
        Cursor { scope: self.scope, ..cursor }
    }

    /// The same watch without the values of strings.
    #[must_use]
    pub fn without_values(self) -> Self {
        Self { wants_values: false, ..self }
    }

    /// Keeps about so many bytes of values at most, however large a commit is. Further changes come without their
    /// values, which [`Watch::take_deferred`] tells and [`deferred_value`] fetches one by one.
    #[must_use]
    pub fn with_value_budget(self, bytes_max: usize) -> Self {
        Self { lane_bytes_max: bytes_max / self.lanes.len().max(1), ..self }
    }

    /// The keys of a commit whose values were left out.
    pub fn take_deferred(&mut self, version: Timestamp) -> BTreeSet<Bytes> {
        let later = self.deferred.split_off(&(version.after(1), Bytes::new()));
        let due = std::mem::replace(&mut self.deferred, later);
        due.into_iter().filter(|(at, _)| *at == version).map(|(_, key)| key).collect()
    }

    /// Has the following marks come within `time`, if that is sooner than usual.
    pub fn hurry(&mut self, time: Duration) {
        self.interval = time.clamp(PAUSE, PROGRESS);
    }

    /// Returns whether [`Watch::next`] has a commit without asking a node.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next event. The future may be dropped, which loses nothing.
    ///
    /// # Errors
    /// Those of the store. *Nothing was changed,* and a further call goes on at the same place.
    pub async fn next(&mut self) -> Result<Event, S::Error> {
        let Some(rest) = self.unlisted.clone() else {
            return poll_fn(|context| self.poll(context)).await;
        };
        let string_bytes_max: u32 = if self.wants_values { u32::MAX } else { 0 };
        let (at, limit, direction) = (self.mark, SNAPSHOT_PAGE, Direction::Forward);
        let list = Call::ListAt { range: rest.clone(), at, limit, string_bytes_max, direction };
        let page = answer::page(self.store.call(list).await?);
        let existing = |Row { key, found }: Row| {
            let Head { kind, string, expires, .. } = Head::from_value(&found.value)?;
            Ok((found.version, Change::existing(key.bytes, kind, string, expires)))
        };
        let keys: Vec<_> =
            page.rows.into_iter().map(existing).collect::<Result<_, ValueError>>()?;
        self.unlisted = page.next.map(|start| KeyRange { start, ..rest });
        Ok(Event::Snapshot(keys))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Event, S::Error>> {
        let keyspace: KeyspaceId = self.range.start.keyspace;
        loop {
            if let Some(commit) = self.ready.pop_front() {
                let mut cursor = Cursor::new(keyspace, commit.version);
                planted!(
                    Mutant::CursorTooFar,
                    cursor.version = self.ready.front().map_or(self.mark, |next| next.version)
                );
                return Poll::Ready(Ok(Event::Commit(commit, cursor)));
            } else if self.progress.take_if(|due| *due <= self.mark).is_some() {
                return Poll::Ready(Ok(Event::Progress(Cursor::new(keyspace, self.mark))));
            }
            self.ask();
            if !self.take_answers(context)? {
                return Poll::Pending;
            }
            self.merge();
        }
    }

    fn question(&self, lane: &Lane<S>, until: Option<Timestamp>) -> Box<Question> {
        let (range, from) = (self.range.clone(), lane.position.clone());
        Question { range, from, until, wants_values: self.wants_values }.into()
    }

    fn ask(&mut self) {
        if self.clock.is_none() && self.progress.is_none() {
            let (store, interval): (S, Duration) = (self.store.clone(), self.interval);
            self.clock = Some(Box::pin(async move {
                store.sleep(interval).await;
                catalog::timestamp(&store).await
            }));
        }
        for at in 0..self.lanes.len() {
            let lane: &Lane<S> = &self.lanes[at];
            let until: Option<Timestamp> =
                (lane.position.mark() < self.target).then_some(self.target);
            let slot = usize::from(until.is_some());
            let has_commit: bool =
                lane.changes.front().is_some_and(|(first, _)| *first <= lane.position.mark());
            if lane.questions[slot].is_none() && !has_commit {
                let asking = changes(self.store.clone(), lane.shard, self.question(lane, until));
                let lane: &mut Lane<S> = &mut self.lanes[at];
                lane.questions[slot] = Some(Box::pin(asking));
                lane.asked_at[slot] = lane.position.mark();
            }
        }
    }

    /// Returns whether any has come.
    fn take_answers(&mut self, context: &mut Context<'_>) -> Result<bool, S::Error> {
        let mut has_any: bool = false;
        if let Some(now) = take::<_, S>(&mut self.clock, context)? {
            (self.target, self.progress, has_any) = (self.target.max(now), Some(now), true);
        }
        for Lane { position, changes, questions, asked_at, .. } in &mut self.lanes {
            for (question, asked_at) in questions.iter_mut().zip(*asked_at) {
                let answer = take::<_, S>(question, context);
                // The other question has passed its place, which may have left the retention since.
                if answer.is_err() && asked_at < position.mark() {
                    has_any = true;
                    continue;
                }
                let Some(page) = answer? else { continue };
                // The two questions of a shard overlap.
                let is_new = |(at, change): &(Timestamp, Change)| {
                    (*at, &change.key) >= (position.at, &position.key)
                };
                let known_count = changes.len();
                changes.extend(page.changes.into_iter().filter(is_new));
                if self.lane_bytes_max < usize::MAX {
                    defer_values(changes, known_count, self.lane_bytes_max, &mut self.deferred);
                }
                *position = page.next.max(position.clone());
                self.target = changes.back().map_or(self.target, |(at, _)| self.target.max(*at));
                has_any = true;
            }
        }
        Ok(has_any)
    }

    /// Makes commits of the changes that all shards have passed.
    fn merge(&mut self) {
        let marks = self.lanes.iter().map(|lane| lane.position.mark());
        self.mark = if planted!(Mutant::WatchPassesShard) { marks.max() } else { marks.min() }
            .unwrap_or(self.mark);
        let mut commits: BTreeMap<Timestamp, Vec<Change>> = BTreeMap::new();
        for Lane { changes, .. } in &mut self.lanes {
            let count: usize = changes.partition_point(|(at, _)| *at <= self.mark);
            changes
                .drain(..count)
                .for_each(|(at, change)| commits.entry(at).or_default().push(change));
        }
        if !commits.is_empty() {
            kv_types::mark!(ChangesMerged);
        }
        self.ready.extend(commits.into_iter().map(|(version, mut changes)| {
            changes.sort_by(|one, other| one.key.cmp(&other.key));
            Commit { version, changes }
        }));
    }
}

/// Drops the values of a shard's newest changes, from `first` on, that do not fit into its part of the budget.
fn defer_values(
    changes: &mut VecDeque<(Timestamp, Change)>,
    first: usize,
    bytes_max: usize,
    deferred: &mut BTreeSet<(Timestamp, Bytes)>,
) {
    let size = |change: &Change| change.value.as_ref().map_or(0, Bytes::len);
    let mut bytes: usize = changes.range(..first).map(|(_, change)| size(change)).sum();
    for (at, change) in changes.range_mut(first..) {
        if bytes + size(change) <= bytes_max {
            bytes += size(change);
        } else if change.value.take().is_some() {
            // The key may be a slice of the page that holds the value.
            change.key = Bytes::copy_from_slice(&change.key);
            deferred.insert((*at, change.key.clone()));
        }
    }
}

/// The value that a commit has left in a key, from the feed. It is there for as long as the change is.
///
/// # Errors
/// Those of the store. *Nothing was changed.*
pub async fn deferred_value<S: Store>(
    store: &S,
    key: &Key,
    version: Timestamp,
) -> Result<Option<Bytes>, S::Error> {
    let (range, _) = Subject::Key(key.bytes.clone()).place(key.keyspace, 1);
    let from = Position { at: version, key: key.bytes.clone() };
    let question = Question { range, from, until: Some(version), wants_values: true };
    let shard = ring::shard_of(key, shard_count(store).await?);
    let page = answer::changes(store.call(Call::Changes(shard, question.into())).await?);
    Ok(page.changes.into_iter().find(|(at, _)| *at == version).and_then(|(_, change)| change.value))
}

/// The number of shards of the cluster.
pub(crate) async fn shard_count<S: Store>(store: &S) -> Result<u32, S::Error> {
    let view = answer::map(store.call(Call::Map).await?);
    Ok(view.map.shard_count())
}

/// Asks a shard. A node that holds too many questions answers at once, and is then left alone for a moment.
async fn changes<S: Store>(
    store: S,
    shard: ShardId,
    question: Box<Question>,
) -> Result<Box<Changes>, S::Error> {
    let (asked_at, is_held) = (store.now(), question.until.is_none());
    let page = answer::changes(store.call(Call::Changes(shard, question)).await?);
    if is_held && page.changes.is_empty() && page.end != End::Page && store.now() < asked_at + PAUSE
    {
        store.sleep(PAUSE).await;
    }
    Ok(page)
}

/// The result of a wait that has ended.
fn take<T, S: Store>(
    pending: &mut Pending<T, S>,
    context: &mut Context<'_>,
) -> Result<Option<T>, S::Error> {
    let Some(Poll::Ready(result)) = pending.as_mut().map(|it| it.as_mut().poll(context)) else {
        return Ok(None);
    };
    *pending = None;
    result.map(Some)
}
