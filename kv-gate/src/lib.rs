//! Redis' protocol on top of the store, without input or output.
//!
//! A [`Gate`] takes the bytes of Redis clients and the replies of nodes, and returns bytes for the
//! clients and requests for the nodes. It is an ordinary client of the cluster, with a
//! [`Router`](kv_core::client::Router) of its own. `kv-node` drives one on tokio, `kv-sim` several in its
//! simulated world.
//!
//! A command is an `async` function. No runtime is behind that: [`kv_task`] polls the tasks in the order in
//! which they were woken, so a run is a function of inputs and seed.
//!
//! - [`gate`]: the interface for drivers. [`state`]: all that tasks share.
//! - [`resp`]: requests from bytes, and replies to bytes. [`client`]: a connection and its memory.
//! - [`serve`]: the commands of a connection in their order, and pipelines. [`batches`]: their writes.
//! - [`context`]: one command, from its first read to its commit and its retries.
//! - [`commands`]: the table of all commands, and a file for each family.
//! - [`blocking`]: commands that wait. [`topics`]: publications. [`lua`]: scripts.
//!
//! **What this leaves out:** users, replication and cluster commands, tracking of keys for caches,
//! notifications, geo and HyperLogLog commands, and eventual keyspaces.

mod args;
mod batches;
mod blocking;
mod client;
mod commands;
mod context;
mod error;
mod gate;
mod lua;
mod resp;
mod serve;
mod state;
mod topics;

pub use commands::manual;
pub use gate::{ClientId, Computed, Config, Gate, Job, LEADER_WAIT_DEFAULT, Observer, Output};
pub use resp::Reply;
