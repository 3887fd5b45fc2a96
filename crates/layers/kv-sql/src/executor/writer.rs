//! `INSERT`, `UPDATE` and `DELETE` within a transaction. After an error the caller drops the transaction.
//!
//! `UPDATE` and `DELETE` find all rows before they write the first, so they never meet their own results. An upsert
//! goes row by row, as in SQLite, so a row can conflict with an earlier one of the same statement.

use bytes::Bytes;
use kv_router::TxnOp;
use kv_task::{Store, answer};
use kv_types::index::{Scalar, Source};
use kv_types::program::{Content, Evaluator, Expr, Function, Input, Program, Step};
use kv_types::values::{
    ErrorKind, HashOp, KeyOp, Lifetime, Only, Op, Output, StringOp, ValueError,
};

use super::locks::Locks;
use super::memory::Lease;
use super::pipeline::row_bytes;
use super::unreadable::Unreadable;
use super::{Executor, Row, Rows, key_of};
use crate::binder::Query;
use crate::binder::writes::{Action, Assignments, CHANGED_ROWS_MAX, Insert, OnConflict, Write};
use crate::encoding::{RowValue, empty_hash};
use crate::error::key_error;
use crate::link::{Outcome, Transaction};
use crate::mutants::Mutant;
use crate::planner::Plan;
use crate::table::Table;

/// From this many rows on, a statement locks all its keys at once instead of making a request for each.
const BULK_ROWS_MIN: u32 = 16;

impl<S: Store> Executor<'_, S> {
    /// Carries out a write, whose rows `query` finds.
    pub(crate) async fn write(
        &self,
        query: Query,
        write: Write,
        txn: &Transaction<S>,
    ) -> Outcome<Rows<S>, S> {
        let table: &Table = query.table.as_deref().expect("a write has a table");
        let (inputs, sent_count) = (query.inputs.clone(), query.sent_count);
        let mut writer = Writer {
            executor: self,
            txn,
            table,
            query: &query,
            write: &write,
            program: Program {
                source: table.source,
                inputs,
                sent_count,
                filter: None,
                grouping: None,
            },
            locks: Locks::new(self, txn, table),
            lease: self.memory.lease(),
            held_bytes: 0,
            changed_count: 0,
            returned: Vec::new(),
            ends: Vec::new(),
        };
        writer.run().await?;
        writer.locks.confirm().await?;
        let Writer { changed_count, returned, lease, ends, .. } = writer;
        Ok(Rows {
            columns: query.names,
            changed_count: Some(changed_count),
            _lease: (!returned.is_empty()).then_some(lease),
            first: returned,
            ends,
            ..Rows::default()
        })
    }
}

/// A write in progress.
struct Writer<'a, S: Store> {
    executor: &'a Executor<'a, S>,
    txn: &'a Transaction<S>,
    table: &'a Table,
    query: &'a Query,
    write: &'a Write,
    /// Reads the inputs of the query from a value that is being written.
    program: Program,
    locks: Locks<'a, S>,
    lease: Lease,
    held_bytes: usize,
    changed_count: u64,
    returned: Vec<Row>,
    /// See [`Rows::ends`].
    ends: Vec<u64>,
}

impl<S: Store> Writer<'_, S> {
    async fn run(&mut self) -> Outcome<(), S> {
        match &self.write.action {
            Action::Insert(insert) => {
                check_row_count(insert.rows.len())?;
                self.locks.begin(&self.conflict_plans(insert)?).await?;
                self.lock(insert.rows.iter().map(|(key, _)| key).collect()).await?;
                for (key, values) in &insert.rows {
                    self.insert(insert, key, values).await?;
                }
            }
            Action::Update(assignments) => {
                let plan: Plan = self.plan().await?;
                let rows: Vec<Row> = self.find(plan, assignments).await?;
                self.lock(rows.iter().map(|row| key_of(row)).collect()).await?;
                for row in rows {
                    self.update(assignments, row).await?;
                }
            }
            Action::Delete => self.delete().await?,
        }
        Ok(())
    }

    /// Plans the search of an update or delete, and takes the locks that come before it.
    async fn plan(&mut self) -> Outcome<Plan, S> {
        let plan: Plan = self.executor.plan(self.query);
        self.locks.begin(std::slice::from_ref(&plan)).await?;
        self.locks.narrow(plan).await
    }

    async fn delete(&mut self) -> Outcome<(), S> {
        let plan: Plan = self.plan().await?;
        self.txn.step(TxnOp::IgnoreExpiry(self.may_ignore_expiry(&plan))).await?;
        let rows: Vec<Row> = self.find(plan, &Assignments::new()).await?;
        let ignored: u64 = answer::expiry(self.txn.step(TxnOp::IgnoreExpiry(false)).await?);
        // Finding out when each row expires takes a second read, which rows without a TTL do not need.
        let needs_ends: bool = ignored < u64::MAX && !rows.is_empty();
        if needs_ends {
            self.txn.lock_all(rows.iter().map(|row| key_of(row)).collect()).await?;
        }
        for row in rows {
            self.txn.written.record_delete(key_of(&row));
            let key = self.txn.link.key(key_of(&row));
            if needs_ends {
                self.ends.push(answer::removed(self.txn.step(TxnOp::Remove { key }).await?)?);
            } else {
                self.txn.step(TxnOp::Delete { key }).await?;
            }
            self.finish_row(|_| Ok(row))?;
        }
        Ok(())
    }

    /// Returns whether expiry can only take rows out of a `DELETE`, which then need not abort. Its result is corrected
    /// [after the commit](Rows::committed_at).
    fn may_ignore_expiry(&self, plan: &Plan) -> bool {
        // A hash can begin to match when one of its fields expires.
        let has_stable_rows: bool = self.table.source != Some(Source::Fields);
        // With a limit, another row would take the place of one that expires.
        let mut takes_all: bool =
            self.query.offset == 0 && self.query.limit > Some(CHANGED_ROWS_MAX as u64);
        planted!(Mutant::LimitIgnoresExpiry, takes_all = true);
        // A retry settles a single key at less cost.
        let has_many_rows: bool = !plan.ranges.is_empty() || plan.keys.len() > 1;
        self.executor.is_autocommit && has_stable_rows && takes_all && has_many_rows
    }

    async fn lock(&self, keys: Vec<&Bytes>) -> Outcome<(), S> {
        // Tests make pages small, and so get here with few rows too.
        let is_bulk: bool = keys.len() >= BULK_ROWS_MIN.min(self.executor.page_rows) as usize;
        if is_bulk { self.txn.lock_all(keys).await } else { Ok(()) }
    }

    fn hold(&mut self, row: &[Scalar]) -> Result<(), ValueError> {
        self.held_bytes += row_bytes(row);
        self.lease.cover(self.held_bytes)
    }

    /// The place of the JSON document in a row, if it is read.
    fn document_place(&self) -> Option<usize> {
        self.query
            .inputs
            .iter()
            .position(|input| *input == Input::Value)
            .filter(|_| self.table.is_json())
    }

    /// The rows to update or delete, which have passed the check for unreadable values.
    async fn find(&mut self, plan: Plan, assignments: &Assignments) -> Outcome<Vec<Row>, S> {
        // What only the check needs is dropped page by page, because it might not fit into memory together.
        let exprs: Vec<&Expr> =
            assignments.iter().map(|(_, expr)| expr).chain(&self.write.returning).collect();
        let document: Option<usize> = self.document_place().filter(|_| !assignments.is_empty());
        let mut unused: Vec<usize> = (1..self.query.sent_count).collect();
        unused.retain(|place| {
            Some(*place) != document
                && !exprs.iter().any(|expr| expr.contains(&Step::Input(*place)))
        });
        let mut pipeline =
            self.executor.pipeline(self.query.clone(), plan, Some(self.txn), true).await?;
        let mut rows: Vec<Row> = Vec::new();
        loop {
            let start: usize = rows.len();
            pipeline.fill(&mut rows).await?;
            check_row_count(rows.len())?;
            if rows.len() == start {
                return Ok(rows);
            }
            for row in &mut rows[start..] {
                self.check(row, self.query.filter.as_deref(), assignments)?;
                unused.iter().for_each(|place| row[*place] = Scalar::Null);
                self.hold(row)?;
            }
        }
    }

    fn check(
        &self,
        row: &[Scalar],
        filter: Option<&[Step]>,
        assignments: &Assignments,
    ) -> Result<(), ValueError> {
        kv_types::planted!(Mutant::UnreadableIsNull, return Ok(()));
        let unreadable = Unreadable::of(self.table, &self.query.inputs, &self.write.checked, row)?;
        let filter: &[Step] = filter.unwrap_or_default();
        unreadable.check_filter(filter)?;
        // NULL sorts to one end, which can bring a row within the limit.
        self.query.order.iter().try_for_each(|order| unreadable.check(&order.by))?;
        assignments
            .iter()
            .try_for_each(|(target, expr)| unreadable.check_assignment(target, expr, filter))
    }

    /// Counts a changed row, and evaluates `RETURNING` on its final state.
    fn finish_row(
        &mut self,
        row: impl FnOnce(&Self) -> Result<Row, ValueError>,
    ) -> Result<(), ValueError> {
        self.changed_count += 1;
        if !self.write.returning.is_empty() {
            let outputs: Row = evaluate(self.write.returning.iter(), &row(self)?)?;
            self.hold(&outputs)?;
            self.returned.push(outputs);
        }
        Ok(())
    }

    /// The row that the query would read from a value.
    fn row_of(&self, key: &Bytes, value: &RowValue) -> Result<Row, ValueError> {
        let content: Content = match value {
            RowValue::Document(document) => Content::Document(document.clone()),
            RowValue::Fields(fields) => {
                let field =
                    |name: &Bytes| Some(fields.iter().rfind(|(other, _)| other == name)?.1.clone());
                Content::Fields(self.program.fields().iter().map(field).collect())
            }
        };
        Ok(self
            .program
            .row(key, &content, &mut Evaluator::default())?
            .expect("the program has no filter"))
    }

    async fn insert(&mut self, insert: &Insert, key: &Bytes, values: &[Scalar]) -> Outcome<(), S> {
        let value: RowValue =
            self.table.encode_value(key, None, insert.columns.iter().zip(values))?;
        let OnConflict { targets, assignments, filter } = &insert.on_conflict;
        for target in targets {
            let excluded: Row = self.row_of(key, &value)?;
            let Some(mut row) = self.conflicting_row(target, &excluded).await? else { continue };
            row.extend(excluded);
            if assignments.is_empty() || !Evaluator::default().holds(filter.as_deref(), &row)? {
                return Ok(());
            }
            self.check(&row, filter.as_deref(), assignments)?;
            return self.update(assignments, row).await;
        }
        self.txn.written.record_write(key);
        let is_new: bool = match value.clone() {
            RowValue::Document(document) => {
                let set = StringOp::Set(document, Only::Absent, Lifetime::Default);
                self.txn.run(key, vec![Op::String(set)]).await? == true.into()
            }
            RowValue::Fields(fields) => {
                let is_new: bool =
                    self.txn.run(key, vec![Op::Key(KeyOp::Kind)]).await? == Output::None;
                if is_new {
                    self.write_hash(key, fields, Vec::new()).await?;
                }
                is_new
            }
        };
        if !is_new {
            self.txn.confirm_lock(key).await?;
            // The key is the first input. A row under it would have been found above.
            let text: &str = if targets.contains(&vec![0]) {
                "it already exists with another data type, so it is not a row of this table; delete the key first"
            } else {
                "it already exists; use UPDATE or ON CONFLICT if it is a row of this table, or DELETE it first"
            };
            return Err(key_error(ErrorKind::Duplicate, key, text).into());
        }
        Ok(self.finish_row(|writer| writer.row_of(key, &value))?)
    }

    /// The plans with which an upsert is going to search unique indexes.
    fn conflict_plans(&self, insert: &Insert) -> Result<Vec<Plan>, ValueError> {
        let mut plans: Vec<Plan> = Vec::new();
        // The key is the first input, and its plan has no range.
        for target in insert.on_conflict.targets.iter().filter(|target| **target != [0]) {
            for (key, values) in &insert.rows {
                let value =
                    self.table.encode_value(key, None, insert.columns.iter().zip(values))?;
                let query: Query = self.conflict_query(target, &self.row_of(key, &value)?);
                plans.push(self.executor.plan(&query));
            }
        }
        Ok(plans)
    }

    /// The row that equals `excluded` in the inputs of `target`. The query also locks its absence.
    async fn conflicting_row(
        &mut self,
        target: &[usize],
        excluded: &[Scalar],
    ) -> Outcome<Option<Row>, S> {
        let query: Query = self.conflict_query(target, excluded);
        let plan: Plan = self.locks.narrow(self.executor.plan(&query)).await?;
        let mut rows: Vec<Row> = Vec::new();
        self.executor.pipeline(query, plan, Some(self.txn), true).await?.fill(&mut rows).await?;
        Ok(rows.pop())
    }

    fn conflict_query(&self, target: &[usize], excluded: &[Scalar]) -> Query {
        let equal = |place: &usize| {
            [
                Step::Input(*place),
                Step::Constant(excluded[*place].clone()),
                Step::Apply(Function::Equal, 2),
            ]
        };
        let filter: Expr = target
            .iter()
            .flat_map(equal)
            .chain([Step::Apply(Function::And, target.len())])
            .collect();
        Query { filter: Some(filter), ..self.query.clone() }
    }

    /// Updates a row. The key keeps its expiry.
    async fn update(&mut self, assignments: &Assignments, row: Row) -> Outcome<(), S> {
        let key: &Bytes = key_of(&row);
        let values: Row = evaluate(assignments.iter().map(|(_, expr)| expr), &row)?;
        let old: Option<&[u8]> = match self.document_place().map(|place| &row[place]) {
            Some(Scalar::Text(document)) => Some(document),
            _ => None,
        };
        let assigned = || assignments.iter().map(|(column, _)| column).zip(&values);
        let value: RowValue = self.table.encode_value(key, old, assigned())?;
        self.txn.written.record_write(key);
        match value.clone() {
            RowValue::Document(document) => {
                let mut lifetime: Lifetime = Lifetime::Keep;
                planted!(Mutant::UpdateClearsTtl, lifetime = Lifetime::Default);
                let set = StringOp::Set(document, Only::Always, lifetime);
                self.txn.run(key, vec![Op::String(set)]).await?;
            }
            RowValue::Fields(fields) => {
                let removed: Vec<Bytes> = assigned()
                    .filter_map(|(column, value)| column.stored().filter(|_| value.is_null()))
                    .map(|column| column.place.clone().into())
                    .collect();
                self.write_hash(key, fields, removed).await?;
            }
        }
        Ok(self.finish_row(|writer| {
            let mut new: Row = writer.row_of(key, &value)?;
            // For a hash, `value` has only the assigned fields.
            for (place, input) in writer.query.inputs.iter().enumerate().filter(|_| old.is_none()) {
                if let Input::Column(read) | Input::Unreadable(read) = input
                    && assigned()
                        .filter_map(|(column, _)| column.stored())
                        .all(|column| column.place != read.place)
                {
                    new[place] = row[place].clone();
                }
            }
            Ok(new)
        })?)
    }

    async fn write_hash(
        &self,
        key: &Bytes,
        set: Vec<(Bytes, Bytes)>,
        removed: Vec<Bytes>,
    ) -> Outcome<(), S> {
        let may_vanish: bool = set.is_empty();
        // The removal comes last, or a hash could vanish in between and lose its expiry.
        let ops = [
            (!may_vanish).then_some(HashOp::Set(set, Only::Always)),
            (!removed.is_empty()).then_some(HashOp::Remove(removed)),
            may_vanish.then_some(HashOp::Len),
        ];
        let output: Output =
            self.txn.run(key, ops.into_iter().flatten().map(Op::Hash).collect()).await?;
        if may_vanish && output == Output::Int(0) { Err(empty_hash(key).into()) } else { Ok(()) }
    }
}

fn evaluate<'a>(exprs: impl Iterator<Item = &'a Expr>, row: &[Scalar]) -> Result<Row, ValueError> {
    let mut evaluator = Evaluator::default();
    exprs.map(|expr| evaluator.run(expr, row)).collect()
}

fn check_row_count(count: usize) -> Result<(), ValueError> {
    if count <= CHANGED_ROWS_MAX {
        return Ok(());
    }
    Err(ErrorKind::TooMany.because(format!(
        "a statement can change at most {CHANGED_ROWS_MAX} rows; split it, for example with LIMIT or by key range"
    )))
}
