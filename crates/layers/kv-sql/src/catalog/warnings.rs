//! Compares tables, columns and indexes with the existing keys. A mismatch reads as NULL or as no rows, so no query
//! fails.

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store, answer};
use kv_types::id::Timestamp;
use kv_types::index::{Column, Index, Scalar, Select, Selection, Shape, Source};
use kv_types::op::{Direction, Key, PageLimit};
use kv_types::program::{Evaluator, Found, Input, Program};

use crate::binder::clock;
use crate::error::quoted;
use crate::link::{Link, Outcome};
use crate::table::{Table, TableColumn};

/// The keys that are sampled, so that the statement stays quick on a large table.
const SAMPLE_KEYS: u64 = 1_000;
/// The same for a unique index, whose build has read all keys.
const UNIQUE_SAMPLE_KEYS: u64 = 100_000;

pub(super) const MIXED_TIMES: &str = "times are compared as text, and now() has a space where these ISO 8601 times \
    have a 'T', so times of the same day compare wrongly; use now_iso()";

pub(super) fn overlap(table: &Table, other: &Table) -> String {
    format!(
        "the prefix {} overlaps the prefix {} of table {}, so UPDATE and DELETE on one can change rows of the other",
        quoted(&table.prefix),
        quoted(&other.prefix),
        quoted(&other.name)
    )
}

/// What a dropped table leaves behind, if anything.
pub(super) async fn kept<S: Store>(
    link: &Link<S>,
    table: &Table,
    indexes: impl Iterator<Item = &Index>,
) -> Option<String> {
    let mut kept: Vec<String> =
        indexes.map(|index| format!("the index {}", quoted(&index.name))).collect();
    let first = async { first_rows(link, table, Input::Key, (link.timestamp().await?, 16)).await };
    // If an outage prevents the look, there may be rows.
    if !first.await.is_ok_and(|rows| rows.is_empty()) {
        kept.insert(0, format!("its rows below {}", quoted(&table.prefix)));
    }
    let advice =
        "a new table with this prefix gets them, and DROP TABLE ... WITH DATA deletes them";
    (!kept.is_empty())
        .then(|| format!("the table is dropped, but not {}; {advice}", kept.join(" or ")))
}

/// The columns of a new unique index with values that it cannot read, and so does not check.
pub(super) async fn unchecked<S: Store>(link: &Link<S>, shape: &Shape) -> Vec<String> {
    let survey =
        async { kv_index::survey(link, link.timestamp().await?, shape, UNIQUE_SAMPLE_KEYS).await };
    match survey.await {
        Ok(survey) => survey.uniqueness_warnings(),
        Err(error) => vec![format!("could not check the existing keys: {error}")],
    }
}

/// Returns whether one of the first rows has a time in ISO 8601 in a column.
pub(super) async fn has_iso_times<S: Store>(
    link: &Link<S>,
    table: &Table,
    column: &Column,
    at: Timestamp,
) -> Outcome<bool, S> {
    let rows = first_rows(link, table, Input::Column(column.clone()), (at, 16)).await?;
    Ok(rows.iter().any(|(_, value)| clock::separator_of(value) == Some(b'T')))
}

/// The first keys that have the table's prefix and type, each with one input.
async fn first_rows<S: Store>(
    link: &Link<S>,
    table: &Table,
    input: Input,
    (at, count): (Timestamp, u32),
) -> Outcome<Vec<(Bytes, Scalar)>, S> {
    let program = Program {
        source: table.source,
        inputs: vec![input],
        sent_count: 1,
        filter: None,
        grouping: None,
    };
    let prefix: Key = link.key(&table.prefix.clone().into());
    let shape =
        Shape { prefix, source: table.source.unwrap_or(Source::Paths), columns: Vec::new() };
    let limit = PageLimit { rows: count, ..PageLimit::MAX }.clamped();
    let what = Selection::Keys { range: shape.keys(), limit, direction: Direction::Forward };
    let select = Select { shape: shape.into(), at: Some(at), what, program: Some(program.into()) };
    let mut rows: Vec<(Bytes, Scalar)> = Vec::new();
    for row in answer::page(link.call(Call::Select(select.into())).await?).rows {
        let value: Option<Scalar> =
            Found::from_value(&row.found.value)?.values.and_then(|mut values| values.pop());
        rows.extend(value.map(|value| (row.key.bytes, value)));
    }
    Ok(rows)
}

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
        warnings.extend(primary_key_warnings(link, table, at).await?);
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

/// Keys that no primary key forms are not rows. And a primary key is read from the key, which hides a stored field or
/// member with another value.
async fn primary_key_warnings<S: Store>(
    link: &Link<S>,
    table: &Table,
    at: Timestamp,
) -> Outcome<Vec<String>, S> {
    let Some(primary) = table.primary_key() else { return Ok(Vec::new()) };
    let rows = first_rows(link, table, primary.input.clone(), (at, SAMPLE_KEYS as u32)).await?;
    let is_row = |key: &Bytes| {
        let row = [Scalar::Text(key.clone())];
        !table.has_integer_key()
            || matches!(Evaluator::default().holds(Some(&table.is_row_expr(0)), &row), Ok(true))
    };
    let (rows, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(key, _)| is_row(key));
    let shown = |key: &Bytes| quoted(&String::from_utf8_lossy(key));
    let ignored = others.first().map(|(key, _)| {
        format!("keys such as {} are not rows, because no integer follows the prefix", shown(key))
    });
    let differs =
        |(key, stored): &&(Bytes, Scalar)| table.key_for(stored).is_ok_and(|own| own != key);
    let hidden = rows.iter().find(differs).map(|(key, _)| {
        format!(
            "column {} is read from the key, but {} stores another value for it; to read that, omit PRIMARY KEY",
            quoted(&primary.name),
            shown(key)
        )
    });
    Ok(ignored.into_iter().chain(hidden).collect())
}
