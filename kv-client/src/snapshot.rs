//! Read-only transactions of the async handle.

use bytes::Bytes;
use futures_util::Stream;
use kv_router::{Call, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Row};

use crate::client::Client;
use crate::error::ClientError;
use crate::pages::{self, Paged};

/// The largest page.
const PAGE_LIMIT_MAX: PageLimit = PageLimit { rows: PAGE_ROWS_MAX, bytes: PAGE_BYTES_MAX };

/// A read-only transaction, which sees all keys on all shards as of one timestamp.
///
/// A snapshot takes no locks, so it never blocks writers and is never aborted. Nodes keep no state for it, so there is
/// nothing to close. Old versions are kept for ten minutes by default. After that, reads fail with an error that
/// [`is_snapshot_too_old`](ClientError::is_snapshot_too_old), unless you have a [`Hold`](crate::Hold).
///
/// ```no_run
/// use kv_client::KeyRange;
///
/// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
/// let snapshot = client.begin_read_only().await?;
/// let total = snapshot.get("total").await?;
/// let mut orders = snapshot.scan(KeyRange::prefix("order/"));
/// while let Some(rows) = orders.next_page().await? {
///     println!("{} more orders that add up to {total:?}", rows.len());
/// }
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

    /// Returns the snapshot's timestamp: it sees every write with this version or a lower one.
    /// Any client can pass it to [`Client::begin_read_only_at`] to read the same state.
    pub fn timestamp(&self) -> Timestamp {
        self.at
    }

    /// Reads the value and version of a key. Returns `None` if the key did not exist at the snapshot's timestamp.
    ///
    /// # Errors
    /// Those of [`Client::get`]. Also fails if the snapshot is too old.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        let call = Call::GetAt { key: Key::new(key), at: self.at };
        self.client.call(call).await.map(answer::found)
    }

    /// Reads the first page of a range, for pagination across requests. The next page starts at [`Page::next`].
    ///
    /// A page has at most [`PageLimit::MAX`], or less if `limit` says so, but always room for one key. It can be empty
    /// and still have a next page, if many keys were deleted.
    ///
    /// # Errors
    /// Those of [`Snapshot::get`].
    pub async fn page(
        &self,
        range: impl Into<KeyRange>,
        limit: PageLimit,
    ) -> Result<Page, ClientError> {
        let call = Call::ScanAt { range: range.into(), at: self.at, limit };
        self.client.call(call).await.map(answer::page)
    }

    /// Scans the keys and values of a range, in ascending byte order.
    ///
    /// Pass [`KeyRange::prefix`] or a Rust range, such as `"a".."c"` or `..` for all keys.
    /// A scan skips [collections](crate::values); [`Snapshot::keys`] lists keys of all types.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan {
        Scan { snapshot: self.clone(), cursor: Cursor::new(range) }
    }
}

/// A scan over a range of a snapshot. Created by [`Client::scan`] and [`Snapshot::scan`].
#[derive(Clone, Debug)]
pub struct Scan {
    snapshot: Snapshot,
    cursor: Cursor,
}

impl Scan {
    /// Sets a smaller page size. This does not limit the total number of rows.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// Returns the next page, or `None` at the end. A page can be empty before the end.
    ///
    /// # Errors
    /// Those of [`Snapshot::get`]. If you call this again after an error, it continues at the same position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        let Some(range) = self.cursor.rest.clone() else {
            return Ok(None);
        };
        let page = self.snapshot.page(range, self.cursor.limit).await?;
        Ok(Some(self.cursor.take(page)))
    }

    /// Converts the scan into a [`Stream`] of rows, which fetches pages as you read it and ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Row, ClientError>> + Send + Unpin {
        pages::items(self)
    }
}

impl Paged for Scan {
    type Item = Row;

    async fn page(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        self.next_page().await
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

/// # Scans and snapshots
impl Client {
    /// Scans a range of keys in a new [`Snapshot`]; see [`Snapshot::scan`].
    ///
    /// ```no_run
    /// use futures_util::TryStreamExt;
    /// use kv_client::KeyRange;
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let mut users = client.scan(KeyRange::prefix("user/")).await?.into_stream();
    /// while let Some(row) = users.try_next().await? {
    ///     println!("{:?} = {:?}", row.key.bytes, row.found.value.as_str());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    #[doc(alias = "range", alias = "prefix")]
    pub async fn scan(&self, range: impl Into<KeyRange>) -> Result<Scan, ClientError> {
        let range: KeyRange = range.into();
        Ok(self.begin_read_only().await?.scan(range))
    }

    /// Takes a [`Snapshot`], which sees every write that was acknowledged before this call.
    ///
    /// An eventual keyspace has no snapshots: there, each read returns the current data.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    #[doc(alias = "snapshot")]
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

    /// Returns a [`Snapshot`] of the past, at the timestamp of another snapshot or at any version. This sends no
    /// request.
    ///
    /// Its reads fail with [`Refusal::SnapshotTooOld`](crate::Refusal::SnapshotTooOld) beyond the retention period, and
    /// with [`Refusal::FutureTimestamp`](crate::Refusal::FutureTimestamp) if the cluster has not issued the timestamp
    /// yet.
    ///
    /// ```no_run
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let version = client.put("price", "7").await?;
    /// client.put("price", "8").await?;
    /// let before = client.begin_read_only_at(version).get("price").await?;
    /// assert_eq!(before.unwrap().value.as_str(), Some("7"));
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
