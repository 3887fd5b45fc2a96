//! The keys of a range, whatever their types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kv_router::Call;
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Direction, KeyRange, PageLimit, Row};
use kv_types::values::{Head, Kind};

use crate::error::ClientError;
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
    /// The size of key and value, as the limit of a keyspace counts it.
    pub bytes: u64,
    /// The expiry of the key.
    pub expires_at: Option<SystemTime>,
    /// False if no field has an expiry.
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

/// A walk over keys of all types. Made by [`Snapshot::keys`].
#[derive(Clone, Debug)]
pub struct Keys {
    snapshot: Snapshot,
    cursor: Cursor,
    string_bytes_max: u32,
}

impl Snapshot {
    /// All keys of a range with their types, sizes and expiries, page by page.
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        Keys { snapshot: self.clone(), cursor: Cursor::new(range), string_bytes_max: 0 }
    }
}

impl Keys {
    /// The same walk with smaller pages.
    #[must_use]
    pub fn with_limit(mut self, limit: PageLimit) -> Self {
        self.cursor.limit = limit;
        self
    }

    /// The same walk with the values of strings of up to `bytes_max`.
    #[must_use]
    pub fn with_strings(self, bytes_max: u32) -> Self {
        Self { string_bytes_max: bytes_max, ..self }
    }

    /// The same walk from the highest key down.
    #[must_use]
    pub fn backward(mut self) -> Self {
        self.cursor.direction = Direction::Backward;
        self
    }

    /// The next keys; none at the end. A page may be empty before the end.
    ///
    /// After an error the call can be repeated, and continues at the same place.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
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
}
