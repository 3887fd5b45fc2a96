//! Guarded and leased writes of the blocking handle.

use bytes::Bytes;

use super::{Client, Transaction};
use crate::leases::LeaseId;
use crate::{ClientError, Key, Timestamp};

impl Client {
    /// Blocking version of [`crate::Client::with_guard`].
    #[must_use]
    pub fn with_guard(&self, lock: Key, token: Timestamp) -> Self {
        Self { client: self.client.with_guard(lock, token), runtime: self.runtime.clone() }
    }

    /// A key, or the name of a lock, in this client's keyspace.
    pub fn qualified(&self, bytes: impl Into<Bytes>) -> Key {
        self.client.qualified(bytes)
    }
}

impl Transaction {
    forward! {
        to txn: "crate::Transaction";
        fn guard(self: &mut Self, name: impl Into<Bytes>, token: Timestamp) -> Result<(), ClientError>;
        fn attach(self: &mut Self, lease: LeaseId, key: impl Into<Bytes>) -> Result<(), ClientError>;
        fn attach_sticky(self: &mut Self, lease: LeaseId, key: impl Into<Bytes>) -> Result<(), ClientError>;
    }
}
