//! The sans-IO core of a distributed key-value store.
//!
//! All decisions are made here, without any I/O: no files, sockets, clocks, threads or ambient
//! randomness (`no_std` makes the compiler enforce this). A driver feeds inputs and the time into a
//! [`Node`](node::Node) or a client [`Router`](client::Router), and carries out their outputs.
//! `kv-node` and `kv-client` are drivers on tokio, `kv-sim` is one on a simulated world; all three
//! run this same code.
//!
//! Start reading at [`node`], then [`raft`], [`machine`], [`client`] and [`wire`].

#![no_std]
#![warn(clippy::wildcard_enum_match_arm)]

extern crate alloc;

#[macro_use]
pub mod mutants;

pub mod availability;
pub mod client;
pub mod cluster;
pub mod codec;
pub mod connection;
pub mod deadlock;
pub mod eventual;
pub mod gossip;
pub mod id;
pub mod keyspace;
pub mod level;
pub mod locks;
pub mod machine;
pub mod meeting;
pub mod node;
pub mod observe;
pub mod op;
pub mod oracle;
pub mod raft;
pub mod ring;
pub mod rng;
pub mod runs;
pub mod storage;
pub mod tables;
pub mod time;
pub mod txn;
pub mod values;
pub mod wire;
