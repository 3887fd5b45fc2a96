//! The calls of eventual keyspaces.

use super::Client;
use crate::{Bytes, ClientError, KeyspaceStatus, Siblings, Token, WriteBatch};

/// # Eventual keyspaces
impl Client {
    /// Blocking version of [`crate::Client::is_eventual`].
    pub fn is_eventual(&self) -> bool {
        self.client.is_eventual()
    }

    /// Blocking version of [`crate::Client::with_quorum`].
    #[must_use]
    pub fn with_quorum(&self, count: u32) -> Self {
        Self { client: self.client.with_quorum(count), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Client::through`].
    #[must_use]
    pub fn through(&self, address: &str) -> Self {
        Self { client: self.client.through(address), runtime: self.runtime.clone() }
    }

    forward! {
        to client: "crate::Client";
        fn siblings(self: &Self, key: impl Into<Bytes>) -> Result<Siblings, ClientError>;
        fn resolve(self: &Self, key: impl Into<Bytes>, token: Token, value: Option<Bytes>)
            -> Result<(), ClientError>;
        fn write_each(self: &Self, batch: WriteBatch) -> Result<(), ClientError>;
        fn keyspace_status(self: &Self, name: &str) -> Result<KeyspaceStatus, ClientError>;
    }
}
