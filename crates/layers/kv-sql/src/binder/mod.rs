//! From [`syntax`] to a [`Query`]: names become places in a row, parameters become constants, and types are checked.
//!
//! `UPDATE` and `DELETE` are bound as the query for their keys and new values, so they are planned and read like any
//! other. [`scope`] binds single expressions, and [`functions`] has their names and types.

mod functions;
mod scope;

use std::sync::Arc;

use kv_types::index::{Column, ColumnType, Scalar, Source};
use kv_types::program::{Expr, Grouping, Input, Step};

use crate::error::{Flaw, flaw, quoted};
use crate::parser::Statement;
use crate::syntax::{self, Access, Name, Order, Output, Term};
use crate::table::Table;
use functions::Type;
use scope::{AGGREGATES, Operand, Scope};

pub(crate) use scope::column;

/// A query over one table or none.
///
/// The filter and the grouping name places of `inputs`. All else names places in the row of a group if there is a
/// grouping, and else the first `sent_count` inputs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query {
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) inputs: Vec<Input>,
    pub(crate) sent_count: usize,
    pub(crate) filter: Option<Expr>,
    pub(crate) grouping: Option<Grouping>,
    pub(crate) having: Option<Expr>,
    pub(crate) names: Vec<String>,
    pub(crate) outputs: Vec<Expr>,
    pub(crate) is_distinct: bool,
    pub(crate) order: Vec<Order<Expr>>,
    pub(crate) offset: u64,
    pub(crate) limit: Option<u64>,
}

/// The columns that a statement writes, with their names.
pub(crate) type Targets = Vec<(String, Column)>;

/// A statement that is bound.
#[derive(Debug)]
pub(crate) enum Bound {
    Select(Query),
    /// Each row is a key, and a value for each target.
    Insert(Arc<Table>, Targets, Vec<Vec<Scalar>>),
    /// Each row is a key, a value for each target, and in a table of JSON the document.
    Update(Targets, Query),
    /// Each row is a key.
    Delete(Query),
}

/// Binds a statement. `table` is the one that it names.
pub(crate) fn bind(
    statement: &Statement,
    access: &Access,
    table: Option<Arc<Table>>,
    parameters: &[Scalar],
) -> Result<Bound, Flaw> {
    let alias: Option<&Name> = access.from().and_then(|from| from.alias.as_ref());
    let mut scope = Scope::new(table.as_deref(), alias, parameters);
    let (query, filter, targets): (Query, &Option<syntax::Expr>, Option<Targets>) =
        match (access, &table) {
            (Access::Select(select), _) => {
                (self::select(&mut scope, select, &statement.text)?, &select.filter, None)
            }
            (Access::Insert { from, columns, rows }, Some(table)) => {
                return insert(
                    Scope::new(None, None, parameters),
                    (table, from.table.at),
                    columns,
                    rows,
                );
            }
            (Access::Update { assignments, filter, .. }, Some(table)) => {
                let (mut query, mut targets): (Query, Targets) = (search(&mut scope), Vec::new());
                for (name, expr) in assignments {
                    let kind: ColumnType = add_target(table, name, &mut targets)?;
                    query.outputs.push(scope.plain(expr)?.assigned(&name.text, kind)?);
                }
                if table.source == Some(Source::Paths) {
                    query.outputs.push(vec![scope.input(&Input::Value)]);
                }
                (query, filter, Some(targets))
            }
            (Access::Delete { filter, .. }, _) => (search(&mut scope), filter, None),
            (_, None) => unreachable!("only SELECT may lack a table"),
        };
    // The filter comes last, so that the inputs which only it needs are not sent.
    let sent_count: usize = scope.inputs.len();
    let filter: Option<Expr> =
        filter.as_ref().map(|it| scope.plain(it)?.of_type(Type::Number)).transpose()?;
    let query = Query { inputs: scope.inputs, table, sent_count, filter, ..query };
    Ok(match (access, targets) {
        (Access::Select(_), _) => Bound::Select(query),
        (_, Some(targets)) => Bound::Update(targets, query),
        (_, None) => Bound::Delete(query),
    })
}

/// The rows that one statement changes are held in memory and written one by one, within the time of a transaction.
pub(crate) const CHANGED_ROWS_MAX: usize = 10_000;

/// The query for the keys that a statement changes. One more than can be changed is enough to refuse it.
fn search(scope: &mut Scope<'_>) -> Query {
    Query {
        outputs: vec![vec![scope.input(&Input::Key)]],
        limit: Some(CHANGED_ROWS_MAX as u64 + 1),
        ..Query::default()
    }
}

/// Adds a column to those that are written, and returns its type.
fn add_target(table: &Table, name: &Name, targets: &mut Targets) -> Result<ColumnType, Flaw> {
    match column(table, name)? {
        _ if table.source.is_none() => {
            flaw(name.at, "the table 'keys' supports only SELECT and DELETE")
        }
        (known, _) if targets.iter().any(|(other, _)| other == known) => {
            flaw(name.at, format!("column {} is specified twice", quoted(known)))
        }
        (known, Input::Column(column)) => {
            targets.push((known.clone(), column.clone()));
            Ok(column.kind)
        }
        _ => flaw(
            name.at,
            "the key of a row can be set only once; to change it, INSERT and DELETE in one transaction",
        ),
    }
}

fn insert(
    mut scope: Scope<'_>,
    (table, at): (&Arc<Table>, usize),
    columns: &[Name],
    rows: &[Vec<syntax::Expr>],
) -> Result<Bound, Flaw> {
    let all = || table.column_names().map(|name| Name { text: name.to_owned(), at }).collect();
    let names: Vec<Name> = if columns.is_empty() { all() } else { columns.to_vec() };
    let is_key = |name: &Name| column(table, name).is_ok_and(|(_, input)| *input == Input::Key);
    let (key_place, mut targets): (Option<usize>, Targets) =
        (names.iter().position(is_key), Vec::new());
    let kind_of = |(place, name): (usize, &Name)| {
        if Some(place) == key_place && table.source.is_some() {
            Ok(ColumnType::Text)
        } else {
            add_target(table, name, &mut targets)
        }
    };
    let kinds: Vec<ColumnType> =
        names.iter().enumerate().map(kind_of).collect::<Result<_, Flaw>>()?;
    let Some(key_place) = key_place else { return flaw(at, "an INSERT needs the column 'key'") };
    let bind_row = |row: &Vec<syntax::Expr>| {
        if row.len() != names.len() {
            let names: Vec<&str> = names.iter().map(|name| name.text.as_str()).collect();
            return flaw(
                row[0].span.start,
                format!("the row has {} values for the columns {}", row.len(), names.join(", ")),
            );
        }
        let value = |((expr, name), kind): ((&syntax::Expr, &Name), &ColumnType)| {
            Ok(constant(scope.plain(expr)?.assigned(&name.text, *kind)?))
        };
        let mut values: Vec<Scalar> =
            row.iter().zip(&names).zip(&kinds).map(value).collect::<Result<_, Flaw>>()?;
        values[..=key_place].rotate_right(1);
        if !matches!(&values[0], Scalar::Text(key) if key.starts_with(table.prefix.as_bytes())) {
            return flaw(
                row[key_place].span.start,
                format!("the keys of this table must begin with {}", quoted(&table.prefix)),
            );
        }
        Ok(values)
    };
    let rows: Vec<Vec<Scalar>> = rows.iter().map(bind_row).collect::<Result<_, Flaw>>()?;
    Ok(Bound::Insert(Arc::clone(table), targets, rows))
}

/// The value of an expression that was bound without a table.
fn constant(mut expr: Expr) -> Scalar {
    let Some(Step::Constant(value)) = expr.pop() else { unreachable!("it has been folded") };
    value
}

/// Binds all of a `SELECT` but its filter.
fn select(scope: &mut Scope<'_>, select: &syntax::Select, text: &str) -> Result<Query, Flaw> {
    let (names, outputs): (Vec<String>, Vec<Operand>) =
        outputs(scope, select, text)?.into_iter().unzip();
    // In `ORDER BY` and `GROUP BY` a number counts the outputs.
    let term = |scope: &mut Scope<'_>, expr: &syntax::Expr| match &expr.terms[..] {
        [(at, Term::Literal(Scalar::Integer(number)))] => {
            match usize::try_from(*number)
                .ok()
                .and_then(|number| outputs.get(number.checked_sub(1)?))
            {
                Some(output) => scope.copy(output, *at),
                None => flaw(*at, format!("a column position must be from 1 to {}", outputs.len())),
            }
        }
        _ => scope.any(expr),
    };
    let keys = select.groups.iter().map(|expr| Ok(term(scope, expr)?.without_aggregate()?.steps));
    let keys: Vec<Expr> = keys.collect::<Result<_, Flaw>>()?;
    let having: Option<Operand> =
        select.having.as_ref().map(|expr| scope.any(expr)?.typed(Type::Number)).transpose()?;
    let mut order: Vec<Order<Operand>> = Vec::new();
    for Order { by, is_descending, are_nulls_last } in &select.order {
        let by: Operand = scope.alias_of(by).unwrap_or_else(|| term(scope, by))?;
        if select.is_distinct && outputs.iter().all(|output| output.steps != by.steps) {
            return flaw(by.at, "with DISTINCT, ORDER BY can use only selected columns");
        }
        order.push(Order { by, is_descending: *is_descending, are_nulls_last: *are_nulls_last });
    }
    let is_grouped: bool = !keys.is_empty() || !scope.aggregates.is_empty() || having.is_some();
    let finish = |operand: Operand| {
        if is_grouped { over_groups(scope, &operand, &keys) } else { Ok(operand.steps) }
    };
    let order = order.into_iter().map(|Order { by, is_descending, are_nulls_last }| {
        Ok(Order { by: finish(by)?, is_descending, are_nulls_last })
    });
    Ok(Query {
        names,
        outputs: outputs.into_iter().map(finish).collect::<Result<_, Flaw>>()?,
        having: having.map(finish).transpose()?,
        order: order.collect::<Result<_, Flaw>>()?,
        is_distinct: select.is_distinct,
        limit: count(scope, select.limit.as_ref())?,
        offset: count(scope, select.offset.as_ref())?.unwrap_or(0),
        grouping: is_grouped
            .then(|| Grouping { keys, aggregates: std::mem::take(&mut scope.aggregates) }),
        ..Query::default()
    })
}

/// The outputs with their names. Their aliases are known to the scope afterwards.
fn outputs(
    scope: &mut Scope<'_>,
    select: &syntax::Select,
    text: &str,
) -> Result<Vec<(String, Operand)>, Flaw> {
    let (mut outputs, mut aliases) = (Vec::new(), Vec::new());
    for output in &select.outputs {
        match (output, scope.table) {
            (Output::All(at, _), None) => return flaw(*at, "* needs a table; FROM is missing"),
            (Output::All(at, qualifier), Some(table)) => {
                for name in table.column_names() {
                    outputs.push((name.to_owned(), scope.name(qualifier.as_deref(), name, *at)?));
                }
            }
            (Output::One(expr, alias), _) => {
                let operand: Operand = scope.any(expr)?;
                aliases.extend(alias.iter().map(|alias| (alias.text.clone(), operand.clone())));
                let name: &str = match (alias, &expr.terms[..]) {
                    (Some(Name { text: name, .. }), _)
                    | (None, [(_, Term::Column { name, .. })]) => name,
                    (None, _) => &text[expr.span.clone()],
                };
                outputs.push((name.to_owned(), operand));
            }
        }
    }
    scope.aliases = aliases;
    Ok(outputs)
}

/// An expression over the row of a group. Steps in a row that are an expression are a whole operand, so a search for
/// the keys finds just the places where they stand.
fn over_groups(scope: &Scope<'_>, operand: &Operand, keys: &[Expr]) -> Result<Expr, Flaw> {
    let (mut rest, mut steps): (&[Step], Expr) = (&operand.steps, Vec::new());
    while let [first, ..] = rest {
        let key = keys
            .iter()
            .enumerate()
            .filter(|(_, key)| rest.starts_with(key))
            .max_by_key(|(_, key)| key.len());
        let (step, length): (Step, usize) = match (key, first) {
            (Some((place, key)), _) => (Step::Input(place), key.len()),
            (None, Step::Input(place)) if *place >= AGGREGATES => {
                (Step::Input(keys.len() + place - AGGREGATES), 1)
            }
            (None, Step::Input(place)) => {
                let name: String = quoted(scope.name_of(*place));
                return flaw(
                    operand.at,
                    format!(
                        "column {name} must appear in GROUP BY or inside an aggregate such as min()"
                    ),
                );
            }
            (None, _) => (first.clone(), 1),
        };
        steps.push(step);
        rest = &rest[length..];
    }
    Ok(steps)
}

/// The number of `LIMIT` or `OFFSET`. A negative one is none.
fn count(scope: &Scope<'_>, expr: Option<&syntax::Expr>) -> Result<Option<u64>, Flaw> {
    let Some(expr) = expr else { return Ok(None) };
    match constant(Scope::new(None, None, scope.parameters).plain(expr)?.of_type(Type::Number)?) {
        Scalar::Integer(number) => Ok(number.try_into().ok()),
        _ => flaw(expr.span.start, "LIMIT and OFFSET must be integers"),
    }
}
