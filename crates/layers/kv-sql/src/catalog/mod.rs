//! The tables and indexes of a keyspace, and their changes.
//!
//! A table is the key `table/KEYSPACE/NAME` in the keyspace `kv.system`, with its `CREATE TABLE` as value. So apply
//! knows nothing of tables, and a backup has them like any other key. [`keyspaces`] keeps them with their keyspace.
//!
//! If a table [looks strict](Table::looks_strict), an `ALTER TABLE` of release 0.5.0 rewrites its definition as a
//! strict one. So such a table also has a *marker*, an empty key beside its definition, which that release skips.

pub mod keyspaces;
mod listings;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Attempts, Store, StoreError as _, Transaction, answer, transact};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Column, Index, Schema, Shape};
use kv_types::keyspace::DEFAULT_NAME;
use kv_types::level::FormatLevel;
use kv_types::op::{Expect, Key, Row, Value, WriteOp, WriteResult};
use kv_types::program::Input;
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, Lifetime, Only, Op, Output, StringOp};

use crate::binder::{self, Query};
use crate::error::{Flaw, flaw, quoted, suggestion};
use crate::link::{Link, Outcome};
use crate::parser::Statement;
use crate::session::RETRY_TIME_MAX;
use crate::syntax::{Definition, Name};
use crate::table::{KEYS, Table, TableColumn};

const SYSTEM: &str = "kv.system";
/// The time for which a catalog is used without asking again. A drop waits so long, and a missing table is asked for.
const LEASE: Duration = Duration::from_secs(1);
/// The most tables of a keyspace. They are read together.
const TABLES_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Catalog {
    /// A time before it was read.
    since: Instant,
    /// None until the first table of the cluster is created.
    system: Option<KeyspaceId>,
    /// The beginning of the keys of its tables.
    prefix: String,
    pub(crate) tables: BTreeMap<String, Arc<Table>>,
    /// The versions of their definitions.
    versions: BTreeMap<String, Timestamp>,
    schema: Arc<Schema>,
    keyspace: KeyspaceId,
    /// By table and place: whether the column holds times in ISO 8601.
    iso_columns: Mutex<BTreeMap<(String, String), bool>>,
}

impl Catalog {
    pub(crate) async fn read<S: Store>(link: &Link<S>) -> Outcome<Self, S> {
        if link.keyspace.is_eventual() {
            let text =
                "SQL is not supported in an eventual keyspace; keep these keys in a strict one";
            return Err(ErrorKind::Invalid.because(text).into());
        }
        let since: Instant = link.now();
        let view = answer::keyspaces(link.call(Call::Keyspaces).await?);
        let name: &str = match view.catalog.get(link.keyspace) {
            Some(keyspace) => &keyspace.name,
            None if link.keyspace == KeyspaceId::DEFAULT => DEFAULT_NAME,
            None => return Err(ErrorKind::NoKeyspace.because("the keyspace was dropped").into()),
        };
        let (system, prefix) =
            (view.catalog.named(SYSTEM).ok().map(|it| it.id), keyspaces::definition_prefix(name));
        let mut tables = BTreeMap::from([(KEYS.to_owned(), Arc::new(Table::of_all_keys()))]);
        let mut versions: BTreeMap<String, Timestamp> = BTreeMap::new();
        if let Some(system) = system {
            let rows: Vec<Row> =
                keyspaces::scan(link, system, prefix.clone(), link.timestamp().await?).await?;
            let keys: BTreeSet<&Bytes> = rows.iter().map(|row| &row.key.bytes).collect();
            for row in &rows {
                let Value::String(text) = &row.found.value;
                let is_marked: bool = keys.contains(&keyspaces::marker_of(&row.key.bytes));
                if let Some(table) = keyspaces::stored_table(text, is_marked) {
                    versions.insert(table.name.clone(), row.found.version);
                    tables.insert(table.name.clone(), table.into());
                }
            }
        }
        let schema: Arc<Schema> = kv_index::schema(link).await?.schema;
        Ok(Self {
            since,
            system,
            prefix,
            tables,
            versions,
            schema,
            keyspace: link.keyspace,
            iso_columns: Mutex::default(),
        })
    }

    /// The indexes over exactly the keys of a table, whatever their columns and state.
    pub(crate) fn indexes_on(&self, table: &Table) -> impl Iterator<Item = &Index> {
        self.schema.indexes().filter(move |Index { shape, .. }| {
            shape.prefix.keyspace == self.keyspace
                && shape.prefix.bytes == table.prefix
                && Some(shape.source) == table.source
        })
    }

    /// The indexes that a table's queries cannot use because of their numeric types.
    pub(crate) fn index_warnings(&self, table: &Table) -> impl Iterator<Item = String> {
        self.indexes_on(table).filter_map(|index| table.index_warning(&index.name, &index.shape))
    }

    /// The other tables that can have rows in common with a table.
    fn overlapping(&self, table: &Table) -> impl Iterator<Item = &Table> {
        let tables = self.tables.values().map(Arc::as_ref);
        tables.filter(|other| other.name != table.name && other.overlaps(table))
    }

    /// The first step of `DROP TABLE ... WITH DATA`: checks that it is safe and permitted, and drops the indexes.
    pub(crate) async fn prepare_deletion<S: Store>(
        &self,
        link: &Link<S>,
        name: &Name,
        statement: &Statement,
    ) -> Outcome<(), S> {
        let (key, table) = self.changeable(name).map_err(|flaw| flaw.within(&statement.text))?;
        if let Some(other) = self.overlapping(table).next() {
            let text = format!(
                "table {} shares keys with table {}, whose rows would be deleted too; use DELETE with a filter",
                quoted(&table.name),
                quoted(&other.name)
            );
            return Err(ErrorKind::Invalid.because(text).into());
        }
        // A user who may write rows but not drop the table must fail before any row is gone.
        self.store_definition(link, key, table).await?;
        for index in self.indexes_on(table) {
            kv_index::drop(link, link.keyspace, &index.name).await?;
        }
        Ok(())
    }

    /// Warns if a statement compares times in different formats. Each column is sampled once per catalog.
    pub(crate) async fn time_warning<S: Store>(
        &self,
        link: &Link<S>,
        query: &Query,
        now: Timestamp,
    ) -> Option<String> {
        let sampled = || self.iso_columns.lock().unwrap_or_else(PoisonError::into_inner);
        let mut mixes_formats: bool = query.times.mixes_formats;
        for column in &query.times.columns {
            let table: &Table = query.table.as_ref()?;
            let id = (table.name.clone(), column.place.clone());
            if !sampled().contains_key(&id) {
                let has_iso_times = warnings::has_iso_times(link, table, column, now).await;
                sampled().insert(id.clone(), has_iso_times.unwrap_or(false));
            }
            mixes_formats |= sampled()[&id];
        }
        mixes_formats.then(|| warnings::MIXED_TIMES.to_owned())
    }

    pub(crate) fn is_valid_at(&self, now: Instant) -> bool {
        now < self.since + LEASE
    }

    pub(crate) fn table(&self, name: &Name) -> Result<&Arc<Table>, Flaw> {
        if let Some(table) = self.tables.get(&name.text.to_ascii_lowercase()) {
            return Ok(table);
        }
        let hint: Option<String> = suggestion(&name.text, self.tables.keys().map(String::as_str));
        let hint: &str = hint.as_deref().unwrap_or("; see SHOW TABLES");
        flaw(name.at, format!("there is no table {}{hint}", quoted(&name.text)))
    }

    /// The shape of an index over columns of a table.
    fn shape(&self, keyspace: KeyspaceId, name: &Name, columns: &[Name]) -> Result<Shape, Flaw> {
        let table: &Table = self.table(name)?;
        let Some(source) = table.source else {
            return flaw(name.at, "the table 'keys' cannot be indexed");
        };
        let column = |name: &Name| match binder::column(table, name)? {
            TableColumn { is_key: false, input: Input::Column(column), .. } => Ok(column.clone()),
            _ => flaw(name.at, "every index already ends with the key; omit this column"),
        };
        let columns: Vec<Column> = columns.iter().map(column).collect::<Result<_, Flaw>>()?;
        Ok(Shape { prefix: Key { keyspace, bytes: table.prefix.clone().into() }, source, columns })
    }

    /// Carries out a statement, and returns its warnings. With `is_optional`, its result may be there already.
    pub(crate) async fn change<S: Store>(
        &self,
        link: &Link<S>,
        (definition, is_optional): (&Definition, bool),
        statement: &Statement,
    ) -> Outcome<Vec<String>, S> {
        let within = |flaw: Flaw| flaw.within(&statement.text);
        let (result, harmless): (Outcome<(), S>, ErrorKind) = match definition {
            Definition::CreateTable(table) => match self.create(link, table).await {
                Ok(ref table) => {
                    let mut found: Vec<String> = warnings::of(link, table, &table.columns).await;
                    found.extend(
                        self.overlapping(table).map(|other| warnings::overlap(table, other)),
                    );
                    found.extend(self.index_warnings(table));
                    return Ok(found);
                }
                Err(error) => (Err(error), ErrorKind::Duplicate),
            },
            Definition::AddColumn(name, column) => {
                let (key, table) = self.changeable(name).map_err(within)?;
                if is_optional && binder::column(table, &column.name).is_ok() {
                    return Ok(Vec::new());
                }
                let mut altered: Table = table.clone();
                altered.add_column(column.clone()).map_err(within)?;
                self.replace(link, key, &altered).await?;
                return Ok(
                    warnings::of(link, &altered, &altered.columns[table.columns.len()..]).await
                );
            }
            Definition::DropTable { name, .. } if is_optional && self.table(name).is_err() => {
                return Ok(Vec::new());
            }
            Definition::DropTable { name, has_data } => {
                let (key, table) = self.changeable(name).map_err(within)?;
                link.call(Call::Write(WriteOp::Delete { key: key.clone() })).await?;
                if !table.is_json() {
                    set_marker(link, &key, false).await?;
                }
                link.sleep(LEASE).await;
                if *has_data {
                    return Ok(Vec::new());
                }
                return Ok(warnings::kept(link, table, self.indexes_on(table))
                    .await
                    .into_iter()
                    .collect());
            }
            Definition::CreateIndex { name, table, columns, is_unique } => {
                let shape: Arc<Shape> =
                    self.shape(link.keyspace, table, columns).map_err(within)?.into();
                let created = kv_index::create(
                    link,
                    (self.index_name(link.keyspace, name), Arc::clone(&shape), *is_unique),
                    |_| {},
                )
                .await;
                if *is_unique && created.is_ok() {
                    // Other indexes change no result, but `ON CONFLICT` must know this one in every session.
                    link.sleep(LEASE).await;
                    return Ok(warnings::unchecked(link, &shape).await);
                }
                (created.map(drop), ErrorKind::IndexExists)
            }
            Definition::DropIndex(name) => (
                kv_index::drop(link, link.keyspace, self.index_name(link.keyspace, name)).await,
                ErrorKind::NoIndex,
            ),
        };
        match result {
            Err(error) if !is_optional || error.kind() != Some(harmless) => Err(error),
            _ => Ok(Vec::new()),
        }
    }

    /// A table that is not built in, with the key of its definition.
    fn changeable(&self, name: &Name) -> Result<(Key, &Table), Flaw> {
        match (self.table(name)?, self.system) {
            (table, Some(system)) if table.source.is_some() => Ok((self.key(system, table), table)),
            _ => flaw(name.at, "the table 'keys' is built in and cannot be changed"),
        }
    }

    /// Replaces a definition unless someone else has, and waits until no session uses the old one.
    async fn replace<S: Store>(&self, link: &Link<S>, key: Key, table: &Table) -> Outcome<(), S> {
        self.store_definition(link, key, table).await?;
        link.sleep(LEASE).await;
        Ok(())
    }

    async fn store_definition<S: Store>(
        &self,
        link: &Link<S>,
        key: Key,
        table: &Table,
    ) -> Outcome<(), S> {
        let (expect, value) =
            (Expect::Version(self.versions[&table.name]), Value::string(table.definition()));
        let answer: Answer = link.call(Call::Write(WriteOp::Cas { key, expect, value })).await?;
        if !matches!(answer, Answer::Written(WriteResult::Cas { applied: true, .. })) {
            return Err(ErrorKind::Invalid
                .because("another session has just changed the table; try again")
                .into());
        }
        Ok(())
    }

    /// The names of indexes have a case, which SQL ignores.
    fn index_name<'a>(&'a self, keyspace: KeyspaceId, name: &'a Name) -> &'a str {
        let known = self
            .schema
            .indexes()
            .filter(|it| it.shape.prefix.keyspace == keyspace)
            .map(|it| &it.name);
        known
            .filter(|known| known.eq_ignore_ascii_case(&name.text))
            .max_by_key(|known| **known == name.text)
            .unwrap_or(&name.text)
    }

    fn key(&self, system: KeyspaceId, table: &Table) -> Key {
        Key { keyspace: system, bytes: format!("{}{}", self.prefix, table.name).into() }
    }

    /// Returns the table as it was stored.
    async fn create<S: Store>(&self, link: &Link<S>, table: &Table) -> Outcome<Table, S> {
        let exists = || {
            ErrorKind::Duplicate.because(format!(
                "the table {} already exists; DROP TABLE keeps its keys",
                quoted(&table.name)
            ))
        };
        if self.tables.contains_key(&table.name) {
            return Err(exists().into());
        } else if self.tables.len() > TABLES_MAX {
            return Err(ErrorKind::TooMany
                .because(format!("a keyspace can have at most {TABLES_MAX} tables"))
                .into());
        }
        let mut table: Table = table.clone();
        // Until the upgrade is finalized, nodes of 0.5.0 may serve the table too, and must agree on its types.
        if table.looks_strict()
            && answer::levels(link.call(Call::Levels).await?).level
                < FormatLevel::LENIENT_HASH_TABLES
        {
            table = table.into_strict();
        }
        let system: KeyspaceId = match self.system {
            Some(system) => system,
            None => keyspaces::create_system(link).await?,
        };
        let key: Key = self.key(system, &table);
        if table.looks_strict() {
            set_marker(link, &key, true).await?;
        }
        let set =
            Op::String(StringOp::Set(table.definition().into(), Only::Absent, Lifetime::Default));
        let is_set: Output = link.done(Call::Run { key, op: set.into(), at: None }).await??;
        if is_set == true.into() { Ok(table) } else { Err(exists().into()) }
    }
}

/// Writes or deletes the marker of a table, unless its definition exists: that would be another table's.
async fn set_marker<S: Store>(link: &Link<S>, definition: &Key, is_marked: bool) -> Outcome<(), S> {
    let marker: &Key = &Key { bytes: keyspaces::marker_of(&definition.bytes), ..*definition };
    let write = |txn: Transaction<Link<S>>| async move {
        match txn.get_for_update(definition.clone()).await? {
            Some(_) => Ok(()),
            None if is_marked => txn.put(marker.clone(), Value::string("")).await,
            None => txn.delete(marker.clone()).await,
        }
    };
    transact(link, Attempts::new(link, RETRY_TIME_MAX), write).await.map(drop)
}
