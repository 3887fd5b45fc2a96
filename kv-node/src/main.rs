//! `kv-node`: one node of the key-value store, on tokio.
//!
//! This is the production driver of [`kv_core::node::Node`]. It owns the sockets, the clock and the
//! disk, and carries out the decisions of the node, which are made in kv-core and simulated there.
//!
//! - [`executor`]: one thread per node owns the core and calls it. Start reading there.
//! - [`spinning`]: its look for work before it sleeps. [`scheduling`]: its share of the processors.
//! - [`disk`]: two more threads per node own the log and the applied state.
//! - [`listener`]: incoming connections, within a [`connection_limit`]. [`links`]: connections to peers.
//! - [`frames`]: connections over any byte stream. [`sockets`]: those over TCP.
//! - [`clients`]: requests of clients. [`replies`]: their answers, and the memory for them.
//! - [`join`]: from an empty directory to a member. [`discovery`]: why a node hears of no other.
//! - [`admin`]: status and dashboard over HTTP. [`observe`]: metrics, logs and traces.
//! - [`frontends`]: the ports for Redis' protocol and for HTTP.
//! - [`security`]: TLS, logins and the audit.
//! - [`dev`]: several nodes in one process. [`doctor`]: check of data. [`salvage`]: the last copy.
//!
//! A panic anywhere aborts the process, because others would go on counting on a half-dead node.
//!
//! **What this leaves out:** executors on more than one core.

mod admin;
mod args;
mod clients;
mod clock;
mod connection_limit;
mod copies;
mod counters;
mod dev;
mod discovery;
mod disk;
mod doctor;
mod error;
mod executor;
mod frames;
mod frontends;
mod join;
mod limits;
mod links;
mod listener;
mod memory;
mod observe;
mod open_files;
mod random;
mod replies;
mod run;
mod salvage;
mod scheduling;
mod security;
mod settings;
mod sockets;
mod spinning;
mod stop;

use clap::Parser as _;

use crate::args::{Args, Command};
use crate::error::NodeError;

fn main() -> std::process::ExitCode {
    let result = run(Args::parse());
    observe::logging::finish();
    result.unwrap_or_else(|error| {
        eprintln!("kv-node: {}", error.words());
        error.exit_code().into()
    })
}

fn run(args: Args) -> Result<std::process::ExitCode, NodeError> {
    match &args.command {
        Command::Start(args) => scheduling::choose(args.scheduling, || args.log.start("info"))?,
        // Between the messages of several nodes nobody would find the hints of `dev`.
        _ => observe::logging::LogArgs::default().start("warn")?,
    }
    abort_on_panic();
    if kv_core::mutants::compiled_in() {
        return Err(NodeError::Mutants);
    }
    open_files::raise();
    match args.command {
        Command::Start(args) => run::start((*args).into())?,
        Command::Monitoring { directory } => observe::write_files(&directory)?,
        Command::Tls(command) => security::authority::run(&command)?,
        Command::Dev(args) => dev::run(&args)?,
        Command::Salvage(args) => salvage::run(&args)?,
        Command::Doctor(args) => return doctor::run(&args),
    }
    Ok(std::process::ExitCode::SUCCESS)
}

fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!("{panic}\nthis is a bug; the process stops and can be started again");
        observe::logging::finish();
        std::process::abort();
    }));
}
