//! The calls of [SQL](crate::sql).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kv_types::id::Timestamp;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::Client;
use crate::sql::{self, Engine, Error, Scalar, Statement, Table};

/// Blocking version of [`sql::Session`].
#[derive(Debug)]
pub struct Session {
    session: sql::Session,
    runtime: Handle,
}

/// Blocking version of [`sql::Rows`].
#[derive(Debug)]
pub struct Rows {
    rows: sql::Rows,
    runtime: Handle,
}

/// # SQL
impl Client {
    /// Blocking version of [`crate::Client::sql`].
    pub fn sql(&self) -> Session {
        self.sql_with(&Engine::default())
    }

    /// Blocking version of [`crate::Client::sql_with`].
    pub fn sql_with(&self, engine: &Engine) -> Session {
        Session { session: self.client.sql_with(engine), runtime: self.runtime.clone() }
    }
}

impl Session {
    /// Blocking version of [`kv_sql::Session::query`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn query(&mut self, text: &str, parameters: &[Scalar]) -> Result<Rows, Error> {
        self.run(&Statement::parse(text)?, parameters)
    }

    /// Blocking version of [`kv_sql::Session::run`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn run(&mut self, statement: &Statement, parameters: &[Scalar]) -> Result<Rows, Error> {
        let rows: sql::Rows = self.runtime.block_on(self.session.run(statement, parameters))?;
        Ok(Rows { rows, runtime: self.runtime.clone() })
    }

    forward! {
        to session: "kv_sql::Session";
        fn tables(self: &Self) -> Result<Vec<Table>, Error>;
    }

    /// Blocking version of [`kv_sql::Session::is_in_transaction`].
    pub fn is_in_transaction(&self) -> bool {
        self.session.is_in_transaction()
    }

    /// Blocking version of [`kv_sql::Session::interruption`].
    pub fn interruption(&self) -> Arc<AtomicBool> {
        self.session.interruption()
    }
}

impl Rows {
    /// Blocking version of [`kv_sql::Rows::columns`].
    pub fn columns(&self) -> &[String] {
        self.rows.columns()
    }

    /// Blocking version of [`kv_sql::Rows::warnings`].
    pub fn warnings(&self) -> &[String] {
        self.rows.warnings()
    }

    /// Blocking version of [`kv_sql::Rows::changed_count`].
    pub fn changed_count(&self) -> Option<u64> {
        self.rows.changed_count()
    }

    /// Blocking version of [`kv_sql::Rows::timestamp`].
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.rows.timestamp()
    }

    forward! {
        to rows: "kv_sql::Rows";
        fn next_page(self: &mut Self) -> Result<Option<Vec<Vec<Scalar>>>, Error>;
        fn all(self: Self) -> Result<Vec<Vec<Scalar>>, Error>;
    }

    /// Blocking version of [`kv_sql::Rows::typed`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn typed<T: DeserializeOwned>(self) -> Result<Vec<T>, Error> {
        self.runtime.block_on(self.rows.typed())
    }
}
