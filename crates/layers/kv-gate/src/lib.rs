//! Redis' protocol on top of the store, without input or output.
//!
//! A [`Gate`] takes the bytes of Redis clients and the replies of nodes, and returns bytes for the
//! clients and requests for the nodes. It is an ordinary client of the cluster, with a
//! [`Router`](kv_router::Router) of its own. `kv-node` drives one on tokio, `kv-sim` several in its
//! simulated world.
//!
//! A command is an `async` function. No runtime is behind that: [`kv_task`] polls the tasks in the order in
//! which they were woken, so a run is a function of inputs and seed.
//!
//! From the top down; a part uses those below it:
//!
//! - [`gate`]: the interface for drivers. [`isolation`]: when a node counts as cut off from its cluster.
//! - [`serve`]: the commands of a connection in their order, and pipelines.
//! - [`groups`]: pipelines and scripts that share a transaction. [`crowd`]: the wait for more of them.
//!   [`sharing`]: which commands may share one. [`outbox`]: the messages that follow a commit.
//! - [`commands`]: the table of all commands, and a file for each family.
//! - [`blocking`]: commands that wait. [`scripting`]: one run of a script.
//! - [`context`]: one command, from its first read to its commit and its retries. [`pages`]: collections beyond the
//!   limits of one operation. [`deletions`]: deletes whose replies depend on the commit timestamp.
//! - [`state`]: all that tasks share, such as the connections and their memory. [`batches`] (the writes of
//!   pipelines), [`topics`] (publications) and [`changes`] (notifications) are parts of it with tasks of their own;
//!   [`tracking`] has the caches of clients, [`expiries`] their TTLs, and [`census`] counts keys for monitors.
//!   [`limits`] has the rate limits, [`audit`] the audit records, and [`revocation`] closes connections.
//!   [`draining`] sends clients to other nodes.
//! - [`lua`]: the sandbox of scripts.
//! - [`resp`]: requests from bytes, and replies to bytes. [`args`]: the words of a request. [`results`]: the
//!   answers of the store. [`error`]: the failures of commands. [`api`]: settings and outputs.
//!
//! **What this leaves out:** replication and cluster commands, and eventual keyspaces.

mod api;
mod args;
mod audit;
mod batches;
mod blocking;
mod census;
mod changes;
mod commands;
mod context;
mod crowd;
mod deletions;
mod draining;
mod error;
mod expiries;
mod gate;
mod groups;
mod isolation;
mod limits;
mod lua;
#[doc(hidden)]
pub mod mutants;
mod outbox;
mod pages;
mod resp;
mod results;
mod revocation;
mod scripting;
mod serve;
mod sharing;
mod state;
mod topics;
mod tracking;
mod upkeep;

pub use api::{
    ClientId, Computed, Config, Job, LEADER_WAIT_DEFAULT, Observer, Output, Sentinel, Stopwatch,
};
pub use changes::{DATABASE_COUNT, SYSTEM};
pub use commands::{Library, manual};
pub use gate::Gate;
pub use isolation::IsolationDetector;
pub use resp::Reply;
