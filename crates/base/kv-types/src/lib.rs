//! The vocabulary of a distributed key-value store: all that nodes, stores and clients must agree on.
//!
//! Here are the messages ([`wire`]), the contract between a node and its store ([`storage`]), the
//! meaning of log entries ([`machine`], [`values`]), and the types that these are made of. Nothing
//! here knows a node, Raft's protocol or a client, and nothing does I/O (`no_std` makes the compiler
//! enforce this).
//!
//! Items that this documentation hides are for the other crates of the store, and may change in any
//! release.

#![no_std]
#![warn(clippy::wildcard_enum_match_arm)]

extern crate alloc;

#[macro_use]
mod testing;

mod base;
mod data;
pub mod machine;
pub mod observe;
mod topology;
pub mod wire;

// The folders group the sources; these are the public paths.
pub use base::{codec, id, level, rng, time};
pub use data::{
    access, etcd, eventual, feed, index, keyspace, lease, locks, op, program, read, revision,
    tables, txn, values,
};
pub use machine::storage;
pub use observe::status;
pub use testing::{marks, mutants};
pub use topology::{
    availability, cluster, cluster_time, gossip, group, oracle, plan, ring, runs, zones,
};
pub use wire::{connection, meeting};
