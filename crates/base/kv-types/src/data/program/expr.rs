//! Expressions in postfix order, and the logic of three values.

use alloc::vec::Vec;
use core::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::{bytes_of, numbers, texts};
use crate::index::Scalar;
use crate::values::{ErrorKind, ValueError};

/// The most work for one row. Reads share their thread with apply, which waits so long.
const ROW_WORK_MAX: usize = 64 * 1024 * 1024;

/// An expression: each function stands behind its operands.
pub type Expr = Vec<Step>;

/// A step of an expression, which leaves one value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// This value.
    Constant(Scalar),
    /// The value in this place of the row.
    Input(usize),
    /// The result for so many operands.
    Apply(Function, usize),
}

/// An operator or function of SQL. The guide describes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are those of SQL")]
pub enum Function {
    Not,
    And,
    Or,
    Is,
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Between,
    In,
    /// Pairs of a condition and a result, and the result for all other cases.
    Case,
    /// A value, pairs of a value and a result, and the result for all other values.
    Match,
    Coalesce,
    NullIf,
    Least,
    Greatest,
    TypeOf,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Abs,
    Round,
    Floor,
    Ceil,
    Sqrt,
    Power,
    ToInteger,
    ToFloat,
    ToText,
    Concat,
    Like,
    Length,
    Lower,
    Upper,
    Substr,
    Trim,
    TrimStart,
    TrimEnd,
    Replace,
    Instr,
    /// A text and a pattern. Since protocol 11.
    Glob,
}

/// A count of the bytes that were read, compared or made. It bounds both time and memory.
#[derive(Debug, Default)]
pub struct Work {
    done: usize,
    before_row: usize,
}

impl Work {
    /// The work for all rows so far.
    pub fn done(&self) -> usize {
        self.done
    }

    /// Gives the next row an allowance of its own.
    pub fn begin_row(&mut self) {
        self.before_row = self.done;
    }

    /// Counts work before it is done.
    pub(crate) fn spend(&mut self, bytes: usize) -> Result<(), ValueError> {
        self.done = self.done.saturating_add(bytes);
        if self.done - self.before_row <= ROW_WORK_MAX {
            return Ok(());
        }
        let text = "the expressions would read or make more than 64 MiB for one row; simplify them";
        Err(ErrorKind::TooMuchWork.because(text))
    }
}

/// The means to run expressions.
#[derive(Debug, Default)]
pub struct Evaluator {
    /// The work so far.
    pub work: Work,
    stack: Vec<Scalar>,
}

impl Evaluator {
    /// The value of an expression for a row.
    ///
    /// # Errors
    /// If that is too much work, or the steps are no expression.
    pub fn run(&mut self, expr: &[Step], row: &[Scalar]) -> Result<Scalar, ValueError> {
        let malformed = || ErrorKind::Invalid.because("the program of the query is malformed");
        self.stack.clear();
        for step in expr {
            let value: Scalar = match step {
                Step::Constant(value) => value.clone(),
                Step::Input(place) => row.get(*place).ok_or_else(malformed)?.clone(),
                Step::Apply(function, count) => {
                    let first: usize =
                        self.stack.len().checked_sub(*count).ok_or_else(malformed)?;
                    let value: Option<Scalar> =
                        apply(*function, &self.stack[first..], &mut self.work)?;
                    self.stack.truncate(first);
                    value.unwrap_or(Scalar::Null)
                }
            };
            self.work.spend(bytes_of([&value]))?;
            self.stack.push(value);
        }
        self.stack.pop().ok_or_else(malformed)
    }

    /// Returns whether a row meets a condition, if there is one.
    ///
    /// # Errors
    /// As [`Evaluator::run`].
    pub fn holds(
        &mut self,
        condition: Option<&[Step]>,
        row: &[Scalar],
    ) -> Result<bool, ValueError> {
        condition.map_or(Ok(true), |expr| Ok(truth(&self.run(expr, row)?) == Some(true)))
    }
}

fn truth(value: &Scalar) -> Option<bool> {
    value.as_float().map(|number| number != 0.0)
}

fn compare(one: &Scalar, other: &Scalar) -> Option<Ordering> {
    (!one.is_null() && !other.is_null()).then(|| one.order(other))
}

/// `wanted` if any of the truths is; else unknown if any is.
fn any(wanted: bool, truths: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let mut result: Option<bool> = Some(!wanted);
    for truth in truths {
        if truth == Some(wanted) {
            return truth;
        }
        result = truth.and(result);
    }
    result
}

/// The result of the first pair whose first value is met, or else the value behind the pairs.
fn choose(cases: &[Scalar], is_met: impl Fn(&Scalar) -> bool) -> Option<Scalar> {
    cases.chunks(2).find(|case| case.len() == 1 || is_met(&case[0]))?.last().cloned()
}

/// The result of a function; none stands for NULL.
fn apply(
    function: Function,
    operands: &[Scalar],
    work: &mut Work,
) -> Result<Option<Scalar>, ValueError> {
    use Function as F;
    let is_equal = |one: &Scalar, other: &Scalar| compare(one, other).map(Ordering::is_eq);
    let is_true: Option<bool> = match (function, operands) {
        (F::Not, [Scalar::Null]) if planted!(NullIsFalseUnderNot) => Some(true),
        (F::Not, [value]) => truth(value).map(|truth| !truth),
        (F::And, _) => any(false, operands.iter().map(truth)),
        (F::Or, _) => any(true, operands.iter().map(truth)),
        (F::Is, [one, other]) => Some(one.order(other).is_eq()),
        (F::Equal, [one, other]) => is_equal(one, other),
        (F::Less, [one, other]) => compare(one, other).map(Ordering::is_lt),
        (F::LessOrEqual, [one, other]) => compare(one, other).map(Ordering::is_le),
        (F::Greater, [one, other]) => compare(one, other).map(Ordering::is_gt),
        (F::GreaterOrEqual, [one, other]) => compare(one, other).map(Ordering::is_ge),
        (F::Between, [value, low, high]) => any(
            false,
            [compare(low, value), compare(value, high)].map(|it| it.map(Ordering::is_le)),
        ),
        (F::In, [value, list @ ..]) => any(true, list.iter().map(|item| is_equal(value, item))),
        (F::Case, _) => return Ok(choose(operands, |when| truth(when) == Some(true))),
        (F::Match, [value, cases @ ..]) => {
            return Ok(choose(cases, |when| is_equal(value, when) == Some(true)));
        }
        (F::Coalesce, _) => return Ok(operands.iter().find(|it| !it.is_null()).cloned()),
        (F::NullIf, [one, other]) => return Ok(one.order(other).is_ne().then(|| one.clone())),
        (F::TypeOf, [value]) => return Ok(Some(type_name(value).into())),
        _ if operands.iter().any(Scalar::is_null) => None,
        (F::Least, _) => return Ok(operands.iter().rev().min_by(|a, b| a.order(b)).cloned()),
        (F::Greatest, _) => return Ok(operands.iter().rev().max_by(|a, b| a.order(b)).cloned()),
        _ => {
            return match numbers::apply(function, operands) {
                Some(result) => Ok(Some(result)),
                None => texts::apply(function, operands, work),
            };
        }
    };
    Ok(is_true.map(|is_true| Scalar::Integer(is_true.into())))
}

fn type_name(value: &Scalar) -> &'static str {
    match value {
        Scalar::Null => "null",
        Scalar::Integer(_) => "integer",
        Scalar::Float(_) => "real",
        Scalar::Text(_) => "text",
    }
}
