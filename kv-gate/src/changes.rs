//! Keyspace notifications, and the feeds that they and [tracking](crate::tracking) come from.
//!
//! While any client wants them, a task follows the feed of each database. It tells only the clients of this gate, so a
//! write through any node or port reaches them, and none passes the hub of publications. The task reads for the node,
//! and the gate checks the rights of each receiver.
//!
//! The setting `notify-keyspace-events` is a key of `redis.system`, so it holds for all nodes and outlasts restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Store as _, StoreError as _, TaskId, catalog};
use kv_types::feed::{Change, Feed};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::Catalog;
use kv_types::op::Key;
use kv_types::values::{Op, Output, StringOp};
use kv_watch::{Event, Start, Subject, Watch};

use crate::error::Result;
use crate::results::mismatch;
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

/// The feeds that a gate follows.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// The letters of the setting as last read, without `A`.
    letters: String,
    /// The task of each database.
    readers: BTreeMap<KeyspaceId, TaskId>,
    /// The task that looks at the setting.
    looker: Option<TaskId>,
    /// The tasks of both kinds, which call as the node.
    pub(crate) tasks: BTreeSet<TaskId>,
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
    match shared.call(Call::Run { key, op: Op::String(StringOp::Get).into(), at: None }).await? {
        Answer::Done(done) => match done.result? {
            Output::Bytes(letters) => Ok(String::from_utf8_lossy(&letters).into()),
            _ => Ok(String::new()),
        },
        answer => mismatch(&answer),
    }
}

/// Reads the setting, and follows the databases that have a feed if a client listens. Behind this call, no change is
/// missed.
pub(crate) async fn refresh(shared: &Shared) -> Result<()> {
    shared.with(|state| {
        if state.followers.looker.is_none() && state.wants_notifications() {
            let task: TaskId = state.runner.spawn(look(shared.clone()));
            state.followers.looker = Some(task);
            state.followers.tasks.insert(task);
        }
    });
    update(shared).await
}

async fn update(shared: &Shared) -> Result<()> {
    let catalog: Catalog = catalog::keyspaces(shared).await?.catalog;
    let letters: String = setting(shared, &catalog).await?.replace('A', CLASSES);
    shared.with(|state| state.followers.letters = letters);
    if shared.with(|state| state.notifies()) {
        let (view, now) = (kv_watch::schema(shared).await?, catalog::timestamp(shared).await?);
        for database in
            databases(&catalog).into_iter().filter(|it| view.schema.feed(it.keyspace).is_some())
        {
            shared.with(|state| state.follow(shared, database, Some(now)));
        }
    }
    Ok(())
}

/// The version from which on a database can be followed, or the way to give it a feed.
pub(crate) async fn demand_feed(shared: &Shared, database: Database) -> Result<Timestamp> {
    kv_watch::schema(shared).await?.schema.feed(database.keyspace).ok_or_else(Feed::missing)?;
    Ok(catalog::timestamp(shared).await?)
}

async fn look(shared: Shared) {
    loop {
        shared.sleep(PAUSE).await;
        let ended = |state: &mut State| {
            let is_over: bool = !state.wants_notifications();
            state
                .followers
                .looker
                .take_if(|_| is_over)
                .map(|task| state.followers.tasks.remove(&task))
        };
        if shared.with(ended).is_some() {
            return;
        }
        _ = update(&shared).await;
    }
}

/// Tells the clients of a database's changes behind `after`, as long as any wants them.
async fn read(shared: Shared, database: Database, mut after: Option<Timestamp>) {
    let mut watch: Option<Watch<Shared>> = None;
    let goes_on = |state: &mut State| {
        let is_wanted: bool = state.notifies() || state.tracking.is_used();
        if !is_wanted {
            state
                .followers
                .readers
                .remove(&database.keyspace)
                .map(|task| state.followers.tasks.remove(&task));
        }
        is_wanted
    };
    while shared.with(goes_on) {
        let event = match &mut watch {
            Some(watch) => watch.next().await.map(Some),
            None => {
                let start: Start = after.map_or(Start::Now, Start::After);
                let begun =
                    Watch::begin(shared.clone(), database.keyspace, Subject::prefix(""), start)
                        .await;
                // Clients have read while nobody followed.
                shared.with(|state| {
                    (after.is_none() && begun.is_ok()).then(|| state.invalidate_all())
                });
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
                shared.with(State::invalidate_all);
                if !error.may_pass() {
                    (watch, after) = (None, None);
                }
                shared.sleep(PAUSE).await;
            }
        }
    }
}

impl State {
    /// Has a database followed. Without a version, all caches are emptied once that has begun.
    pub(crate) fn follow(&mut self, shared: &Shared, database: Database, after: Option<Timestamp>) {
        if !self.followers.readers.contains_key(&database.keyspace) {
            let task: TaskId = self.runner.spawn(read(shared.clone(), database, after));
            self.followers.readers.insert(database.keyspace, task);
            self.followers.tasks.insert(task);
        }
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
