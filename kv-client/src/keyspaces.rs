//! Named keyspaces.

use kv_router::Call;
use kv_sql::keyspaces;
use kv_task::answer;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{DEFAULT_NAME, KeyspaceChange, Keyspaces, Setting};

use crate::{Client, ClientError};

/// # Keyspaces
impl Client {
    /// Returns a client for the keyspace `name`. A keyspace is a namespace with its own settings.
    ///
    /// If the keyspace is dropped, the returned client's requests fail, even if a new keyspace reuses the name.
    ///
    /// ```no_run
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let ttl = kv_client::Setting::DefaultTtlMs(Some(30 * 60 * 1000));
    /// client.create_keyspace("sessions", &[ttl]).await?;
    /// let sessions = client.keyspace("sessions").await?;
    /// sessions.put("session/7", "ann").await?; // Expires in 30 minutes.
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with [`ErrorKind::NoKeyspace`](crate::values::ErrorKind::NoKeyspace) if the keyspace does not exist.
    pub async fn keyspace(&self, name: &str) -> Result<Self, ClientError> {
        let mut client = self.clone();
        client.keyspace = match name {
            DEFAULT_NAME => KeyspaceId::DEFAULT,
            _ => self.catalog_with(name).await?.named(name).map_err(ClientError::of_value)?.id,
        };
        Ok(client)
    }

    /// Lists all named keyspaces with their settings and sizes.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or denies access.
    pub async fn keyspaces(&self) -> Result<Keyspaces, ClientError> {
        self.call(Call::Keyspaces).await.map(answer::keyspaces)
    }

    /// Returns the ID of this client's keyspace.
    pub fn keyspace_id(&self) -> KeyspaceId {
        self.keyspace
    }

    /// Creates a keyspace. See [`Client::keyspace`] for an example.
    ///
    /// Returns `true` once every shard has applied the change, or `false` if the deadline passes first. The keyspace
    /// exists in both cases, and the remaining shards catch up as soon as they can.
    ///
    /// # Errors
    /// Fails if the name is taken. If [`ClientError::is_outcome_unknown`] is true, the change may have been applied.
    pub async fn create_keyspace(
        &self,
        name: &str,
        settings: &[Setting],
    ) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Create(name.to_owned(), settings.to_vec())).await
    }

    /// Changes the given settings of a keyspace and keeps the others. Returns whether every shard applied the change
    /// before the deadline.
    ///
    /// # Errors
    /// Fails if there is no such keyspace. If [`ClientError::is_outcome_unknown`] is true, the change may have been
    /// applied.
    pub async fn alter_keyspace(
        &self,
        name: &str,
        settings: &[Setting],
    ) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Alter(name.to_owned(), settings.to_vec())).await
    }

    /// Drops a keyspace and all its keys. Returns whether every shard applied the change before the deadline.
    ///
    /// [`Client::undrop_keyspace`] can recover it during its retention period.
    ///
    /// # Errors
    /// Fails if there is no such keyspace. If [`ClientError::is_outcome_unknown`] is true, the change may have been
    /// applied.
    pub async fn drop_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Drop(name.to_owned())).await
    }

    /// Permanently deletes the keyspace `name` or, if there is none, the dropped keyspaces that had this name. Returns
    /// whether every shard applied the change before the deadline.
    ///
    /// # Errors
    /// If [`ClientError::is_outcome_unknown`] is true, the change may have been applied.
    pub async fn purge_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        keyspaces::change(self, KeyspaceChange::Purge(name.to_owned())).await
    }

    /// Recovers the most recently dropped keyspace called `name`, with its SQL tables, under the name `new_name`.
    /// Returns whether every shard applied the change before the deadline.
    ///
    /// # Errors
    /// If [`ClientError::is_outcome_unknown`] is true, the change may have been applied.
    pub async fn undrop_keyspace(&self, name: &str, new_name: &str) -> Result<bool, ClientError> {
        let change =
            KeyspaceChange::Undrop { name: name.to_owned(), new_name: new_name.to_owned() };
        let is_followed: bool = keyspaces::change(self, change).await?;
        // The undrop has taken effect either way, and the reaper finishes what fails here.
        Ok(is_followed && self.delete_keys_of_ended_leases(new_name).await.is_ok())
    }
}
