//! Transactions of the blocking handle.

use bytes::Bytes;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, KeyRange, Page, PageLimit, Row};
use tokio::runtime::Handle;

use super::Client;
use crate::driver::CasResult;
use crate::error::ClientError;
use crate::transaction::Attempts;
use crate::values::Blocking;

/// Like [`crate::Transaction`], for code without a runtime.
///
/// ```no_run
/// # fn demo() -> Result<(), Box<dyn std::error::Error>> {
/// let client = kv_client::blocking::Client::connect(vec!["127.0.0.1:7101".into()])?;
/// let mut txn = client.begin()?;
/// txn.put("left", "1")?;
/// txn.put("right", "2")?;
/// txn.commit()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Transaction {
    pub(super) txn: crate::Transaction,
    pub(super) runtime: Handle,
}

impl Transaction {
    pub(crate) fn runner(&mut self) -> Blocking<'_> {
        Blocking(self.txn.runner(), self.runtime.clone())
    }

    /// Like [`crate::Transaction::use_keyspace_of`].
    pub fn use_keyspace_of(&mut self, other: &Client) {
        self.txn.use_keyspace_of(&other.client);
    }

    forward! {
        to txn: "crate::Transaction";
        fn get(self: &mut Self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError>;
        fn get_for_update(self: &mut Self, key: impl Into<Bytes>)
            -> Result<Option<Found>, ClientError>;
        fn get_many_for_update(self: &mut Self, keys: impl IntoIterator<Item = impl Into<Bytes>>)
            -> Result<Vec<Option<Found>>, ClientError>;
        fn put(self: &mut Self, key: impl Into<Bytes>, value: impl Into<Bytes>)
            -> Result<(), ClientError>;
        fn delete(self: &mut Self, key: impl Into<Bytes>) -> Result<(), ClientError>;
        fn cas(self: &mut Self, key: impl Into<Bytes>, expect: Expect, value: impl Into<Bytes>)
            -> Result<CasResult, ClientError>;
        fn keys(self: &mut Self, range: impl Into<KeyRange>) -> Result<Vec<Bytes>, ClientError>;
        fn page(self: &mut Self, range: impl Into<KeyRange>, limit: PageLimit)
            -> Result<Page, ClientError>;
        fn commit(self: Self) -> Result<Option<Timestamp>, ClientError>;
        fn rollback(self: Self) -> Result<(), ClientError>;
    }

    /// Like [`crate::Transaction::scan`].
    ///
    /// # Examples
    /// ```no_run
    /// use kv_client::blocking::{Client, Transaction};
    /// use kv_client::{ClientError, KeyRange};
    ///
    /// fn invite(client: &Client, name: &str) -> Result<bool, ClientError> {
    ///     client.transact(|txn: &mut Transaction| {
    ///         let mut guests = txn.scan(KeyRange::prefix("guest/"));
    ///         let mut count = 0;
    ///         while let Some(rows) = guests.next_page()? {
    ///             count += rows.len();
    ///         }
    ///         if count < 10 {
    ///             txn.put(format!("guest/{name}"), "invited")?;
    ///         }
    ///         Ok(count < 10)
    ///     })
    /// }
    /// ```
    pub fn scan(&mut self, range: impl Into<KeyRange>) -> TransactionScan<'_> {
        TransactionScan { scan: self.txn.scan(range), runtime: self.runtime.clone() }
    }
}

/// Like [`crate::TransactionScan`], for code without a runtime.
#[derive(Debug)]
pub struct TransactionScan<'a> {
    scan: crate::TransactionScan<'a>,
    runtime: Handle,
}

impl TransactionScan<'_> {
    /// Like [`crate::TransactionScan::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { scan: self.scan.with_limit(limit), ..self }
    }

    forward! {
        to scan: "crate::TransactionScan";
        fn next_page(self: &mut Self) -> Result<Option<Vec<Row>>, ClientError>;
    }
}

impl Client {
    /// Like [`crate::Client::begin`].
    ///
    /// # Errors
    /// [`ClientError::Closed`].
    ///
    /// # Examples
    /// ```no_run
    /// use kv_client::blocking::Client;
    /// use kv_client::{ClientError, Value};
    ///
    /// fn publish(client: &Client) -> Result<(), ClientError> {
    ///     let mut txn = client.begin()?;
    ///     if let Some(draft) = txn.get_for_update("draft")? {
    ///         let Value::String(text) = draft.value;
    ///         txn.put("published", text)?;
    ///         txn.delete("draft")?;
    ///     }
    ///     match txn.commit() {
    ///         Ok(_) => println!("published"),
    ///         Err(error) if error.is_aborted() => println!("nothing was changed; run it again"),
    ///         Err(error) if error.is_outcome_unknown() => println!("ask how it ended"),
    ///         Err(error) => return Err(error),
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn begin(&self) -> Result<Transaction, ClientError> {
        let txn = self.runtime.block_on(self.client.begin())?;
        Ok(Transaction { txn, runtime: self.runtime.clone() })
    }

    /// Like [`crate::Client::transact`].
    ///
    /// # Errors
    /// Those of [`crate::Client::transact`].
    pub fn transact<T>(
        &self,
        body: impl FnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.transact_with_retries(u32::MAX, body).map(|(answer, _)| answer)
    }

    /// Like [`Client::transact`], but with at most `retries` attempts after the first one. Also
    /// returns the version of the writes; none if there were none.
    ///
    /// # Errors
    /// Those of [`Client::transact`].
    pub fn transact_with_retries<T>(
        &self,
        retries: u32,
        mut body: impl FnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<(T, Option<Timestamp>), ClientError> {
        let runtime = &self.runtime;
        let mut attempts = Attempts::new(&self.client, retries);
        loop {
            let txn = runtime.block_on(self.client.attempt(&attempts))?;
            let mut txn = Transaction { txn, runtime: runtime.clone() };
            let result = match body(&mut txn) {
                Ok(answer) => {
                    runtime.block_on(txn.txn.commit_once()).map(|version| (answer, version))
                }
                Err(error) => Err(error),
            };
            if let Some(done) = runtime.block_on(attempts.settle(txn.txn, result))? {
                return Ok(done);
            }
        }
    }
}
