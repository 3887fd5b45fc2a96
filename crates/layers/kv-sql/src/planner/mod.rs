//! The choice of the keys that a [`Query`] examines. There are no statistics, only rules, the first of which counts:
//!
//! 1. The filter names the keys.
//! 2. An index or the order of the keys serves best: by equal columns, then by a range, then by giving the order.
//! 3. Each branch of an `OR` names keys, or equal columns of an index.
//! 4. All keys of the table are scanned.
//!
//! The whole filter still runs on every key. So a range may be too wide, and must never be too narrow.

mod demands;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kv_types::id::KeyspaceId;
use kv_types::index::{
    ColumnType, Index, Lookup, Scalar, Select, Selection, Shape, Source, WORD_BYTES_MAX,
};
use kv_types::op::{Direction, KEY_BYTES_MAX, Key, KeyRange, PageLimit};
use kv_types::program::{Aggregate, Expr, Fold, Function as F, Input, Ordered, Step};

use crate::binder::Query;
use crate::error::quoted;
use crate::mutants::Mutant;
use crate::syntax::Order;
use crate::table::Table;
use demands::{Bounds, Demand, converted, demands, split};

/// The most ranges of a plan. Each is a question to all shards.
const RANGES_MAX: usize = 64;

/// The way to the rows of a query.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Keys that are read one by one.
    pub(crate) keys: Vec<Bytes>,
    /// Ranges of the keys or of an index, without program and timestamp.
    pub(crate) ranges: Vec<Select>,
    /// The id of a unique index, if each range is one value of all its columns.
    pub(crate) unique_index: Option<u32>,
    /// True if the rows come in the order of the query, as far as an index can tell it.
    pub(crate) is_ordered: bool,
    /// True if a row can be found more than once.
    pub(crate) may_repeat: bool,
    /// For `min` and `max`: the input by which each range is sorted, so that only its first value matters.
    pub(crate) extreme_of: Option<usize>,
    /// The way in a word, and its details.
    pub(crate) description: (&'static str, String),
}

/// A way with its merits, in their order: equal columns, a range, the order.
type Candidate = ((usize, bool, bool), Plan);

/// Plans a query over a table that has these indexes.
pub(crate) fn plan(query: &Query, table: &Table, keyspace: KeyspaceId, indexes: &[&Index]) -> Plan {
    let prefix = &Key { keyspace, bytes: Bytes::copy_from_slice(table.prefix.as_bytes()) };
    let filter: &[Step] = query.filter.as_deref().unwrap_or_default();
    let demands: BTreeMap<usize, Demand> = demands(filter, table, &query.inputs);
    let order: &[Order<Expr>] = if query.grouping.is_none() { &query.order } else { &[] };
    let planner = Planner { table, prefix, indexes, inputs: &query.inputs, order, demands };
    let ((equal_count, ..), best): Candidate = planner.best();
    if equal_count == 0
        && let Some(union) =
            split(filter, F::And).into_iter().find_map(|condition| planner.by_union(condition))
    {
        return union;
    }
    let whole = query
        .grouping
        .as_ref()
        .filter(|grouping| grouping.keys.is_empty() && !best.ranges.is_empty());
    whole.and_then(|grouping| planner.by_extremes(&grouping.aggregates)).unwrap_or(best)
}

struct Planner<'a> {
    table: &'a Table,
    prefix: &'a Key,
    indexes: &'a [&'a Index],
    inputs: &'a [Input],
    order: &'a [Order<Expr>],
    demands: BTreeMap<usize, Demand>,
}

impl Planner<'_> {
    fn best(&self) -> Candidate {
        if let Some(plan) = self.by_keys(self.prefix) {
            return ((usize::MAX, false, plan.is_ordered), plan);
        }
        let indexes = self.indexes.iter().filter_map(|index| self.by_index(index));
        indexes.fold(
            self.by_range(self.prefix),
            |best, other| if other.0 > best.0 { other } else { best },
        )
    }

    /// Separate lookups for the branches of a condition such as `a = 1 OR b = 2`.
    fn by_union(&self, condition: &[Step]) -> Option<Plan> {
        let branches: Vec<&[Step]> =
            Some(split(condition, F::Or)).filter(|branches| branches.len() > 1)?;
        let (mut union, mut parts): (Plan, Vec<String>) = Default::default();
        for branch in branches {
            let planner =
                Planner { demands: demands(branch, self.table, self.inputs), order: &[], ..*self };
            let ((equal_count, ..), Plan { keys, ranges, description: (way, detail), .. }) =
                planner.best();
            if equal_count == 0 || union.ranges.len() + ranges.len() > RANGES_MAX {
                return None;
            }
            union.keys.extend(keys);
            union.ranges.extend(ranges);
            parts.push(format!("{way} {detail}"));
        }
        Some(Plan { may_repeat: true, description: ("union", parts.join(" + ")), ..union })
    }

    /// Reads from the ends of an index, if all aggregates are the `min` or `max` of one column.
    fn by_extremes(&self, aggregates: &[Aggregate]) -> Option<Plan> {
        let [Step::Input(place)] = aggregates.first()?.operand[..] else { return None };
        let mut both = Plan { extreme_of: Some(place), ..Plan::default() };
        for Aggregate { fold, operand, .. } in aggregates {
            let is_max: bool = *fold == Fold::Max;
            let order =
                [Order { by: operand.clone(), is_descending: is_max, are_nulls_last: is_max }];
            let mut planner = Planner { order: &order, demands: self.demands.clone(), ..*self };
            // Excluding NULL looks like a range, and must not displace a plan with a real one.
            if !(is_max || *fold == Fold::Min)
                || *operand != aggregates[0].operand
                || !planner.best().1.is_ordered
            {
                return None;
            }
            if let Input::Column(column) = &self.inputs[place]
                && planner.demand(&self.inputs[place]).is_none_or(|demand| demand.values.is_none())
            {
                planner.demands.entry(place).or_default().exclude_null(column.kind);
            }
            let plan: Plan = Some(planner.best().1).filter(|plan| plan.is_ordered)?;
            both.ranges.extend(plan.ranges);
            both.description = (plan.description.0, plan.description.1 + ", ends only");
        }
        Some(both)
    }

    fn demand(&self, input: &Input) -> Option<&Demand> {
        self.demands.get(&self.inputs.iter().position(|known| known == input)?)
    }

    /// The direction in which rows that are sorted by these inputs, and then by key, have the order of the query.
    fn direction(&self, inputs: &[Input]) -> Option<Direction> {
        let varies = |input: &&Input| {
            self.demand(input).and_then(|it| it.values.as_ref()).is_none_or(|all| all.len() > 1)
        };
        let (mut sorted, mut is_descending) =
            (inputs.iter().chain([&Input::Key]).filter(varies), None::<bool>);
        let has_text_key: bool =
            self.table.primary_key().is_some_and(|column| column.kind == ColumnType::Text);
        for order in self.order {
            let input: &Input = match &order.by[..] {
                [Step::Input(place)] => &self.inputs[*place],
                by if has_text_key
                    && self.table.primary_key_expr(self.inputs).as_deref() == Some(by) =>
                {
                    &Input::Key
                }
                _ => return None,
            };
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
            ..Plan::default()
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
        let (merits, mut plan) = self.candidate(
            (equal_count, has_range),
            ranges,
            direction,
            ("index", index.name.clone()),
        );
        plan.unique_index = (index.is_unique && equal_count == inputs.len()).then_some(index.id);
        Some((merits, plan))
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
            planted!(Mutant::SpansAscend, ranges.reverse());
            detail += ", backward";
        }
        let is_ordered: bool = direction.is_some();
        (
            (equal_count, has_range, is_ordered),
            Plan { ranges, is_ordered, description: (way, detail), ..Plan::default() },
        )
    }
}
