//! Keyspace notifications, and the feeds that they and [tracking](crate::tracking) come from.
//!
//! While any client wants them, a task follows the feed of each database. It tells only the clients of this gate, so a
//! write through any node or port reaches them, and none passes the hub of publications. The task reads for the node,
//! and the gate checks the rights of each receiver.
//!
//! The setting `notify-keyspace-events` is a key of `redis.system`, so it holds for all nodes and outlasts restarts.
//! Gates poll for new settings and feeds. Whoever enables one then writes a key there, and the other gates read the
//! feed from that key's version, so they miss nothing between two polls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store as _, StoreError as _, TaskId, catalog};
use kv_types::feed::{Change, Feed};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::Catalog;
use kv_types::op::Key;
use kv_types::values::{Expiry, Lifetime, Only, Op, Output, StringOp};
use kv_watch::{Event, Start, Subject, Watch};

use crate::error::Result;
use crate::results::{Description, output_of};
use crate::state::{Database, Shared, State};

/// The name of the setting, and of its key.
pub(crate) const SETTING: &str = "notify-keyspace-events";
/// The keyspace of scripts, functions and settings.
pub const SYSTEM: &str = "redis.system";
/// The number of databases. All but the first are the keyspaces `db1` and so on.
pub const DATABASE_COUNT: i64 = 16;
/// The classes of events that `A` stands for, and the further letters, in the order in which Redis shows them.
const CLASSES: &str = "g$lshzxetd";
const OTHERS: &str = "nKEm";
/// The time between two looks at the setting, and before a lost feed is tried again.
const PAUSE: Duration = Duration::from_secs(1);
/// The TTL of the key that marks the start of a new feed.
const MARKER_TTL_MS: u64 = 60_000;

/// The feeds that a gate follows.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// The letters of the setting as last read, without `A`.
    letters: String,
    /// The task of each database.
    readers: BTreeMap<KeyspaceId, TaskId>,
    /// The task that looks at the setting.
    looker: Option<TaskId>,
    /// The timestamp before its last poll.
    polled_at: Option<Timestamp>,
    /// The tasks that call as the node.
    pub(crate) tasks: BTreeSet<TaskId>,
}

impl Followers {
    pub(crate) fn is_following(&self, keyspace: KeyspaceId) -> bool {
        self.readers.contains_key(&keyspace)
    }
}

/// The setting as Redis shows it; none if it has an unknown letter.
pub(crate) fn normal(letters: &str) -> Option<String> {
    let letters: String = letters.replace('A', CLASSES);
    let chosen: String =
        CLASSES.chars().chain(OTHERS.chars()).filter(|it| letters.contains(*it)).collect();
    letters.chars().all(|letter| chosen.contains(letter)).then(|| chosen.replace(CLASSES, "A"))
}

/// The databases that have a keyspace.
pub(crate) fn databases(catalog: &Catalog) -> Vec<Database> {
    let named = |number: i64| {
        Some(Database { number, keyspace: catalog.named(&format!("db{number}")).ok()?.id })
    };
    let others = (1..DATABASE_COUNT).filter_map(named).filter(|it| !it.keyspace.is_eventual());
    [Database::default()].into_iter().chain(others).collect()
}

/// The setting of the cluster.
pub(crate) async fn setting(shared: &Shared, catalog: &Catalog) -> Result<String> {
    let Ok(system) = catalog.named(SYSTEM) else { return Ok(String::new()) };
    let key = Key { keyspace: system.id, bytes: SETTING.into() };
    let get = Call::Run { key, op: Op::String(StringOp::Get).into(), at: None };
    match output_of(shared.call(get).await?)? {
        Output::Bytes(letters) => Ok(String::from_utf8_lossy(&letters).into()),
        _ => Ok(String::new()),
    }
}

/// Reads the setting, and follows the databases that have a feed if a client listens. Behind this call, no change is
/// missed.
pub(crate) async fn refresh(shared: &Shared) -> Result<()> {
    shared.with(|state| {
        if state.followers.looker.is_none() && state.has_feed_clients() {
            let task: TaskId = state.runner.spawn(look(shared.clone()));
            (state.followers.looker, state.followers.polled_at) = (Some(task), None);
            state.followers.tasks.insert(task);
        }
    });
    let now: Timestamp = update(shared).await?;
    shared.with(|state| _ = state.followers.polled_at.get_or_insert(now));
    Ok(())
}

/// Returns a timestamp from before all that it has read.
async fn update(shared: &Shared) -> Result<Timestamp> {
    let now: Timestamp = catalog::timestamp(shared).await?;
    let catalog: Catalog = catalog::keyspaces(shared).await?.catalog;
    let letters: String = setting(shared, &catalog).await?.replace('A', CLASSES);
    shared.with(|state| state.followers.letters = letters);
    if !shared.with(|state| state.needs_feeds()) {
        return Ok(now);
    }
    let view = kv_watch::schema(shared).await?;
    for database in databases(&catalog) {
        let (is_following, polled_at): (bool, Option<Timestamp>) = shared.with(|state| {
            (state.followers.is_following(database.keyspace), state.followers.polled_at)
        });
        if is_following || view.schema.feed(database.keyspace).is_none() {
            continue;
        }
        let mut after: Timestamp = now;
        if let Some(polled_at) = polled_at {
            match enabled_at(shared, &catalog, database).await? {
                enabled_at if enabled_at > polled_at => after = enabled_at,
                // The feed was enabled in another way, or was lost, so changes may have gone unseen.
                _ => shared.with(|state| state.invalidate_database(database.keyspace)),
            }
        }
        shared.with(|state| state.follow(shared, database, after));
    }
    Ok(now)
}

/// The name of the key that is written once a new database has its feed.
fn feed_marker(database: Database) -> Bytes {
    format!("feed-of-db{}", database.number).into()
}

/// The last time at which a gate has enabled notifications, or the feed of this database.
async fn enabled_at(shared: &Shared, catalog: &Catalog, database: Database) -> Result<Timestamp> {
    let mut latest = Timestamp::default();
    let Ok(system) = catalog.named(SYSTEM) else { return Ok(latest) };
    for bytes in [SETTING.into(), feed_marker(database)] {
        let call = Call::Run {
            key: Key { keyspace: system.id, bytes },
            op: Description::OP.into(),
            at: None,
        };
        let found = Description::of(output_of(shared.call(call).await?)?);
        if found.exists {
            latest = latest.max(Timestamp(found.version.cast_unsigned()));
        }
    }
    Ok(latest)
}

/// Returns whether a database lacks a feed that clients count on: notifications are enabled, or it is new and
/// database 0 has one.
pub(crate) async fn lacks_feed(
    shared: &Shared,
    catalog: &Catalog,
    database: Database,
    is_new: bool,
) -> Result<bool> {
    let view = match kv_watch::schema(shared).await {
        // The cluster is too old for feeds.
        Err(error) if !error.may_pass() => return Ok(false),
        view => view?,
    };
    if view.schema.feed(database.keyspace).is_some() {
        // Another client may be enabling it, and writes must wait until all shards record them.
        return Ok(view.followed < view.schema.version
            && view.schema.feed(database.keyspace) == Some(keys_only()));
    }
    let has_model: bool = view.schema.feed(KeyspaceId::DEFAULT).is_some();
    Ok(has_model && (is_new || !setting(shared, catalog).await?.is_empty()))
}

/// The feed that notifications and caches need.
pub(crate) fn keys_only() -> Feed {
    let mut feed = Feed::default();
    feed.has_values = false;
    feed
}

/// Enables the feed of a database. It acts as the node: an administrator has asked for events, and any user may be the
/// first to select a database.
pub(crate) async fn enable_feed(
    shared: &Shared,
    system: KeyspaceId,
    database: Database,
) -> Result<()> {
    shared.with(|state| state.followers.tasks.insert(state.runner.current()));
    let enable = async {
        kv_watch::set_feed(shared, database.keyspace, Some(keys_only())).await?;
        // The first of several clients counts. The marker is of use only until every gate has polled.
        let ttl = Lifetime::Until(Expiry::After(MARKER_TTL_MS));
        let op = Op::String(StringOp::Set(Bytes::new(), Only::Absent, ttl));
        let key = Key { keyspace: system, bytes: feed_marker(database) };
        shared.call(Call::Run { key, op: op.into(), at: None }).await
    };
    let result = enable.await;
    shared.with(|state| state.followers.tasks.remove(&state.runner.current()));
    Ok(result.map(drop)?)
}

/// The version from which on a database can be followed, or the way to give it a feed.
pub(crate) async fn demand_feed(shared: &Shared, database: Database) -> Result<Timestamp> {
    kv_watch::schema(shared).await?.schema.feed(database.keyspace).ok_or_else(Feed::missing)?;
    Ok(catalog::timestamp(shared).await?)
}

async fn look(shared: Shared) {
    loop {
        shared.sleep(PAUSE).await;
        if !shared.with(|state| state.has_feed_clients()) {
            break;
        }
        if let Ok(now) = update(&shared).await {
            shared.with(|state| state.followers.polled_at = Some(now));
        }
    }
    shared.with(|state| {
        state.followers.looker = None;
        state.followers.tasks.remove(&state.runner.current());
    });
}

/// Tells the clients of a database's changes behind `after`, as long as any wants them and the feed lasts.
async fn read(shared: Shared, database: Database, after: Timestamp) {
    let mut watch: Option<Watch<Shared>> = None;
    while shared.with(|state| state.needs_feeds()) {
        let event = match &mut watch {
            Some(watch) => watch.next().await.map(Some),
            None => {
                let begun = Watch::begin(
                    shared.clone(),
                    database.keyspace,
                    Subject::prefix(""),
                    Start::After(after),
                )
                .await;
                begun.map(|begun| (watch = Some(begun.without_values()), None).1)
            }
        };
        match event {
            Ok(Some(Event::Commit(commit, _))) => shared.with(|state| {
                state.on_changed(database.keyspace, &commit.changes);
                commit.changes.iter().for_each(|change| state.notify(database, change));
            }),
            Ok(_) => {}
            Err(error) => {
                // No cache may outlast an outage, in which other nodes may take writes. Notifications only come late.
                shared.with(|state| state.invalidate_database(database.keyspace));
                // The next poll starts another task if the database still has a feed.
                if !error.may_pass() {
                    break;
                }
                shared.sleep(PAUSE).await;
            }
        }
    }
    shared.with(|state| {
        state.followers.readers.remove(&database.keyspace);
        state.followers.tasks.remove(&state.runner.current());
    });
}

impl State {
    /// Follows a database from a version that has been issued, unless it is followed already.
    pub(crate) fn follow(&mut self, shared: &Shared, database: Database, after: Timestamp) {
        if !self.followers.is_following(database.keyspace) {
            let task: TaskId = self.runner.spawn(read(shared.clone(), database, after));
            self.followers.readers.insert(database.keyspace, task);
            self.followers.tasks.insert(task);
        }
    }

    fn has_feed_clients(&self) -> bool {
        self.wants_notifications() || self.tracking.is_used()
    }

    fn needs_feeds(&self) -> bool {
        self.notifies() || self.tracking.is_used()
    }

    fn notifies(&self) -> bool {
        self.followers.letters.contains(['K', 'E']) && self.wants_notifications()
    }

    fn notify(&mut self, Database { number, keyspace }: Database, change: &Change) {
        let has = |class: u8| self.followers.letters.contains(char::from(class));
        let (is_by_key, is_by_event) = (has(b'K'), has(b'E'));
        let (mut names, mut exists): (Vec<&'static str>, bool) =
            (Vec::new(), change.previous.is_some());
        for operation in &change.operations {
            let existed: bool = std::mem::replace(&mut exists, !operation.removes_key());
            names.extend((exists && !existed && has(b'n')).then_some("new"));
            names.extend(has(operation.class()).then(|| operation.name()));
        }
        // The store changes the TTL of one field at a time, while Redis sends one event for the command.
        names.dedup_by(|next, first| next == first && matches!(*first, "hexpire" | "hpersist"));
        let key = Key { keyspace, bytes: change.key.clone() };
        for name in names {
            if is_by_key {
                let channel: Bytes =
                    [format!("__keyspace@{number}__:").as_bytes(), &key.bytes].concat().into();
                self.deliver(&channel, &name.into(), Some(&key));
            }
            if is_by_event {
                self.deliver(
                    &format!("__keyevent@{number}__:{name}").into(),
                    &key.bytes,
                    Some(&key),
                );
            }
        }
    }
}
