//! Groups and their aggregates, in a form that shards compute in parts and a client joins.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::{Evaluator, Expr, bytes_of, numbers};
use crate::index::Scalar;
use crate::values::{ErrorKind, ValueError};

/// An allowance for what a group takes beside its key and its states.
const ENTRY_BYTES: usize = 160;

/// A value in the order of SQL, in which 1 and 1.0 are equal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ordered(pub Scalar);

impl Ord for Ordered {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.order(&other.0)
    }
}

impl PartialOrd for Ordered {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ordered {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ordered {}

/// The way in which an aggregate makes one value of many. All leave out NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are those of SQL")]
pub enum Fold {
    Count,
    Sum,
    Avg,
    Min,
    Max,
}

/// An aggregate of a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aggregate {
    /// The function.
    pub fold: Fold,
    /// True if equal values count once.
    pub is_distinct: bool,
    /// The value of each row.
    pub operand: Expr,
}

/// The way from rows to groups. The row of a group is its keys, and then its aggregates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grouping {
    /// The values in which the rows of a group agree.
    pub keys: Vec<Expr>,
    /// The aggregates.
    pub aggregates: Vec<Aggregate>,
}

/// The state of an aggregate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct State {
    count: u64,
    /// Wide enough for any number of rows, so that an overflow does not depend on their order.
    integers: i128,
    floats: Option<f64>,
    /// The least or the greatest value.
    extreme: Option<Scalar>,
    /// All values if they are to be distinct. They are counted and added at the end.
    values: BTreeSet<Ordered>,
}

impl State {
    /// Takes a value, and returns the bytes by which the state has grown.
    fn add(&mut self, fold: Fold, is_distinct: bool, value: Scalar) -> usize {
        let bytes: usize = bytes_of([&value]);
        match (fold, value) {
            (_, Scalar::Null) => {}
            (Fold::Min | Fold::Max, value) => {
                let better: Ordering =
                    if fold == Fold::Min { Ordering::Less } else { Ordering::Greater };
                if self.extreme.as_ref().is_none_or(|old| value.order(old) == better) {
                    return bytes.saturating_sub(bytes_of(&self.extreme.replace(value)));
                }
            }
            (_, value) if is_distinct => {
                // A node of a tree has room for eleven values, and is half empty.
                let room: usize = if self.values.is_empty() { 11 } else { 1 } * size_of::<Scalar>();
                return usize::from(self.values.insert(Ordered(value))) * (bytes + room);
            }
            (_, Scalar::Integer(number)) => self.add_sums(1, number.into(), None),
            (_, value) => self.add_sums(1, 0, value.as_float()),
        }
        0
    }

    fn add_sums(&mut self, count: u64, integers: i128, floats: Option<f64>) {
        self.count = self.count.saturating_add(count);
        self.integers = self.integers.saturating_add(integers);
        self.floats = self.floats.into_iter().chain(floats).reduce(|sum, more| sum + more);
    }

    fn result(mut self, fold: Fold) -> Result<Scalar, ValueError> {
        if matches!(fold, Fold::Min | Fold::Max) {
            return Ok(self.extreme.unwrap_or(Scalar::Null));
        }
        for Ordered(value) in core::mem::take(&mut self.values) {
            self.add(fold, false, value);
        }
        let total: f64 = self.integers as f64 + self.floats.unwrap_or(0.0);
        let overflow =
            |_| ErrorKind::Overflow.because("a sum exceeds 64 bits; add 0.0 to its operand");
        Ok(match (fold, self.count) {
            (Fold::Count, count) => Scalar::Integer(count.cast_signed()),
            (_, 0) => Scalar::Null,
            (Fold::Avg, count) => numbers::float(total / count as f64),
            _ if self.floats.is_some() => numbers::float(total),
            _ => Scalar::Integer(self.integers.try_into().map_err(overflow)?),
        })
    }
}

/// The groups of some rows.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Groups {
    states: BTreeMap<Vec<Ordered>, Vec<State>>,
    #[serde(skip)]
    bytes: usize,
}

impl Groups {
    /// The groups of no rows. Without keys there is one even then.
    pub fn new(grouping: &Grouping) -> Self {
        let mut groups = Self::default();
        if grouping.keys.is_empty() {
            groups.group(grouping, Vec::new());
        }
        groups
    }

    /// The number of groups.
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// The bytes in memory, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn group(&mut self, grouping: &Grouping, key: Vec<Ordered>) -> (&mut [State], &mut usize) {
        let count: usize = grouping.aggregates.len();
        let states = self.states.entry(key).or_insert_with_key(|key| {
            self.bytes +=
                ENTRY_BYTES + bytes_of(key.iter().map(|it| &it.0)) + count * size_of::<State>();
            alloc::vec![State::default(); count]
        });
        (states, &mut self.bytes)
    }

    /// Takes a row.
    ///
    /// # Errors
    /// As [`Evaluator::run`].
    pub fn add(
        &mut self,
        grouping: &Grouping,
        row: &[Scalar],
        evaluator: &mut Evaluator,
    ) -> Result<(), ValueError> {
        let key = grouping.keys.iter().map(|key| evaluator.run(key, row).map(Ordered));
        let (states, bytes) = self.group(grouping, key.collect::<Result<_, ValueError>>()?);
        for (state, Aggregate { fold, is_distinct, operand }) in
            states.iter_mut().zip(&grouping.aggregates)
        {
            *bytes += state.add(*fold, *is_distinct, evaluator.run(operand, row)?);
        }
        Ok(())
    }

    /// Takes the groups of other rows.
    pub fn join(&mut self, grouping: &Grouping, other: Self) {
        for (key, parts) in other.states {
            let (states, bytes) = self.group(grouping, key);
            for ((state, part), aggregate) in states.iter_mut().zip(parts).zip(&grouping.aggregates)
            {
                planted!(PartialSumReplaces, state.integers = 0);
                state.add_sums(part.count, part.integers, part.floats);
                for value in part.values.into_iter().map(|it| it.0).chain(part.extreme) {
                    *bytes += state.add(aggregate.fold, aggregate.is_distinct, value);
                }
            }
        }
    }

    /// Removes the first group, and returns its row.
    ///
    /// # Errors
    /// If a sum of integers is no integer of 64 bits.
    pub fn pop(&mut self, grouping: &Grouping) -> Result<Option<Vec<Scalar>>, ValueError> {
        let Some((key, states)) = self.states.pop_first() else { return Ok(None) };
        let results = states.into_iter().zip(&grouping.aggregates);
        let results = results.map(|(state, aggregate)| state.result(aggregate.fold));
        key.into_iter().map(|it| Ok(it.0)).chain(results).collect::<Result<_, _>>().map(Some)
    }
}
