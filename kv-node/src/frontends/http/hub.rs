//! One reader of a feed for all watchers of a user.
//!
//! The reader follows all that a grant of the user covers, and keeps the last commits in a ring. A watcher is only a
//! cursor into that ring, so one that does not read costs no memory, and an idle one no work. One that has fallen out
//! of the ring reads a page by itself, and looks again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use kv_client::feeds::{Change, Commit, Event, Start, Subject, Watch};
use kv_client::{Client, Timestamp};
use kv_types::access::{Login, UserId};
use kv_types::op::Key;
use kv_watch::Recent;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::Failure;
use super::events::write_commit;
use super::large_event::{WATCH_BYTES_MAX, is_large};

/// The pause after an error that may pass.
pub(super) const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// The most watchers of a user at one port.
const WATCHERS_MAX: usize = 20_000;
/// The bytes of commits in the rings of all readers together.
const RINGS_BYTES_MAX: usize = 16 << 20;
/// The watchers that read by themselves at a time, each a page of every shard.
const CATCHING_UP_MAX: usize = 8;
/// An allowance for a change beside its key and value.
const CHANGE_BYTES: usize = 128;

/// The readers of a port.
#[derive(Debug)]
pub(super) struct Hubs {
    /// A client that outlasts all connections.
    client: Client,
    /// By login and by the prefix that they follow.
    all: tokio::sync::Mutex<BTreeMap<(Login, Key), Weak<Hub>>>,
    /// Each reader has a clone, and so knows its share of the memory.
    sharers: Arc<()>,
    places: Mutex<BTreeMap<UserId, Arc<Semaphore>>>,
    pub(super) catching_up: Semaphore,
}

/// A reader, which ends with its last watcher.
#[derive(Debug)]
pub(super) struct Hub {
    state: Arc<Mutex<State>>,
    _reader: JoinSet<()>,
}

#[derive(Debug)]
struct State {
    ring: Recent<Told>,
    /// The reason for which the reader has ended.
    failure: Option<Failure>,
    last_number: u64,
    /// The watchers by their key or prefix, and their numbers.
    watchers: BTreeMap<Bytes, BTreeMap<u64, Watcher>>,
    /// The lengths that these have had, so that a key finds its prefixes without trying all.
    lengths: BTreeSet<usize>,
}

/// A commit with the data of its event, which is made once for all who watch the whole of it.
#[derive(Debug)]
pub(super) struct Told {
    pub(super) commit: Commit,
    pub(super) event: Vec<u8>,
}

#[derive(Debug)]
struct Watcher {
    is_prefix: bool,
    /// The version up to which the ring has nothing unread for it; none if it has nothing unread at all.
    unread_after: Option<Timestamp>,
    news: Arc<Notify>,
}

/// A watcher's place at a reader.
#[derive(Debug)]
pub(super) struct Seat {
    hub: Arc<Hub>,
    pub(super) subject: Subject,
    number: u64,
    /// Rings when the ring has got something for it, or the reader has ended.
    pub(super) news: Arc<Notify>,
    _place: tokio::sync::OwnedSemaphorePermit,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn size(Told { commit, event }: &Told) -> usize {
    let own = |it: &Change| CHANGE_BYTES + it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
    event.capacity() + commit.changes.iter().map(own).sum::<usize>()
}

fn text(subject: &Subject) -> &Bytes {
    let (Subject::Key(bytes) | Subject::Prefix(bytes)) = subject;
    bytes
}

impl Hubs {
    pub(super) fn new(client: Client) -> Self {
        let (all, sharers, places) = Default::default();
        Self { client, all, sharers, places, catching_up: Semaphore::new(CATCHING_UP_MAX) }
    }

    /// A place at the reader of the keys below `granted`, which is begun with the rights of `own` if there is none.
    pub(super) async fn join(
        &self,
        own: &Client,
        login: Login,
        granted: Key,
        subject: Subject,
    ) -> Result<Seat, Failure> {
        let new = || Semaphore::new(WATCHERS_MAX).into();
        let places: Arc<Semaphore> =
            Arc::clone(locked(&self.places).entry(login.user).or_insert_with(new));
        let place = places.try_acquire_owned().map_err(|_| Failure::too_many_watches())?;
        let name: (Login, Key) = (login, granted);
        let find = |all: &BTreeMap<(Login, Key), Weak<Hub>>| {
            all.get(&name)?.upgrade().filter(|hub| locked(&hub.state).failure.is_none())
        };
        let found: Option<Arc<Hub>> = find(&*self.all.lock().await);
        let hub: Arc<Hub> = match found {
            Some(hub) => hub,
            None => {
                let begun: Arc<Hub> = self.begin(own, name.1.bytes.clone()).await?.into();
                // Another watcher may have begun one meanwhile.
                let mut all = self.all.lock().await;
                let hub: Arc<Hub> = find(&all).unwrap_or(begun);
                all.retain(|_, hub| hub.strong_count() > 0);
                all.insert(name, Arc::downgrade(&hub));
                hub
            }
        };
        let (news, mut state) = (Arc::<Notify>::default(), locked(&hub.state));
        state.last_number += 1;
        let (number, is_prefix) = (state.last_number, matches!(subject, Subject::Prefix(_)));
        let watcher =
            Watcher { is_prefix, unread_after: Some(Timestamp(0)), news: Arc::clone(&news) };
        state.lengths.insert(text(&subject).len());
        state.watchers.entry(text(&subject).clone()).or_default().insert(number, watcher);
        drop(state);
        Ok(Seat { hub, subject, number, news, _place: place })
    }

    async fn begin(&self, own: &Client, prefix: Bytes) -> Result<Hub, Failure> {
        let mut watch: Watch = self
            .client
            .acting_like(own)
            .watch(Subject::Prefix(prefix), Start::Now)
            .await?
            .with_value_budget(WATCH_BYTES_MAX);
        let Event::Progress(first) = watch.next().await? else {
            unreachable!("a mark comes first")
        };
        let (failure, last_number, watchers, lengths) = Default::default();
        let ring: Recent<Told> = Recent::new(first.version);
        let state = Arc::new(Mutex::new(State { ring, failure, last_number, watchers, lengths }));
        let reader = read(watch, Arc::clone(&state), Arc::clone(&self.sharers));
        Ok(Hub { state, _reader: JoinSet::from_iter([reader]) })
    }
}

async fn read(mut watch: Watch, state: Arc<Mutex<State>>, sharers: Arc<()>) {
    loop {
        match watch.next().await {
            Ok(Event::Commit(commit, _)) => {
                let mut event: Vec<u8> = Vec::new();
                let mut bytes_max = RINGS_BYTES_MAX / Arc::strong_count(&sharers);
                if is_large(commit.changes.iter(), &watch.take_deferred(commit.version)) {
                    // It leaves the ring at once, so each of its watchers fetches it for itself.
                    bytes_max = 0;
                } else {
                    write_commit(commit.version, commit.changes.iter(), &mut event);
                }
                locked(&state).add(Told { commit, event }, bytes_max)
            }
            Ok(Event::Progress(cursor)) => locked(&state).ring.mark = cursor.version,
            Ok(Event::Snapshot(_)) => unreachable!("none was asked for"),
            Err(error) if error.is_retryable() => tokio::time::sleep(PAUSE).await,
            Err(error) => {
                let mut state = locked(&state);
                state.failure = Some(error.into());
                return state
                    .watchers
                    .values()
                    .flat_map(BTreeMap::values)
                    .for_each(|it| it.news.notify_one());
            }
        }
    }
}

impl State {
    fn add(&mut self, told: Told, bytes_max: usize) {
        for key in told.commit.changes.iter().map(|change| &change.key) {
            for length in self.lengths.range(..=key.len()) {
                let watchers = self
                    .watchers
                    .get_mut(&key[..*length])
                    .into_iter()
                    .flat_map(BTreeMap::values_mut);
                for watcher in watchers.filter(|it| {
                    it.unread_after.is_none() && (it.is_prefix || *length == key.len())
                }) {
                    watcher.unread_after = Some(self.ring.mark);
                    watcher.news.notify_one();
                }
            }
        }
        self.ring.push(told.commit.version, (size(&told), told), bytes_max);
    }
}

impl Seat {
    /// The number of watchers of the same keys.
    pub(super) fn crowd(&self) -> usize {
        locked(&self.hub.state).watchers.get(text(&self.subject)).map_or(0, BTreeMap::len)
    }

    /// Shows `visit` the commits behind `cursor` until it returns false, and moves the cursor. Returns false if the
    /// ring does not reach back so far.
    pub(super) fn take(
        &self,
        cursor: &mut Timestamp,
        mut visit: impl FnMut(&Told) -> bool,
    ) -> Result<bool, Failure> {
        let state: &mut State = &mut locked(&self.hub.state);
        state.failure.clone().map_or(Ok(()), Err)?;
        let own =
            state.watchers.get_mut(text(&self.subject)).and_then(|all| all.get_mut(&self.number));
        let own: &mut Watcher = own.expect("a watcher stays until its seat is dropped");
        *cursor = own.unread_after.unwrap_or(state.ring.mark).max(*cursor);
        let Some(mut unread) = state.ring.after(*cursor) else { return Ok(false) };
        own.unread_after = unread.find(|told| !visit(told)).map(|last| last.commit.version);
        *cursor = own.unread_after.unwrap_or(state.ring.mark).max(*cursor);
        own.unread_after.iter().for_each(|_| own.news.notify_one());
        Ok(true)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let watchers = &mut locked(&self.hub.state).watchers;
        if watchers
            .get_mut(text(&self.subject))
            .is_some_and(|all| (all.remove(&self.number), all.is_empty()).1)
        {
            watchers.remove(text(&self.subject));
        }
    }
}
