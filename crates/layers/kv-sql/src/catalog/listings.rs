//! `SHOW TABLES`, `DESCRIBE` and `SHOW INDEXES`.

use kv_task::Store;
use kv_types::index::{Column, Index, Scalar};

use super::Catalog;
use crate::error::Flaw;
use crate::executor::Rows;
use crate::syntax::Listing;
use crate::table::{Table, TableColumn};

impl Catalog {
    pub(crate) fn list<S: Store>(&self, listing: &Listing) -> Result<Rows<S>, Flaw> {
        const INDEXES: [&str; 5] = ["name", "table", "columns", "unique", "state"];
        Ok(match listing {
            Listing::Tables => {
                let rows = self.tables.values().map(|table| table_row(table));
                Rows::ready(&["name", "type", "prefix", "columns"], rows.collect())
            }
            Listing::Columns(name) => {
                let rows = self.table(name)?.columns().iter().map(column_row);
                Rows::ready(&["name", "type", "constraint", "source"], rows.collect())
            }
            Listing::Indexes(Some(name)) => {
                let table: &Table = self.table(name)?;
                Rows::ready(
                    &INDEXES,
                    self.indexes_on(table).map(|index| index_row(index, Some(table))).collect(),
                )
            }
            Listing::Indexes(None) => {
                let mut rows: Vec<Vec<Scalar>> = Vec::new();
                for index in self
                    .schema
                    .indexes()
                    .filter(|index| index.shape.prefix.keyspace == self.keyspace)
                {
                    let tables = self
                        .tables
                        .values()
                        .filter(|table| self.indexes_on(table).any(|own| own == index));
                    let own: Vec<Vec<Scalar>> =
                        tables.map(|table| index_row(index, Some(table))).collect();
                    rows.extend(if own.is_empty() { vec![index_row(index, None)] } else { own });
                }
                Rows::ready(&INDEXES, rows)
            }
        })
    }
}

fn table_row(table: &Table) -> Vec<Scalar> {
    [&table.name, table.source_name(), &table.prefix, &table.column_list("")]
        .map(Scalar::from)
        .into()
}

fn column_row(column: &TableColumn) -> Vec<Scalar> {
    // This is the notation of `kv index create`, which also shows the rules.
    let source: Option<String> =
        if column.is_key { Some("key".to_owned()) } else { column.stored().map(Column::to_string) };
    vec![
        column.name.as_str().into(),
        column.type_name().to_uppercase().into(),
        column.constraint().into(),
        source.into(),
    ]
}

fn index_row(index: &Index, table: Option<&Table>) -> Vec<Scalar> {
    let name = |column: &Column| Some(table?.column_of(column)?.name.clone());
    let columns: &[Column] = &index.shape.columns;
    let names: Vec<String> =
        columns.iter().map(|column| name(column).unwrap_or_else(|| column.to_string())).collect();
    let state: &str = match columns.first().and_then(name) {
        _ if !index.is_finished => "building",
        Some(_) => "ready",
        None => "no matching column",
    };
    let table: Option<&str> = table.map(|table| table.name.as_str());
    vec![
        index.name.as_str().into(),
        table.into(),
        names.join(", ").into(),
        index.is_unique.into(),
        state.into(),
    ]
}
