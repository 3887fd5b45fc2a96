//! Keeps writes from destroying values that their columns cannot read, such as 40.5 in an `INTEGER` column.
//!
//! Queries see such a value as NULL. For a write it is unknown instead: the statement fails if its effect on the row
//! depends on the value, or replaces it. An expression that calls `unreadable(column)` is exempt for that column,
//! which is how such rows are repaired. A filter is exempt only for the rows that it selects because of that call.

use bytes::Bytes;
use kv_types::index::{Column, Scalar, json};
use kv_types::program::{Evaluator, Expr, Function, Input, Step};
use kv_types::values::{ErrorKind, ValueError};

use super::key_of;
use crate::error::{key_error, quoted};
use crate::table::{Table, TableColumn};

/// An unreadable value.
struct Misfit<'a> {
    column: &'a TableColumn,
    /// The expression that reads it as NULL.
    steps: Expr,
    /// The step of `unreadable(column)`, if the statement calls it.
    exemption: Option<Step>,
    text: Bytes,
    /// True if `text` is in the way of the column's path. `unreadable(column)` does not report that.
    is_obstacle: bool,
}

impl Misfit<'_> {
    fn is_exempt_in(&self, expr: &[Step]) -> bool {
        self.exemption.as_ref().is_some_and(|step| expr.contains(step))
    }
}

/// The unreadable values of one row.
pub(super) struct Unreadable<'a> {
    row: &'a [Scalar],
    misfits: Vec<Misfit<'a>>,
    is_invalid_json: bool,
}

impl<'a> Unreadable<'a> {
    /// Examines a row of these inputs. `checked` has the places of columns and of their stored texts.
    pub(super) fn of(
        table: &'a Table,
        inputs: &[Input],
        checked: &[(usize, usize)],
        row: &'a [Scalar],
    ) -> Result<Self, ValueError> {
        let mut found = Self { row, misfits: Vec::new(), is_invalid_json: false };
        for &(place, stored_place) in checked {
            if let (Input::Column(stored), Scalar::Null, Scalar::Text(value)) =
                (&inputs[place], &row[place], &row[stored_place])
                && let Some(column) = table.column_of(stored)
            {
                let text: Option<Bytes> = if table.is_json() {
                    stored.unreadable_in_document(value)
                } else {
                    Some(value.clone())
                };
                let is_obstacle: bool = text.is_none();
                let Some(text) = text.or_else(|| obstacle(stored, value)) else { continue };
                let call = Input::Unreadable(Column::clone(stored));
                let exemption: Option<Step> =
                    inputs.iter().position(|input| *input == call && !is_obstacle).map(Step::Input);
                found.is_invalid_json = table.is_json() && json::locate(value, &[]).is_none();
                found.misfits.push(Misfit {
                    column,
                    steps: vec![Step::Input(place)],
                    exemption,
                    text,
                    is_obstacle,
                });
            }
        }
        // Only an upsert gets here with such a key, which it has found through a unique index.
        if let Some(steps) = table.primary_key_expr(inputs)
            && Evaluator::default().run(&steps, row)?.is_null()
        {
            let problem = "it has the same unique value, but is not a row, because it has no valid primary key";
            return Err(key_error(ErrorKind::Duplicate, key_of(row), problem));
        }
        Ok(found)
    }

    /// Fails if an assignment reads or replaces an unreadable value, in a row that `filter` has selected.
    pub(super) fn check_assignment(
        &self,
        target: &TableColumn,
        expr: &[Step],
        filter: &[Step],
    ) -> Result<(), ValueError> {
        let is_destroyed = |misfit: &&Misfit<'_>| {
            misfit.column.input == target.input
                && !misfit.is_exempt_in(expr)
                && !misfit.is_exempt_in(filter)
        };
        self.misfits
            .iter()
            .find(is_destroyed)
            .map_or_else(|| self.check(expr), |misfit| Err(self.error(misfit)))
    }

    /// Fails if the result of an expression may depend on an unreadable value.
    pub(super) fn check(&self, expr: &[Step]) -> Result<(), ValueError> {
        self.check_independent(
            expr,
            self.misfits.iter().filter(|misfit| !misfit.is_exempt_in(expr)),
        )
    }

    /// Fails if a filter may have selected the row only because it took an unreadable value for NULL.
    pub(super) fn check_filter(&self, filter: &[Step]) -> Result<(), ValueError> {
        let is_requested = |misfit: &Misfit<'_>| {
            let without_call = |step: &Step| {
                if misfit.exemption.as_ref() == Some(step) {
                    Step::Constant(Scalar::Null)
                } else {
                    step.clone()
                }
            };
            let blind: Expr = filter.iter().map(without_call).collect();
            misfit.is_exempt_in(filter)
                && matches!(Evaluator::default().holds(Some(&blind), self.row), Ok(false))
        };
        self.check_independent(filter, self.misfits.iter().filter(|misfit| !is_requested(misfit)))
    }

    fn check_independent<'b>(
        &self,
        expr: &[Step],
        unknown: impl Iterator<Item = &'b Misfit<'b>>,
    ) -> Result<(), ValueError> {
        let unknown: Vec<&Misfit<'_>> = unknown.collect();
        if unknown.is_empty() {
            return Ok(());
        }
        // Each entry is a value, or the reason why it is unknown.
        let mut stack: Vec<Result<Scalar, &Misfit<'_>>> = Vec::new();
        let (mut rest, mut evaluator): (&[Step], Evaluator) = (expr, Evaluator::default());
        while let [step, others @ ..] = rest {
            if let Some(misfit) = unknown.iter().find(|misfit| rest.starts_with(&misfit.steps)) {
                stack.push(Err(misfit));
                rest = &rest[misfit.steps.len()..];
                continue;
            }
            let count: usize = if let Step::Apply(_, count) = step { *count } else { 0 };
            let operands = stack.split_off(stack.len() - count);
            let cause: Option<&Misfit<'_>> =
                operands.iter().find_map(|operand| operand.as_ref().err().copied());
            let constants =
                operands.into_iter().map(|operand| Step::Constant(operand.unwrap_or(Scalar::Null)));
            let value: Scalar =
                evaluator.run(&constants.chain([step.clone()]).collect::<Expr>(), self.row)?;
            // AND and OR treat NULL as unknown, so any other result holds whatever the value is.
            let is_certain: bool =
                matches!(step, Step::Apply(Function::And | Function::Or, _)) && !value.is_null();
            stack.push(cause.filter(|_| !is_certain).map_or(Ok(value), Err));
            rest = others;
        }
        stack.pop().transpose().map(drop).map_err(|misfit| self.error(misfit))
    }

    fn error(&self, Misfit { column, text, is_obstacle, .. }: &Misfit<'_>) -> ValueError {
        let (name, kind): (&str, String) = (&column.name, column.type_name().to_uppercase());
        let problem: String = if self.is_invalid_json {
            "its value is not a JSON document of at most 1 MiB without a byte order mark".to_owned()
        } else if *is_obstacle {
            format!(
                "{} is not a JSON document that can hold column {}",
                quoted(&String::from_utf8_lossy(text)),
                quoted(name)
            )
        } else {
            format!(
                "column {} cannot read {} as {kind}",
                quoted(name),
                quoted(&String::from_utf8_lossy(text))
            )
        };
        let remedy: String = if *is_obstacle {
            "exclude or delete this row by its key".to_owned()
        } else {
            format!(
                "skip such rows with WHERE unreadable({name}) IS NULL, or select them for repair with IS NOT NULL"
            )
        };
        key_error(ErrorKind::Invalid, key_of(self.row), &format!("{problem}; {remedy}"))
    }
}

/// The value that stands where the path of a column needs an object or array, such as a counter among the rows.
fn obstacle(column: &Column, document: &Bytes) -> Option<Bytes> {
    let path = json::steps(&column.place)?;
    path.iter().enumerate().find_map(|(depth, step)| {
        let parent: Bytes = document.slice(json::locate(document, &path[..depth])?);
        let opening: &[u8] = if matches!(step, json::Step::Member(_)) { b"{" } else { b"[" };
        (parent != "null" && !parent.starts_with(opening)).then_some(parent)
    })
}
