#![doc = include_str!("lib.md")]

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
