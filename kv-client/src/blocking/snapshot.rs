//! Read-only transactions of the blocking handle.

use bytes::Bytes;
use kv_types::id::Timestamp;
use kv_types::op::{Found, KeyRange, Page, PageLimit, Row};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use super::{Client, Items};
use crate::error::ClientError;
use crate::listing::KeyInfo;
use crate::values::Blocking;

/// Blocking version of [`crate::Snapshot`].
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) snapshot: crate::Snapshot,
    pub(super) runtime: Handle,
}

impl Snapshot {
    /// Like [`crate::Client::siblings`], in the keyspace of the snapshot.
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn siblings(&self, key: impl Into<Bytes>) -> Result<crate::Siblings, ClientError> {
        self.runtime.block_on(self.snapshot.client.siblings(key))
    }

    pub(crate) fn runner(&self) -> Blocking<'static> {
        Blocking(self.snapshot.runner(), self.runtime.clone())
    }

    /// Blocking version of [`crate::Snapshot::timestamp`].
    pub fn timestamp(&self) -> Timestamp {
        self.snapshot.timestamp()
    }

    forward! {
        to snapshot: "crate::Snapshot";
        fn get(self: &Self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError>;
        fn get_json[T: DeserializeOwned](self: &Self, key: impl Into<Bytes>) -> Result<Option<T>, ClientError>;
        fn page(self: &Self, range: impl Into<KeyRange>, limit: PageLimit)
            -> Result<Page, ClientError>;
    }

    /// Blocking version of [`crate::Snapshot::scan`].
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan {
        Scan { scan: self.snapshot.scan(range), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Snapshot::keys`].
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        Keys { keys: self.snapshot.keys(range), runtime: self.runtime.clone() }
    }
}

/// Blocking version of [`crate::Keys`].
#[derive(Clone, Debug)]
pub struct Keys {
    keys: crate::Keys,
    runtime: Handle,
}

impl Keys {
    /// Blocking version of [`crate::Keys::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { keys: self.keys.with_limit(limit), ..self }
    }

    /// Blocking version of [`crate::Keys::with_strings`].
    #[must_use]
    pub fn with_strings(self, bytes_max: u32) -> Self {
        Self { keys: self.keys.with_strings(bytes_max), ..self }
    }

    /// Blocking version of [`crate::Keys::backward`].
    #[must_use]
    pub fn backward(self) -> Self {
        Self { keys: self.keys.backward(), ..self }
    }

    forward! {
        to keys: "crate::Keys";
        fn next_page(self: &mut Self) -> Result<Option<Vec<KeyInfo>>, ClientError>;
    }
}

impl IntoIterator for Keys {
    type Item = Result<KeyInfo, ClientError>;
    type IntoIter = Items<'static, KeyInfo>;

    fn into_iter(self) -> Self::IntoIter {
        Items::new(self.keys.into_stream(), self.runtime)
    }
}

/// Blocking version of [`crate::Scan`].
#[derive(Clone, Debug)]
pub struct Scan {
    scan: crate::Scan,
    runtime: Handle,
}

impl Scan {
    /// Blocking version of [`crate::Scan::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { scan: self.scan.with_limit(limit), ..self }
    }

    forward! {
        to scan: "crate::Scan";
        fn next_page(self: &mut Self) -> Result<Option<Vec<Row>>, ClientError>;
    }
}

impl IntoIterator for Scan {
    type Item = Result<Row, ClientError>;
    type IntoIter = Items<'static, Row>;

    fn into_iter(self) -> Self::IntoIter {
        Items::new(self.scan.into_stream(), self.runtime)
    }
}

/// Blocking version of [`crate::Hold`].
#[derive(Debug)]
pub struct Hold {
    hold: crate::Hold,
    runtime: Handle,
}

impl Hold {
    /// Blocking version of [`crate::Hold::release`].
    pub fn release(self) {
        self.runtime.block_on(self.hold.release());
    }
}

/// # Scans and snapshots
impl Client {
    /// Blocking version of [`crate::Client::scan`]. Iterate over the result with a `for` loop.
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn scan(&self, range: impl Into<KeyRange>) -> Result<Scan, ClientError> {
        Ok(self.begin_read_only()?.scan(range))
    }

    /// Blocking version of [`crate::Client::hold`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn hold(&self) -> Result<Hold, ClientError> {
        Ok(Hold { hold: self.runtime.block_on(self.client.hold())?, runtime: self.runtime.clone() })
    }

    /// Blocking version of [`crate::Client::begin_read_only`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn begin_read_only(&self) -> Result<Snapshot, ClientError> {
        let snapshot = self.runtime.block_on(self.client.begin_read_only())?;
        Ok(Snapshot { snapshot, runtime: self.runtime.clone() })
    }

    /// Blocking version of [`crate::Client::begin_read_only_at`].
    pub fn begin_read_only_at(&self, at: Timestamp) -> Snapshot {
        let snapshot = self.client.begin_read_only_at(at);
        Snapshot { snapshot, runtime: self.runtime.clone() }
    }
}
