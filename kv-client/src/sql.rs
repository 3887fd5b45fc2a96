//! SQL over hashes and JSON strings. The guide has the grammar.
//!
//! ```no_run
//! # async fn demo(client: kv_client::Client) -> Result<(), kv_client::sql::Error> {
//! let mut sql = client.sql();
//! let rows = sql.query("SELECT name, age FROM users WHERE city = ?", &["Oslo".into()]).await?;
//! let people: Vec<(String, Option<u32>)> = rows.typed().await?;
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

/// A sequence of statements, with the transaction that `BEGIN` opens.
pub type Session = kv_sql::Session<Client>;
/// The answer to a statement.
pub type Rows = kv_sql::Rows<Client>;
/// The failure of a statement.
pub type Error = kv_sql::Error<ClientError>;

impl Client {
    /// A session on the tables of this client's keyspace. It remembers their definitions, so a program keeps it. The
    /// client's deadline is for each page and each step of a statement.
    pub fn sql(&self) -> Session {
        self.sql_with(&Engine::default())
    }

    /// The same, with definitions and memory that several sessions on this cluster share.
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
