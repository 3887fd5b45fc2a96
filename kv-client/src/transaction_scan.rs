//! Scans of read-write transactions.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use bytes::Bytes;
use kv_router::TxnOp;
use kv_task::answer;
use kv_types::op::Key;
use kv_types::op::{KeyRange, Page, PageLimit, Row};

use crate::error::ClientError;
use crate::snapshot::Cursor;
use crate::transaction::Transaction;

impl Transaction {
    /// One page of a range: its first keys, in the order of their bytes, with the transaction's own
    /// writes. The next page begins at [`Page::next`]. A page without keys may have a next one.
    ///
    /// The part of the range up to there is locked as by [`Transaction::get`], including keys that
    /// do not exist: until the end of the transaction no other client adds or removes keys in that
    /// part. Some keys behind it may be locked, too.
    ///
    /// A page holds at most [`PAGE_ROWS_MAX`](kv_router::PAGE_ROWS_MAX) keys and
    /// [`PAGE_BYTES_MAX`](kv_router::PAGE_BYTES_MAX) bytes, or one larger key; `limit`
    /// narrows that.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn page(
        &mut self,
        range: impl Into<KeyRange>,
        limit: PageLimit,
    ) -> Result<Page, ClientError> {
        self.call(TxnOp::Scan { range: range.into(), limit }).await.map(answer::page)
    }

    /// The keys of all types in a range, with the transaction's own writes. The whole range is locked as by
    /// [`Transaction::page`]. Each key with a TTL counts as an operation of the transaction.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn keys(&mut self, range: impl Into<KeyRange>) -> Result<Vec<Bytes>, ClientError> {
        let range: KeyRange = range.into();
        let mut pages = self.scan(range.clone());
        while pages.next_page().await?.is_some() {}
        // Under the lock, a snapshot differs from what this transaction sees only by its own writes and by expiry.
        let mut listing = self.client.begin_read_only().await?.keys(range.clone());
        let mut keys: BTreeSet<Bytes> = BTreeSet::new();
        let mut unsure = self.updated.lock().unwrap_or_else(PoisonError::into_inner).clone();
        unsure.extend(self.written.iter().cloned());
        unsure.retain(|bytes| range.contains(&Key { bytes: bytes.clone(), ..range.start }));
        while let Some(page) = listing.next_page().await? {
            for info in page {
                if info.expires_at.is_some() || info.has_expiring_fields {
                    unsure.insert(info.key.clone());
                }
                keys.insert(info.key);
            }
        }
        for key in unsure {
            match self.describe(key.clone(), false).await? {
                Some(_) => keys.insert(key),
                None => keys.remove(&key),
            };
        }
        Ok(keys.into_iter().collect())
    }

    /// All keys of a range, page by page, each locked as by [`Transaction::page`]. The ranges are
    /// those of [`Snapshot::scan`](crate::Snapshot::scan), which locks nothing.
    ///
    /// ```no_run
    /// # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = kv_client::Client::connect(vec!["127.0.0.1:7101".into()])?;
    /// use kv_client::KeyRange;
    ///
    /// let mut txn = client.begin().await?;
    /// let mut guests = txn.scan(KeyRange::prefix("guest/"));
    /// let mut count = 0;
    /// while let Some(rows) = guests.next_page().await? {
    ///     count += rows.len();
    /// }
    /// if count < 10 {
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

/// A walk over a range of keys that locks it. Made by [`Transaction::scan`].
#[derive(Debug)]
pub struct TransactionScan<'a> {
    txn: &'a mut Transaction,
    cursor: Cursor,
}

impl TransactionScan<'_> {
    /// The same walk with smaller pages.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// The next keys with their values; none at the end. A page may be empty before the end.
    ///
    /// # Errors
    /// [`ClientError`]; then the transaction is over. *Nothing was changed.*
    pub async fn next_page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        let Some(range) = self.cursor.rest.clone() else {
            return Ok(None);
        };
        let page = self.txn.page(range, self.cursor.limit).await?;
        Ok(Some(self.cursor.take(page)))
    }
}
