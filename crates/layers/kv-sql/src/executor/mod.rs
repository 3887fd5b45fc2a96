//! The run of a bound statement.
//!
//! A [`reader`] fetches the rows of a plan in batches. The [`pipeline`] groups, projects, sorts and limits them within
//! its [`memory`], and hands them out in pages. [`writer`] changes the keys that such a query has found, unless
//! they have [`unreadable`] values. Its [`locks`] avoid deadlocks with other writers. The [`write_set`] shows these
//! changes to later queries of the transaction.

mod fetcher;
mod locks;
mod memory;
mod pipeline;
mod reader;
mod unreadable;
mod write_set;
mod writer;

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use kv_task::Store;
use kv_types::id::Timestamp;
use kv_types::index::{Index, Scalar};
use serde::de::DeserializeOwned;

use crate::binder::Query;
use crate::error::Error;
use crate::link::{Link, Outcome, Transaction};
use crate::mutants::Mutant;
use crate::planner::{self, Plan};
use crate::typed;
use fetcher::View;
use memory::Lease;
use pipeline::Pipeline;
use reader::Reader;

pub(crate) use memory::Memory;
pub(crate) use write_set::WriteSet;

type Row = Vec<Scalar>;

/// The key of a row that a write has found.
fn key_of(row: &[Scalar]) -> &Bytes {
    let Scalar::Text(key) = &row[0] else { unreachable!("the row begins with its key") };
    key
}

/// The result of a SQL statement. Rows are fetched on demand, and dropping this value stops the query.
#[derive(Debug)]
pub struct Rows<S> {
    columns: Vec<String>,
    changed_count: Option<u64>,
    at: Option<Timestamp>,
    first: Vec<Row>,
    /// The source of further rows, which also holds the memory of the first ones.
    pipeline: Option<Box<Pipeline<S>>>,
    /// The memory of the rows of `RETURNING`.
    _lease: Option<Lease>,
    warnings: Vec<String>,
    /// For each row of a `DELETE` that ignores expiry, the first millisecond in which it would be gone anyway.
    ends: Vec<u64>,
}

impl<S> Default for Rows<S> {
    fn default() -> Self {
        Self {
            columns: Vec::new(),
            changed_count: None,
            at: None,
            first: Vec::new(),
            pipeline: None,
            _lease: None,
            warnings: Vec::new(),
            ends: Vec::new(),
        }
    }
}

impl<S: Store> Rows<S> {
    pub(crate) fn ready(columns: &[&str], first: Vec<Row>) -> Self {
        Self {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            first,
            ..Self::default()
        }
    }

    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self { warnings, ..self }
    }

    /// Records the commit. Rows that expired before it were not deleted by the statement.
    pub(crate) fn committed_at(mut self, at: Option<Timestamp>) -> Self {
        let mut ends: Vec<u64> = std::mem::take(&mut self.ends);
        planted!(Mutant::DeleteReportsExpired, ends.clear());
        if !ends.is_empty() {
            let existed = |end: &u64| at.unwrap_or_default().millis() < *end;
            self.changed_count = Some(ends.iter().filter(|end| existed(end)).count() as u64);
            let returned = std::mem::take(&mut self.first).into_iter().zip(&ends);
            self.first = returned.filter(|(_, end)| existed(end)).map(|(row, _)| row).collect();
        }
        Self { at, ..self }
    }

    /// Returns warnings about possibly unintended behavior, such as a column that fits no existing key.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the column names. Empty unless the statement is a query or has a `RETURNING` clause.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Returns the number of rows affected by an `INSERT`, `UPDATE` or `DELETE`.
    pub fn changed_count(&self) -> Option<u64> {
        self.changed_count
    }

    /// Returns the commit timestamp, or the snapshot timestamp of a query. Single-key reads and reads in a transaction
    /// return `None`.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.at
    }

    /// Returns the next page of rows, which is never empty, or `None` at the end.
    ///
    /// # Errors
    /// *Nothing was changed.* After an error, all further calls fail too.
    pub async fn next_page(&mut self) -> Outcome<Option<Vec<Vec<Scalar>>>, S> {
        let mut page: Vec<Row> = std::mem::take(&mut self.first);
        if page.is_empty()
            && let Some(pipeline) = &mut self.pipeline
        {
            pipeline.fill(&mut page).await?;
        }
        Ok((!page.is_empty()).then_some(page))
    }

    /// Collects all remaining rows in memory, without a size limit.
    ///
    /// # Errors
    /// Fails if a page cannot be read. *Nothing was changed.*
    pub async fn all(mut self) -> Outcome<Vec<Vec<Scalar>>, S> {
        let mut all: Vec<Row> = Vec::new();
        while let Some(page) = self.next_page().await? {
            all.extend(page);
        }
        Ok(all)
    }

    /// Collects all remaining rows and deserializes each with Serde: into a struct or map by column name, into a tuple
    /// by position, or into a single value if there is one column.
    ///
    /// # Errors
    /// Fails if a page cannot be read, or with [`Error::Row`] if a row does not fit `T`.
    pub async fn typed<T: DeserializeOwned>(self) -> Outcome<Vec<T>, S> {
        let columns: Vec<String> = self.columns.clone();
        let convert = |row: Row| {
            typed::from_row(&columns, &row).map_err(|error| Error::Row(error.to_string()))
        };
        self.all().await?.into_iter().map(convert).collect()
    }
}

/// The means of a statement.
pub(crate) struct Executor<'a, S> {
    pub(crate) link: &'a Link<S>,
    /// The finished indexes over the keys of its table.
    pub(crate) indexes: &'a [&'a Index],
    pub(crate) memory: &'a Memory,
    pub(crate) page_rows: u32,
    /// True if the statement is a transaction of its own, so its caller sees no result before the commit.
    pub(crate) is_autocommit: bool,
    /// Set when a lookup in a unique index times out. That ends the attempt, and the next ones lock ranges instead.
    pub(crate) has_timed_out: &'a AtomicBool,
}

impl<S: Store> Executor<'_, S> {
    fn plan(&self, query: &Query) -> Plan {
        match &query.table {
            Some(table) => planner::plan(query, table, self.link.keyspace, self.indexes),
            None => Plan {
                is_ordered: true,
                description: ("row", "no table".to_owned()),
                ..Plan::default()
            },
        }
    }

    /// Starts a query. With `will_write` the keys that its plan names are locked for writing.
    async fn pipeline(
        &self,
        query: Query,
        mut plan: Plan,
        txn: Option<&Transaction<S>>,
        will_write: bool,
    ) -> Outcome<Pipeline<S>, S> {
        let view: View = match txn {
            Some(_)
                if will_write && !plan.ranges.is_empty() && planted!(Mutant::PrefixUnlocked) =>
            {
                View::Now
            }
            Some(txn) => View::In { txn: txn.attempt.handle(), will_write },
            None => View::Now,
        };
        let written: Option<WriteSet> =
            txn.filter(|_| !planted!(Mutant::QueryIgnoresOwnWrites)).map(|txn| txn.written.clone());
        if let Some(written) = &written {
            for range in &plan.ranges {
                let keys: Vec<Bytes> = written.keys_in(self.link, view, range).await?;
                plan.is_ordered &= keys.is_empty();
                plan.keys.extend(keys);
            }
        }
        let reader = Reader::new(self.link.clone(), view, &query, plan, written);
        Ok(Pipeline::new(query, reader, self.memory.lease(), self.page_rows))
    }

    pub(crate) async fn select(
        &self,
        mut query: Query,
        txn: Option<&Transaction<S>>,
    ) -> Outcome<Rows<S>, S> {
        let (columns, mut first): (Vec<String>, Vec<Row>) =
            (std::mem::take(&mut query.names), Vec::new());
        let plan: Plan = self.plan(&query);
        let mut pipeline: Box<Pipeline<S>> = self.pipeline(query, plan, txn, false).await?.into();
        // The transaction may go on, or end, before anyone looks at the rows.
        if txn.is_some() {
            pipeline.fill_all(&mut first).await
        } else {
            pipeline.fill(&mut first).await
        }?;
        Ok(Rows {
            columns,
            at: pipeline.timestamp(),
            first,
            pipeline: Some(pipeline),
            ..Rows::default()
        })
    }

    /// The steps of a query, or of the search of an update. Nothing is changed.
    pub(crate) async fn explain(
        &self,
        query: Query,
        is_analyzed: bool,
        txn: Option<&Transaction<S>>,
    ) -> Outcome<Rows<S>, S> {
        let plan: Plan = self.plan(&query);
        let mut pipeline: Pipeline<S> = self.pipeline(query, plan, txn, false).await?;
        let columns: &[&str] =
            &["step", "detail", "examined", "rows", "ms"][..if is_analyzed { 5 } else { 2 }];
        if is_analyzed {
            pipeline.analyze().await?;
        }
        let mut steps: Vec<Row> = pipeline.steps();
        steps.iter_mut().for_each(|step| step.truncate(columns.len()));
        Ok(Rows::ready(columns, steps))
    }
}
