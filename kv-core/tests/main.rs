//! The tests of kv-core from outside, as one program: each further one would be linked after every
//! edit, and would run only when the one before it has ended.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod availability;
mod configuration;
mod etcd;
mod gossip;
mod machine;
mod meta;
mod mutants;
mod node;
mod raft;
mod ring;
mod snapshot;
mod transactions;
mod values;
mod wire;
mod zones;
