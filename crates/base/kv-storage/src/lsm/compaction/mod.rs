//! Compaction: keeping the sorted runs few, and freeing the space of garbage.
//!
//! These are two jobs with different triggers:
//!
//! - [`tiers`] merges runs of similar size. That bounds the runs that a read consults, and writes each byte only a few
//!   times.
//! - [`garbage`] rewrites single tables that hold many versions which no read can see. That bounds the space.
//!
//! Both work in [pieces](piece) of a few tables. A piece goes on in steps of its caller's size and changes nothing
//! until it is complete; then one edit of the manifest exchanges the tables. So a compaction needs little free space
//! however large the tree is, a crash loses one piece, and urgent work waits for at most one. [`schedule`] chooses the
//! next.
//!
//! A table is ended only between two keys, never between two versions of one, so that no two tables of a level have
//! versions of the same key.
//!
//! None of this state is stored. Every tree between two pieces is valid by itself, also for release 0.5.0.

mod garbage;
mod piece;
mod schedule;
mod tiers;

pub(crate) use garbage::{Collection, Threshold};
pub(super) use piece::Piece;
pub(super) use schedule::{Inputs, Schedule, Task};
