//! A blocking client for code without an async runtime.
//!
//! It has the methods of the [async client](crate::Client), where they are documented. Scans and [watches](Watch) are
//! iterators, and [leases](Lease) are renewed on the client's own thread.
//!
//! ```no_run
//! use kv_client::KeyRange;
//! use kv_client::blocking::Client;
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::connect(vec!["127.0.0.1:7101".into()])?;
//!     client.put("user/1", "Ann")?;
//!     client.transact(|txn| {
//!         let number = txn.counter("users").add(1)?;
//!         txn.put(format!("user/{number}"), "Bob")
//!     })?;
//!     for row in client.scan(KeyRange::prefix("user/"))? {
//!         println!("{:?}", row?.found.value.as_str());
//!     }
//!     Ok(())
//! }
//! ```

/// Defines methods that block on the async method of the same name. `to` names the field that holds
/// the async handle, and its type for the links in the generated documentation.
macro_rules! forward {
    (to $field:ident: $target:literal; $(
        $(#[$doc:meta])*
        fn $name:ident $([$($generics:tt)*])? (self: $receiver:ty $(, $arg:ident: $arg_type:ty)*) -> $result:ty;
    )*) => {$(
        #[doc = concat!(" Blocking version of [`", $target, "::", stringify!($name), "`].")]
        ///
        /// # Errors
        /// The same as for the async method.
        ///
        $(#[$doc])*
        pub fn $name $(<$($generics)*>)? (self: $receiver $(, $arg: $arg_type)*) -> $result {
            self.runtime.block_on(self.$field.$name($($arg),*))
        }
    )*};
}

// Rustdoc lists the methods of `Client` in the order of these declarations; see the crate root.
mod transaction;

mod snapshot;
mod values;

mod eventual;
mod feeds;
mod indexes;
mod leases;
mod pages;
mod sql;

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
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Handle};

use crate::access::{AccessChange, AccessView, Options};
use crate::batch::{Compare, Op, TxnResult, WriteBatch};
use crate::consistency::Consistency;
use crate::driver::CasResult;
use crate::error::{ClientError, ConnectError};
use crate::values::Blocking;

pub use feeds::Watch;
pub use leases::{Lease, Lock};
pub use pages::Items;
pub use snapshot::{Hold, Keys, Scan, Snapshot};
pub use sql::{Rows, Session};
pub use transaction::{Transaction, TransactionScan};

/// A blocking client of a cluster. Clones are cheap, and share their connections and one background thread.
///
/// # Panics
/// Its methods panic if you call them from async code, where they would block the runtime. Use [`crate::Client`] there.
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    /// The runtime of the thread.
    runtime: Handle,
}

/// # Connecting, reading and writing
impl Client {
    /// Creates a client for the cluster at `endpoints`, like [`crate::Client::connect`], and starts its background
    /// thread.
    ///
    /// # Errors
    /// Fails if the list is empty, or the thread cannot be started.
    pub fn connect(endpoints: Vec<String>) -> Result<Self, ConnectError> {
        Self::connect_with(endpoints, Options::default())
    }

    /// Blocking version of [`crate::Client::connect_with`].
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

    /// Sets the timeout of each call; see [`crate::Client::with_deadline`].
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { client: self.client.with_deadline(deadline), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Client::with_priority`].
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        Self { client: self.client.with_priority(priority), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Client::with_trace_id`].
    #[must_use]
    pub fn with_trace_id(&self, id: u128) -> Self {
        Self { client: self.client.with_trace_id(id), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Client::with_trace_parent`].
    #[must_use]
    pub fn with_trace_parent(&self, parent: TraceParent) -> Self {
        Self { client: self.client.with_trace_parent(parent), runtime: self.runtime.clone() }
    }

    /// Blocking version of [`crate::Client::on_behalf_of`].
    #[must_use]
    pub fn on_behalf_of(&self, user: &str) -> Self {
        Self { client: self.client.on_behalf_of(user), runtime: self.runtime.clone() }
    }

    forward! {
        to client: "crate::Client";
        fn get(self: &Self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError>;
        fn put(self: &Self, key: impl Into<Bytes>, value: impl Into<Bytes>)
            -> Result<Timestamp, ClientError>;
        fn delete(self: &Self, key: impl Into<Bytes>) -> Result<bool, ClientError>;
        fn cas(self: &Self, key: impl Into<Bytes>, expect: Expect, value: impl Into<Bytes>)
            -> Result<CasResult, ClientError>;
        fn get_json[T: DeserializeOwned](self: &Self, key: impl Into<Bytes>) -> Result<Option<T>, ClientError>;
        fn put_json[T: Serialize + ?Sized](self: &Self, key: impl Into<Bytes>, value: &T)
            -> Result<Timestamp, ClientError>;
        fn get_with(self: &Self, key: impl Into<Bytes>, consistency: Consistency)
            -> Result<Option<Found>, ClientError>;
        fn session_token(self: &Self) -> Result<Timestamp, ClientError>;
        fn join_session(self: &Self, token: Timestamp) -> Result<(), ClientError>;
        fn write_batch(self: &Self, batch: WriteBatch) -> Result<Option<Timestamp>, ClientError>;
        fn outcome(self: &Self, id: &OutcomeId) -> Result<TxnOutcome, ClientError>;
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
        fn compact(self: &Self, address: &str) -> Result<(), ClientError>;
        fn levels(self: &Self) -> Result<Levels, ClientError>;
        fn join(self: &Self, address: &str, seeds: Vec<String>) -> Result<NodeId, ClientError>;
        fn access(self: &Self) -> Result<AccessView, ClientError>;
        fn change_access(self: &Self, change: AccessChange) -> Result<Vec<NodeId>, ClientError>;
    }

    /// Blocking version of [`crate::Client::keyspace`].
    ///
    /// # Errors
    /// The same as for the async method.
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

/// Blocks on `work`, and drops it if it has not finished after `timeout`.
fn within<T>(runtime: &Handle, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
    // The timer must be created inside the runtime.
    runtime.block_on(async { tokio::time::timeout(timeout, work).await.ok() })
}
