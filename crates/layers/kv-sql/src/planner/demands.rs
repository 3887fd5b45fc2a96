//! What a filter implies about single inputs: the values or ranges outside of which it cannot be true.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_types::index::{ColumnType, Scalar, TEXT_BYTES_MAX, WORD_BYTES_MAX};
use kv_types::op::KeyRange;
use kv_types::program::{Function as F, Input, Ordered, Step};

use crate::mutants::Mutant;
use crate::table::Table;

/// `LIKE` ignores case, so each letter of its prefix doubles the ranges. Behind so many, one range takes both cases.
const LIKE_LETTERS_MAX: usize = 3;

pub(super) type Bounds = (Bound<Scalar>, Bound<Scalar>);

/// Conditions that the filter puts on one input.
#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    /// It is one of these.
    pub(super) values: Option<BTreeSet<Ordered>>,
    lower: Option<(Scalar, bool)>,
    /// The bound, and whether it is included.
    upper: Option<(Scalar, bool)>,
    /// It begins with this, and whether that is case-sensitive.
    stem: Option<(Bytes, bool)>,
}

/// The operands of the last step of an expression.
fn operands(expr: &[Step]) -> Vec<&[Step]> {
    let Some((Step::Apply(_, count), mut rest)) = expr.split_last() else { return Vec::new() };
    let mut operands: Vec<&[Step]> = Vec::new();
    for _ in 1..*count {
        let (mut start, mut missing): (usize, usize) = (rest.len(), 1);
        while missing > 0 {
            start -= 1;
            missing = missing - 1 + if let Step::Apply(_, count) = rest[start] { count } else { 0 };
        }
        operands.push(&rest[start..]);
        rest = &rest[..start];
    }
    operands.push(rest);
    operands.reverse();
    operands
}

/// The conditions that an expression joins with `AND` or `OR`.
pub(super) fn split(expr: &[Step], operator: F) -> Vec<&[Step]> {
    let (mut pending, mut parts): (Vec<&[Step]>, Vec<&[Step]>) = (vec![expr], Vec::new());
    while let Some(part) = pending.pop() {
        match part {
            [.., Step::Apply(function, _)] if *function == operator => {
                pending.extend(operands(part).into_iter().rev())
            }
            _ => parts.push(part),
        }
    }
    parts
}

/// A condition that compares an expression with constants, turned so that the expression comes first.
fn comparison(condition: &[Step]) -> Option<(&[Step], F, Vec<Scalar>)> {
    let &Step::Apply(mut function, _) = condition.last()? else { return None };
    let mut operands: Vec<&[Step]> = operands(condition);
    if let [[Step::Constant(_)], _] = operands[..] {
        operands.reverse();
        function = match function {
            F::Equal | F::Is => function,
            F::Less => F::Greater,
            F::LessOrEqual => F::GreaterOrEqual,
            F::Greater => F::Less,
            F::GreaterOrEqual => F::LessOrEqual,
            _ => return None,
        };
    }
    let constant = |operand: &&[Step]| {
        if let [Step::Constant(value)] = operand { Some(value.clone()) } else { None }
    };
    Some((operands[0], function, operands[1..].iter().map(constant).collect::<Option<_>>()?))
}

/// The demands of a filter, by the places of their inputs. It recurses only where the parser has counted a level.
pub(super) fn demands(filter: &[Step], table: &Table, inputs: &[Input]) -> BTreeMap<usize, Demand> {
    let mut all: BTreeMap<usize, Demand> = BTreeMap::new();
    let primary_key: Option<Vec<Step>> = table.primary_key_expr(inputs);
    let is_boolean = |place: usize| match &inputs[place] {
        Input::Column(column) => column.kind == ColumnType::Boolean,
        _ => false,
    };
    for condition in split(filter, F::And) {
        match (condition, comparison(condition)) {
            ([.., Step::Apply(F::Or, _)], _) => {
                let branches: Vec<BTreeMap<usize, Demand>> = split(condition, F::Or)
                    .into_iter()
                    .map(|branch| demands(branch, table, inputs))
                    .collect();
                for place in branches[0].keys() {
                    let sets = branches.iter().map(|branch| branch.get(place)?.values.as_ref());
                    if let Some(sets) = sets.collect::<Option<Vec<&BTreeSet<Ordered>>>>() {
                        let values = sets.into_iter().flatten().map(|value| value.0.clone());
                        all.entry(*place).or_default().add(F::Is, values.collect());
                    }
                }
            }
            ([Step::Input(place)] | [Step::Input(place), Step::Apply(F::Not, _)], _)
                if is_boolean(*place) =>
            {
                all.entry(*place).or_default().add(F::Equal, vec![(condition.len() == 1).into()]);
            }
            (_, Some(([Step::Input(place)], function, constants))) => {
                all.entry(*place).or_default().add(function, constants);
            }
            (_, Some((subject @ [Step::Input(key), ..], function, constants)))
                if Some(subject) == primary_key.as_deref() =>
            {
                if let Some(keys) = as_keys(table, function, &constants) {
                    all.entry(*key).or_default().add(function, keys);
                }
            }
            _ => {}
        }
    }
    all
}

/// The constants with which a condition on the primary key also holds for the whole key, if there are any.
fn as_keys(table: &Table, function: F, constants: &[Scalar]) -> Option<Vec<Scalar>> {
    let prefixed = |value: &Scalar| match value {
        Scalar::Text(text) => Some(Scalar::Text([table.prefix.as_bytes(), text].concat().into())),
        _ => None,
    };
    match function {
        F::Is if constants.contains(&Scalar::Null) => None,
        F::Equal | F::In | F::Is => Some(
            constants
                .iter()
                .filter_map(|value| table.key_for(value).ok())
                .map(Scalar::Text)
                .collect(),
        ),
        // Decimal digits do not sort like their numbers.
        _ if table.primary_key()?.kind != ColumnType::Text => None,
        _ => constants.iter().map(prefixed).collect(),
    }
}

/// The range from the text `first` to the last text that begins with `last`.
fn between(first: Bytes, last: Bytes) -> Bounds {
    let end: Option<Bytes> =
        KeyRange::prefix(last).end.map(|end| end.bytes).filter(|end| !end.is_empty());
    (Bound::Included(first.into()), end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.into())))
}

impl Demand {
    /// Excludes NULL, which an index has before all values of this type.
    pub(super) fn exclude_null(&mut self, kind: ColumnType) {
        let least: Scalar = if kind == ColumnType::Text { "".into() } else { f64::MIN.into() };
        if self.stem.is_none() {
            self.add(F::GreaterOrEqual, vec![least]);
        }
    }

    fn add(&mut self, function: F, constants: Vec<Scalar>) {
        let tighten = |bound: &mut Option<(Scalar, bool)>,
                       value: &Scalar,
                       is_included: bool,
                       is_lower: bool| {
            if !value.is_null()
                && bound.as_ref().is_none_or(|(old, _)| value.order(old).is_gt() == is_lower)
            {
                *bound = Some((value.clone(), is_included));
            }
        };
        match (function, &constants[..]) {
            (F::Equal | F::In | F::Is, _) => {
                let values = constants
                    .into_iter()
                    .filter(|value| function == F::Is || !value.is_null())
                    .map(Ordered);
                let old: Option<BTreeSet<Ordered>> = self.values.take();
                self.values = Some(
                    values
                        .filter(|value| old.as_ref().is_none_or(|old| old.contains(value)))
                        .collect(),
                );
            }
            (F::Greater | F::GreaterOrEqual, [value]) => {
                tighten(&mut self.lower, value, function != F::Greater, true)
            }
            (F::Less | F::LessOrEqual, [value]) => {
                tighten(&mut self.upper, value, function != F::Less, false)
            }
            (F::Between, [low, high]) => {
                tighten(&mut self.lower, low, true, true);
                tighten(&mut self.upper, high, !planted!(Mutant::BoundOffByOne), false);
            }
            (F::Like | F::Glob, [Scalar::Text(pattern)]) => {
                let wildcards: &[u8] = if function == F::Glob { b"*?[" } else { b"%_" };
                let length: usize =
                    pattern.iter().take_while(|byte| !wildcards.contains(byte)).count();
                if length > 0 {
                    self.stem =
                        Some((pattern.slice(..length.min(WORD_BYTES_MAX)), function == F::Glob));
                }
            }
            _ => {}
        }
    }

    /// The ranges, in their order, in which an input of this type must lie; none if it may lie anywhere.
    pub(super) fn ranges(&self, kind: ColumnType) -> Option<Vec<Bounds>> {
        let bound = |bound: &Option<(Scalar, bool)>| match bound {
            None => Bound::Unbounded,
            Some((Scalar::Text(text), _)) if text.len() > TEXT_BYTES_MAX => Bound::Unbounded,
            Some((value, false)) if converted(value, kind) == *value => {
                Bound::Excluded(value.clone())
            }
            Some((value, _)) => Bound::Included(converted(value, kind)),
        };
        // A list that is too long for separate lookups still has a first and a last value.
        if let Some(values) = &self.values
            && let (Some(first), Some(last)) = (values.first(), values.last())
            && !first.0.is_null()
            && (&self.lower, &self.upper, &self.stem) == (&None, &None, &None)
        {
            return Some(vec![[first, last].map(|end| bound(&Some((end.0.clone(), true)))).into()]);
        }
        match ((bound(&self.lower), bound(&self.upper)), &self.stem) {
            ((Bound::Unbounded, Bound::Unbounded), Some((stem, is_exact)))
                if kind == ColumnType::Text =>
            {
                Some(if *is_exact {
                    vec![between(stem.clone(), stem.clone())]
                } else {
                    spellings(stem)
                })
            }
            ((Bound::Unbounded, Bound::Unbounded), _) => None,
            (bounds, _) => Some(vec![bounds]),
        }
    }
}

/// A value in the type of a column. No value of that type lies strictly between the two.
pub(super) fn converted(value: &Scalar, kind: ColumnType) -> Scalar {
    match (value, kind.base()) {
        (Scalar::Float(number), ColumnType::Integer) => Scalar::Integer(*number as i64),
        (Scalar::Integer(number), ColumnType::Float) => Scalar::Float(*number as f64),
        _ => value.clone(),
    }
}

/// Ranges, in their order, with all texts that begin with `stem` in any case. Capitals sort first.
fn spellings(stem: &[u8]) -> Vec<Bounds> {
    let letters: Vec<usize> = (0..stem.len())
        .filter(|at| stem[*at].is_ascii_alphabetic())
        .take(LIKE_LETTERS_MAX)
        .collect();
    let range = |cases: usize| {
        let (mut first, mut last): (Vec<u8>, Vec<u8>) =
            (stem.to_ascii_uppercase(), stem.to_ascii_lowercase());
        for (bit, at) in letters.iter().rev().enumerate() {
            if cases >> bit & 1 == 0 { last[*at] = first[*at] } else { first[*at] = last[*at] }
        }
        between(first.into(), last.into())
    };
    (0..1 << letters.len()).map(range).collect()
}
