//! Sessions: the way of a statement through the stages, its retries, and the transaction that `BEGIN` opens.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_router::TxnHandle;
use kv_task::budget::Budget;
use kv_task::{Attempts, MayAbort, Store, StoreError as _};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Index, Scalar};
use kv_types::txn::Age;
use kv_types::values::ErrorKind;

use crate::binder::{self, Context};
use crate::catalog::Catalog;
use crate::error::{Flaw, flaw};
use crate::executor::{Executor, Memory, Rows};
use crate::link::{Link, Outcome, Transaction};
use crate::mutants::Mutant;
use crate::parser::Statement;
use crate::syntax::{Access, Command, Definition};
use crate::table::Table;

/// The time for which a statement outside of a transaction runs again if it is aborted.
pub(crate) const RETRY_TIME_MAX: Duration = Duration::from_secs(10);

/// The rows that `DROP TABLE ... WITH DATA` deletes in one transaction.
const DELETED_ROWS: usize = 2_000;

/// State shared by the SQL sessions of one cluster: cached table definitions, and memory for sorting and grouping.
#[derive(Clone, Debug)]
pub struct Engine {
    catalogs: Arc<Mutex<BTreeMap<KeyspaceId, Arc<Catalog>>>>,
    memory: Memory,
    page_rows: u32,
}

impl Default for Engine {
    /// One with 256 MiB.
    fn default() -> Self {
        Self::new(256 << 20)
    }
}

impl Engine {
    /// Creates an engine whose queries may use `memory_bytes` in total.
    pub fn new(memory_bytes: usize) -> Self {
        Self::with_budget(Budget::new(memory_bytes))
    }

    /// Creates an engine that takes its memory from `budget`, which may be a share of a larger one.
    pub fn with_budget(budget: Budget) -> Self {
        Self { catalogs: Arc::default(), memory: Memory(budget), page_rows: 4_000 }
    }

    /// Sets the number of rows per page, so that tests can reach page boundaries with few rows.
    #[doc(hidden)]
    #[must_use]
    pub fn with_page_rows(self, page_rows: u32) -> Self {
        Self { page_rows, ..self }
    }

    /// Creates a session for the tables of a keyspace.
    pub fn session<S: Store>(&self, store: S, keyspace: KeyspaceId) -> Session<S> {
        Session {
            link: Link { store, keyspace, is_interrupted: Arc::default() },
            engine: self.clone(),
            state: State::Idle,
            is_attached: false,
        }
    }

    fn catalogs(&self) -> MutexGuard<'_, BTreeMap<KeyspaceId, Arc<Catalog>>> {
        self.catalogs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
enum State<S: Store> {
    Idle,
    Open(Transaction<S>),
    /// The transaction is rolled back. Its further statements must not run each by itself.
    Failed,
}

/// A SQL session, which executes statements in sequence. Dropping it rolls back an open transaction.
#[derive(Debug)]
pub struct Session<S: Store> {
    link: Link<S>,
    engine: Engine,
    state: State<S>,
    /// True if the transaction belongs to the caller, who ends it.
    is_attached: bool,
}

impl<S: Store> Session<S> {
    /// Executes subsequent statements in the caller's transaction, which must not have written any row yet.
    #[doc(hidden)]
    pub fn attach(&mut self, txn: TxnHandle) {
        self.open(txn);
        self.is_attached = true;
    }

    fn open(&mut self, txn: TxnHandle) {
        self.state = State::Open(Transaction::interactive(&self.link, txn, &self.engine.memory));
    }

    /// Ends the session without rolling back an [attached](Self::attach) transaction.
    #[doc(hidden)]
    pub fn detach(self) {
        if let State::Open(txn) = self.state {
            txn.attempt.detach();
        }
    }

    /// Returns whether a transaction is open.
    pub fn is_in_transaction(&self) -> bool {
        !matches!(self.state, State::Idle)
    }

    /// Returns a flag that any thread can set to interrupt statements. While it is set, they stop before their next
    /// request.
    pub fn interruption(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.link.is_interrupted)
    }

    /// Lists the tables, sorted by name.
    ///
    /// # Errors
    /// Fails if the table definitions cannot be read. *Nothing was changed.*
    pub async fn tables(&self) -> Outcome<Vec<Table>, S> {
        Ok(self.new_catalog().await?.tables.values().map(|table| Table::clone(table)).collect())
    }

    async fn new_catalog(&self) -> Outcome<Arc<Catalog>, S> {
        let catalog: Arc<Catalog> = Catalog::read(&self.link).await?.into();
        let mut catalogs = self.engine.catalogs();
        catalogs.retain(|_, catalog| catalog.is_valid_at(self.link.now()));
        catalogs.insert(self.link.keyspace, Arc::clone(&catalog));
        Ok(catalog)
    }

    /// Parses and executes one statement, binding `parameters` to its placeholders.
    ///
    /// # Errors
    /// Fails if the statement cannot be parsed, or for the same reasons as [`Session::run`].
    pub async fn query(&mut self, text: &str, parameters: &[Scalar]) -> Outcome<Rows<S>, S> {
        self.run(&Statement::parse(text)?, parameters).await
    }

    /// Executes a parsed statement, and returns as soon as its first rows are available.
    ///
    /// # Errors
    /// In a transaction, any error other than a [`Mistake`](crate::Mistake) rolls the transaction back.
    pub async fn run(
        &mut self,
        statement: &Statement,
        parameters: &[Scalar],
    ) -> Outcome<Rows<S>, S> {
        let refuse = |message: &str| {
            Ok(flaw(statement.at, message).map_err(|flaw| flaw.within(&statement.text))?)
        };
        if parameters.len() != statement.parameter_count {
            return refuse(&format!(
                "the statement has {} parameters, but {} were given",
                statement.parameter_count,
                parameters.len()
            ));
        }
        match (&statement.command, &self.state) {
            (Command::Commit | Command::Rollback, _) if self.is_attached => {
                refuse("this SQL is part of another transaction, which it cannot end")
            }
            (Command::Commit | Command::Rollback, State::Idle) => {
                refuse("no transaction is open; start one with BEGIN")
            }
            (Command::Rollback, _) => {
                self.state = State::Idle;
                Ok(Rows::default())
            }
            (Command::Commit, _) => match std::mem::replace(&mut self.state, State::Idle) {
                State::Open(txn) => {
                    let (rows, version) = txn.finish(Ok(Rows::default())).await?;
                    Ok(rows.committed_at(version))
                }
                _ => refuse("the transaction failed earlier and was rolled back"),
            },
            (_, State::Failed) => refuse("the transaction has failed; end it with ROLLBACK"),
            (Command::Begin, State::Open(_)) => {
                refuse("a transaction is already open; end it with COMMIT or ROLLBACK")
            }
            (Command::Begin, _) => {
                // If this fails, a script that goes on must not write without its transaction.
                self.state = State::Failed;
                let handle = self.link.begin(Age::from_unix_time(self.link.unix_time())).await?;
                self.open(handle);
                Ok(Rows::default())
            }
            (Command::Define { .. }, State::Open(_)) => refuse(
                "tables and indexes can be created, altered or dropped only outside of transactions",
            ),
            (Command::Define { definition, is_optional }, _) => {
                let result = self.define(statement, definition, *is_optional).await;
                self.engine.catalogs().remove(&self.link.keyspace);
                Ok(Rows::default().with_warnings([statement.warnings.clone(), result?].concat()))
            }
            (Command::Show(listing), _) => Ok(self
                .new_catalog()
                .await?
                .list(listing)
                .map_err(|flaw| flaw.within(&statement.text))?),
            (Command::Access(access) | Command::Explain { access, .. }, _) => {
                self.access(statement, access, parameters).await
            }
        }
    }

    /// Changes a table or index, and returns the warnings.
    async fn define(
        &mut self,
        statement: &Statement,
        definition: &Definition,
        is_optional: bool,
    ) -> Outcome<Vec<String>, S> {
        let catalog: Arc<Catalog> = self.new_catalog().await?;
        // The definition is deleted last, so that the statement can be repeated after a failure.
        if let Definition::DropTable { name, has_data: true } = definition
            && let Ok(table) = catalog.table(name)
        {
            catalog.prepare_deletion(&self.link, name, statement).await?;
            self.delete_rows(table).await.map_err(|error| {
                ErrorKind::Invalid.because(format!(
                    "the table's indexes and some rows may be gone; run the statement again to finish: {error}"
                ))
            })?;
        }
        catalog.change(&self.link, (definition, is_optional), statement).await
    }

    /// Empties a table of any size, in as many transactions as that takes.
    async fn delete_rows(&mut self, table: &Table) -> Outcome<(), S> {
        let name: String = table.name.replace('"', "\"\"");
        let statement = Statement::parse(&format!("DELETE FROM \"{name}\" LIMIT {DELETED_ROWS}"))?;
        let Command::Access(access) = &statement.command else { unreachable!("it is a DELETE") };
        while self.access(&statement, access, &[]).await?.changed_count() != Some(0) {}
        Ok(())
    }

    /// Binds a statement and runs it: in the open transaction, or else as often as it takes.
    async fn access(
        &mut self,
        statement: &Statement,
        access: &Access,
        parameters: &[Scalar],
    ) -> Outcome<Rows<S>, S> {
        let mut attempts = Attempts::new(&self.link, RETRY_TIME_MAX);
        let has_timed_out = AtomicBool::new(false);
        loop {
            // An error, and a future that is dropped, leave this state behind.
            let open: Option<Transaction<S>> =
                match std::mem::replace(&mut self.state, State::Failed) {
                    State::Open(txn) => Some(txn),
                    _ => {
                        self.state = State::Idle;
                        None
                    }
                };
            let had_timed_out: bool = has_timed_out.load(Relaxed);
            let result: Outcome<Rows<S>, S> = self
                .attempt((statement, access, parameters), open.as_ref(), &attempts, &has_timed_out)
                .await;
            if result.is_err() && has_timed_out.load(Relaxed) != had_timed_out {
                continue;
            }
            let is_outdated: bool =
                result.as_ref().is_err_and(|error| error.kind() == Some(ErrorKind::NoIndex));
            if is_outdated {
                self.engine.catalogs().remove(&self.link.keyspace);
            }
            if let Some(txn) = open {
                if matches!(result, Ok(_) | Err(crate::Error::Mistake(_))) {
                    self.state = State::Open(txn);
                } else {
                    planted!(Mutant::FailedTransactionForgotten, self.state = State::Idle);
                }
                return result;
            }
            let mut is_aborted: bool = result.as_ref().is_err_and(MayAbort::is_aborted);
            planted!(
                Mutant::UnknownCommitRetried,
                is_aborted = result.as_ref().is_err_and(|e| e.may_pass())
            );
            if !(is_aborted || is_outdated) || !attempts.pause(&self.link).await {
                return result;
            }
        }
    }

    async fn attempt(
        &self,
        (statement, access, parameters): (&Statement, &Access, &[Scalar]),
        open: Option<&Transaction<S>>,
        attempts: &Attempts,
        has_timed_out: &AtomicBool,
    ) -> Outcome<Rows<S>, S> {
        let name = access.from().map(|from| &from.table);
        let cached: Option<Arc<Catalog>> = self.engine.catalogs().get(&self.link.keyspace).cloned();
        let serves = |catalog: &Arc<Catalog>| {
            catalog.is_valid_at(self.link.now())
                && name.is_none_or(|name| catalog.table(name).is_ok())
        };
        let catalog: Arc<Catalog> = match cached.filter(serves) {
            Some(catalog) => catalog,
            None => self.new_catalog().await?,
        };
        let within = |flaw: Flaw| flaw.within(&statement.text);
        let table: Option<&Arc<Table>> =
            name.map(|name| catalog.table(name)).transpose().map_err(within)?;
        let indexes: Vec<&Index> = table
            .iter()
            .flat_map(|table| catalog.indexes_on(table))
            .filter(|index| index.is_finished)
            .collect();
        let now: Timestamp =
            if statement.reads_clock { self.link.timestamp().await? } else { Timestamp::default() };
        let context = Context { parameters, now, indexes: &indexes };
        let (query, write) = binder::bind(statement, access, table, &context).map_err(within)?;
        let mut warnings: Vec<String> = Vec::new();
        if statement.reads_clock {
            warnings.extend(catalog.time_warning(&self.link, &query, now).await);
        }
        if let (Command::Explain { .. }, Some(table)) = (&statement.command, table) {
            warnings.extend(catalog.index_warnings(table));
        }
        let Engine { memory, page_rows, .. } = &self.engine;
        let executor = Executor {
            link: &self.link,
            indexes: &indexes,
            memory,
            page_rows: *page_rows,
            is_autocommit: open.is_none(),
            has_timed_out,
        };
        let rows: Outcome<Rows<S>, S> = match (&statement.command, write, open) {
            (Command::Explain { is_analyzed, .. }, ..) => {
                executor.explain(query, *is_analyzed, open).await
            }
            (_, None, _) => executor.select(query, open).await,
            (_, Some(write), Some(txn)) => executor.write(query, write, txn).await,
            (_, Some(write), None) => {
                let txn = Transaction::new(&self.link, attempts.begin(&self.link).await?, memory);
                let rows: Outcome<Rows<S>, S> = executor.write(query, write, &txn).await;
                if rows.is_err() && planted!(Mutant::HalfStatementCommits) {
                    _ = txn.step(kv_router::TxnOp::Commit).await;
                }
                let (rows, version) = txn.finish(rows).await?;
                Ok(rows.committed_at(version))
            }
        };
        Ok(rows?.with_warnings(warnings))
    }
}
