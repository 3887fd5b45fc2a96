//! The etcd v3 API, written against [`kv_task::Store`] so that kv-node and the simulator run the same code.
//!
//! All keys are in the keyspace `etcd` behind the tag `{e}`, and therefore on one shard. Like etcd's single Raft group,
//! that lets a list or a watch proceed without waiting for other shards. The shard runs the transactions, and keeps the
//! history and the leases ([`kv_types::etcd`]). A port therefore holds no locks, and no state that a client depends on.
//!
//! - [`messages`], [`grpc`], [`json`] and [`status`]: the protocol.
//! - [`session`]: the state of a port and of a request. [`memory`]: their budget. [`members`]: the ports of a cluster.
//! - [`txn`]: the interpreter for all reads and writes, with [`validate`], [`plan`], [`range`] and [`span`].
//! - [`watch`]: watch streams. [`hub`]: the reader that they share, with [`subscribers`], [`backlog`] and [`events`].
//! - [`lease`], [`election`] and [`compaction`]. [`replica`]: reads without a quorum.
//! - [`conversion`]: the one-time migration of the leases that release 0.4.0 has stored. [`linked`]: until then.
//!
//! # Invariants
//!
//! - The revision in the response to a write is the mod revision of its keys, and no other write has it.
//! - The events of a revision are sent together, and no progress notification overtakes them.

mod backlog;
mod compaction;
mod conversion;
mod election;
mod events;
pub mod grpc;
mod hub;
pub mod json;
mod lease;
mod linked;
pub mod members;
mod memory;
pub mod messages;
#[doc(hidden)]
pub mod mutants;
mod plan;
mod range;
mod replica;
mod session;
mod span;
mod status;
mod subscribers;
mod txn;
mod validate;
mod watch;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use conversion::keep_converting_leases;
pub use hub::Hub;
pub use memory::{Memory, Reservation};
pub use replica::Replica;
pub use session::{Etcd, Permissions, Session};
pub use status::{Code, Result, Status};
pub use validate::{Limits, REQUEST_BYTES_MAX, check_import, check_txn_size};
pub use watch::Peer;

/// The etcd version that we report. Kubernetes trusts progress notifications only from versions that it knows.
pub const VERSION: &str = "3.5.30";

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
