//! Binds `INSERT`, `UPDATE` and `DELETE`.
//!
//! A write finds its rows with an ordinary [`Query`], which outputs its inputs unchanged, the key first. All
//! expressions of the write refer to places in such a row.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_types::index::{Column, ColumnType, Scalar};
use kv_types::program::{Expr, Input, Step};

use super::scope::{EXCLUDED, Scope, column};
use super::{Query, condition, constant, count, outputs, row_filter};
use crate::error::{Flaw, flaw, quoted};
use crate::syntax::{self, Change, Name, Order, Select, Term};
use crate::table::{Table, TableColumn};

/// The rows that one statement changes are held in memory, and written within the time of a transaction.
pub(crate) const CHANGED_ROWS_MAX: usize = 10_000;

pub(crate) type Assignments = Vec<(TableColumn, Expr)>;

#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) action: Action,
    /// The outputs of `RETURNING`. The query has their names.
    pub(crate) returning: Vec<Expr>,
    /// The place of each column that must be checked for unreadable values, and the place of its stored text.
    pub(crate) checked: Vec<(usize, usize)>,
}

#[derive(Debug)]
pub(crate) enum Action {
    Insert(Insert),
    Update(Assignments),
    Delete,
}

#[derive(Debug)]
pub(crate) struct Insert {
    pub(crate) columns: Vec<TableColumn>,
    /// Each key, with a value for each column.
    pub(crate) rows: Vec<(Bytes, Vec<Scalar>)>,
    pub(crate) on_conflict: OnConflict,
}

/// The expressions see the existing row, followed by the row `excluded`.
#[derive(Debug, Default)]
pub(crate) struct OnConflict {
    /// A row conflicts if it is equal in all inputs of one of these lists. Empty without `ON CONFLICT`.
    pub(crate) targets: Vec<Vec<usize>>,
    /// Empty for `DO NOTHING`.
    pub(crate) assignments: Assignments,
    pub(crate) filter: Option<Expr>,
}

pub(super) fn bind(
    mut scope: Scope<'_>,
    table: &Arc<Table>,
    select: &Select,
    change: &Change,
    text: &str,
) -> Result<(Query, Write), Flaw> {
    let at: usize = select.from.as_ref().map_or(0, |from| from.table.at);
    scope.input(&Input::Key);
    let mut action: Action = match change {
        Change::Delete => Action::Delete,
        _ if table.source.is_none() => {
            return flaw(at, "the table 'keys' supports only SELECT and DELETE");
        }
        Change::Update(written) => Action::Update(assignments(&mut scope, table, written, false)?),
        Change::Insert { columns, rows, on_conflict: clause } => {
            let mut insert: Insert =
                insert(Scope::new(None, None, scope.context), table, at, columns, rows)?;
            if let Some(clause) = clause {
                insert.on_conflict = on_conflict(&mut scope, table, clause)?;
            }
            Action::Insert(insert)
        }
    };
    let mut query = Query { table: Some(Arc::clone(table)), ..Query::default() };
    for Order { by, is_descending, are_nulls_last } in &select.order {
        let steps: Expr = scope.plain(by)?.steps;
        if let [Step::Constant(_)] = steps[..] {
            return flaw(
                by.span.start,
                "ORDER BY in UPDATE and DELETE needs a column, not a position or constant",
            );
        }
        query.order.push(Order {
            by: steps,
            is_descending: *is_descending,
            are_nulls_last: *are_nulls_last,
        });
    }
    // One row more than can be changed is enough to reject the statement.
    query.limit = Some(
        count(&scope, select.limit.as_ref())?.unwrap_or(u64::MAX).min(CHANGED_ROWS_MAX as u64 + 1),
    );
    query.offset = count(&scope, select.offset.as_ref())?.unwrap_or(0);
    let mut returning: Vec<Expr> = Vec::new();
    for (name, operand) in outputs(&mut scope, select, text)? {
        query.names.push(name);
        returning.push(operand.without_aggregate()?.steps);
    }
    scope.aliases.clear();
    query.sent_count = scope.inputs.len();
    query.filter = row_filter(&mut scope, select.filter.as_ref())?;
    let checked: Vec<(usize, usize)> = add_stored_texts(&mut scope, table);
    if table.source.is_some() {
        // The check for unreadable values evaluates the filter again.
        query.sent_count = scope.inputs.len();
    }
    query.outputs = (0..query.sent_count).map(|place| vec![Step::Input(place)]).collect();
    query.inputs = scope.inputs;
    query.times = scope.times;
    if let Action::Insert(Insert { on_conflict: OnConflict { assignments, filter, .. }, .. }) =
        &mut action
    {
        for step in assignments.iter_mut().map(|(_, expr)| expr).chain(filter).flatten() {
            if let Step::Input(place @ EXCLUDED..) = step {
                *place = *place - EXCLUDED + query.sent_count;
            }
        }
    }
    Ok((query, Write { action, returning, checked }))
}

/// Adds the document or field behind each column. The writer checks them for unreadable values.
fn add_stored_texts(scope: &mut Scope<'_>, table: &Table) -> Vec<(usize, usize)> {
    let mut checked: Vec<(usize, usize)> = Vec::new();
    for place in 0..scope.inputs.len() {
        let stored: Input = match &scope.inputs[place] {
            Input::Column(_) if table.is_json() => Input::Value,
            Input::Column(column) => {
                Input::Column(Column { kind: ColumnType::Text, ..column.clone() })
            }
            _ => continue,
        };
        checked.push((place, scope.input(&stored)));
    }
    checked
}

/// The columns that a statement writes.
fn targets<'a>(
    table: &Table,
    names: impl Iterator<Item = &'a Name>,
) -> Result<Vec<TableColumn>, Flaw> {
    let mut targets: Vec<TableColumn> = Vec::new();
    for name in names {
        let target: &TableColumn = column(table, name)?;
        if targets.contains(target) {
            return flaw(name.at, format!("column {} is specified twice", quoted(&target.name)));
        } else if let (Input::Key, Some(primary)) = (&target.input, table.primary_key()) {
            return flaw(
                name.at,
                format!("the key is formed from {} and cannot be set", quoted(&primary.name)),
            );
        }
        targets.push(target.clone());
    }
    Ok(targets)
}

fn assignments(
    scope: &mut Scope<'_>,
    table: &Table,
    written: &[(Name, syntax::Expr)],
    is_key_conflict: bool,
) -> Result<Assignments, Flaw> {
    let bind = |(target, (name, expr)): (TableColumn, &(Name, syntax::Expr))| {
        // Generated upserts assign every column, including `id = excluded.id`.
        let keeps_key: bool = is_key_conflict
            && matches!(&expr.terms[..], [(_, Term::Column { name, .. })] if name.eq_ignore_ascii_case(&target.name));
        if target.is_key && !keeps_key {
            let message = "the key of a row can be set only once; to change it, INSERT and DELETE in one transaction";
            return flaw(name.at, message);
        }
        // The old value is read too if it may be unreadable.
        if table.is_json() || target.kind != ColumnType::Text {
            scope.input(&target.input);
        }
        scope.plain(expr)?.assigned(&target).map(|expr| (target, expr))
    };
    targets(table, written.iter().map(|(name, _)| name))?
        .into_iter()
        .zip(written)
        .map(bind)
        .collect()
}

fn insert(
    mut scope: Scope<'_>,
    table: &Table,
    at: usize,
    names: &[Name],
    rows: &[Vec<syntax::Expr>],
) -> Result<Insert, Flaw> {
    let columns: Vec<TableColumn> =
        if names.is_empty() { table.columns().to_vec() } else { targets(table, names.iter())? };
    if let Some(missing) =
        table.columns().iter().find(|column| column.is_required && !columns.contains(column))
    {
        return flaw(
            at,
            format!("an INSERT needs the column {}, which cannot be NULL", quoted(&missing.name)),
        );
    }
    let key_place: usize =
        columns.iter().position(|column| column.is_key).expect("the key is required");
    let bind_row = |row: &Vec<syntax::Expr>| {
        if row.len() != columns.len() {
            let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
            let mut message =
                format!("the row has {} values for the columns {}", row.len(), names.join(", "));
            if table.primary_key().is_none() && row.len() + 1 == columns.len() {
                message += "; a table without a PRIMARY KEY needs the key of each row";
            }
            return flaw(row[0].span.start, message);
        }
        let value = |(expr, column): (&syntax::Expr, &TableColumn)| {
            scope.plain(expr)?.assigned(column).map(constant)
        };
        let values: Vec<Scalar> =
            row.iter().zip(&columns).map(value).collect::<Result<_, Flaw>>()?;
        let key = table
            .key_for(&values[key_place])
            .or_else(|error| flaw(row[key_place].span.start, error.text))?;
        Ok((key, values))
    };
    let rows: Vec<(Bytes, Vec<Scalar>)> = rows.iter().map(bind_row).collect::<Result<_, Flaw>>()?;
    Ok(Insert { columns, rows, on_conflict: OnConflict::default() })
}

fn on_conflict(
    scope: &mut Scope<'_>,
    table: &Table,
    clause: &syntax::OnConflict,
) -> Result<OnConflict, Flaw> {
    let named: Vec<&TableColumn> =
        clause.target.iter().map(|name| column(table, name)).collect::<Result<_, Flaw>>()?;
    let places: BTreeSet<Option<&String>> =
        named.iter().map(|column| Some(&column.stored()?.place)).collect();
    let mut targets: Vec<Vec<usize>> = Vec::new();
    if named.iter().all(|column| column.is_key) {
        targets.push(vec![scope.input(&Input::Key)]);
    }
    // An index defines duplicates by its own rules, which may differ from those of the table.
    for index in scope.context.indexes.iter().filter(|index| index.is_unique) {
        let columns = index.shape.columns.iter();
        if named.is_empty() || places == columns.clone().map(|column| Some(&column.place)).collect()
        {
            targets
                .push(columns.map(|column| scope.input(&Input::Column(column.clone()))).collect());
        }
    }
    if targets.is_empty() {
        return flaw(
            clause.target[0].at,
            "ON CONFLICT must name the primary key or the columns of a unique index",
        );
    }
    let is_key_conflict: bool = targets == [[scope.input(&Input::Key)]];
    scope.has_excluded = true;
    let assignments: Assignments = assignments(scope, table, &clause.assignments, is_key_conflict)?;
    let filter: Option<Expr> = condition(scope, clause.filter.as_ref())?;
    scope.has_excluded = false;
    Ok(OnConflict { targets, assignments, filter })
}
