//! `kv-node`: one node of the key-value store, on tokio.
//!
//! This is the production driver of [`kv_core::node::Node`]. It owns the sockets, the clock and the
//! disk, and carries out the decisions of the node, which are made in kv-core and simulated there.
//!
//! - [`runtime`]: one thread per node owns the core and calls it. Start reading at [`runtime::executor`].
//! - [`disk`]: two more threads per node own the log and the applied state.
//! - [`net`]: connections of peers and clients.
//! - [`bootstrap`]: from an empty directory to a cluster member.
//! - [`config`]: options from the command line, the environment and a file.
//! - [`admin`]: status and dashboard over HTTP. [`observe`]: metrics, logs and traces.
//! - [`frontends`]: the ports for the Redis, HTTP and etcd APIs.
//! - [`security`]: TLS, logins and the audit.
//! - [`dev`]: several nodes in one process. [`doctor`]: check of data. [`salvage`]: the last copy.
//!
//! A panic anywhere aborts the process, because others would go on counting on a half-dead node.
//!
//! **What this leaves out:** executors on more than one core.

mod admin;
mod bootstrap;
mod commands;
mod config;
mod dev;
mod disk;
mod doctor;
mod error;
mod frontends;
mod health;
mod net;
mod observe;
mod recover;
mod runtime;
mod salvage;
mod secrets;
mod security;

// A dependency only for the features that it selects.
use kv_features as _;

fn main() -> std::process::ExitCode {
    let result = commands::carry_out();
    observe::logging::finish();
    result.unwrap_or_else(|error| {
        eprintln!("kv-node: {}", secrets::hidden(&error.words()));
        error.exit_code().into()
    })
}
