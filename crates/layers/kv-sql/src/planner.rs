//! The choice of the keys that a [`Query`] examines. There are no statistics, only rules, the first of which counts:
//!
//! 1. The filter names the keys.
//! 2. An index or the order of the keys serves best: by equal columns, then by a range, then by giving the order.
//! 3. All keys of the table are scanned.
//!
//! The whole filter still runs on every key. So a range may be too wide, and must never be too narrow.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_types::id::KeyspaceId;
use kv_types::index::{
    ColumnType, Index, Lookup, Scalar, Schema, Select, Selection, Shape, Source, TEXT_BYTES_MAX,
    WORD_BYTES_MAX,
};
use kv_types::op::{Direction, KEY_BYTES_MAX, Key, KeyRange, PageLimit};
use kv_types::program::{Function as F, Input, Ordered, Step};

use crate::binder::Query;
use crate::error::quoted;
use crate::table::Table;

/// The most ranges of a plan. Each is a question to all shards.
const RANGES_MAX: usize = 64;
/// `LIKE` ignores case, so each letter of its prefix doubles the ranges. Behind so many, one range takes both cases.
const LIKE_LETTERS_MAX: usize = 3;

/// The way to the rows of a query.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Keys that are read one by one.
    pub(crate) keys: Vec<Bytes>,
    /// Ranges of the keys or of an index, without program and timestamp.
    pub(crate) ranges: Vec<Select>,
    /// True if the rows come in the order of the query, as far as an index can tell it.
    pub(crate) is_ordered: bool,
    /// The way in a word, and its details.
    pub(crate) description: (&'static str, String),
}

type Bounds = (Bound<Scalar>, Bound<Scalar>);

/// Conditions that the filter puts on one input.
#[derive(Debug, Default)]
struct Demand {
    /// It is one of these.
    values: Option<BTreeSet<Ordered>>,
    lower: Option<(Scalar, bool)>,
    /// The bound, and whether it is included.
    upper: Option<(Scalar, bool)>,
    /// It begins with this, in any case.
    stem: Option<Bytes>,
}

/// A way with its merits, in their order: equal columns, a range, the order.
type Candidate = ((usize, bool, bool), Plan);

/// Plans a query over a table.
pub(crate) fn plan(query: &Query, table: &Table, keyspace: KeyspaceId, schema: &Schema) -> Plan {
    let planner = Planner { query, demands: demands(query.filter.as_deref().unwrap_or_default()) };
    let prefix = Key { keyspace, bytes: Bytes::copy_from_slice(table.prefix.as_bytes()) };
    let fits = |index: &&Index| {
        index.is_finished
            && index.shape.prefix == prefix
            && Some(index.shape.source) == table.source
    };
    planner.by_keys(&prefix).unwrap_or_else(|| {
        let indexes = schema.indexes().filter(fits).filter_map(|index| planner.by_index(index));
        indexes
            .fold(
                planner.by_range(&prefix),
                |best, other| if other.0 > best.0 { other } else { best },
            )
            .1
    })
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

/// The demands of the conditions that a filter joins by `AND`, by the places of their inputs.
fn demands(filter: &[Step]) -> BTreeMap<usize, Demand> {
    let (mut demands, mut conditions): (BTreeMap<usize, Demand>, Vec<&[Step]>) =
        (BTreeMap::new(), vec![filter]);
    while let Some(condition) = conditions.pop() {
        let (place, function, others): (usize, F, &[Step]) = match condition {
            [.., Step::Apply(F::And, _)] => {
                conditions.extend(operands(condition));
                continue;
            }
            [Step::Input(place), others @ .., Step::Apply(function, _)] => {
                (*place, *function, others)
            }
            [Step::Constant(_), Step::Input(place), Step::Apply(function, 2)] => {
                let mirrored: F = match function {
                    F::Equal | F::Is => *function,
                    F::Less => F::Greater,
                    F::LessOrEqual => F::GreaterOrEqual,
                    F::Greater => F::Less,
                    F::GreaterOrEqual => F::LessOrEqual,
                    _ => continue,
                };
                (*place, mirrored, &condition[..1])
            }
            _ => continue,
        };
        let constants = others
            .iter()
            .map(|step| if let Step::Constant(value) = step { Some(value.clone()) } else { None });
        if let Some(constants) = constants.collect::<Option<Vec<Scalar>>>() {
            demands.entry(place).or_default().add(function, constants);
        }
    }
    demands
}

impl Demand {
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
                tighten(&mut self.upper, high, !planted!(BoundOffByOne), false);
            }
            (F::Like, [Scalar::Text(pattern)]) => {
                let length: usize = pattern.iter().take_while(|byte| !b"%_".contains(byte)).count();
                self.stem = (length > 0).then(|| pattern.slice(..length.min(WORD_BYTES_MAX)));
            }
            _ => {}
        }
    }

    /// The ranges, in their order, in which an input of this type must lie; none if it may lie anywhere.
    fn ranges(&self, kind: ColumnType) -> Option<Vec<Bounds>> {
        let bound = |bound: &Option<(Scalar, bool)>| match bound {
            None => Bound::Unbounded,
            Some((Scalar::Text(text), _)) if text.len() > TEXT_BYTES_MAX => Bound::Unbounded,
            Some((value, false)) if converted(value, kind) == *value => {
                Bound::Excluded(value.clone())
            }
            Some((value, _)) => Bound::Included(converted(value, kind)),
        };
        match ((bound(&self.lower), bound(&self.upper)), &self.stem) {
            ((Bound::Unbounded, Bound::Unbounded), Some(stem)) if kind == ColumnType::Text => {
                Some(spellings(stem))
            }
            ((Bound::Unbounded, Bound::Unbounded), _) => None,
            (bounds, _) => Some(vec![bounds]),
        }
    }
}

/// A value in the type of a column. No value of that type lies strictly between the two.
fn converted(value: &Scalar, kind: ColumnType) -> Scalar {
    match (value, kind) {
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
        let end: Option<Bytes> =
            KeyRange::prefix(last).end.map(|end| end.bytes).filter(|end| !end.is_empty());
        (
            Bound::Included(Scalar::Text(first.into())),
            end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.into())),
        )
    };
    (0..1 << letters.len()).map(range).collect()
}

struct Planner<'a> {
    query: &'a Query,
    demands: BTreeMap<usize, Demand>,
}

impl Planner<'_> {
    fn demand(&self, input: &Input) -> Option<&Demand> {
        self.demands.get(&self.query.inputs.iter().position(|known| known == input)?)
    }

    /// The direction in which rows that are sorted by these inputs, and then by key, have the order of the query.
    fn direction(&self, inputs: &[Input]) -> Option<Direction> {
        let varies = |input: &&Input| {
            self.demand(input).and_then(|it| it.values.as_ref()).is_none_or(|all| all.len() > 1)
        };
        let (mut sorted, mut is_descending) =
            (inputs.iter().chain([&Input::Key]).filter(varies), None::<bool>);
        for order in &self.query.order {
            let ([Step::Input(place)], None) = (&order.by[..], &self.query.grouping) else {
                return None;
            };
            let input: &Input = &self.query.inputs[*place];
            // Behind the key there are no ties.
            if varies(&input)
                && let Some(next) = sorted.next()
                && (next != input
                    || *is_descending.get_or_insert(order.is_descending) != order.is_descending
                    || (order.are_nulls_last != order.is_descending && *input != Input::Key))
            {
                return None;
            }
        }
        Some(if is_descending == Some(true) { Direction::Backward } else { Direction::Forward })
    }

    fn by_keys(&self, prefix: &Key) -> Option<Plan> {
        let of_table = |value: &Ordered| match &value.0 {
            Scalar::Text(key) if key.starts_with(&prefix.bytes) && key.len() <= KEY_BYTES_MAX => {
                Some(key.clone())
            }
            _ => None,
        };
        let mut keys: Vec<Bytes> =
            self.demand(&Input::Key)?.values.as_ref()?.iter().filter_map(of_table).collect();
        let direction: Option<Direction> = self.direction(&[]);
        if direction == Some(Direction::Backward) {
            keys.reverse();
        }
        Some(Plan {
            description: ("keys", keys.len().to_string()),
            keys,
            is_ordered: direction.is_some(),
            ranges: Vec::new(),
        })
    }

    fn by_range(&self, prefix: &Key) -> Candidate {
        let bounds: Option<Vec<Bounds>> =
            self.demand(&Input::Key).and_then(|demand| demand.ranges(ColumnType::Text));
        let direction: Option<Direction> = self.direction(&[]);
        let all: KeyRange = KeyRange::prefix(prefix.bytes.clone()).within(prefix.keyspace);
        let cut = |bound: Bound<Scalar>, is_lower: bool| match bound {
            Bound::Included(Scalar::Text(bytes)) if is_lower => Some(Key { bytes, ..*prefix }),
            Bound::Excluded(Scalar::Text(bytes)) if !is_lower => Some(Key { bytes, ..*prefix }),
            Bound::Included(Scalar::Text(bytes)) | Bound::Excluded(Scalar::Text(bytes)) => {
                Some(Key { bytes: [&bytes[..], &[0]].concat().into(), ..*prefix })
            }
            _ => None,
        };
        let select = |(lower, upper): Bounds| {
            let start: Key = cut(lower, true).into_iter().fold(all.start.clone(), Key::max);
            let end: Key = cut(upper, false)
                .into_iter()
                .chain(all.end.clone())
                .min()
                .filter(|end| start < *end)?;
            // A transaction locks the prefix of the shape, so it is as long as the range allows.
            let shared: usize =
                start.bytes.iter().zip(&end.bytes).take_while(|(one, other)| one == other).count();
            let prefix = Key {
                bytes: start.bytes.slice(..shared.min(WORD_BYTES_MAX).max(prefix.bytes.len())),
                ..*prefix
            };
            let shape = Shape { prefix, source: Source::Fields, columns: Vec::new() };
            let (range, direction) =
                (KeyRange { start, end: Some(end) }, direction.unwrap_or(Direction::Forward));
            Some(Select {
                shape: shape.into(),
                at: None,
                what: Selection::Keys { range, limit: PageLimit::MAX, direction },
                program: None,
            })
        };
        let has_range: bool = bounds.is_some();
        let ranges = bounds
            .unwrap_or_else(|| vec![(Bound::Unbounded, Bound::Unbounded)])
            .into_iter()
            .filter_map(select);
        let below: String = format!("below {}", quoted(&String::from_utf8_lossy(&prefix.bytes)));
        self.candidate(
            (0, has_range),
            ranges.collect(),
            direction,
            (if has_range { "range" } else { "scan" }, below),
        )
    }

    fn by_index(&self, index: &Index) -> Option<Candidate> {
        let inputs: Vec<Input> = index.shape.columns.iter().cloned().map(Input::Column).collect();
        let (mut lookups, mut equal_count, mut has_range): (Vec<Lookup>, usize, bool) =
            (vec![Lookup::all()], 0, false);
        for (input, column) in inputs.iter().zip(&index.shape.columns) {
            let Some(demand) = self.demand(input) else { break };
            let has_room = |count: usize| count * lookups.len() <= RANGES_MAX;
            if let Some(values) = demand.values.as_ref().filter(|values| has_room(values.len())) {
                let values: BTreeSet<Ordered> =
                    values.iter().map(|it| Ordered(converted(&it.0, column.kind))).collect();
                lookups = lookups
                    .iter()
                    .flat_map(|it| values.iter().map(|value| it.clone().and(value.0.clone())))
                    .collect();
                equal_count += 1;
                continue;
            }
            if let Some(ranges) = demand.ranges(column.kind).filter(|ranges| has_room(ranges.len()))
            {
                lookups = lookups
                    .iter()
                    .flat_map(|it| ranges.iter().map(|bounds| it.clone().range(bounds.clone())))
                    .collect();
                has_range = true;
            }
            break;
        }
        let direction: Option<Direction> = self.direction(&inputs);
        let select = |mut lookup: Lookup| {
            lookup.direction = direction.unwrap_or(Direction::Forward);
            lookup.select(&index.shape).ok()
        };
        let ranges: Vec<Select> = lookups.into_iter().map(select).collect::<Option<_>>()?;
        Some(self.candidate(
            (equal_count, has_range),
            ranges,
            direction,
            ("index", index.name.clone()),
        ))
    }

    fn candidate(
        &self,
        (equal_count, has_range): (usize, bool),
        mut ranges: Vec<Select>,
        direction: Option<Direction>,
        (way, mut detail): (&'static str, String),
    ) -> Candidate {
        ranges.retain(|select| select.paging().is_some_and(|(range, ..)| !range.is_empty()));
        if ranges.len() != 1 {
            detail += &format!(", {} ranges", ranges.len());
        }
        if direction == Some(Direction::Backward) {
            ranges.reverse();
            planted!(SpansAscend, ranges.reverse());
            detail += ", backward";
        }
        let is_ordered: bool = direction.is_some();
        (
            (equal_count, has_range, is_ordered),
            Plan { keys: Vec::new(), ranges, is_ordered, description: (way, detail) },
        )
    }
}
