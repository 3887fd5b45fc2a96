//! `CLIENT TRACKING`: telling clients that a key in their cache has changed.
//!
//! A key is noted before it is read, and the [feed](crate::changes) tells of its next change. That may come before the
//! reply to the read, which the client would then keep for ever; so the invalidation of a key that is being read is
//! repeated after the reply. A write through this gate invalidates before its own reply, as in Redis, so a client reads
//! its own writes. Whenever the gate may have missed a change in a database, it empties the caches of its readers.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use bytes::Bytes;
use kv_types::access::Right;
use kv_types::feed::Change;
use kv_types::id::KeyspaceId;
use kv_types::op::Key;
use kv_types::planted;

use crate::api::ClientId;
use crate::expiries::Expiries;
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::state::{Shared, State};

/// The memory of all noted keys. Beyond it keys are invalidated though they have not changed.
const BYTES_MAX: usize = 32 << 20;
/// An allowance for a key's entries here and among the expiries, and for each of its clients.
const KEY_BYTES: usize = 320;
const CLIENT_BYTES: usize = 24;
/// The most invalidations that wait for a client's replies. Beyond them it gets one for everything.
const DEFERRED_MAX: usize = 1_024;
/// The channel on which a client of version 2 gets those of another one.
pub(crate) const CHANNEL: &str = "__redis__:invalidate";

/// The reads of a client that are noted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    All,
    /// Those behind `CLIENT CACHING YES`.
    OptIn,
    /// Those not behind `CLIENT CACHING NO`.
    OptOut,
    /// None: it hears of all keys with these prefixes.
    Broadcast(BTreeSet<Bytes>),
}

/// A client with a cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracker {
    pub(crate) mode: Mode,
    /// The client that gets its invalidations.
    pub(crate) redirect: Option<ClientId>,
    /// The number of commands, the present one included, for which `CLIENT CACHING` still counts.
    pub(crate) excepted_count: u8,
    /// The keys that its current command reads. More than [`DEFERRED_MAX`] stand for all keys.
    reading: BTreeSet<Bytes>,
    /// The invalidations that follow the reply to that command, of which none stands for all keys.
    deferred: BTreeSet<Option<Bytes>>,
}

impl Tracker {
    fn is_reading(&self, key: Option<&Bytes>) -> bool {
        self.reading.len() > DEFERRED_MAX
            || key.map_or(!self.reading.is_empty(), |key| self.reading.contains(key))
    }

    fn defer(&mut self, key: Option<Bytes>) {
        self.deferred.insert(key.filter(|_| self.deferred.len() < DEFERRED_MAX));
    }

    fn has_prefix_of(&self, key: &Key) -> bool {
        matches!(&self.mode, Mode::Broadcast(all) if all.iter().any(|prefix| key.bytes.starts_with(prefix)))
    }
}

/// The caches of all clients.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    pub(crate) trackers: BTreeMap<ClientId, Tracker>,
    /// The keys that clients may have cached. Some of the clients may have gone.
    noted: BTreeMap<Key, BTreeSet<ClientId>>,
    bytes: usize,
    pub(crate) expiries: Expiries,
    /// The keys that the present command of a client may write.
    written: BTreeMap<ClientId, BTreeSet<Key>>,
    /// The databases whose keys it may all replace.
    flushed: BTreeMap<ClientId, BTreeSet<KeyspaceId>>,
}

impl Tracking {
    pub(crate) fn is_used(&self) -> bool {
        !self.trackers.is_empty()
    }

    /// Ends the tracking of a client.
    pub(crate) fn stop(&mut self, id: ClientId) {
        if self.trackers.remove(&id).is_some() && !self.is_used() {
            *self = Self::default();
        }
    }
}

impl State {
    /// Notes keys that a client is about to read.
    pub(crate) fn note_read(&mut self, shared: &Shared, id: ClientId, keys: Vec<Key>) {
        let login = self.login_of(id);
        let Tracking { trackers, noted, bytes, expiries, .. } = &mut self.tracking;
        let Some(tracker) = trackers.get_mut(&id) else { return };
        // A client must not learn when a key changes that it may not read.
        for key in keys.into_iter().filter(|key| self.access.allows(login, Right::Read, key)) {
            let is_cached: bool = match tracker.mode {
                Mode::All => true,
                Mode::OptIn => tracker.excepted_count > 0,
                Mode::OptOut => tracker.excepted_count == 0,
                Mode::Broadcast(_) => tracker.has_prefix_of(&key),
            };
            if !is_cached {
                continue;
            }
            // A copy, because the name is a small part of its request.
            let key = Key { bytes: Bytes::copy_from_slice(&key.bytes), ..key };
            if tracker.reading.len() <= DEFERRED_MAX {
                tracker.reading.insert(key.bytes.clone());
            }
            // Without a feed nothing would report a change, so the value must not stay in the cache.
            if !self.followers.is_following(key.keyspace) {
                tracker.defer(Some(key.bytes));
                continue;
            }
            let clients = noted.entry(key).or_insert_with_key(|key| {
                *bytes += KEY_BYTES + key.bytes.len();
                expiries.add(key.clone(), shared, &mut self.runner);
                BTreeSet::new()
            });
            *bytes += if clients.insert(id) { CLIENT_BYTES } else { 0 };
        }
        while self.tracking.bytes > BYTES_MAX
            && let Some(first) = self.tracking.noted.keys().next().cloned()
        {
            self.invalidate(&first);
        }
    }

    /// Notes keys that a client is about to write. A write that will be denied must not empty the caches of others.
    pub(crate) fn note_write(&mut self, id: ClientId, keys: impl IntoIterator<Item = Key>) {
        if self.tracking.is_used() {
            let login = self.login_of(id);
            let allowed =
                keys.into_iter().filter(|key| self.access.allows(login, Right::Write, key));
            self.tracking.written.entry(id).or_default().extend(allowed);
        }
    }

    /// Notes databases that a client is about to flush or swap.
    pub(crate) fn note_flush(&mut self, id: ClientId, keyspaces: impl Iterator<Item = KeyspaceId>) {
        self.tracking.flushed.entry(id).or_default().extend(keyspaces);
    }

    /// Invalidates what a client has written, before its replies.
    pub(crate) fn before_replies(&mut self, id: ClientId) {
        for key in self.tracking.written.remove(&id).unwrap_or_default() {
            let mut clients: BTreeSet<ClientId> = self.forget(&key);
            clients.extend(self.is_broadcast_to(id, &key).then_some(id));
            // The writer's reply follows at once, so one invalidation after it is enough for a key that it has read.
            let writer = self.tracking.trackers.get_mut(&id);
            if let Some(writer) = writer.filter(|writer| writer.is_reading(Some(&key.bytes)))
                && clients.remove(&id)
            {
                writer.defer(Some(key.bytes.clone()));
            }
            clients.into_iter().for_each(|id| self.tell(id, Some(key.bytes.clone())));
        }
        let Some(flushed) = self.tracking.flushed.remove(&id) else { return };
        let reads_there = |id: &ClientId| {
            flushed
                .iter()
                .any(|keyspace| self.access.allows_some(self.login_of(*id), Right::Read, *keyspace))
        };
        let readers: Vec<ClientId> =
            self.tracking.trackers.keys().copied().filter(reads_there).collect();
        flushed.into_iter().for_each(|keyspace| _ = self.forget_database(keyspace));
        readers.into_iter().for_each(|id| self.tell(id, None));
    }

    /// Empties the cache of a client that will get no further replies.
    pub(crate) fn invalidate_now(&mut self, id: ClientId) {
        self.tell(id, None);
    }

    /// Sends the invalidations that have waited for a client's replies.
    pub(crate) fn after_replies(&mut self, id: ClientId) {
        let Some(tracker) = self.tracking.trackers.get_mut(&id) else { return };
        if self.clients.get(&id).is_some_and(|client| !client.session.multi.is_open()) {
            tracker.excepted_count = tracker.excepted_count.saturating_sub(1);
        }
        tracker.reading.clear();
        mem::take(&mut tracker.deferred).into_iter().for_each(|key| self.tell(id, key));
    }

    /// Takes the changes of a commit.
    pub(crate) fn on_changed(&mut self, keyspace: KeyspaceId, changes: &[Change]) {
        for change in changes {
            let key = Key { keyspace, bytes: change.key.clone() };
            let mut clients: BTreeSet<ClientId> = self.forget(&key);
            clients.extend(
                self.tracking.trackers.keys().filter(|id| self.is_broadcast_to(**id, &key)),
            );
            clients.into_iter().for_each(|id| self.tell(id, Some(key.bytes.clone())));
        }
    }

    fn is_broadcast_to(&self, id: ClientId, key: &Key) -> bool {
        self.tracking.trackers.get(&id).is_some_and(|tracker| tracker.has_prefix_of(key))
            && self.access.allows(self.login_of(id), Right::Read, key)
    }

    /// Stops tracking a key, and returns the clients that have read it.
    fn forget(&mut self, key: &Key) -> BTreeSet<ClientId> {
        let Some(clients) = self.tracking.noted.remove(key) else { return BTreeSet::new() };
        self.tracking.bytes -= KEY_BYTES + key.bytes.len() + CLIENT_BYTES * clients.len();
        self.tracking.expiries.remove(key);
        clients
    }

    fn forget_database(&mut self, keyspace: KeyspaceId) -> BTreeSet<ClientId> {
        let keys: Vec<Key> =
            self.tracking.noted.keys().filter(|key| key.keyspace == keyspace).cloned().collect();
        keys.iter().flat_map(|key| self.forget(key)).collect()
    }

    pub(crate) fn invalidate(&mut self, key: &Key) {
        self.forget(key).into_iter().for_each(|id| self.tell(id, Some(key.bytes.clone())));
    }

    /// Empties the caches that may hold keys of a database.
    pub(crate) fn invalidate_database(&mut self, keyspace: KeyspaceId) {
        let mut clients: BTreeSet<ClientId> = self.forget_database(keyspace);
        // A broadcast client may fill its cache through other connections.
        let trackers = self.tracking.trackers.iter();
        clients.extend(
            trackers
                .filter(|(_, tracker)| matches!(tracker.mode, Mode::Broadcast(_)))
                .map(|(id, _)| id),
        );
        clients.into_iter().for_each(|id| self.tell(id, None));
    }

    fn tell(&mut self, id: ClientId, key: Option<Bytes>) {
        let Some(tracker) = self.tracking.trackers.get_mut(&id) else { return };
        planted!(Mutant::InvalidationOvertakes, tracker.reading.clear());
        // It is sent now as well: the command may block, and the cache may hold an earlier value.
        if tracker.is_reading(key.as_ref()) {
            tracker.defer(key.clone());
        }
        let (to, keys): (ClientId, Reply) =
            (tracker.redirect.unwrap_or(id), key.map(|key| Reply::array([key])).into());
        match self.clients.get(&to).map(|client| &client.session) {
            Some(session) if session.is_resp3 => {
                self.push(to, &Reply::Push(vec!["invalidate".into(), keys]))
            }
            Some(session) if to != id && session.topic_count() > 0 => {
                self.push(to, &Reply::Push(vec!["message".into(), CHANNEL.into(), keys]));
            }
            None if self.clients.get(&id).is_some_and(|client| client.session.is_resp3) => {
                self.push(id, &Reply::Push(vec!["tracking-redir-broken".into(), to.0.into()]));
            }
            Some(_) | None => {}
        }
    }
}
