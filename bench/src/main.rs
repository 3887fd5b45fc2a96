//! Measurements, each a subcommand that prints Markdown tables.

// The proxy module, which is shared with the tests, names the wire types through kv-core.
extern crate kv_types as kv_core;

mod check;
mod cluster;
mod disk;
#[cfg(feature = "storage-peers")]
mod engines;
#[cfg(feature = "storage-peers")]
mod machine;
mod stats;
#[cfg(feature = "storage-peers")]
mod storage;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(about = "Measures this project beside its peers")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// The history checker: verdicts and reading, and beside Porcupine.
    Check(check::Args),
    /// Three nodes against etcd and Redis: speed, faults, scaling, memory and overload.
    Cluster(cluster::Args),
    /// The client of etcd for bench/transfers.
    #[command(hide = true)]
    EtcdTransfers(cluster::etcd_transfers::Args),
    /// Garbage collection, indexes, SQL, TLS, change feeds and locks.
    Values(cluster::values::Args),
    /// The storage engine beside fjall, redb and RocksDB.
    #[cfg(feature = "storage-peers")]
    Storage(storage::Args),
    /// One phase set of one engine, in a process of its own.
    #[cfg(feature = "storage-peers")]
    #[command(hide = true)]
    StorageOne(storage::OneArgs),
    /// The storage engine beside fjall, redb and RocksDB; needs `--features storage-peers`.
    #[cfg(not(feature = "storage-peers"))]
    Storage {
        /// Whatever was typed behind it.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        _rest: Vec<String>,
    },
}

fn main() -> anyhow::Result<()> {
    match Args::parse().command {
        Command::Check(args) => check::run(&args),
        Command::Cluster(args) => cluster::run(&args),
        Command::EtcdTransfers(args) => cluster::etcd_transfers::run(&args),
        Command::Values(args) => cluster::values::run(&args),
        #[cfg(feature = "storage-peers")]
        Command::Storage(args) => storage::compare(&args),
        #[cfg(feature = "storage-peers")]
        Command::StorageOne(args) => storage::run_one(&args),
        #[cfg(not(feature = "storage-peers"))]
        Command::Storage { .. } => anyhow::bail!(
            "this build has no peers to measure the storage beside; type\n  \
             cargo run --release --manifest-path bench/Cargo.toml --features storage-peers -- storage"
        ),
    }
}
