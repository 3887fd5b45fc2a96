//! The SQL tables of a restore. Their definitions are keys of `kv.system`, but belong to the keyspaces that they name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_router::Call;
use kv_sql::Table;
use kv_sql::keyspaces::{self, defined_by, definition_prefix, marker_of, stored_table};
use kv_task::{Handle, catalog};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::Catalog;
use kv_types::lease::KEYSPACE as SYSTEM;
use kv_types::op::{Key, Row, Value, WriteOp};

use super::{Plan, id_of, refuse};
use crate::Error;
use crate::file::{Header, Space};
use crate::record::{Item, Record};

/// Definitions and markers by their keys.
type Definitions = BTreeMap<Bytes, Bytes>;

/// The table that a key defines, or else its value.
fn table<'a>(all: &'a Definitions, key: &Bytes) -> Result<Table, &'a Bytes> {
    let value: &Bytes = &all[key];
    stored_table(value, all.contains_key(&marker_of(key))).ok_or(value)
}

fn refuse_different<E>(key: &Bytes) -> Result<(), Error<E>> {
    let (keyspace, table) = defined_by(key).unwrap_or_default();
    let what = format!(
        "table '{}' in keyspace '{keyspace}' differs from the one in the backup",
        table.escape_debug()
    );
    refuse(what, "Drop it first.")
}

pub(crate) struct Tables {
    /// The id of `kv.system` in the backup.
    system: Option<KeyspaceId>,
    /// True if `kv.system` itself is restored, which writes the definitions.
    has_system: bool,
    /// The old and new names of the keyspaces whose tables are restored.
    names: BTreeMap<String, String>,
    /// By their keys in the target cluster.
    pub(super) definitions: Definitions,
    /// The different tables with these names in the keyspaces of an earlier run, which may have created them.
    pub(super) replaced: Definitions,
}

impl Tables {
    pub(crate) fn new(header: &Header, plan: &Plan) -> Self {
        let system =
            header.keyspaces.iter().find(|space| space.name == SYSTEM).map(|space| space.id);
        let has_system: bool =
            system.and_then(|id| plan.spaces.get(&id)).is_some_and(|space| space.name == SYSTEM);
        let names = |old: &Space| {
            let new: &Space = if has_system { old } else { plan.spaces.get(&old.id)? };
            Some((old.name.clone(), new.name.clone()))
        };
        Self {
            system,
            has_system,
            names: header.keyspaces.iter().filter_map(names).collect(),
            definitions: BTreeMap::new(),
            replaced: BTreeMap::new(),
        }
    }

    /// Returns whether a record defines a table of a keyspace that had been dropped when the backup was taken.
    pub(crate) fn is_orphan(&self, keyspace: KeyspaceId, record: &Record) -> bool {
        self.has_system
            && Some(keyspace) == self.system
            && defined_by(&record.key).is_some_and(|(owner, _)| !self.names.contains_key(owner))
    }

    /// Keeps a record of the backup if it defines a table to restore.
    pub(super) fn add(&mut self, keyspace: KeyspaceId, record: &Record) {
        if Some(keyspace) == self.system
            && let (Some((owner, table)), Item::String(definition)) =
                (defined_by(&record.key), &record.item)
            && let Some(new_name) = self.names.get(owner)
        {
            self.definitions
                .insert((definition_prefix(new_name) + table).into(), definition.clone());
        }
    }

    /// Forgets the table that a key defines, or all of them.
    pub(super) fn remove(&mut self, keyspace: KeyspaceId, key: Option<&Bytes>) {
        if Some(keyspace) != self.system {
            return;
        }
        let Some(key) = key else { return self.definitions.clear() };
        if let Some((owner, table)) = defined_by(key)
            && let Some(new_name) = self.names.get(owner)
        {
            self.definitions.remove((definition_prefix(new_name) + table).as_bytes());
        }
    }

    /// Checks that the cluster has no different tables with their names, outside of the `owned` keyspaces.
    pub(super) async fn check<S: Handle>(
        &mut self,
        store: &S,
        catalog: &Catalog,
        owned: &BTreeSet<String>,
    ) -> Result<(), Error<S::Error>> {
        let existing: Definitions = self.existing(store, catalog).await?;
        let differs = |key: &&Bytes| {
            existing.contains_key(*key) && table(&existing, key) != table(&self.definitions, key)
        };
        let mut replaced = Definitions::new();
        for key in self.definitions.keys().filter(differs) {
            if defined_by(key).is_none_or(|(keyspace, _)| !owned.contains(keyspace)) {
                return refuse_different(key);
            }
            replaced.insert(key.clone(), existing[key].clone());
        }
        self.replaced = replaced;
        Ok(())
    }

    /// Checks that none of the tables to replace is one of these, which the operator has defined.
    pub(super) fn check_spares<E>(&self, operator_tables: &Definitions) -> Result<(), Error<E>> {
        let found =
            self.replaced.iter().find(|(key, value)| operator_tables.get(*key) == Some(value));
        found.map_or(Ok(()), |(key, _)| refuse_different(key))
    }

    /// Checks all keyspaces, unless the definitions were loaded with the keys of `kv.system`.
    pub(super) async fn check_unless_loaded<S: Handle>(
        &mut self,
        store: &S,
        catalog: &Catalog,
    ) -> Result<(), Error<S::Error>> {
        if self.has_system { Ok(()) } else { self.check(store, catalog, &BTreeSet::new()).await }
    }

    /// What the cluster has in the keyspaces whose tables are restored.
    async fn existing<S: Handle>(
        &self,
        store: &S,
        catalog: &Catalog,
    ) -> Result<Definitions, S::Error> {
        let mut existing = Definitions::new();
        let Some(system) = catalog.named(SYSTEM).ok().filter(|_| !self.definitions.is_empty())
        else {
            return Ok(existing);
        };
        let at: Timestamp = catalog::timestamp(store).await?;
        for name in self.names.values().filter(|name| id_of::<S>(catalog, name).is_ok()) {
            for Row { key, found } in
                keyspaces::scan(store, system.id, definition_prefix(name), at).await?
            {
                let Value::String(definition) = found.value;
                existing.insert(key.bytes, definition);
            }
        }
        Ok(existing)
    }

    /// The keys that [`Self::write`] would add.
    pub(super) async fn missing<S: Handle>(
        &self,
        store: &S,
        catalog: &Catalog,
    ) -> Result<Vec<Bytes>, S::Error> {
        if self.has_system {
            return Ok(Vec::new());
        }
        let existing: Definitions = self.existing(store, catalog).await?;
        Ok(self.definitions.keys().filter(|key| !existing.contains_key(*key)).cloned().collect())
    }

    /// Stores the tables of a single keyspace, one by one so that the audit log shows them.
    pub(super) async fn write<S: Handle>(&self, store: &S) -> Result<(), S::Error> {
        if self.definitions.is_empty() {
            return Ok(());
        }
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        let keyspace: KeyspaceId = match catalog.named(SYSTEM) {
            Ok(system) => system.id,
            Err(_) => keyspaces::create_system(store).await?,
        };
        // A `DROP TABLE` of release 0.5.0 leaves the marker, which would change the types of a restored table.
        let existing: Definitions = self.existing(store, &catalog).await?;
        for bytes in self.definitions.keys().map(|key| marker_of(key)) {
            if existing.contains_key(&bytes) && !self.definitions.contains_key(&bytes) {
                store.call(Call::Write(WriteOp::Delete { key: Key { keyspace, bytes } })).await?;
            }
        }
        if self.has_system {
            return Ok(());
        }
        for (bytes, definition) in self.definitions.clone() {
            let put =
                WriteOp::Put { key: Key { keyspace, bytes }, value: Value::String(definition) };
            store.call(Call::Write(put)).await?;
        }
        Ok(())
    }
}
