//! The way from Redis and back: its [`files`], and `kv migrate`.
//!
//! A migration joins the [`source`] as a replica, and stores the file that it gets in the [`target`]. Of the commands
//! that follow, the [`follower`] notes only the keys, and these are then read from the source and replaced whole. So no
//! command has to mean the same on both sides, no key expires here while it is prolonged there, and a step that is
//! repeated after a break does no harm. The price is that each change of a large key copies all of it.
//!
//! [`migration`] has the order of the steps, and [`compare`] the proof.
//!
//! **What this leaves out:** TLS to the source, and several sources at once.

mod compare;
mod files;
mod follower;
mod migration;
mod source;
mod target;

pub(crate) use files::{export, import};
pub(crate) use migration::migrate;
