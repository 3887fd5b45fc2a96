//! A log-structured merge tree.
//!
//! The tree keeps every version of every key that can still be read, sorted, and may be larger than
//! memory. It has no log of its own: the log of the groups whose state it holds is the log of its
//! memtable. It has no threads and no clock either: writes go to memory, and the work on the disk
//! is done in steps at the caller's choice.
//!
//! # The parts
//!
//! - Writes go to the active *memtable*. The caller *seals* it when it is large, and hands over its
//!   own state at this point of the log: the *metadata*, which the tree does not interpret, and the
//!   *watermarks* below which there are no reads ([`Watermarks`]).
//! - A *flush* writes a sealed memtable to a *table* of level 0. One edit of the *manifest* makes
//!   the table, the metadata and the range deletions part of the tree. So the tables hold exactly
//!   the entries that the metadata record as applied, and the log up to there may be released.
//! - A [*compaction*](compaction) merges runs of tables, or rewrites one table, and leaves out versions that cannot be
//!   read any more.
//! - A read asks memtables, level 0 and the levels in this order; the first version at or below the
//!   read's timestamp is the newest. Bloom filters spare most tables, the block cache most reads.
//!
//! # Order of durability
//!
//! The tables of an edit are synced first, then their names (the directory), then the edit. Tables
//! that an edit removes are deleted after it, when the last [`ReadView`] that may read them is
//! gone. Files that the manifest does not list are leftovers of a crash and are removed when the
//! tree is opened. A listed file that is missing or cut counts as corrupt blocks.
//!
//! Every checksum covers the content and its place, and is verified on every read, so that damage
//! is an error that names the file and the offset, and never an answer. Only the reads of a corrupt block fail, and it
//! can be [rebuilt](repair) from another replica.
//!
//! # Duties of the caller
//!
//! - Versions of one key ascend in the order of writes. Writing the same version again is allowed:
//!   replaying a log does that.
//! - There are no reads of a local id below the watermark that the last [`Tree::seal`] was given
//!   for it. Watermarks never go back, except to those of the last flush, when the tree is opened
//!   again.
//! - A local id that was deleted is never used again.
//! - Writes should pause at a [`Debt::pressure`] of 1000.
//!
//! **What this leaves out:** partitioned filters
//! and indexes (they are in memory, about 2 % of the data), compaction by several
//! threads, bulk loading of sorted entries.

mod ages;
mod backward;
mod block;
mod bloom;
mod cache;
mod checkpoint;
mod compacting;
mod compaction;
mod debt;
mod disk;
mod error;
mod flush;
mod install;
mod key;
mod manifest;
mod memtable;
mod merge;
mod open;
mod options;
mod prefetch;
pub(crate) mod repair;
mod retention;
mod scrub;
mod stats;
mod table;
#[cfg(test)]
mod tests;
mod tombstones;
mod tree;
mod verify;
mod version;
mod view;

pub(crate) use ages::AgeGroup;
pub(crate) use compaction::{Collection, Threshold};
pub use debt::{Debt, Share};
pub use error::{Corruption, TreeError, UnknownVersion};
pub use key::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub(crate) use open::ClosedTree;
pub use options::TreeOptions;
pub use prefetch::Prefetch;
pub use retention::Watermarks;
pub use stats::{TreeCounters, TreeStats};
pub use tree::{Progress, Tree};
pub use verify::{DAMAGE_MAX, Verification, verify};
pub(crate) use view::PAGE_ENTRIES_MAX;
pub use view::{Page, ReadView, Row, Scan, Visit};
