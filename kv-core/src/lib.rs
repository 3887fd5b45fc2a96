//! The sans-IO core of a distributed key-value store.
//!
//! All decisions are made here, without any I/O: no files, sockets, clocks, threads or ambient
//! randomness (`no_std` makes the compiler enforce this). A driver feeds inputs and the time into a
//! [`Node`](node::Node) or a client `Router`, and carries out their outputs.
//! `kv-node` and `kv-client` are drivers on tokio, `kv-sim` is one on a simulated world; all three
//! run this same code.
//!
//! This crate holds the node and Raft. The types, the wire and the state machine are those of
//! [`kv_types`], and the client is `kv_router`.
//!
//! Start reading at [`node`], then [`raft`], [`kv_types::machine`] and [`kv_types::wire`].

#![no_std]
#![warn(clippy::wildcard_enum_match_arm)]

extern crate alloc;
#[macro_use]
extern crate kv_types;

pub mod deadlock;
pub mod gossip;
pub mod locks;
pub mod node;
pub mod observe;
pub mod oracle;
pub mod raft;
pub mod tables;
