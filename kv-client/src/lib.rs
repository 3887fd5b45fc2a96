//! The client library: a key-value cluster as a handful of async or blocking calls.
//!
//! ```no_run
//! use kv_client::{Client, Value};
//!
//! # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(vec!["127.0.0.1:7101".into()])?;
//! client.put("greeting", "hello").await?;
//! if let Some(found) = client.get("greeting").await? {
//!     let Value::String(bytes) = found.value;
//!     println!("{}", String::from_utf8_lossy(&bytes));
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Everything that calls take and return has its name here, so a program depends on no other crate
//! of the store. Deeper details, such as the shards of a [`Status`], are in [`kv_core`].
//!
//! # How it works
//!
//! All decisions (the node to ask, the time to retry, the request id of a write, the failure of a
//! call) are made by the [`Router`](kv_router::Router) of kv-router, the same one that the
//! simulator tests. This crate is its driver: a background task owns the router and one connection
//! per node, and carries out the router's outputs. A [`Client`] is a cheap handle to that task;
//! [`blocking::Client`] is a handle for code without a runtime.
//!
//! A call ends at the latest at its deadline (10 s unless [`Client::with_deadline`] sets another
//! one), in one of three ways: it was done, nothing was changed, or *the outcome is unknown*. Only
//! writes, commits and questions for an outcome can end in the last way;
//! [`ClientError::is_outcome_unknown`] tells it apart. [`Client::outcome`] resolves such a commit later.
//!
//! A [`Transaction`] reads and writes any keys and takes effect at once or not at all. [`Client::transact`] runs one,
//! and repeats it if it is aborted. [`Client::write_batch`] and [`Client::txn`] run a whole transaction in one call.
//! A [`Snapshot`] reads keys and ranges as they were at one moment, without locks, so no writer waits for it.
//! [`Client::get_with`] reads at any replica, as fresh as a [`Consistency`] says.
//! Lists, sets, hashes, counters and expiry are in [`values`], lookups by content in [`indexes`], queries in
//! [`sql`], watches in [`feeds`], locks in [`leases`], and TLS, logins and users in [`access`].

pub mod access;
pub mod blocking;
#[doc(hidden)]
pub mod dial;
pub mod feeds;
pub mod indexes;
#[doc(hidden)]
pub mod json;
pub mod leases;
pub mod links;
#[doc(hidden)]
pub mod simulation;
pub mod sql;
pub mod tls;
pub mod values;

mod batch;
mod client;
mod connection;
mod consistency;
mod driver;
mod error;
mod eventual;
mod hold;
mod keyspaces;
mod listing;
mod overview;
mod pin;
mod random;
mod runtime;
mod snapshot;
mod store;
mod transaction;
mod transaction_scan;

#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(no_inline)]
pub use kv_core;
pub use kv_router::{CallError, InvalidEndpoint, parse_endpoints};
pub use kv_types::eventual::{KeyspaceStatus, Token};
pub use kv_types::id::{Address, NodeId, ShardId, Timestamp};
pub use kv_types::keyspace::{Keyspace, Keyspaces, Setting};
pub use kv_types::observe::{Overview, TraceParent};
pub use kv_types::op::{Expect, Found, Key, KeyRange, Page, PageLimit, Row, Value};
pub use kv_types::status::Status;
pub use kv_types::txn::{AbortReason, OutcomeId, TxnOutcome, VERSION_BUFFERED};
pub use kv_types::wire::{AdminReply, AdminRequest, Levels, MapView, Priority, Refusal};

pub use batch::{Compare, Op, TxnResult, WriteBatch};
pub use client::{Client, DEADLINE_DEFAULT};
pub use consistency::{Consistency, UnknownConsistency};
pub use driver::CasResult;
pub use error::{ClientError, ConnectError, ConnectionError, ConnectionFailure};
pub use eventual::Siblings;
pub use hold::Hold;
pub use listing::{KeyInfo, Keys};
pub use snapshot::{Scan, Snapshot};
pub use transaction::Transaction;
pub use transaction_scan::TransactionScan;
