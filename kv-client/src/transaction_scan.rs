//! Scans of read-write transactions.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use bytes::Bytes;
use futures_util::Stream;
use kv_router::TxnOp;
use kv_task::answer;
use kv_types::op::Key;
use kv_types::op::{KeyRange, Page, PageLimit, Row};

use crate::error::ClientError;
use crate::pages::{self, Paged};
use crate::snapshot::Cursor;
use crate::transaction::Transaction;

/// # Scans
impl Transaction {
    /// Reads and locks the first page of a range; see [`Snapshot::page`](crate::Snapshot::page) and
    /// [`Transaction::scan`].
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn page(
        &mut self,
        range: impl Into<KeyRange>,
        limit: PageLimit,
    ) -> Result<Page, ClientError> {
        self.call(TxnOp::Scan { range: range.into(), limit }).await.map(answer::page)
    }

    /// Lists the keys of all types in a range, including this transaction's writes, and locks the range like
    /// [`Transaction::scan`]. Each key with a TTL counts toward the transaction's limit on operations.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn keys(&mut self, range: impl Into<KeyRange>) -> Result<Vec<Bytes>, ClientError> {
        let range: KeyRange = range.into();
        let mut pages = self.scan(range.clone());
        while pages.next_page().await?.is_some() {}
        // Under the lock, a snapshot differs from what this transaction sees only by its own writes and by expiry.
        let mut keys: BTreeSet<Bytes> = BTreeSet::new();
        let mut unsure = self.updated.lock().unwrap_or_else(PoisonError::into_inner).clone();
        unsure.extend(self.written.iter().cloned());
        unsure.retain(|bytes| range.contains(&Key { bytes: bytes.clone(), ..range.start }));
        let rollback = self.client.roll_back_if_cancelled(self.handle);
        let listed = async {
            let mut listing = self.client.begin_read_only().await?.keys(range.clone());
            while let Some(page) = listing.next_page().await? {
                for info in page {
                    if info.expires_at.is_some() || info.has_expiring_fields {
                        unsure.insert(info.key.clone());
                    }
                    keys.insert(info.key);
                }
            }
            Ok::<(), ClientError>(())
        };
        let listed = listed.await;
        rollback.disarm();
        listed?;
        for key in unsure {
            match self.describe(key.clone(), false).await? {
                Some(_) => keys.insert(key),
                None => keys.remove(&key),
            };
        }
        Ok(keys.into_iter().collect())
    }

    /// Scans a range like [`Snapshot::scan`](crate::Snapshot::scan), including this transaction's writes.
    ///
    /// The part that you have read is under a shared lock, so nobody can change, insert or delete keys in it (no
    /// phantoms) until the transaction ends. The lock can extend somewhat beyond the last key read.
    ///
    /// ```no_run
    /// use futures_util::TryStreamExt;
    /// use kv_client::{KeyRange, Row};
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let mut txn = client.begin().await?;
    /// let guests: Vec<Row> = txn.scan(KeyRange::prefix("guest/")).into_stream().try_collect().await?;
    /// if guests.len() < 10 {
    ///     txn.put("guest/ann", "table 3").await?;
    /// }
    /// txn.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&mut self, range: impl Into<KeyRange>) -> TransactionScan<'_> {
        TransactionScan { txn: self, cursor: Cursor::new(range) }
    }
}

/// A scan that locks what it reads. Created by [`Transaction::scan`].
#[derive(Debug)]
pub struct TransactionScan<'a> {
    txn: &'a mut Transaction,
    cursor: Cursor,
}

impl TransactionScan<'_> {
    /// Sets a smaller page size. This does not limit the total number of rows.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// Returns the next page, or `None` at the end. A page can be empty before the end.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        let Some(range) = self.cursor.rest.clone() else {
            return Ok(None);
        };
        let page = self.txn.page(range, self.cursor.limit).await?;
        Ok(Some(self.cursor.take(page)))
    }

    /// Converts the scan into a [`Stream`] of rows, which fetches and locks pages as you read it and ends after an
    /// error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Row, ClientError>> + Send + Unpin {
        pages::items(self)
    }
}

impl Paged for TransactionScan<'_> {
    type Item = Row;

    async fn page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        self.next_page().await
    }
}
