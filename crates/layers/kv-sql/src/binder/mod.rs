//! From [`syntax`] to a [`Query`]: names become places in a row, parameters become constants, and types are checked.
//!
//! [`writes`] binds `INSERT`, `UPDATE` and `DELETE`. [`scope`] binds single expressions, with the help of
//! [`functions`] and [`clock`].

pub(crate) mod clock;
mod functions;
mod scope;
pub(crate) mod writes;

use std::sync::Arc;

use kv_types::id::Timestamp;
use kv_types::index::{Index, Scalar};
use kv_types::program::{Expr, Function, Grouping, Input, Step};

use crate::error::{Flaw, flaw, quoted};
use crate::parser::Statement;
use crate::syntax::{self, Access, Name, Order, Output, Term};
use crate::table::Table;
use functions::Type;
use scope::{AGGREGATES, Operand, Scope};
use writes::Write;

pub(crate) use scope::column;

/// What one run of a statement depends on, beside its table.
pub(crate) struct Context<'a> {
    pub(crate) parameters: &'a [Scalar],
    /// Meaningful only if the statement reads the clock.
    pub(crate) now: Timestamp,
    /// The finished indexes over the keys of the table.
    pub(crate) indexes: &'a [&'a Index],
}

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
    pub(crate) times: clock::Comparisons,
}

/// Binds a statement on the table that it names. A write comes with the query that finds its rows.
pub(crate) fn bind(
    statement: &Statement,
    access: &Access,
    table: Option<&Arc<Table>>,
    context: &Context<'_>,
) -> Result<(Query, Option<Write>), Flaw> {
    let alias: Option<&Name> = access.from().and_then(|from| from.alias.as_ref());
    let mut scope = Scope::new(table.map(Arc::as_ref), alias, context);
    if let (Some(change), Some(table)) = (&access.change, table) {
        let (query, write) = writes::bind(scope, table, &access.select, change, &statement.text)?;
        return Ok((query, Some(write)));
    }
    let query: Query = select(&mut scope, &access.select, &statement.text)?;
    // The filter comes last, so that the inputs which only it needs are not sent.
    let sent_count: usize = scope.inputs.len();
    let filter: Option<Expr> = row_filter(&mut scope, access.select.filter.as_ref())?;
    let Scope { inputs, times, .. } = scope;
    Ok((Query { inputs, table: table.cloned(), sent_count, filter, times, ..query }, None))
}

/// Binds a `WHERE`, and excludes the keys that no primary key forms, such as `t/seq` among `t/1` and `t/2`.
fn row_filter(scope: &mut Scope<'_>, expr: Option<&syntax::Expr>) -> Result<Option<Expr>, Flaw> {
    let filter: Option<Expr> = condition(scope, expr)?;
    let Some(table) = scope.table.filter(|table| table.has_integer_key()) else {
        return Ok(filter);
    };
    let is_row: Expr = table.is_row_expr(scope.input(&Input::Key));
    Ok(Some(match filter {
        Some(filter) => [filter, is_row, vec![Step::Apply(Function::And, 2)]].concat(),
        None => is_row,
    }))
}

fn condition(scope: &mut Scope<'_>, expr: Option<&syntax::Expr>) -> Result<Option<Expr>, Flaw> {
    expr.map(|expr| scope.plain(expr)?.of_type(Type::Number)).transpose()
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
    match constant(Scope::new(None, None, scope.context).plain(expr)?.of_type(Type::Number)?) {
        Scalar::Integer(number) => Ok(number.try_into().ok()),
        _ => flaw(expr.span.start, "LIMIT and OFFSET must be integers"),
    }
}
