//! Backups, restores and imports. All of it is written against [`kv_task::Handle`], readers and writers, so `kv` and
//! the simulator run the same code.
//!
//! Keys travel as [records](record), each a string or one element of a collection, so no collection has to fit into
//! memory. They are [stored](store) in rounds, and storing a round again does no harm.
//!
//! A backup is a [file](mod@file) with all keys of all keyspaces at one timestamp, in order. An incremental one has the
//! keys that have changed or gone since its base. Such files form a [chain], which is merged while it is read.
//!
//! The differences are found by walking the chain beside the cluster's listing ([`take`]). So they are
//! right however long ago the last backup was, and whatever the cluster has forgotten since.
//!
//! A cluster can [schedule] its own backups, and add [continuous] restore points between them. All kinds of
//! restores are a [job]. Redis's files are read and written by [`rdb`], and their values stored by a [`Load`].
//!
//! **What this leaves out:** encryption, and versions: restored keys get new ones.

mod atomic;
mod chain;
mod clocks;
mod cluster;
mod continuous;
mod etcd;
mod file;
mod gaps;
pub mod groups;
mod handoff;
mod kinds;
mod leased;
mod load;
pub mod moment;
#[doc(hidden)]
pub mod mutants;
mod permissions;
pub mod rdb;
pub mod record;
mod restore;
mod schedule;
mod seal;
mod store;
mod take;
#[cfg(test)]
mod tests;
mod undelete;
mod value;

pub use atomic::{Existing, import_atomically, import_atomically_with};
pub use chain::{Chain, Shelf};
pub use clocks::{SourceTime, advance_time};
pub use cluster::{Cluster, Sizes};
pub use continuous::{
    Archive, ChangeFile, Replay, RestorePoint, Selection, abandon, standby_position,
};
pub use etcd::leased_etcd_keys;
pub use file::{EXTENSION, Files, Flaw, Header, Space, Storage, Upload};
pub use gaps::Gap;
pub use handoff::await_handoff;
pub use kinds::Kinds;
pub use leased::leased_keys;
pub use load::{Fence, Load, operations, patiently};
pub use permissions::PermissionChanges;
pub use restore::{MissingIndex, Plan, Restore, job};
pub use schedule::{Schedule, Scheduler};
pub use seal::sealed_keyspaces;
pub use store::{ImportOptions, KEEP_PERSISTENT, import, import_with};
pub use take::{Attempt, Backup};
pub use undelete::{Undelete, Undeleted};
pub use value::{AHEAD_KEYS, Value};

/// The failure of a transfer. *If it was writing keys, some of them may be there; otherwise nothing was changed.*
#[derive(Debug)]
pub enum Error<E> {
    /// A call has failed.
    Store(E),
    /// The write of this key has failed.
    Key(bytes::Bytes, E),
    /// Some shards have not learned of a keyspace in time.
    NotFollowed,
    /// Another writer has changed the [`Fence`].
    Fenced,
    /// A backup cannot be read.
    Flaw(Flaw),
    /// The output cannot be written.
    Output(std::io::Error),
    /// The request does not fit the data: the reason, and the remedy if there is one.
    Refused(String, Option<String>),
}

impl<E: kv_task::StoreError> From<E> for Error<E> {
    fn from(error: E) -> Self {
        Self::Store(error)
    }
}

impl<E> From<Flaw> for Error<E> {
    fn from(flaw: Flaw) -> Self {
        Self::Flaw(flaw)
    }
}
