//! Compares a new table or column with the existing keys. A mismatch reads as NULL or as no rows, so no query fails.

use kv_router::Call;
use kv_task::{Store, answer};
use kv_types::id::Timestamp;
use kv_types::index::{Select, Selection, Shape, Source};
use kv_types::op::{Direction, PageLimit};
use kv_types::program::{Found, Program};

use crate::error::quoted;
use crate::link::{Link, Outcome};
use crate::table::{Table, TableColumn};

/// The keys that are sampled, so that the statement stays quick on a large table.
const SAMPLE_KEYS: u64 = 1_000;

/// The warnings about some columns of a table. The table has been stored, so an error is only another warning.
pub(super) async fn of<S: Store>(
    link: &Link<S>,
    table: &Table,
    columns: &[TableColumn],
) -> Vec<String> {
    sample(link, table, columns)
        .await
        .unwrap_or_else(|error| vec![format!("could not check the existing keys: {error}")])
}

async fn sample<S: Store>(
    link: &Link<S>,
    table: &Table,
    columns: &[TableColumn],
) -> Outcome<Vec<String>, S> {
    let is_new_table: bool = columns.len() == table.columns.len();
    let columns: Vec<&TableColumn> = columns.iter().filter(|column| !column.is_key).collect();
    let (source, other_source, other_name) = if table.is_json() {
        (Source::Paths, Source::Fields, "HASH")
    } else {
        (Source::Fields, Source::Paths, "JSON")
    };
    let shape = Shape {
        prefix: link.key(&table.prefix.clone().into()),
        source,
        columns: columns.iter().filter_map(|column| column.stored()).cloned().collect(),
    };
    let at: Timestamp = link.timestamp().await?;
    let survey = kv_index::survey(link, at, &shape, SAMPLE_KEYS).await?;
    let mut warnings: Vec<String> = Vec::new();
    for (column, found) in columns.iter().zip(&survey.columns) {
        // An added column is expected to be empty.
        let warning =
            found.warning(survey.key_count).filter(|_| is_new_table || found.unreadable_count > 0);
        warnings
            .extend(warning.map(|warning| format!("column {} {warning}", quoted(&column.name))));
    }
    if survey.key_count > 0 && is_new_table {
        warnings.extend(primary_key_warning(link, table, &shape, at).await?);
    } else if is_new_table {
        let (prefix, other) =
            (quoted(&table.prefix), Shape { source: other_source, columns: Vec::new(), ..shape });
        if kv_index::survey(link, at, &other, SAMPLE_KEYS).await?.key_count > 0 {
            warnings.push(format!(
                "the keys that begin with {prefix} have another type; did you mean ON {other_name}?"
            ));
        } else if table.prefix.contains(['*', '%', '?']) {
            warnings.push(format!(
                "no key begins with {prefix}; a prefix is matched literally, without wildcards"
            ));
        }
    }
    Ok(warnings)
}

/// A primary key is read from the key, which hides a stored field or member with another value.
async fn primary_key_warning<S: Store>(
    link: &Link<S>,
    table: &Table,
    shape: &Shape,
    at: Timestamp,
) -> Outcome<Option<String>, S> {
    let Some(primary) = table.primary_key() else { return Ok(None) };
    let inputs = vec![primary.input.clone()];
    let program =
        Program { source: table.source, inputs, sent_count: 1, filter: None, grouping: None };
    let limit = PageLimit { rows: SAMPLE_KEYS as u32, ..PageLimit::MAX }.clamped();
    let select = Select {
        shape: Shape { columns: Vec::new(), ..shape.clone() }.into(),
        at: Some(at),
        what: Selection::Keys { range: shape.keys(), limit, direction: Direction::Forward },
        program: Some(program.into()),
    };
    for row in answer::page(link.call(Call::Select(select.into())).await?).rows {
        if let Some([stored]) = Found::from_value(&row.found.value)?.values.as_deref()
            && table.key_for(stored).is_ok_and(|key| key != row.key.bytes)
        {
            return Ok(Some(format!(
                "column {} is read from the key, but {} stores another value for it; to read that, omit PRIMARY KEY",
                quoted(&primary.name),
                quoted(&String::from_utf8_lossy(&row.key.bytes))
            )));
        }
    }
    Ok(None)
}
