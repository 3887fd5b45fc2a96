//! The tables and indexes of a keyspace, and their changes.
//!
//! A table is the key `table/KEYSPACE/NAME` in the keyspace `kv.system`, with its `CREATE TABLE` as value. So apply
//! knows nothing of tables, and a backup has them like any other key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_router::Call;
use kv_task::{Store, StoreError as _, answer};
use kv_types::id::KeyspaceId;
use kv_types::index::{Column, Schema, Shape};
use kv_types::keyspace::{DEFAULT_NAME, KeyspaceChange};
use kv_types::op::{Key, KeyRange, Page, PageLimit, Row, Value, WriteOp};
use kv_types::program::Input;
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, Lifetime, Only, Op, Output, StringOp};

use crate::binder;
use crate::error::{Flaw, flaw, quoted, suggestion};
use crate::link::{Link, Outcome};
use crate::parser::Statement;
use crate::syntax::{Command, Definition, Name};
use crate::table::{KEYS, Table};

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
    pub(crate) schema: Arc<Schema>,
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
            (view.catalog.named(SYSTEM).ok().map(|it| it.id), format!("table/{name}/"));
        let mut tables = BTreeMap::from([(KEYS.to_owned(), Arc::new(Table::of_all_keys()))]);
        let mut rest: Option<KeyRange> =
            system.map(|id| KeyRange::prefix(prefix.clone()).within(id));
        while let Some(range) = rest {
            let call = Call::ScanAt {
                range: range.clone(),
                at: link.timestamp().await?,
                limit: PageLimit::MAX,
            };
            let Page { rows, next } = answer::page(link.call(call).await?);
            tables.extend(
                rows.iter()
                    .filter_map(stored_table)
                    .map(|table| (table.name.clone(), table.into())),
            );
            rest = next.map(|start| KeyRange { start, ..range });
        }
        Ok(Self { since, system, prefix, tables, schema: kv_index::schema(link).await?.schema })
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
            (_, Input::Column(column)) => Ok(column.clone()),
            _ => flaw(name.at, "every index already ends with the key; omit this column"),
        };
        let columns: Vec<Column> = columns.iter().map(column).collect::<Result<_, Flaw>>()?;
        Ok(Shape { prefix: Key { keyspace, bytes: table.prefix.clone().into() }, source, columns })
    }

    /// Carries out a statement. With `is_optional` it is no error that its result is there already.
    pub(crate) async fn change<S: Store>(
        &self,
        link: &Link<S>,
        (definition, is_optional): (&Definition, bool),
        statement: &Statement,
    ) -> Outcome<(), S> {
        let within = |flaw: Flaw| flaw.within(&statement.text);
        let (result, harmless): (Outcome<(), S>, ErrorKind) = match definition {
            Definition::CreateTable(table) => {
                (self.create(link, table).await, ErrorKind::Duplicate)
            }
            Definition::DropTable(name) => {
                return match (self.table(name), self.system) {
                    (Ok(table), Some(system)) if table.source.is_some() => {
                        link.call(Call::Write(WriteOp::Delete { key: self.key(system, table) }))
                            .await?;
                        link.sleep(LEASE).await;
                        Ok(())
                    }
                    (Ok(_), _) => {
                        Ok(flaw(name.at, "the table 'keys' is built in and cannot be changed")
                            .map_err(within)?)
                    }
                    (Err(_), _) if is_optional => Ok(()),
                    (Err(flaw), _) => Err(within(flaw).into()),
                };
            }
            Definition::CreateIndex { name, table, columns, is_unique } => {
                let shape: Arc<Shape> =
                    self.shape(link.keyspace, table, columns).map_err(within)?.into();
                let created = kv_index::create(
                    link,
                    (self.index_name(link.keyspace, name), shape, *is_unique),
                    |_| {},
                )
                .await;
                (created.map(drop), ErrorKind::IndexExists)
            }
            Definition::DropIndex(name) => (
                kv_index::drop(link, link.keyspace, self.index_name(link.keyspace, name)).await,
                ErrorKind::NoIndex,
            ),
        };
        result.or_else(|error| {
            if is_optional && error.kind() == Some(harmless) { Ok(()) } else { Err(error) }
        })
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

    async fn create<S: Store>(&self, link: &Link<S>, table: &Table) -> Outcome<(), S> {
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
        let system: KeyspaceId = match self.system {
            Some(system) => system,
            None => {
                // Another client may have been first. Any other failure shows as a missing keyspace.
                let created = link
                    .done(Call::ChangeKeyspace(KeyspaceChange::Create(
                        SYSTEM.to_owned(),
                        Vec::new(),
                    )))
                    .await?;
                let view = answer::keyspaces(link.call(Call::Keyspaces).await?);
                view.catalog.named(SYSTEM).map_err(|missing| created.err().unwrap_or(missing))?.id
            }
        };
        let set =
            Op::String(StringOp::Set(table.definition().into(), Only::Absent, Lifetime::Default));
        let is_set: Output = link
            .done(Call::Run { key: self.key(system, table), op: set.into(), at: None })
            .await??;
        if is_set == true.into() { Ok(()) } else { Err(exists().into()) }
    }
}

/// The table that a key of the system holds. Anything else that someone has put there must not stop the other tables.
fn stored_table(row: &Row) -> Option<Table> {
    let Value::String(text) = &row.found.value;
    match Statement::parse(str::from_utf8(text).ok()?).ok()?.command {
        Command::Define { definition: Definition::CreateTable(table), .. }
            if table.name != KEYS =>
        {
            Some(table)
        }
        _ => None,
    }
}
