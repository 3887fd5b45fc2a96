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

pub use kv_sql::{Engine, Mistake, STATEMENT_BYTES_MAX, Statement, Table, is_complete, statements};
pub use kv_types::index::Scalar;

use crate::{Client, ClientError};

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
