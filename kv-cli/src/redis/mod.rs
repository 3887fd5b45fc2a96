//! The way from Redis and back: its [`files`], and `kv migrate`.
//!
//! A migration joins the [`source`] as a replica, and stores the file that it gets in the [`target`]. Of the commands
//! that follow, the [`follower`] notes only the keys, and these are then read from the source and replaced whole. So no
//! command has to mean the same on both sides, no key expires here while it is prolonged there, and a step that is
//! repeated after a break does no harm. The price is that each change of a large key copies all of it.
//!
//! A source that does not allow replication is copied with `SCAN` and `DUMP` instead, and is not followed.
//!
//! [`migration`] has the order of the steps, the [`journal`] limits what they may delete, and [`compare`] checks the
//! result.
//!
//! `kv verify` uses the same connections for the server that is [`tested`].
//!
//! **What this leaves out:** Redis Cluster, and several sources for one database.

mod aof;
mod backlog;
mod compare;
mod files;
mod follower;
mod journal;
mod migration;
mod source;
mod survey;
mod target;
mod tested;
mod transport;
mod url;

pub(crate) use aof::reject_aof;
pub(crate) use files::{export, import};
pub(crate) use migration::migrate;
pub(crate) use tested::Tested;
pub(crate) use transport::{Tls, explained};
