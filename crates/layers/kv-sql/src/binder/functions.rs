//! The names of functions, and the types that they take and give.
//!
//! SQLite compares a text with a number by rules that surprise, and would need other indexes. Here that is a mistake.

use std::ops::RangeInclusive;

use kv_types::index::{ColumnType, Scalar};
use kv_types::program::{Fold, Function as F, Step};

use super::scope::Operand;
use crate::error::{Flaw, flaw, quoted, suggestion};
use Callee::{Aggregate, Function};

const MANY: usize = usize::MAX;

/// Each with the numbers of operands that it takes.
const NAMES: [(&str, Callee, RangeInclusive<usize>); 30] = [
    ("count", Aggregate(Fold::Count), 0..=1),
    ("sum", Aggregate(Fold::Sum), 1..=1),
    ("avg", Aggregate(Fold::Avg), 1..=1),
    ("min", Aggregate(Fold::Min), 1..=1),
    ("max", Aggregate(Fold::Max), 1..=1),
    ("min", Function(F::Least), 2..=MANY),
    ("max", Function(F::Greatest), 2..=MANY),
    ("coalesce", Function(F::Coalesce), 2..=MANY),
    ("ifnull", Function(F::Coalesce), 2..=2),
    ("nullif", Function(F::NullIf), 2..=2),
    ("iif", Function(F::Case), 3..=3),
    ("typeof", Function(F::TypeOf), 1..=1),
    ("abs", Function(F::Abs), 1..=1),
    ("round", Function(F::Round), 1..=2),
    ("floor", Function(F::Floor), 1..=1),
    ("ceil", Function(F::Ceil), 1..=1),
    ("ceiling", Function(F::Ceil), 1..=1),
    ("sqrt", Function(F::Sqrt), 1..=1),
    ("pow", Function(F::Power), 2..=2),
    ("power", Function(F::Power), 2..=2),
    ("length", Function(F::Length), 1..=1),
    ("lower", Function(F::Lower), 1..=1),
    ("upper", Function(F::Upper), 1..=1),
    ("substr", Function(F::Substr), 2..=3),
    ("substring", Function(F::Substr), 2..=3),
    ("trim", Function(F::Trim), 1..=2),
    ("ltrim", Function(F::TrimStart), 1..=2),
    ("rtrim", Function(F::TrimEnd), 1..=2),
    ("replace", Function(F::Replace), 3..=3),
    ("instr", Function(F::Instr), 2..=2),
];

/// The type of an expression. Integers and floats mix freely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    /// It is always NULL, which fits everywhere.
    Null,
    Number,
    Text,
}

impl Type {
    pub(super) fn of(value: &Scalar) -> Self {
        match value {
            Scalar::Null => Self::Null,
            Scalar::Text(_) => Self::Text,
            _ => Self::Number,
        }
    }
}

impl From<ColumnType> for Type {
    fn from(kind: ColumnType) -> Self {
        if kind == ColumnType::Text { Self::Text } else { Self::Number }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Callee {
    Function(F),
    Aggregate(Fold),
}

/// The meaning of a call with so many operands.
pub(super) fn named(name: &str, count: usize, at: usize) -> Result<Callee, Flaw> {
    let mut alike = NAMES.iter().filter(|(known, ..)| known.eq_ignore_ascii_case(name));
    if let Some((_, callee, _)) = alike.clone().find(|(.., counts)| counts.contains(&count)) {
        return Ok(*callee);
    }
    let Some((name, _, counts)) = alike.next() else {
        let others = ["now", "datetime", "date", "time", "unixepoch", "unreadable"];
        let hint: String = suggestion(name, NAMES.iter().map(|(known, ..)| *known).chain(others))
            .unwrap_or_default();
        return flaw(at, format!("the function {} is not supported{hint}", quoted(name)));
    };
    let counts: String = match (*counts.start(), *counts.end()) {
        (least, MANY) => format!("{least} or more arguments"),
        (_, 1) => "one argument".to_owned(),
        (least, most) if least == most => format!("{least} arguments"),
        (least, most) => format!("{least} or {most} arguments"),
    };
    flaw(at, format!("{name}() takes {counts}"))
}

/// Checks the operands of a function, and returns the type of its result. A function of text takes numbers too.
pub(super) fn check(function: F, operands: &mut [Operand]) -> Result<Type, Flaw> {
    let numbers =
        |operands: &mut [Operand]| operands.iter_mut().try_for_each(|it| it.require(Type::Number));
    match function {
        F::Is
        | F::Equal
        | F::Less
        | F::LessOrEqual
        | F::Greater
        | F::GreaterOrEqual
        | F::Between
        | F::In => unify(operands.iter_mut().collect()).map(|_| Type::Number),
        F::Coalesce | F::NullIf | F::Least | F::Greatest => unify(operands.iter_mut().collect()),
        F::Case | F::Match => {
            // Counted from the end there is the ELSE, and then results and conditions take turns.
            let is_first_of_match = |place: usize| function == F::Match && place == 0;
            let (last, mut results, mut tests) = (operands.len() - 1, Vec::new(), Vec::new());
            for (place, operand) in operands.iter_mut().enumerate() {
                let is_result: bool =
                    place == last || ((last - place) % 2 == 1 && !is_first_of_match(place));
                if is_result { &mut results } else { &mut tests }.push(operand);
            }
            if function == F::Case {
                tests.iter_mut().try_for_each(|test| test.require(Type::Number))?;
            }
            unify(tests).and_then(|_| unify(results))
        }
        F::Like => match operands.get(2) {
            Some(escape) if !is_character(escape) => flaw(escape.at, "ESCAPE takes one character"),
            _ => Ok(Type::Number),
        },
        F::Glob | F::Length | F::Instr | F::ToInteger | F::ToFloat => Ok(Type::Number),
        F::Substr => numbers(&mut operands[1..]).map(|()| Type::Text),
        F::TypeOf
        | F::ToText
        | F::Concat
        | F::Lower
        | F::Upper
        | F::Trim
        | F::TrimStart
        | F::TrimEnd
        | F::Replace => Ok(Type::Text),
        F::Not
        | F::And
        | F::Or
        | F::Add
        | F::Subtract
        | F::Multiply
        | F::Divide
        | F::Remainder
        | F::Abs
        | F::Round
        | F::Floor
        | F::Ceil
        | F::Sqrt
        | F::Power => numbers(operands).map(|()| Type::Number),
    }
}

fn is_character(operand: &Operand) -> bool {
    let [Step::Constant(Scalar::Text(text))] = &operand.steps[..] else { return false };
    str::from_utf8(text).is_ok_and(|text| text.chars().count() == 1)
}

/// Checks that operands have one type, and returns it.
fn unify(mut operands: Vec<&mut Operand>) -> Result<Type, Flaw> {
    let loose = || operands.iter().map(|it| it.kind).find(|kind| *kind != Type::Null);
    let kind: Type =
        operands.iter().find_map(|it| it.firm_kind()).or_else(loose).unwrap_or(Type::Null);
    operands.iter_mut().try_for_each(|operand| operand.require(kind)).map(|()| kind)
}
