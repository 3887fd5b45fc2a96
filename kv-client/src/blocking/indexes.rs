//! The calls of [indexes](crate::indexes).

use super::{Client, Snapshot, Transaction};
use crate::ClientError;
use crate::indexes::{Build, Comparison, Definition, Hits, Index, Lookup, SchemaView};

impl Client {
    /// Like [`crate::Client::create_index`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn create_index(
        &self,
        definition: &Definition,
        on_progress: impl FnMut(&Build),
    ) -> Result<Index, ClientError> {
        self.runtime.block_on(self.client.create_index(definition, on_progress))
    }

    /// Like [`crate::Client::rebuild_index`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn rebuild_index(
        &self,
        name: &str,
        on_progress: impl FnMut(&Build),
    ) -> Result<Index, ClientError> {
        self.runtime.block_on(self.client.rebuild_index(name, on_progress))
    }

    /// Like [`crate::Client::drop_index`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn drop_index(&self, name: &str) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.drop_index(name))
    }

    /// Like [`crate::Client::schema`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn schema(&self) -> Result<SchemaView, ClientError> {
        self.runtime.block_on(self.client.schema())
    }

    /// Like [`crate::Client::indexes`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn indexes(&self) -> Result<Vec<Index>, ClientError> {
        self.runtime.block_on(self.client.indexes())
    }

    /// Like [`crate::Client::index`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn index(&self, name: &str) -> Result<Index, ClientError> {
        self.runtime.block_on(self.client.index(name))
    }

    /// Like [`crate::Client::find`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        self.runtime.block_on(self.client.find(index, lookup))
    }
}

impl Snapshot {
    /// Like [`crate::Snapshot::find`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn find(&self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        self.runtime.block_on(self.snapshot.find(index, lookup))
    }

    /// Like [`crate::Snapshot::count_hits`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn count_hits(&self, index: &Index, lookup: &Lookup) -> Result<u64, ClientError> {
        self.runtime.block_on(self.snapshot.count_hits(index, lookup))
    }

    /// Like [`crate::Snapshot::check_index`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn check_index(&self, index: &Index) -> Result<Comparison, ClientError> {
        self.runtime.block_on(self.snapshot.check_index(index))
    }
}

impl Transaction {
    /// Like [`crate::Transaction::find`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn find(&mut self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError> {
        self.runtime.block_on(self.txn.find(index, lookup))
    }
}
