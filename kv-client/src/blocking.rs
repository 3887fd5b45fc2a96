//! The same client for code without a runtime.
//!
//! Each method waits for that of the async client with the same name.

mod eventual;
mod indexes;
mod snapshot;
mod sql;
mod transaction;
mod values;

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kv_types::id::{KeyspaceId, NodeId, Timestamp};
use kv_types::keyspace::{Keyspaces, Setting};
use kv_types::observe::{Overview, TraceParent};
use kv_types::op::{Expect, Found};
use kv_types::status::Status;
use kv_types::txn::{OutcomeId, TxnOutcome};
use kv_types::wire::{AdminReply, AdminRequest, Levels, MapView, Priority};
use tokio::runtime::{Builder, Handle};

use crate::access::{AccessChange, AccessView, Options};
use crate::batch::{Compare, Op, TxnResult, WriteBatch};
use crate::consistency::Consistency;
use crate::driver::CasResult;
use crate::error::{ClientError, ConnectError};
use crate::values::Blocking;

pub use snapshot::{Hold, Keys, Scan, Snapshot};
pub use sql::{Rows, Session};
pub use transaction::{Transaction, TransactionScan};

/// A handle to a cluster whose connections live on a thread of their own. Clones share the thread,
/// which ends with the last clone.
///
/// Its methods panic when called from async code, where they would block the runtime: use
/// [`crate::Client`] there.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    /// The runtime of the thread.
    runtime: Handle,
}

impl Client {
    /// A client of the cluster that can be found at `endpoints`. Nothing is sent before the first
    /// call.
    ///
    /// # Errors
    /// [`ConnectError`] without endpoints, randomness or a thread.
    pub fn connect(endpoints: Vec<String>) -> Result<Self, ConnectError> {
        Self::connect_with(endpoints, Options::default())
    }

    /// Like [`crate::Client::connect_with`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn connect_with(endpoints: Vec<String>, options: Options) -> Result<Self, ConnectError> {
        let (client, driver) = crate::Client::unstarted(endpoints, options)?;
        let thread =
            Builder::new_current_thread().enable_all().build().map_err(ConnectError::Thread)?;
        let runtime = thread.handle().clone();
        thread::Builder::new()
            .name("kv-client".into())
            .spawn(move || thread.block_on(driver.run()))
            .map_err(ConnectError::Thread)?;
        Ok(Self { client, runtime })
    }

    /// The same client with another time limit per call.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { client: self.client.with_deadline(deadline), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::with_priority`].
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        Self { client: self.client.with_priority(priority), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::with_trace_id`].
    #[must_use]
    pub fn with_trace_id(&self, id: u128) -> Self {
        Self { client: self.client.with_trace_id(id), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::with_trace_parent`].
    #[must_use]
    pub fn with_trace_parent(&self, parent: TraceParent) -> Self {
        Self { client: self.client.with_trace_parent(parent), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::on_behalf_of`].
    #[must_use]
    pub fn on_behalf_of(&self, user: &str) -> Self {
        Self { client: self.client.on_behalf_of(user), runtime: self.runtime.clone() }
    }

    /// Like [`crate::Client::access`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn access(&self) -> Result<AccessView, ClientError> {
        self.runtime.block_on(self.client.access())
    }

    /// Like [`crate::Client::change_access`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn change_access(&self, change: AccessChange) -> Result<Vec<NodeId>, ClientError> {
        self.runtime.block_on(self.client.change_access(change))
    }

    /// Like [`crate::Client::get`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        self.runtime.block_on(self.client.get(key))
    }

    /// Like [`crate::Client::get_with`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    ///
    /// # Examples
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use kv_client::blocking::Client;
    /// use kv_client::{ClientError, Consistency};
    ///
    /// fn read(client: &Client) -> Result<(), ClientError> {
    ///     client.put("profile/7", "new")?;
    ///     // Finds what this client has just written.
    ///     let own = client.get_with("profile/7", Consistency::Sequential)?;
    ///     assert!(own.is_some());
    ///     // May be five seconds behind.
    ///     let max_age = Duration::from_secs(5);
    ///     let _ = client.get_with("front-page", Consistency::Stale { max_age })?;
    ///     Ok(())
    /// }
    /// ```
    pub fn get_with(
        &self,
        key: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<Option<Found>, ClientError> {
        self.runtime.block_on(self.client.get_with(key, consistency))
    }

    /// Like [`crate::Client::session_token`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn session_token(&self) -> Result<Timestamp, ClientError> {
        self.runtime.block_on(self.client.session_token())
    }

    /// Like [`crate::Client::join_session`].
    ///
    /// # Errors
    /// [`ClientError::Closed`] if the client's thread has ended.
    pub fn join_session(&self, token: Timestamp) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.join_session(token))
    }

    /// Like [`crate::Client::put`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        self.runtime.block_on(self.client.put(key, value))
    }

    /// Like [`crate::Client::delete`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.delete(key))
    }

    /// Like [`crate::Client::cas`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: impl Into<Bytes>,
    ) -> Result<CasResult, ClientError> {
        self.runtime.block_on(self.client.cas(key, expect, value))
    }

    /// Like [`crate::Client::write_batch`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    ///
    /// # Examples
    /// ```no_run
    /// use kv_client::blocking::Client;
    /// use kv_client::{ClientError, WriteBatch};
    ///
    /// fn book(client: &Client) -> Result<(), ClientError> {
    ///     let mut batch = WriteBatch::new();
    ///     batch.put("order/7", "tea").put("orders/last", "7").delete("draft/7");
    ///     client.write_batch(batch)?;
    ///     Ok(())
    /// }
    /// ```
    pub fn write_batch(&self, batch: WriteBatch) -> Result<Option<Timestamp>, ClientError> {
        self.runtime.block_on(self.client.write_batch(batch))
    }

    /// Like [`crate::Client::txn`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn txn(
        &self,
        compares: Vec<Compare>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<TxnResult, ClientError> {
        self.runtime.block_on(self.client.txn(compares, then, otherwise))
    }

    /// Like [`crate::Client::outcome`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    ///
    /// # Examples
    /// ```no_run
    /// use kv_client::blocking::Client;
    /// use kv_client::{ClientError, TxnOutcome, WriteBatch};
    ///
    /// fn write(client: &Client, batch: WriteBatch) -> Result<bool, ClientError> {
    ///     let error = match client.write_batch(batch) {
    ///         Ok(_) => return Ok(true),
    ///         Err(error) => error,
    ///     };
    ///     let Some(id) = error.outcome_id() else { return Err(error) };
    ///     match client.outcome(&id)? {
    ///         TxnOutcome::Committed { commit_ts } => println!("committed at {commit_ts}"),
    ///         TxnOutcome::Aborted => return Ok(false),
    ///     }
    ///     Ok(true)
    /// }
    /// ```
    pub fn outcome(&self, id: &OutcomeId) -> Result<TxnOutcome, ClientError> {
        self.runtime.block_on(self.client.outcome(id))
    }

    /// Like [`crate::Client::keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn keyspace(&self, name: &str) -> Result<Self, ClientError> {
        let client = self.runtime.block_on(self.client.keyspace(name))?;
        Ok(Self { client, runtime: self.runtime.clone() })
    }

    /// Like [`crate::Client::keyspaces`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn keyspaces(&self) -> Result<Keyspaces, ClientError> {
        self.runtime.block_on(self.client.keyspaces())
    }

    /// Like [`crate::Client::create_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn create_keyspace(&self, name: &str, settings: &[Setting]) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.create_keyspace(name, settings))
    }

    /// Like [`crate::Client::alter_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn alter_keyspace(&self, name: &str, settings: &[Setting]) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.alter_keyspace(name, settings))
    }

    /// Like [`crate::Client::drop_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn drop_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.drop_keyspace(name))
    }

    /// Like [`crate::Client::purge_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn purge_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.purge_keyspace(name))
    }

    /// Like [`crate::Client::undrop_keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn undrop_keyspace(&self, name: &str, new_name: &str) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.undrop_keyspace(name, new_name))
    }

    /// The client as a [`kv_task::Store`], whose calls name their own keyspaces.
    #[doc(hidden)]
    pub fn store(&self) -> &crate::Client {
        &self.client
    }

    /// The keyspace of this client.
    #[doc(hidden)]
    pub fn keyspace_id(&self) -> KeyspaceId {
        self.client.keyspace
    }

    /// Waits for work on [`Client::store`].
    #[doc(hidden)]
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    pub(crate) fn runner(&self) -> Blocking<'static> {
        Blocking(self.client.runner(), self.runtime.clone())
    }

    /// Like [`crate::Client::status`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn status(&self, address: &str) -> Result<Status, ClientError> {
        self.runtime.block_on(self.client.status(address))
    }

    /// Like [`crate::Client::map`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn map(&self) -> Result<MapView, ClientError> {
        self.runtime.block_on(self.client.map())
    }

    /// Like [`crate::Client::admin`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn admin(&self, request: AdminRequest) -> Result<AdminReply, ClientError> {
        self.runtime.block_on(self.client.admin(request))
    }

    /// Like [`crate::Client::overview`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn overview(&self) -> Result<Overview, ClientError> {
        self.runtime.block_on(self.client.overview())
    }

    /// Like [`crate::Client::levels`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub fn levels(&self) -> Result<Levels, ClientError> {
        self.runtime.block_on(self.client.levels())
    }

    /// Like [`crate::Client::join`].
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub fn join(&self, address: &str, seeds: Vec<String>) -> Result<NodeId, ClientError> {
        self.runtime.block_on(self.client.join(address, seeds))
    }
}
