//! Blocking storage: a write-ahead log, the applied state, and the disks under them.
//!
//! This crate carries out the storage requests of a node
//! ([`kv_types::storage`]). It has no threads, no clock and no randomness of its own: a call does
//! its work and returns, and the driver decides on which thread and when. The same code runs in
//! production on [`OsVfs`](vfs::OsVfs) and in the simulator on [`SimDisk`](vfs::SimDisk).
//!
//! [`open`] is the entry point. It locks the data directory, checks its identity, recovers the log,
//! and returns three independent parts:
//!
//! - [`Log`](log::Log) makes appends durable. It is `Send`: production gives it a thread of its
//!   own.
//! - [`Engine`](engine::Engine) holds the applied state of all shards in a tree ([`lsm`]), brings
//!   it to the disk in bounded steps, and serves reads.
//! - [`IdentityFile`](identity::IdentityFile) names the node and cluster of the directory.
//!
//! A directory that is not open can be verified from end to end with [`doctor::check`].
//!
//! Read on in [`vfs`] (what a disk promises), [`log`] (the protocol of durability), [`lsm`],
//! [`engine`], [`scheduler`] (the order of requests), and [`writer`] (full disks).
//!
//! **What this leaves out:** the repair of damaged data, which takes other replicas.

#[macro_use]
pub mod mutants;

pub mod access;
mod causes;
pub mod doctor;
pub mod engine;
pub mod identity;
pub mod log;
pub mod lsm;
mod note;
pub mod recovery;
pub mod runs;
pub mod salvage;
pub mod scheduler;
pub mod scrub;
mod store;
pub mod vfs;
pub mod writer;

pub use lsm::UnknownVersion;
pub use store::aside::ASIDE_PREFIX;
pub use store::{OpenError, OpenOptions, Opened, open};
