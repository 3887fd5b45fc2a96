//! `kv backup` and `kv restore`: the files, the progress and the answers around [`kv_transfer`].

mod disk;
mod follow;
mod once;
mod restore;
mod stages;
mod take;
mod verify;

pub(crate) use once::restore_once;
pub(crate) use restore::{abandon, restore};
pub(crate) use take::take;
pub(crate) use verify::verify;
