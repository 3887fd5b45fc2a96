//! Named keyspaces.

use kv_router::Call;
use kv_sql::keyspaces;
use kv_task::answer;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{DEFAULT_NAME, KeyspaceChange, Keyspaces, Setting};

use crate::{Client, ClientError};

impl Client {
    /// The same client for the keys of a named keyspace. If that is dropped, the client's calls fail,
    /// even if another keyspace takes the name.
    ///
    /// # Errors
    /// [`ClientError`], also if there is no such keyspace. *Nothing was changed.*
    pub async fn keyspace(&self, name: &str) -> Result<Self, ClientError> {
        let mut client = self.clone();
        client.keyspace = match name {
            DEFAULT_NAME => KeyspaceId::DEFAULT,
            _ => self.catalog_with(name).await?.named(name).map_err(ClientError::of_value)?.id,
        };
        Ok(client)
    }

    /// All named keyspaces, with their settings and sizes.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn keyspaces(&self) -> Result<Keyspaces, ClientError> {
        self.call(Call::Keyspaces).await.map(answer::keyspaces)
    }

    /// The id of the keyspace that this client works in.
    pub fn keyspace_id(&self) -> KeyspaceId {
        self.keyspace
    }

    /// Makes a keyspace. Returns true when all shards follow the change, and false if the deadline
    /// passes before: the others then follow as soon as they can.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn create_keyspace(
        &self,
        name: &str,
        settings: &[Setting],
    ) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Create(name.to_owned(), settings.to_vec())).await
    }

    /// Replaces some settings of a keyspace, and returns like [`Client::create_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn alter_keyspace(
        &self,
        name: &str,
        settings: &[Setting],
    ) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Alter(name.to_owned(), settings.to_vec())).await
    }

    /// Removes a keyspace with all its keys, and returns like [`Client::create_keyspace`]. From level 2 on,
    /// [`Client::undrop_keyspace`] brings it back within its retention.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn drop_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Drop(name.to_owned())).await
    }

    /// Removes a keyspace for good, or else those that were dropped under the name. Returns like
    /// [`Client::create_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn purge_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Purge(name.to_owned())).await
    }

    /// Brings back the last keyspace that was dropped as `name`, as `new_name`, with its SQL tables. Returns like
    /// [`Client::create_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn undrop_keyspace(&self, name: &str, new_name: &str) -> Result<bool, ClientError> {
        let change =
            KeyspaceChange::Undrop { name: name.to_owned(), new_name: new_name.to_owned() };
        let is_followed: bool = keyspaces::change(self, change).await?;
        // The undrop has taken effect either way, and the reaper finishes what fails here.
        Ok(is_followed && self.delete_keys_of_ended_leases(new_name).await.is_ok())
    }
}
