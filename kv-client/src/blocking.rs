//! The same client for code without a runtime.
//!
//! Each method waits for that of the async client with the same name.

/// Defines methods that block on the async method of the same name. `to` names the field that holds
/// the async handle, and its type for the links in the generated documentation.
macro_rules! forward {
    (to $field:ident: $target:literal; $(
        $(#[$doc:meta])*
        fn $name:ident(self: $receiver:ty $(, $arg:ident: $arg_type:ty)*) -> $result:ty;
    )*) => {$(
        #[doc = concat!(" Blocking version of [`", $target, "::", stringify!($name), "`].")]
        ///
        /// # Errors
        /// The same as for the async method.
        ///
        $(#[$doc])*
        pub fn $name(self: $receiver $(, $arg: $arg_type)*) -> $result {
            self.runtime.block_on(self.$field.$name($($arg),*))
        }
    )*};
}

mod eventual;
mod indexes;
mod leases;
mod snapshot;
mod sql;
mod transaction;
mod values;

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kv_types::id::{KeyspaceId, NodeId, Timestamp};
use kv_types::keyspace::{Keyspaces, Setting};
use kv_types::observe::{Overview, Report, TraceParent};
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
        crate::runtime::refuse_simulation();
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

    forward! {
        to client: "crate::Client";
        fn access(self: &Self) -> Result<AccessView, ClientError>;
        fn change_access(self: &Self, change: AccessChange) -> Result<Vec<NodeId>, ClientError>;
        fn get(self: &Self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError>;
        fn session_token(self: &Self) -> Result<Timestamp, ClientError>;
        fn join_session(self: &Self, token: Timestamp) -> Result<(), ClientError>;
        fn put(self: &Self, key: impl Into<Bytes>, value: impl Into<Bytes>)
            -> Result<Timestamp, ClientError>;
        fn delete(self: &Self, key: impl Into<Bytes>) -> Result<bool, ClientError>;
        fn cas(self: &Self, key: impl Into<Bytes>, expect: Expect, value: impl Into<Bytes>)
            -> Result<CasResult, ClientError>;
        fn txn(self: &Self, compares: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op>)
            -> Result<TxnResult, ClientError>;
        fn keyspaces(self: &Self) -> Result<Keyspaces, ClientError>;
        fn create_keyspace(self: &Self, name: &str, settings: &[Setting])
            -> Result<bool, ClientError>;
        fn alter_keyspace(self: &Self, name: &str, settings: &[Setting])
            -> Result<bool, ClientError>;
        fn drop_keyspace(self: &Self, name: &str) -> Result<bool, ClientError>;
        fn purge_keyspace(self: &Self, name: &str) -> Result<bool, ClientError>;
        fn undrop_keyspace(self: &Self, name: &str, new_name: &str) -> Result<bool, ClientError>;
        fn status(self: &Self, address: &str) -> Result<Status, ClientError>;
        fn map(self: &Self) -> Result<MapView, ClientError>;
        fn admin(self: &Self, request: AdminRequest) -> Result<AdminReply, ClientError>;
        fn overview(self: &Self) -> Result<Overview, ClientError>;
        fn report(self: &Self, address: &str) -> Result<(Status, Box<Report>), ClientError>;
        fn levels(self: &Self) -> Result<Levels, ClientError>;
        fn join(self: &Self, address: &str, seeds: Vec<String>) -> Result<NodeId, ClientError>;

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
        fn get_with(self: &Self, key: impl Into<Bytes>, consistency: Consistency)
            -> Result<Option<Found>, ClientError>;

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
        fn write_batch(self: &Self, batch: WriteBatch) -> Result<Option<Timestamp>, ClientError>;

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
        fn outcome(self: &Self, id: &OutcomeId) -> Result<TxnOutcome, ClientError>;
    }

    /// Like [`crate::Client::keyspace`].
    ///
    /// # Errors
    /// [`ClientError`]; see there.
    pub fn keyspace(&self, name: &str) -> Result<Self, ClientError> {
        let client = self.runtime.block_on(self.client.keyspace(name))?;
        Ok(Self { client, runtime: self.runtime.clone() })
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
}
