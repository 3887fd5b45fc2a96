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
pub mod mutants;

pub mod access;
pub mod availability;
pub mod cluster;
pub mod codec;
pub mod connection;
pub mod eventual;
pub mod feed;
pub mod gossip;
pub mod group;
pub mod id;
pub mod index;
pub mod keyspace;
pub mod lease;
pub mod level;
pub mod locks;
pub mod machine;
#[doc(hidden)]
pub mod marks;
pub mod meeting;
pub mod observe;
pub mod op;
pub mod oracle;
pub mod program;
pub mod ring;
pub mod rng;
pub mod runs;
pub mod status;
pub mod storage;
pub mod tables;
pub mod time;
pub mod txn;
pub mod values;
pub mod wire;
