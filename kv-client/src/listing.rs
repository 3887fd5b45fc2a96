//! The keys of a range, whatever their types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::Stream;
use kv_router::Call;
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Direction, KeyRange, PageLimit, Row};
use kv_types::values::{Head, Kind};

use crate::error::ClientError;
use crate::pages::{self, Paged};
use crate::snapshot::{Cursor, Snapshot};

/// A key in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyInfo {
    /// The key.
    pub key: Bytes,
    /// The version of its last change.
    pub version: Timestamp,
    /// The type of its value.
    pub kind: Kind,
    /// The size of the key and its value, as counted toward the keyspace's size limit.
    pub bytes: u64,
    /// The time at which the key expires, if it has a TTL.
    pub expires_at: Option<SystemTime>,
    /// Whether it is a hash whose fields may have TTLs.
    pub has_expiring_fields: bool,
    /// The value, if it is a string within the size of [`Keys::with_strings`].
    pub string: Option<Bytes>,
}

impl KeyInfo {
    fn of(Row { key, found }: &Row) -> Result<Self, ClientError> {
        let head = Head::from_value(&found.value).map_err(ClientError::of_value)?;
        Ok(Self {
            key: key.bytes.clone(),
            version: found.version,
            kind: head.kind,
            bytes: head.bytes + key.bytes.len() as u64,
            expires_at: head.expires.map(|ms| UNIX_EPOCH + Duration::from_millis(ms)),
            has_expiring_fields: head.has_expiring_fields,
            string: head.string,
        })
    }
}

/// A listing of keys of all types. Created by [`Snapshot::keys`].
#[derive(Clone, Debug)]
pub struct Keys {
    snapshot: Snapshot,
    cursor: Cursor,
    string_bytes_max: u32,
}

impl Snapshot {
    /// Lists the keys in a range with their types, sizes and expiry times, in ascending byte order.
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        Keys { snapshot: self.clone(), cursor: Cursor::new(range), string_bytes_max: 0 }
    }
}

impl Keys {
    /// Sets a smaller page size. This does not limit the total number of keys.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// Also returns the values of strings of up to `bytes_max` bytes, in [`KeyInfo::string`].
    #[must_use]
    pub fn with_strings(self, bytes_max: u32) -> Self {
        Self { string_bytes_max: bytes_max, ..self }
    }

    /// Lists the keys in descending order.
    #[doc(alias = "rev", alias = "reverse")]
    #[must_use]
    pub fn backward(mut self) -> Self {
        self.cursor.direction = Direction::Backward;
        self
    }

    /// Returns the next page, or `None` at the end. A page can be empty before the end.
    ///
    /// # Errors
    /// Those of [`Snapshot::get`]. If you call this again after an error, it continues at the same position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<KeyInfo>>, ClientError> {
        let Some(range) = self.cursor.rest.clone() else { return Ok(None) };
        let (at, limit) = (self.snapshot.timestamp(), self.cursor.limit);
        let call = Call::ListAt {
            range,
            at,
            limit,
            string_bytes_max: self.string_bytes_max,
            direction: self.cursor.direction,
        };
        let page = answer::page(self.snapshot.client.call(call).await?);
        let keys: Vec<KeyInfo> = page.rows.iter().map(KeyInfo::of).collect::<Result<_, _>>()?;
        self.cursor.take(page);
        Ok(Some(keys))
    }

    /// Converts the listing into a [`Stream`] of keys, which fetches pages as you read it and ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<KeyInfo, ClientError>> + Send + Unpin {
        pages::items(self)
    }
}

impl Paged for Keys {
    type Item = KeyInfo;

    async fn page(&mut self) -> Result<Option<Vec<KeyInfo>>, ClientError> {
        self.next_page().await
    }
}
