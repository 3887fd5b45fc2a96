//! SQL queries over hashes and JSON strings.
//!
//! A table is a view of the keys under a prefix. Parameters (`?`) are bound, never interpolated into the statement.
//! Use `BEGIN` and `COMMIT` to run several statements of a session in one transaction.
//!
//! ```no_run
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::sql::Error> {
//! let mut sql = client.sql();
//! sql.query("CREATE TABLE accounts (balance INTEGER) ON JSON PREFIX 'account/'", &[]).await?;
//! sql.query("INSERT INTO accounts VALUES (?, ?)", &["account/ann".into(), 100.into()]).await?;
//!
//! // `typed` deserializes rows into tuples, structs, maps or single values with Serde.
//! let rows = sql.query("SELECT key, balance FROM accounts WHERE balance > ?", &[50.into()]).await?;
//! let accounts: Vec<(String, i64)> = rows.typed().await?;
//! # Ok(())
//! # }
//! ```

use std::sync::atomic::Ordering;

#[doc(hidden)]
pub use kv_sql::keyspaces;
pub use kv_sql::{
    Engine, Mistake, RowValue, STATEMENT_BYTES_MAX, Statement, Table, TableColumn, is_complete,
    statements,
};
pub use kv_types::index::Scalar;

use crate::{Client, ClientError, Transaction};

/// A SQL session, created by [`Client::sql`]. Call `query(text, parameters)` to execute a statement.
///
/// Dropping the session rolls back an open transaction. See the [examples](crate::sql).
pub type Session = kv_sql::Session<Client>;
/// The result of a statement. Read rows with `typed`, `all` or `next_page`, or call `changed_count` after a write.
pub type Rows = kv_sql::Rows<Client>;
/// An error from a SQL statement: invalid SQL, a [`ClientError`], an interruption, or a row of the wrong type.
pub type Error = kv_sql::Error<ClientError>;

/// # SQL
impl Client {
    /// Creates a SQL session for this client's keyspace. Reuse it, because it caches table definitions.
    ///
    /// The client's deadline applies to each page and each step of a statement, not to the statement as a whole.
    pub fn sql(&self) -> Session {
        self.sql_with(&Engine::default())
    }

    /// Creates a SQL session that shares the table cache and memory budget of `engine`. Use one engine per cluster.
    pub fn sql_with(&self, engine: &Engine) -> Session {
        engine.session(self.clone(), self.keyspace)
    }
}

impl Transaction {
    /// Runs SQL as part of this transaction, before any other write of rows. An error rolls the transaction back.
    ///
    /// # Errors
    /// Those of `work`.
    #[doc(hidden)]
    pub async fn with_sql<T>(
        &mut self,
        engine: &Engine,
        work: impl AsyncFnOnce(&mut Session) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        // A session sees only its own writes, and would overwrite the others.
        let has_updated: bool = self.updated.lock().is_ok_and(|keys| !keys.is_empty());
        if std::mem::replace(&mut self.has_written, true) || has_updated {
            let text = "SQL can run only once in a transaction, and before any other write";
            return Err(crate::ErrorKind::Invalid.because(text).into());
        }
        let mut session: Session = self.client.sql_with(engine);
        session.attach(self.handle);
        let result: Result<T, ClientError> = work(&mut session).await;
        match &result {
            Ok(_) => session.detach(),
            Err(error) => self.is_aborted.store(error.is_aborted(), Ordering::Relaxed),
        }
        result
    }
}
