//! The client's routing core.
//!
//! A [`Router`] turns calls of the user into requests to nodes, and repeats them until there is an
//! answer or the deadline passes. Like the node, it does no I/O: a driver feeds it replies and the
//! time, and carries out its outputs. So the simulator runs its retries together with the servers.
//!
//! # Life of a call
//!
//! The first call fetches the cluster *map* from any endpoint; keys are hashed to shards with it.
//! The first write opens a *session* at the leader of the meta group. A request goes to the shard's
//! leader if it is known, else to any replica, which names the leader in its refusal. Every retry
//! of a write carries the same request id, so it runs once. Before each retry the router pauses for
//! a time that doubles and is jittered, unless the refusal named a better node.
//!
//! The router treats all calls of one request alike: [`Call`] says where each goes, how it may be
//! repeated, and which answer a reply makes.
//!
//! A scan asks every shard for its part of the range, all at one timestamp, and merges the parts
//! into one page. A scan in a transaction does the same, and each shard locks the part that it
//! answers.
//!
//! A read at a replica goes to a random one. A sequential read carries the token of the session, so
//! that it sees everything that the session has seen.
//!
//! A batch is a transaction that begins with its commit; the router runs it again if it is aborted.
//!
//! A commit first checks the unique indexes, and a write that needs that check runs again as a transaction.
//!
//! Under overload, calls and retries wait in the router ([`throttle`]).
//!
//! A [`ClusterPin`] keeps requests away from other clusters that answer at a member's address.
//!
//! # How a call ends
//!
//! A call ends with an answer, with a refusal that no retry can mend, or at its deadline. At the
//! deadline a write that may have arrived has an *unknown outcome*; all other calls have certainly
//! changed nothing, except requests of an operator ([`CallError::AdminUnknown`]).
//!
//! A router that is [`settling`](Router::settling) its writes asks for their outcome shortly before
//! the deadline. A write that still waits for a lock is then given up for good, and has changed
//! nothing.
//!
//! A session that a shard has forgotten is replaced by a new one. This is safe only for a request
//! that was sent once: a connection never duplicates a request, so the refusal was for the only
//! copy. Any other request gets the unknown outcome.
//!
//! **What this leaves out:** later questions about the outcome of a single write.

#![no_std]
#![warn(clippy::wildcard_enum_match_arm)]

extern crate alloc;
#[macro_use]
extern crate kv_types;

mod api;
mod call;
mod drafts;
mod endpoint;
mod heard;
mod homes;
mod ids;
mod job;
mod pin;
mod proximity;
mod range;
mod router;
mod scan;
mod seen;
mod throttle;
mod transaction;

pub use api::{
    CallError, CallId, RouterConfig, RouterInput, RouterOutput, TxnHandle, TxnOp, TxnOptions,
};
pub use call::{Answer, Call, Freshness};
pub use endpoint::{InvalidEndpoint, parse_endpoints};
pub use ids::{UNKNOWN_AGE_MAX, UNKNOWN_MAX};
pub use pin::{ClusterMismatch, ClusterPin};
pub use router::Router;
pub use scan::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
pub use transaction::check_operations;
