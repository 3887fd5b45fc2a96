//! Transactions of the blocking handle.

use bytes::Bytes;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, KeyRange, Page, PageLimit, Row};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::{Client, Items};
use crate::driver::CasResult;
use crate::error::ClientError;
use crate::transaction::Attempts;
use crate::values::Blocking;

/// Blocking version of [`crate::Transaction`].
#[derive(Debug)]
pub struct Transaction {
    pub(super) txn: crate::Transaction,
    pub(super) runtime: Handle,
}

impl Transaction {
    pub(crate) fn runner(&mut self) -> Blocking<'_> {
        Blocking(self.txn.runner(), self.runtime.clone())
    }

    /// Blocking version of [`crate::Transaction::use_keyspace_of`].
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
        fn get_json[T: DeserializeOwned](self: &mut Self, key: impl Into<Bytes>) -> Result<Option<T>, ClientError>;
        fn get_json_for_update[T: DeserializeOwned](self: &mut Self, key: impl Into<Bytes>)
            -> Result<Option<T>, ClientError>;
        fn put_json[T: Serialize + ?Sized](self: &mut Self, key: impl Into<Bytes>, value: &T)
            -> Result<(), ClientError>;
        fn keys(self: &mut Self, range: impl Into<KeyRange>) -> Result<Vec<Bytes>, ClientError>;
        fn page(self: &mut Self, range: impl Into<KeyRange>, limit: PageLimit)
            -> Result<Page, ClientError>;
        fn commit(self: Self) -> Result<Option<Timestamp>, ClientError>;
        fn rollback(self: Self) -> Result<(), ClientError>;
    }

    /// Blocking version of [`crate::Transaction::scan`]. Iterate over the result with a `for` loop.
    pub fn scan(&mut self, range: impl Into<KeyRange>) -> TransactionScan<'_> {
        TransactionScan { scan: self.txn.scan(range), runtime: self.runtime.clone() }
    }
}

/// Blocking version of [`crate::TransactionScan`].
#[derive(Debug)]
pub struct TransactionScan<'a> {
    scan: crate::TransactionScan<'a>,
    runtime: Handle,
}

impl TransactionScan<'_> {
    /// Blocking version of [`crate::TransactionScan::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { scan: self.scan.with_limit(limit), ..self }
    }

    forward! {
        to scan: "crate::TransactionScan";
        fn next_page(self: &mut Self) -> Result<Option<Vec<Row>>, ClientError>;
    }
}

impl<'a> IntoIterator for TransactionScan<'a> {
    type Item = Result<Row, ClientError>;
    type IntoIter = Items<'a, Row>;

    fn into_iter(self) -> Self::IntoIter {
        Items::new(self.scan.into_stream(), self.runtime)
    }
}

/// # Transactions
impl Client {
    /// Blocking version of [`crate::Client::begin`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn begin(&self) -> Result<Transaction, ClientError> {
        let txn = self.runtime.block_on(self.client.begin())?;
        Ok(Transaction { txn, runtime: self.runtime.clone() })
    }

    /// Blocking version of [`crate::Client::transact`].
    ///
    /// # Errors
    /// Those of [`crate::Client::transact`].
    pub fn transact<T>(
        &self,
        body: impl FnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.transact_with_retries(u32::MAX, body).map(|(answer, _)| answer)
    }

    /// Like [`Client::transact`], with at most `retries` retries. Also returns the version of the writes, or `None` if
    /// there were none.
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
