//! Keeps table definitions with their keyspace when its name is reused or changed.
//!
//! Definitions are stored under the keyspace's name, because permissions refer to it. A drop
//! leaves them in place, so any client can undo it, and *archives* a copy under the name and id, such as `shop 7`.
//! The name is cleared before it is reused, and an undrop then finds the archive by the id.
//!
//! The catalog and these keys cannot change atomically. The steps are ordered so that a crash loses no definition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::{Attempts, Handle, Store, StoreError as _, Transaction, answer, catalog, transact};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, KeyspaceChange, SYSTEM_NAMES};
use kv_types::op::{Key, KeyRange, Page, PageLimit, Row, Value};

use super::SYSTEM;
use crate::mutants::Mutant;
use crate::table::{KEYS, Table};

/// The aborts after which a change of definitions is given up.
const ABORTS_MAX: u32 = 4;
/// The most archives per name. Clients cannot see when a dropped keyspace expires, so only a count can bound them.
const ARCHIVES_MAX: usize = 32;
/// The id in the archive of a keyspace that was dropped without an archive.
const UNKNOWN_ID: u32 = 0;
/// Precedes the name of a table in the key of its marker. The names of tables have no capitals.
const MARKER_PREFIX: &str = "LENIENT ";

/// The definitions of one keyspace, by the names of the tables.
type Tables = BTreeMap<String, Value>;

/// The beginning of the keys in `kv.system` that define the tables of a keyspace.
pub fn definition_prefix(keyspace: &str) -> String {
    format!("table/{keyspace}/")
}

/// The names of the keyspace and the table that a key of `kv.system` defines, if it does.
pub fn defined_by(key: &[u8]) -> Option<(&str, &str)> {
    str::from_utf8(key).ok()?.strip_prefix("table/")?.split_once('/')
}

/// Returns whether a key of `kv.system` is the marker of a table, which goes wherever the definitions go.
pub fn is_marker(key: &[u8]) -> bool {
    defined_by(key).is_some_and(|(_, name)| name.starts_with(MARKER_PREFIX))
}

/// The key of the marker for the key of a definition.
pub fn marker_of(definition: &[u8]) -> Bytes {
    let (keyspace, name) = defined_by(definition).unwrap_or_default();
    format!("{}{MARKER_PREFIX}{name}", definition_prefix(keyspace)).into()
}

/// The table that a stored definition describes. Anything else in its place must not stop the other tables.
pub fn stored_table(definition: &[u8], is_marked: bool) -> Option<Table> {
    let text: &str = str::from_utf8(definition).ok()?;
    let table: Table = Table::parse_stored(text).ok().filter(|table| table.name != KEYS)?;
    if is_marked && !table.is_json() { Table::parse(text).ok() } else { Some(table) }
}

/// Creates `kv.system` if it is missing, and returns its id.
///
/// # Errors
/// Those of the store. The call can be repeated.
pub async fn create_system<S: Store>(store: &S) -> Result<KeyspaceId, S::Error> {
    // Another client may have been first. Any other failure shows as a missing keyspace.
    let create = Call::ChangeKeyspace(KeyspaceChange::Create(SYSTEM.to_owned(), Vec::new()));
    let created = answer::done(store.call(create).await?).result;
    let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
    Ok(catalog.named(SYSTEM).map_err(|missing| created.err().unwrap_or(missing))?.id)
}

/// Reads the definitions below a prefix of `kv.system`.
///
/// # Errors
/// Those of the store. *Nothing was changed.*
pub async fn scan<S: Store>(
    store: &S,
    system: KeyspaceId,
    prefix: String,
    at: Timestamp,
) -> Result<Vec<Row>, S::Error> {
    let (mut range, mut all): (KeyRange, Vec<Row>) =
        (KeyRange::prefix(prefix).within(system), Vec::new());
    loop {
        let call = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
        let Page { rows, next } = answer::page(store.call(call).await?);
        all.extend(rows);
        let Some(next) = next else { return Ok(all) };
        range.start = next;
    }
}

/// Like [`catalog::change`], but the tables follow the keyspace.
///
/// # Errors
/// Those of the store. If an undrop has an unknown outcome, repeating it brings back the tables too.
pub async fn change<S: Handle>(store: &S, change: KeyspaceChange) -> Result<bool, S::Error> {
    let began = store.now();
    let remaining = || {
        store
            .with_time_limit(store.time_limit().saturating_sub(store.now().saturating_since(began)))
    };
    // Keyspaces must stay manageable while a shard is down, so most errors here are ignored: the definitions then
    // stay under the name, where they do no harm to any data.
    let brief: &S = &store.with_time_limit(store.time_limit() / 4);
    let brief = (brief, brief.time_limit());
    let mut was_live: bool = true;
    match &change {
        _ if change.check().is_err() => return catalog::change(store, change).await,
        KeyspaceChange::Create(name, _) if SYSTEM_NAMES.contains(&name.as_str()) => {}
        KeyspaceChange::Undrop { name, new_name } if name == new_name => {}
        KeyspaceChange::Create(name, _) | KeyspaceChange::Undrop { new_name: name, .. } => {
            _ = edit(brief, &[name], |definitions| definitions.vacate(name)).await;
        }
        KeyspaceChange::Drop(name) => {
            _ = edit(brief, &[name], |definitions| definitions.archive(name)).await
        }
        KeyspaceChange::Purge(name) => {
            was_live = catalog::keyspaces(store).await?.catalog.named(name).is_ok()
        }
        _ => {}
    }
    let result: Result<bool, S::Error> = catalog::change(&remaining(), change.clone()).await;
    match &change {
        KeyspaceChange::Purge(name) if result.is_ok() => {
            _ = edit(brief, &[name], |definitions| definitions.purge(name, was_live)).await;
        }
        KeyspaceChange::Undrop { name, new_name }
            if result.as_ref().err().is_none_or(|error| error.kind().is_some()) =>
        {
            let is_undropped: bool = result.is_ok();
            match edit(brief, &[name, new_name], |definitions| {
                definitions.revive(name, new_name, is_undropped)
            })
            .await
            {
                Ok(true) if !is_undropped => return Ok(true),
                // The caller learns that a shard is down, and the tables are in place unless the name was reused.
                Err(_) if name == new_name && matches!(result, Ok(false)) => {}
                Err(error) if is_undropped => return Err(error.after_change()),
                _ => {}
            }
        }
        _ => {}
    }
    result
}

/// Moves the tables of a dropped keyspace away from its name, so that a new keyspace of that name inherits none. It
/// does nothing while a keyspace has the name, and so cannot hide a live table.
///
/// # Errors
/// Those of the store, which needs write access to `kv.system`. The call can be repeated.
pub async fn vacate<S: Store>(store: &S, name: &str, time_limit: Duration) -> Result<(), S::Error> {
    edit((store, time_limit), &[name], |definitions| definitions.vacate(name)).await.map(drop)
}

/// Atomically edits the definitions and archives under some names. Returns whether that has changed any.
async fn edit<S: Store>(
    (store, time_limit): (&S, Duration),
    names: &[&str],
    edit: impl Fn(&mut Definitions),
) -> Result<bool, S::Error> {
    let mut abort_count: u32 = 0;
    loop {
        let at: Timestamp = catalog::timestamp(store).await?;
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        let Ok(system) = catalog.named(SYSTEM).map(|keyspace| keyspace.id) else {
            return Ok(false);
        };
        let mut definitions =
            Definitions { at, catalog, system, stored: BTreeMap::new(), tables: BTreeMap::new() };
        for name in BTreeSet::from_iter(names) {
            definitions.load(store, name).await?;
        }
        let before: BTreeMap<String, Tables> = definitions.tables.clone();
        edit(&mut definitions);
        if definitions.tables == before {
            return Ok(false);
        }
        match definitions.save(store, time_limit).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error)
                if abort_count < ABORTS_MAX
                    && matches!(error.call_error(), Some(CallError::Aborted(_))) =>
            {
                abort_count += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// No keyspace has a space in its name.
fn archive_name(name: &str, id: u32) -> String {
    format!("{name} {id}")
}

/// A working copy of some definitions.
struct Definitions {
    /// Taken before the catalog is read, so the tables of a keyspace that is created meanwhile are not touched.
    at: Timestamp,
    catalog: Catalog,
    system: KeyspaceId,
    stored: BTreeMap<Key, (Timestamp, Value)>,
    /// By the name of the keyspace or archive.
    tables: BTreeMap<String, Tables>,
}

impl Definitions {
    fn id(&self, name: &str) -> Option<u32> {
        self.catalog.named(name).ok().map(|keyspace| keyspace.id.0)
    }

    /// Copies the tables of a keyspace that is about to be dropped.
    fn archive(&mut self, name: &str) {
        let Some((id, tables)) = self.id(name).zip(self.tables.get(name).cloned()) else { return };
        let ids: BTreeSet<u32> =
            self.tables.keys().filter_map(|owner| owner.split_once(' ')?.1.parse().ok()).collect();
        for old in ids.into_iter().rev().skip(ARCHIVES_MAX - 1) {
            self.tables.remove(&archive_name(name, old));
        }
        self.tables.insert(archive_name(name, id), tables);
    }

    fn is_archived(&self, tables: &Tables) -> bool {
        self.tables.iter().any(|(owner, archived)| owner.contains(' ') && archived == tables)
    }

    /// Clears a name that no keyspace has.
    fn vacate(&mut self, name: &str) {
        if self.id(name).is_none()
            && let Some(tables) = self.tables.remove(name)
            && !self.is_archived(&tables)
        {
            self.tables.insert(archive_name(name, UNKNOWN_ID), tables);
        }
    }

    /// A purge removes the live keyspace of a name, or else all dropped ones.
    fn purge(&mut self, name: &str, was_live: bool) {
        if self.id(name).is_none() {
            self.tables.retain(|owner, _| was_live && owner != name);
        }
    }

    /// Gives an undropped keyspace its tables. After a rejected undrop, an archive shows that an earlier one is
    /// unfinished.
    fn revive(&mut self, name: &str, new_name: &str, is_undropped: bool) {
        let Some(id) = self.id(new_name) else { return };
        planted!(Mutant::RenamedKeyspaceLosesTables, return);
        let archived: Option<Tables> = self.tables.get(&archive_name(name, id)).cloned();
        if !is_undropped && (archived.is_none() || self.tables.contains_key(new_name)) {
            return;
        }
        self.tables.remove(&archive_name(name, id));
        let left: Option<Tables> = if name == new_name || self.id(name).is_none() {
            self.tables.remove(name)
        } else {
            None
        };
        // What is left under the name is the newest state, unless it is that of another keyspace that has expired.
        let tables: Option<Tables> =
            left.filter(|left| archived.is_none() || !self.is_archived(left)).or(archived);
        for (table, value) in tables
            .or_else(|| self.tables.remove(&archive_name(name, UNKNOWN_ID)))
            .unwrap_or_default()
        {
            self.tables.entry(new_name.to_owned()).or_default().entry(table).or_insert(value);
        }
    }

    /// Loads the definitions under a name, and its archives.
    async fn load<S: Store>(&mut self, store: &S, name: &str) -> Result<(), S::Error> {
        for prefix in [definition_prefix(name), format!("table/{name} ")] {
            for Row { key, found } in scan(store, self.system, prefix, self.at).await? {
                let Some((keyspace, table)) = defined_by(&key.bytes) else { continue };
                self.tables
                    .entry(keyspace.to_owned())
                    .or_default()
                    .insert(table.to_owned(), found.value.clone());
                self.stored.insert(key, (found.version, found.value));
            }
        }
        Ok(())
    }

    /// Stores the differences atomically. Returns false if another client has changed one of their keys.
    async fn save<S: Store>(&self, store: &S, time_limit: Duration) -> Result<bool, S::Error> {
        let mut writes: BTreeMap<Key, Option<&Value>> =
            self.stored.keys().map(|key| (key.clone(), None)).collect();
        for (keyspace, tables) in &self.tables {
            for (table, value) in tables {
                let key = Key {
                    keyspace: self.system,
                    bytes: (definition_prefix(keyspace) + table).into(),
                };
                writes.insert(key, Some(value));
            }
        }
        writes.retain(|key, new| self.stored.get(key).map(|(_, old)| old) != *new);
        let writes = &writes;
        let save = |txn: Transaction<S>| async move {
            for key in writes.keys() {
                let version = txn.get_for_update(key.clone()).await?.map(|found| found.version);
                if version != self.stored.get(key).map(|(version, _)| *version) {
                    return Ok(false);
                }
            }
            for (key, new) in writes {
                match new {
                    Some(value) => txn.put(key.clone(), Value::clone(value)).await?,
                    None => txn.delete(key.clone()).await?,
                }
            }
            Ok::<_, S::Error>(true)
        };
        let (is_saved, _) = transact(store, Attempts::new(store, time_limit), save).await?;
        Ok(is_saved)
    }
}
