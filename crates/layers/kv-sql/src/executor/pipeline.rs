//! The steps of a query behind its reader: groups, outputs, order and limit.
//!
//! Rows flow through as they are read. Only groups and a sort hold them back, and a sort with a limit holds only that
//! many.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kv_task::Store;
use kv_types::id::Timestamp;
use kv_types::index::{Scalar, TEXT_BYTES_MAX};
use kv_types::program::{Evaluator, Expr, Groups, Ordered, Step, bytes_of};
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, ValueError};

use super::Row;
use super::fetcher::View;
use super::memory::Lease;
use super::reader::{Batch, Reader};
use crate::binder::Query;
use crate::link::Outcome;
use crate::mutants::Mutant;
use crate::syntax::Order;

/// The bytes of rows at which a page is full.
const PAGE_BYTES: usize = 1024 * 1024;
/// An allowance for what a row takes beside its values: its place in a tree, and the rounding of its allocations.
const ROW_BYTES: usize = 160;

/// The value of a term of `ORDER BY`. The flag moves NULL to its end.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Ascending(bool, Ordered),
    Descending(bool, Reverse<Ordered>),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Read,
    Group,
    Output,
    Sort,
    Limit,
}

/// The rows that have entered and left a stage, and its time.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    examined_count: u64,
    row_count: u64,
    time: Duration,
}

#[derive(Debug)]
pub(super) struct Pipeline<S> {
    query: Query,
    reader: Reader<S>,
    evaluator: Evaluator,
    /// Rows that are read and have not gone on.
    pending: VecDeque<Row>,
    groups: Groups,
    /// The outputs so far, if they are to be distinct.
    seen: BTreeSet<Vec<Ordered>>,
    is_sorting: bool,
    /// Each with its number, so that ties keep their order.
    sorted: BTreeMap<(Vec<SortKey>, u64), Row>,
    /// The rest of the offset and of the limit.
    skip_count: u64,
    left_count: u64,
    /// The size of the next batch, and that of a full one.
    batch_rows: (u32, u32),
    lease: Lease,
    batch_bytes: usize,
    /// Of `seen` and `sorted`.
    held_bytes: usize,
    page_bytes: usize,
    /// True after an error, behind which rows may be missing.
    is_broken: bool,
    tallies: [Tally; 5],
    /// The end of the last stage, if times are wanted.
    lap: Option<Instant>,
}

pub(super) fn row_bytes(row: &[Scalar]) -> usize {
    ROW_BYTES + bytes_of(row)
}

fn entry_bytes(keys: &[SortKey], row: &[Scalar]) -> usize {
    let values = keys
        .iter()
        .map(|(SortKey::Ascending(_, value) | SortKey::Descending(_, Reverse(value)))| &value.0);
    size_of_val(keys) + bytes_of(values) + row_bytes(row)
}

impl<S: Store> Pipeline<S> {
    pub(super) fn new(query: Query, reader: Reader<S>, lease: Lease, page_rows: u32) -> Self {
        let (skip_count, left_count): (u64, u64) = (query.offset, query.limit.unwrap_or(u64::MAX));
        let is_sorting: bool =
            !query.order.is_empty() && (!reader.is_ordered || query.grouping.is_some());
        let needed: u64 = if reader.extreme_of.is_some() {
            1
        } else if is_sorting || query.grouping.is_some() {
            u64::MAX
        } else {
            skip_count.saturating_add(left_count)
        };
        Self {
            groups: query.grouping.as_ref().map(Groups::new).unwrap_or_default(),
            query,
            reader,
            evaluator: Evaluator::default(),
            pending: VecDeque::new(),
            seen: BTreeSet::new(),
            is_sorting,
            sorted: BTreeMap::new(),
            skip_count,
            left_count,
            batch_rows: (needed.min((page_rows / 4).max(1).into()) as u32, page_rows),
            lease,
            batch_bytes: 0,
            held_bytes: 0,
            page_bytes: 0,
            is_broken: false,
            tallies: Default::default(),
            lap: None,
        }
    }

    pub(super) fn timestamp(&self) -> Option<Timestamp> {
        if let View::At(at) = self.reader.view { Some(at) } else { None }
    }

    /// Adds the next rows to a page. It adds none only at the end.
    pub(super) async fn fill(&mut self, page: &mut Vec<Row>) -> Outcome<(), S> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(ErrorKind::Invalid
                .because("the query has already failed; run it again")
                .into());
        }
        self.page_bytes = 0;
        while self.left_count > 0 && self.page_bytes < PAGE_BYTES {
            self.evaluator.work.begin_row();
            if let Some(row) = self.pending.pop_front() {
                self.output(&row, page)?;
            } else if self.reader.has_more() {
                if self.page_bytes > 0 {
                    break;
                }
                self.read().await?;
            } else if let Some(row) =
                self.query.grouping.as_ref().map(|it| self.groups.pop(it)).transpose()?.flatten()
            {
                let holds: bool = self.evaluator.holds(self.query.having.as_deref(), &row)?;
                self.tally(Stage::Group, 0, holds.into());
                self.pending.extend(holds.then_some(row));
            } else if let Some(((keys, _), row)) = self.sorted.pop_first() {
                self.held_bytes -= entry_bytes(&keys, &row);
                self.tally(Stage::Sort, 0, 1);
                self.emit(row, page);
            } else {
                break;
            }
            self.cover()?;
        }
        self.is_broken = false;
        Ok(())
    }

    /// Adds all further rows.
    pub(super) async fn fill_all(&mut self, all: &mut Vec<Row>) -> Outcome<(), S> {
        loop {
            self.fill(all).await?;
            self.held_bytes += self.page_bytes;
            if self.page_bytes == 0 {
                return Ok(());
            }
        }
    }

    fn cover(&mut self) -> Result<(), ValueError> {
        self.lease.cover(self.batch_bytes + self.groups.bytes() + self.held_bytes + self.page_bytes)
    }

    async fn read(&mut self) -> Outcome<(), S> {
        let Batch { rows, groups, examined_count } =
            self.reader.next(self.batch_rows.0, &mut self.evaluator).await?;
        if self.query.limit.is_some()
            && self.query.grouping.is_none()
            && planted!(Mutant::LimitBeforeFilter)
        {
            self.left_count = self.left_count.min(rows.len() as u64);
        }
        // Most queries end with their first batch, which is small.
        self.batch_rows.0 = self.batch_rows.0.saturating_mul(4).min(self.batch_rows.1);
        self.batch_bytes =
            self.reader.held_bytes + rows.iter().map(|row| row_bytes(row)).sum::<usize>();
        let count: u64 = (rows.len() + groups.iter().map(Groups::count).sum::<usize>()) as u64;
        self.tally(Stage::Read, examined_count, count);
        let Some(grouping) = &self.query.grouping else {
            self.pending = rows.into();
            return Ok(());
        };
        groups.into_iter().for_each(|part| self.groups.join(grouping, part));
        for row in &rows {
            self.evaluator.work.begin_row();
            self.groups.add(grouping, row, &mut self.evaluator)?;
            self.lease.cover(self.batch_bytes + self.groups.bytes())?;
        }
        self.tally(Stage::Group, count, 0);
        Ok(())
    }

    /// Computes the outputs of a row, and passes them on.
    fn output(&mut self, row: &[Scalar], page: &mut Vec<Row>) -> Result<(), ValueError> {
        let mut run = |expr: &Expr| self.evaluator.run(expr, row);
        let outputs: Row =
            self.query.outputs.iter().map(&mut run).collect::<Result<_, ValueError>>()?;
        // An index does not order long texts among each other. The rows before this one are in their places.
        let is_long = |order: &Order<Expr>| {
            let [Step::Input(place)] = order.by[..] else { return false };
            matches!(&row[place], Scalar::Text(text) if text.len() > TEXT_BYTES_MAX)
        };
        self.is_sorting |= self.query.order.iter().any(is_long);
        let keys = self.query.order.iter().filter(|_| self.is_sorting).map(|order| {
            let value = Ordered(run(&order.by)?);
            let is_late: bool = value.0.is_null() == order.are_nulls_last;
            Ok(if order.is_descending {
                SortKey::Descending(is_late, Reverse(value))
            } else {
                SortKey::Ascending(is_late, value)
            })
        });
        let keys: Vec<SortKey> = keys.collect::<Result<_, ValueError>>()?;
        let is_new: bool = !self.query.is_distinct
            || self.seen.insert(outputs.iter().cloned().map(Ordered).collect());
        self.held_bytes += if is_new && self.query.is_distinct { row_bytes(&outputs) } else { 0 };
        self.tally(Stage::Output, 1, is_new.into());
        if is_new && self.is_sorting {
            self.held_bytes += entry_bytes(&keys, &outputs);
            self.sorted.insert((keys, self.tallies[Stage::Sort as usize].examined_count), outputs);
            if self.sorted.len() as u64 > self.skip_count.saturating_add(self.left_count)
                && let Some(((keys, _), row)) = self.sorted.pop_last()
            {
                self.held_bytes -= entry_bytes(&keys, &row);
            }
            self.tally(Stage::Sort, 1, 0);
        } else if is_new {
            self.emit(outputs, page);
        }
        Ok(())
    }

    fn emit(&mut self, row: Row, page: &mut Vec<Row>) {
        self.tally(Stage::Limit, 1, (self.skip_count == 0).into());
        if self.skip_count > 0 {
            self.skip_count -= 1;
        } else {
            self.left_count -= 1;
            self.page_bytes += row_bytes(&row);
            page.push(row);
        }
    }

    /// Counts rows for a stage, and gives it the time since the last count.
    fn tally(&mut self, stage: Stage, examined_count: u64, row_count: u64) {
        let tally: &mut Tally = &mut self.tallies[stage as usize];
        tally.examined_count += examined_count;
        tally.row_count += row_count;
        if let Some(lap) = &mut self.lap {
            let now: Instant = self.reader.link.now();
            tally.time += now.saturating_since(std::mem::replace(lap, now));
        }
    }

    /// Runs to the end for the sake of [`Pipeline::steps`].
    pub(super) async fn analyze(&mut self) -> Outcome<(), S> {
        self.lap = Some(self.reader.link.now());
        loop {
            self.fill(&mut Vec::new()).await?;
            if self.page_bytes == 0 {
                return Ok(());
            }
        }
    }

    /// For each stage that the query has: its name, its details, and its tally so far.
    pub(super) fn steps(&self) -> Vec<Row> {
        let (Query { filter, grouping, limit, offset, is_distinct, .. }, (way, detail)) =
            (&self.query, &self.reader.description);
        let work: &str = match (*way, filter, &self.reader.program.grouping) {
            ("keys" | "row", ..) | (_, None, None) => "",
            (_, Some(_), None) => "; the nodes filter",
            (_, None, Some(_)) => "; the nodes group",
            (_, Some(_), Some(_)) => "; the nodes filter and group",
        };
        let kept: String = limit.map_or_else(
            || "all rows".to_owned(),
            |limit| format!("the first {}", offset.saturating_add(limit)),
        );
        let steps = [
            (*way, Some(format!("{detail}{work}"))),
            (
                "group",
                grouping.as_ref().map(|it| {
                    format!("keys: {}, aggregates: {}", it.keys.len(), it.aggregates.len())
                }),
            ),
            (
                "output",
                Some(format!(
                    "{}columns: {}",
                    if *is_distinct { "distinct " } else { "" },
                    self.query.outputs.len()
                )),
            ),
            ("sort", self.is_sorting.then(|| format!("keeps {kept}"))),
            ("limit", (limit.is_some() || *offset > 0).then(|| format!("{kept}, offset {offset}"))),
        ];
        let row = |((step, detail), tally): ((&str, Option<String>), &Tally)| {
            let [examined_count, row_count] =
                [tally.examined_count, tally.row_count].map(|count| count.cast_signed().into());
            Some(vec![
                step.into(),
                detail?.into(),
                examined_count,
                row_count,
                (tally.time.as_micros() as f64 / 1e3).into(),
            ])
        };
        steps.into_iter().zip(&self.tallies).filter_map(row).collect()
    }
}
