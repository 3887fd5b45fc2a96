//! `kv backup` and `kv restore`.
//!
//! A backup is a [file](mod@file) with all keys of all keyspaces at one timestamp, in order. An incremental
//! one names the backup that it builds on, and has only the keys whose versions differ from that, and
//! those that are gone. Such files form a [chain], which is merged while it is read.
//!
//! The differences are found by walking the chain beside the cluster's listing ([`mod@take`]). So they are
//! right however long ago the last backup was, and whatever the cluster has forgotten since.
//!
//! **What this leaves out:** encryption, and versions: restored keys get new ones.

mod chain;
mod file;
mod restore;
mod take;
#[cfg(test)]
mod tests;
mod verify;

pub(crate) use restore::restore;
pub(crate) use take::take;
pub(crate) use verify::verify;
