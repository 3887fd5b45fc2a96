//! Read-only transactions of the blocking handle.

use bytes::Bytes;
use kv_types::id::Timestamp;
use kv_types::op::{Found, KeyRange, Page, PageLimit, Row};
use tokio::runtime::Handle;

use super::Client;
use crate::error::ClientError;
use crate::listing::KeyInfo;
use crate::values::Blocking;

/// Like [`crate::Snapshot`], for code without a runtime.
///
/// ```no_run
/// # fn demo() -> Result<(), Box<dyn std::error::Error>> {
/// let client = kv_client::blocking::Client::connect(vec!["127.0.0.1:7101".into()])?;
/// let snapshot = client.begin_read_only()?;
/// let mut scan = snapshot.scan("a".."c");
/// while let Some(rows) = scan.next_page()? {
///     println!("{} keys", rows.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) snapshot: crate::Snapshot,
    pub(super) runtime: Handle,
}

impl Snapshot {
    /// Like [`crate::Client::siblings`], in the keyspace of the snapshot.
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn siblings(&self, key: impl Into<Bytes>) -> Result<crate::Siblings, ClientError> {
        self.runtime.block_on(self.snapshot.client.siblings(key))
    }

    pub(crate) fn runner(&self) -> Blocking<'static> {
        Blocking(self.snapshot.runner(), self.runtime.clone())
    }

    /// Like [`crate::Snapshot::timestamp`].
    pub fn timestamp(&self) -> Timestamp {
        self.snapshot.timestamp()
    }

    forward! {
        to snapshot: "crate::Snapshot";
        fn get(self: &Self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError>;
        fn page(self: &Self, range: impl Into<KeyRange>, limit: PageLimit)
            -> Result<Page, ClientError>;
    }

    /// Like [`crate::Snapshot::scan`].
    pub fn scan(&self, range: impl Into<KeyRange>) -> Scan {
        Scan { scan: self.snapshot.scan(range), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Snapshot::keys`].
    pub fn keys(&self, range: impl Into<KeyRange>) -> Keys {
        Keys { keys: self.snapshot.keys(range), runtime: self.runtime.clone() }
    }
}

/// Like [`crate::Keys`], for code without a runtime.
#[derive(Clone, Debug)]
pub struct Keys {
    keys: crate::Keys,
    runtime: Handle,
}

impl Keys {
    /// Like [`crate::Keys::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { keys: self.keys.with_limit(limit), ..self }
    }

    /// Like [`crate::Keys::with_strings`].
    #[must_use]
    pub fn with_strings(self, bytes_max: u32) -> Self {
        Self { keys: self.keys.with_strings(bytes_max), ..self }
    }

    /// Like [`crate::Keys::backward`].
    #[must_use]
    pub fn backward(self) -> Self {
        Self { keys: self.keys.backward(), ..self }
    }

    forward! {
        to keys: "crate::Keys";
        fn next_page(self: &mut Self) -> Result<Option<Vec<KeyInfo>>, ClientError>;
    }
}

/// Like [`crate::Scan`], for code without a runtime.
#[derive(Clone, Debug)]
pub struct Scan {
    scan: crate::Scan,
    runtime: Handle,
}

impl Scan {
    /// Like [`crate::Scan::with_limit`].
    #[must_use]
    pub fn with_limit(self, limit: PageLimit) -> Self {
        Self { scan: self.scan.with_limit(limit), ..self }
    }

    forward! {
        to scan: "crate::Scan";
        fn next_page(self: &mut Self) -> Result<Option<Vec<Row>>, ClientError>;
    }
}

/// Like [`crate::Hold`], for code without a runtime.
#[derive(Debug)]
pub struct Hold {
    hold: crate::Hold,
    runtime: Handle,
}

impl Hold {
    /// Like [`crate::Hold::release`].
    pub fn release(self) {
        self.runtime.block_on(self.hold.release());
    }
}

impl Client {
    /// Like [`crate::Client::hold`].
    ///
    /// # Errors
    /// [`ClientError`]. *No key was changed.*
    pub fn hold(&self) -> Result<Hold, ClientError> {
        Ok(Hold { hold: self.runtime.block_on(self.client.hold())?, runtime: self.runtime.clone() })
    }

    /// Like [`crate::Client::begin_read_only`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn begin_read_only(&self) -> Result<Snapshot, ClientError> {
        let snapshot = self.runtime.block_on(self.client.begin_read_only())?;
        Ok(Snapshot { snapshot, runtime: self.runtime.clone() })
    }

    /// Like [`crate::Client::begin_read_only_at`].
    pub fn begin_read_only_at(&self, at: Timestamp) -> Snapshot {
        let snapshot = self.client.begin_read_only_at(at);
        Snapshot { snapshot, runtime: self.runtime.clone() }
    }
}
