//! The calls of eventual keyspaces.

use super::Client;
use crate::{Bytes, ClientError, KeyspaceStatus, Siblings, Token, WriteBatch};

impl Client {
    /// Like [`crate::Client::is_eventual`].
    pub fn is_eventual(&self) -> bool {
        self.client.is_eventual()
    }

    /// Like [`crate::Client::with_quorum`].
    #[must_use]
    pub fn with_quorum(&self, count: u32) -> Self {
        Self { client: self.client.with_quorum(count), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::through`].
    #[must_use]
    pub fn through(&self, address: &str) -> Self {
        Self { client: self.client.through(address), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::siblings`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn siblings(&self, key: impl Into<Bytes>) -> Result<Siblings, ClientError> {
        self.runtime.block_on(self.client.siblings(key))
    }

    /// Like [`crate::Client::resolve`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn resolve(
        &self,
        key: impl Into<Bytes>,
        token: Token,
        value: Option<Bytes>,
    ) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.resolve(key, token, value))
    }

    /// Like [`crate::Client::write_each`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn write_each(&self, batch: WriteBatch) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.write_each(batch))
    }

    /// Like [`crate::Client::keyspace_status`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn keyspace_status(&self, name: &str) -> Result<KeyspaceStatus, ClientError> {
        self.runtime.block_on(self.client.keyspace_status(name))
    }
}
