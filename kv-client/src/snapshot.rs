//! Read-only transactions of the async handle.

use bytes::Bytes;
use kv_router::{Call, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Row};

use crate::client::Client;
use crate::error::ClientError;

/// The largest page.
const PAGE_LIMIT_MAX: PageLimit = PageLimit { rows: PAGE_ROWS_MAX, bytes: PAGE_BYTES_MAX };

/// A read-only transaction: the state of all keys of all shards at one moment.
///
/// A snapshot takes no locks: writers do not wait for it, and it is never aborted. Nodes keep no
/// record of it, so it needs no end; clones read the same moment. Overwritten values are kept for
/// ten minutes unless the nodes are configured otherwise. Once the moment is further back than
/// that, reads fail with [`Refusal::SnapshotTooOld`](kv_types::wire::Refusal::SnapshotTooOld), which
/// [`ClientError::is_snapshot_too_old`] recognises: begin another snapshot.
///
/// ```no_run
/// # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = kv_client::Client::connect(vec!["127.0.0.1:7101".into()])?;
/// use kv_client::KeyRange;
///
/// let snapshot = client.begin_read_only().await?;
/// let total = snapshot.get("total").await?;
/// let mut orders = snapshot.scan(KeyRange::prefix("order/"));
/// while let Some(rows) = orders.next_page().await? {
///     for row in rows {
///         println!("{:?}: {:?}", row.key.bytes, row.found.value);
///     }
/// }
/// # let _ = total;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) client: Client,
    at: Timestamp,
}

impl Snapshot {
    /// A snapshot at this timestamp.
    pub(crate) fn new(client: Client, at: Timestamp) -> Self {
        Self { client, at }
    }

    /// The moment of the snapshot: reads see every write with this version or a lower one.
    /// [`Client::begin_read_only_at`] returns to the moment, from any client.
    pub fn timestamp(&self) -> Timestamp {
        self.at
    }

    /// The value of `key` at that moment, with its version; none if the key did not exist.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        let call = Call::GetAt { key: Key::new(key), at: self.at };
        self.client.call(call).await.map(answer::found)
    }

    /// One page of a range: its first keys, in the order of their bytes. The next page begins at
    /// [`Page::next`]. A page without keys may have a next one, if many keys were deleted.
    ///
    /// A page holds at most [`PAGE_ROWS_MAX`] keys and [`PAGE_BYTES_MAX`] bytes, or one larger key;
    /// `limit` narrows that.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn page(
        &self,
        range: impl Into<KeyRange>,
        limit: PageLimit,
    ) -> Result<Page, ClientError> {
        let call = Call::ScanAt { range: range.into(), at: self.at, limit };
        self.client.call(call).await.map(answer::page)
    }

    /// All keys of a range, page by page. Ranges of Rust stand for ranges of keys: `..` is all
    /// keys, `"a".."c"` all keys from `a` on and before `c`; [`KeyRange::prefix`] is all keys with
    /// a prefix.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan {
        Scan { snapshot: self.clone(), cursor: Cursor::new(range) }
    }
}

/// A walk over a range of keys. Made by [`Snapshot::scan`].
#[derive(Clone, Debug)]
pub struct Scan {
    snapshot: Snapshot,
    cursor: Cursor,
}

impl Scan {
    /// The same walk with smaller pages.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// The next keys with their values; none at the end. A page may be empty before the end.
    ///
    /// After an error the call can be repeated, and continues at the same place.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn next_page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        let Some(range) = self.cursor.rest.clone() else {
            return Ok(None);
        };
        let page = self.snapshot.page(range, self.cursor.limit).await?;
        Ok(Some(self.cursor.take(page)))
    }
}

/// Position of a walk.
#[derive(Clone, Debug)]
pub(crate) struct Cursor {
    /// Rest of the range; none at the end.
    pub(crate) rest: Option<KeyRange>,
    /// Limit of a page.
    pub(crate) limit: PageLimit,
    pub(crate) direction: Direction,
}

impl Cursor {
    /// A walk at the beginning of a range.
    pub(crate) fn new(range: impl Into<KeyRange>) -> Self {
        Self { rest: Some(range.into()), limit: PAGE_LIMIT_MAX, direction: Direction::Forward }
    }

    /// Moves behind a page.
    pub(crate) fn take(&mut self, page: Page) -> Vec<Row> {
        self.rest =
            self.rest.take().zip(page.next).map(|(range, cut)| self.direction.rest(&range, cut));
        page.rows
    }
}

impl Client {
    /// Begins a read-only transaction at the current moment: it sees every write that was
    /// acknowledged before. Any node can give the timestamp.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn begin_read_only(&self) -> Result<Snapshot, ClientError> {
        Ok(self.begin_read_only_at(if self.is_eventual() {
            Self::present()
        } else {
            self.timestamp().await?
        }))
    }

    pub(crate) async fn timestamp(&self) -> Result<Timestamp, ClientError> {
        self.call(Call::Timestamp).await.map(answer::timestamp)
    }

    /// A read-only transaction at an earlier moment: at the timestamp of another snapshot, or at
    /// the version of a value that was read or written. No node is asked before the first read.
    ///
    /// Its reads fail with [`Refusal::SnapshotTooOld`](kv_types::wire::Refusal::SnapshotTooOld) if
    /// the moment is too long ago, and with
    /// [`Refusal::FutureTimestamp`](kv_types::wire::Refusal::FutureTimestamp) if the timestamp was
    /// not issued yet. In that case take a timestamp from the cluster, by
    /// [`Client::begin_read_only`].
    ///
    /// ```no_run
    /// # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = kv_client::Client::connect(vec!["127.0.0.1:7101".into()])?;
    /// let version = client.put("price", "7").await?;
    /// client.put("price", "8").await?;
    /// let before = client.begin_read_only_at(version).get("price").await?;
    /// # let _ = before;
    /// # Ok(())
    /// # }
    /// ```
    pub fn begin_read_only_at(&self, at: Timestamp) -> Snapshot {
        Snapshot::new(self.clone(), at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walk_goes_on_behind_each_page_up_to_the_end_of_its_range() {
        let mut cursor = Cursor::new("a".."m");
        let next = Key::new("f");
        assert!(cursor.take(Page { rows: vec![], next: Some(next) }).is_empty());
        assert_eq!(cursor.rest, Some(KeyRange::from("f".."m")));
        cursor.take(Page::default());
        assert_eq!(cursor.rest, None);
    }
}
