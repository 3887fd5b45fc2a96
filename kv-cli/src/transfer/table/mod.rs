//! `kv import --table`: maps the columns of a file to those of a SQL table, and encodes its rows as records.
//!
//! Rows are written as plain keys rather than with `INSERT`, so they share the speed, the checks and the checkpoints
//! of any other import. A missing table is created only once the whole file has passed those checks.

mod cells;
mod keys;
mod rows;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{Read, Seek, Write};

use kv_client::indexes::{ColumnType, Scalar};
use kv_client::sql::{RowValue, Table, TableColumn};
use kv_transfer::record::{Item, Record, check_sizes, quoted};
use kv_types::access::Right;
use kv_types::keyspace::DEFAULT_NAME;
use serde_json::{Value as Json, json};

use self::cells::{Cell, Decimal, Inference, number_hint, type_name};
pub(super) use self::keys::RowKeys;
use self::rows::{Header, KEY_NAMES, LABEL_NAME, Rows, position};
use super::import::mistake;
use crate::args::ImportArgs;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::warn;
use crate::preflight::Permissions;
use crate::session::Session;
use crate::{notation, progress};

/// A line number, and the records of the row there.
pub(super) type Row = (u64, Vec<Record>);

/// How a file maps to a table.
pub(super) struct TableImport {
    table: Table,
    /// The statement that creates the table, if it is missing.
    create: Option<String>,
    header: Option<Header>,
    decimal: Decimal,
    /// For each column of the table, its position in the file.
    sources: Vec<Option<usize>>,
    /// The column of the file that has the keys.
    key_name: String,
    warnings: Vec<String>,
}

impl TableImport {
    /// Reads the file once, and decides on the table, the key and the types. *Nothing is changed.*
    pub(super) fn plan(
        session: &Session,
        args: &ImportArgs,
        name: &str,
        file: &File,
        is_online: bool,
    ) -> Result<Self, Failure> {
        let tables: Vec<Table> =
            if is_online { session.client.sql().tables()? } else { Vec::new() };
        let existing: Option<Table> =
            tables.into_iter().find(|table| table.name.eq_ignore_ascii_case(name));
        if is_online && existing.is_none() {
            let view = session.client.keyspaces()?;
            let keyspace = view.catalog.get(session.client.keyspace_id());
            let keyspace: &str = keyspace.map_or(DEFAULT_NAME, |keyspace| &keyspace.name);
            Permissions::fetch(session)?.check_keyspace(Right::Admin, keyspace)?;
        }
        let bar = progress::bar(session.style.format, "rows read", None);
        let plan = Self::new(file, args, name, existing, || bar.inc(1))
            .map_err(|what| mistake(args, what))?;
        drop(bar);
        plan.warnings.iter().for_each(|warning| warn(session, warning));
        Ok(plan)
    }

    fn new(
        mut file: impl Read + Seek,
        args: &ImportArgs,
        name: &str,
        existing: Option<Table>,
        on_row: impl Fn(),
    ) -> Result<Self, String> {
        if name.eq_ignore_ascii_case("keys") {
            return Err("the table 'keys' is built in; choose another name".into());
        }
        let key: Option<String> = required_key(args, existing.as_ref())?;
        file.rewind().map_err(|error| error.to_string())?;
        let header: Option<Header> = Header::find(&mut file, args, key.as_deref())?;
        let decimal: Decimal = match &header {
            Some(_) if args.decimal_comma => Decimal::Comma,
            Some(header) if header.dialect.delimiter == ';' => Decimal::AssumedPoint,
            Some(_) => Decimal::Point,
            None => Decimal::Json,
        };
        file.rewind().map_err(|error| error.to_string())?;
        let (mut rows, mut inferred) = (Rows::new(file, header.as_ref()), Vec::<Inference>::new());
        while let Some((line, cells)) = rows.next()? {
            inferred.resize_with(cells.len(), Inference::default);
            inferred
                .iter_mut()
                .zip(&cells)
                .for_each(|(column, cell)| column.add(cell, line, decimal));
            on_row();
        }
        let mut names: Vec<String> = rows.names;
        if names.is_empty() || (inferred.is_empty() && existing.is_none()) {
            return Err("the file has no rows".into());
        }
        if names[0].is_empty() && inferred.first().is_some_and(Inference::has_values) {
            names[0] = LABEL_NAME.to_owned();
        }
        let key_at: usize = key_position(&names, key.as_deref(), existing.is_some())?;
        let (table, create): (Table, Option<String>) = match existing {
            Some(table) => (table, None),
            None => {
                let create: String = create_statement(name, &names, &inferred, key_at);
                let table = Table::parse(&create)
                    .map_err(|error| invalid_definition(&names, &error.message))?;
                (table, Some(create))
            }
        };
        let sources: Vec<Option<usize>> = sources(&table, &names, key_at)?;
        let warnings: Vec<String> = warnings(&table, &sources, &inferred, create.is_some());
        Ok(Self {
            table,
            create,
            header,
            decimal,
            sources,
            key_name: names[key_at].clone(),
            warnings,
        })
    }

    pub(super) fn title_count(&self) -> usize {
        self.header.as_ref().map_or(0, |header| header.title_count)
    }

    /// A function that returns the next row of the file.
    pub(super) fn reader(&self, file: impl Read) -> impl FnMut() -> Result<Option<Row>, String> {
        let mut rows = Rows::new(file, self.header.as_ref());
        move || {
            let Some((line, cells)) = rows.next()? else { return Ok(None) };
            Ok(Some((line, self.encode(&cells).map_err(|error| format!("line {line}: {error}"))?)))
        }
    }

    /// Without a primary key, a table has the column `key`, whose values include the prefix.
    fn has_full_keys(&self) -> bool {
        !self.table.has_primary_key() && self.key_name.eq_ignore_ascii_case("key")
    }

    fn value(&self, column: &TableColumn, cell: &Cell) -> Result<Scalar, String> {
        if column.is_key && cell.bytes().is_empty() {
            return Err(format!("the key column {} is empty", quoted(self.key_name.as_bytes())));
        } else if column.is_key && !self.table.has_primary_key() && !self.has_full_keys() {
            return Ok(Scalar::Text(
                [self.table.prefix().as_bytes(), cell.bytes()].concat().into(),
            ));
        }
        cell.convert(column.kind, self.decimal).ok_or_else(|| {
            format!(
                "{} does not fit the {} column {}{}",
                quoted(cell.bytes()),
                type_name(column.kind),
                quoted(column.name.as_bytes()),
                number_hint(&String::from_utf8_lossy(cell.bytes()))
            )
        })
    }

    fn encode(&self, cells: &[Cell]) -> Result<Vec<Record>, String> {
        let mut values: Vec<Scalar> = Vec::with_capacity(self.sources.len());
        for (column, source) in self.table.columns().iter().zip(&self.sources) {
            values.push(
                self.value(column, source.and_then(|at| cells.get(at)).unwrap_or(&Cell::Null))?,
            );
        }
        let (key, value) = self.table.encode(&values).map_err(|error| error.text)?;
        let items: Vec<Item> = match value {
            RowValue::Document(document) => vec![Item::String(document)],
            RowValue::Fields(fields) => fields
                .into_iter()
                .map(|(name, value)| Item::Field { name, value, expires: None })
                .collect(),
        };
        check_sizes(key.len(), items.iter().map(Item::size).sum())?;
        Ok(items.into_iter().map(|item| Record { key: key.clone(), item, expires: None }).collect())
    }

    /// The error for two lines with one key.
    fn repeated_key(&self, [first, second]: [u64; 2]) -> String {
        let is_fixed: bool = self.create.is_none() && self.table.has_primary_key();
        format!(
            "lines {first} and {second} have the same value in the key column {}; remove one of them{}",
            quoted(self.key_name.as_bytes()),
            if is_fixed { "" } else { ", or choose a unique column with --key" }
        )
    }

    /// Creates the table if it is missing, and prints what was chosen.
    pub(super) fn prepare(&self, session: &Session, out: &mut dyn Write) -> Result<(), Failure> {
        if let Some(create) = &self.create {
            session.client.sql().query(create, &[])?;
        }
        if session.style.format == Format::Text {
            // A closed pipe must not end the command, with success, before its rows are stored.
            _ = writeln!(out, "{}", self.describe("created")).and_then(|()| out.flush());
        }
        Ok(())
    }

    /// What was chosen. `verb` says what happens to a missing table.
    pub(super) fn describe(&self, verb: &str) -> String {
        let prefix: &str = if self.has_full_keys() { "" } else { self.table.prefix() };
        let (name, keys) = (&self.table.name, format!("with keys {prefix}<{}>", self.key_name));
        let column = |column: &TableColumn| {
            let is_plain: bool =
                column.name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
            let name: String =
                if is_plain { column.name.clone() } else { identifier(&column.name) };
            column_definition(&name, column.kind, column.is_key)
        };
        let columns: Vec<String> = self.table.columns().iter().map(column).collect();
        let text: String = match self.create {
            Some(_) => format!("{verb} table {name} ({}) {keys}", columns.join(", ")),
            None => format!("using table {name} {keys}"),
        };
        notation::escaped(&text).into_owned()
    }

    pub(super) fn json(&self) -> Json {
        let column =
            |column: &TableColumn| json!({ "name": column.name, "type": type_name(column.kind) });
        json!({
            "name": self.table.name,
            "created": self.create.is_some(),
            "prefix": self.table.prefix(),
            "key": self.key_name,
            "columns": self.table.columns().iter().map(column).collect::<Json>(),
        })
    }
}

/// The key column that the user or the table prescribes.
fn required_key(args: &ImportArgs, table: Option<&Table>) -> Result<Option<String>, String> {
    let mut columns =
        table.into_iter().filter(|table| table.has_primary_key()).flat_map(Table::columns);
    match (columns.find(|column| column.is_key), &args.key) {
        (Some(primary), Some(key)) if !primary.name.eq_ignore_ascii_case(key) => Err(format!(
            "the table's primary key is {}; omit --key",
            quoted(primary.name.as_bytes())
        )),
        (Some(primary), _) => Ok(Some(primary.name.clone())),
        (None, key) => Ok(key.clone()),
    }
}

fn key_position(
    names: &[String],
    required: Option<&str>,
    table_exists: bool,
) -> Result<usize, String> {
    if let Some(key) = required {
        return position(names, key)
            .ok_or_else(|| format!("no line has the key column {}", quoted(key.as_bytes())));
    }
    let mut usual = KEY_NAMES.iter().filter_map(|name| position(names, name));
    // The keys of an existing table follow a scheme, which a guess could miss. Its own column `key` comes first.
    let found: Option<usize> = if table_exists {
        usual.next_back()
    } else {
        usual.next().or_else(|| names.iter().position(|name| !name.is_empty()))
    };
    found.ok_or_else(|| {
        "the table has no primary key; choose a column of the file with --key".into()
    })
}

/// The position in the file of each column of a table. No column of the file may be left over.
fn sources(table: &Table, names: &[String], key_at: usize) -> Result<Vec<Option<usize>>, String> {
    let source = |column: &TableColumn| {
        if column.is_key { Some(key_at) } else { position(names, &column.name) }
    };
    let sources: Vec<Option<usize>> = table.columns().iter().map(source).collect();
    match names
        .iter()
        .enumerate()
        .find(|(at, name)| !name.is_empty() && !sources.contains(&Some(*at)))
    {
        Some((_, name)) => Err(format!(
            "the table has no column {}; add it with ALTER TABLE, or remove it from the file",
            quoted(name.as_bytes())
        )),
        None => Ok(sources),
    }
}

/// What the user may not expect of the columns.
fn warnings(
    table: &Table,
    sources: &[Option<usize>],
    inferred: &[Inference],
    is_new: bool,
) -> Vec<String> {
    let (mut warnings, mut missing): (Vec<String>, Vec<String>) = Default::default();
    for (column, source) in table.columns().iter().zip(sources) {
        let name: String = quoted(column.name.as_bytes());
        let warning: Option<String> = match source.and_then(|at| inferred.get(at)) {
            Some(found) if column.kind != ColumnType::Text => found.ambiguity(),
            Some(found) if is_new => found.reason_for_text(),
            _ => None,
        };
        warnings.extend(warning.map(|warning| format!("column {name} {warning}")));
        missing.extend(source.is_none().then_some(name));
    }
    if !missing.is_empty() {
        warnings.push(format!(
            "the file lacks {}, which will be NULL in all imported rows",
            missing.join(", ")
        ));
    }
    warnings
}

fn create_statement(
    table: &str,
    names: &[String],
    inferred: &[Inference],
    key_at: usize,
) -> String {
    let named = names.iter().zip(inferred).enumerate().filter(|(_, (name, _))| !name.is_empty());
    let columns: Vec<String> = named
        .map(|(at, (name, found))| {
            column_definition(&identifier(name), found.kind(at == key_at), at == key_at)
        })
        .collect();
    format!("CREATE TABLE {} ({})", identifier(table), columns.join(", "))
}

/// Explains a rejected definition by its column, since the user has never seen the generated statement.
fn invalid_definition(names: &[String], message: &str) -> String {
    let culprit = names.iter().filter(|name| !name.is_empty()).find_map(|name| {
        let error =
            Table::parse(&format!("CREATE TABLE t ({} TEXT PRIMARY KEY)", identifier(name)))
                .err()?;
        Some(format!("rename the column {}: {}", quoted(name.as_bytes()), error.message))
    });
    culprit.unwrap_or_else(|| format!("cannot create the table: {message}"))
}

fn column_definition(name: &str, kind: ColumnType, is_key: bool) -> String {
    format!("{name} {}{}", type_name(kind), if is_key { " PRIMARY KEY" } else { "" })
}

fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
