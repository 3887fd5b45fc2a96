//! The Rust client of kv, a distributed key-value store with strictly serializable transactions.
//!
//! [`Client`] is the async client for tokio, and [`blocking::Client`] has the same methods for code without a runtime.
//! Add it to your project with `cargo add --git URL kv-client`, where `URL` is this repository; the crate of that name on
//! crates.io is unrelated. Some examples also use `tokio`, `serde` and `futures-util`.
//! To try them, run `kv-node dev`, which starts a local cluster on ports 7101 to 7103.
//!
//! # Connect, write and read
//!
//! ```no_run
//! use kv_client::Client;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::connect(vec!["127.0.0.1:7101".into()])?;
//!     client.put("greeting", "hello").await?;
//!     if let Some(found) = client.get("greeting").await? {
//!         println!("{:?} at version {}", found.value.as_str(), found.version);
//!     }
//!     client.delete("greeting").await?;
//!     Ok(())
//! }
//! ```
//!
//! One address is enough to discover the cluster; list several so that your application can start while a node is down.
//!
//! Keys and values are bytes. You can pass a `String`, a `Vec<u8>`, `Bytes` or a string literal; copy a borrowed `&str`
//! with `to_owned()`. Every write gets a *version*, a [`Timestamp`] that is higher than all earlier versions of the key.
//! Reads are linearizable: they see every write that was acknowledged before they began.
//!
//! # Run a transaction
//!
//! [`Client::transact`] runs a closure, commits its writes atomically, and runs it again if the transaction is aborted.
//! The keys can be on any shards. This one stores its values as [JSON](json):
//!
//! ```no_run
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Account {
//!     balance: u64,
//! }
//!
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let is_paid = client
//!     .transact(async |txn| {
//!         let ann: Option<Account> = txn.get_json_for_update("account/ann").await?;
//!         let bob: Option<Account> = txn.get_json_for_update("account/bob").await?;
//!         let (Some(mut ann), Some(mut bob)) = (ann, bob) else { return Ok(false) };
//!         if ann.balance < 30 {
//!             return Ok(false);
//!         }
//!         ann.balance -= 30;
//!         bob.balance += 30;
//!         txn.put_json("account/ann", &ann).await?;
//!         txn.put_json("account/bob", &bob).await?;
//!         Ok(true)
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Other tasks
//!
//! | To | Use |
//! |---|---|
//! | write a key only if it is unchanged or absent | [`Client::cas`] |
//! | write several keys atomically, with or without conditions | [`Client::write_batch`], [`Client::txn`] |
//! | read a range or prefix as a stream | [`Client::scan`] |
//! | read many keys consistently without locks, or read past versions | [`Snapshot`] |
//! | set a TTL, or use counters, lists, sets, sorted sets and hashes | [`values`] |
//! | watch keys for changes | [`feeds`] |
//! | take a distributed lock, elect a leader, or delete keys when their owner dies | [`leases`] |
//! | find keys by their content | [`indexes`], [`sql`] |
//! | read from a follower | [`Client::get_with`] |
//! | use TLS, passwords or tokens | [`Client::connect_with`], [`access`] |
//! | keep applications apart | [`Client::keyspace`] |
//! | test your application under faults | the `kv-sim` crate, which runs this client in a simulation |
//!
//! # Connection pooling
//!
//! You do not need a pool. Create one [`Client`] and clone it: clones are cheap, and share one background task with one
//! connection per node, over which all concurrent calls are multiplexed. The client opens connections when it needs
//! them, reopens broken ones, and finds new nodes and leaders by itself.
//!
//! There is no pipeline API either: calls that run concurrently, as with `join!`, are pipelined, in no particular order.
//!
//! # Timeouts
//!
//! Every call has a timeout of 10 seconds, which includes connecting and all retries. Change it with
//! [`Client::with_deadline`]. The exceptions wait through outages: reading a watch as a stream, and taking or releasing a lock,
//! which give up when their lease is lost.
//!
//! Prefer that to `tokio::time::timeout`. Dropping a future does not cancel its write, and you would not learn the outcome.
//!
//! # Retries and errors
//!
//! The client retries every call, with exponential backoff, until it succeeds, fails for good or times out. A leader
//! change or a node restart therefore shows only as a delay. The cluster deduplicates these retries, so **a call takes
//! effect at most once**, even an increment. Calling the method again is a new request, which is not deduplicated.
//!
//! After an error, check whether the write may have happened before you retry it yourself:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kv_client::ErrorKind;
//!
//! # async fn example(client: kv_client::Client) {
//! match client.with_deadline(Duration::from_secs(2)).counter("visits").add(1).await {
//!     Ok(count) => println!("visit {count}"),
//!     Err(error) if error.is_outcome_unknown() => println!("a retry may count twice"),
//!     Err(error) if error.is_retryable() => println!("nothing changed; retry later"),
//!     Err(error) if error.kind() == Some(ErrorKind::NotAnInteger) => println!("{error}"),
//!     Err(error) => println!("nothing changed, and a retry would fail too: {error}"),
//! }
//! # }
//! ```
//!
//! [`ClientError`] lists all the ways to classify an error.
//!
//! # Cargo features
//!
//! The default feature `core` only re-exports the `kv_core` crate, for applications that name its types.
//! Set `default-features = false` to build the client without Raft and the rest of the server.

// Rustdoc lists the methods of `Client` in the order of these declarations, so the common tasks come first.
// The blank lines keep rustfmt from sorting them.
mod client;
pub mod json;
mod transaction;
mod transaction_scan;

mod batch;
mod snapshot;
pub mod values;

mod consistency;
pub mod feeds;
pub mod indexes;
mod keyspaces;
pub mod leases;
pub mod sql;

pub mod access;
mod admin;
pub mod blocking;
mod connection;
#[doc(hidden)]
pub mod dial;
mod driver;
mod error;
mod eventual;
mod hold;
pub mod links;
mod listing;
mod overview;
mod pages;
mod pin;
mod random;
mod runtime;
#[doc(hidden)]
pub mod simulation;
mod store;
pub mod tls;

#[doc(no_inline)]
pub use bytes::Bytes;
#[cfg(feature = "core")]
#[doc(no_inline)]
pub use kv_core;
pub use kv_router::{CallError, InvalidEndpoint, parse_endpoints};
pub use kv_types::eventual::{KeyspaceStatus, Token};
pub use kv_types::id::{Address, KeyspaceId, NodeId, ShardId, Timestamp};
pub use kv_types::keyspace::{Keyspace, Keyspaces, Setting};
pub use kv_types::observe::{Overview, Report, TraceParent};
pub use kv_types::op::{Expect, Found, Key, KeyRange, Page, PageLimit, Row, Value};
pub use kv_types::status::Status;
pub use kv_types::txn::{AbortReason, OutcomeId, TxnOutcome, VERSION_BUFFERED};
pub use kv_types::values::{ErrorKind, Expiry};
pub use kv_types::wire::{
    AdminReply, AdminRequest, HelloRefusal, Levels, MapView, Priority, Refusal,
};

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
