//! Typed values and expiry: the meaning of every operation on one key.
//!
//! A key holds a string, a list, a set, a sorted set, a hash or a stream; a counter is a string of digits. An
//! [`Op`] is a function of the key's rows and of a [`Moment`], and of nothing else. So the same code
//! serves three callers:
//!
//! - **Apply** runs an update at its commit timestamp, and stores the rows that it makes.
//! - A **read** runs an operation, and throws the rows away.
//! - A **transaction** locks the key and has its updates run like reads, at the leader or on a [`Draft`].
//!   Its commit carries them as a [`Script`], which apply runs again on the same rows and at the same moments.
//!
//! # Rows
//!
//! The row of the key itself is its *head* ([`Datum`]). A collection is up to three counted B-trees
//! ([`tree`]) whose roots lie in the head, so a small collection is one row. All other nodes are
//! rows of their own ([`rows`]). A large string that was changed in part is such a tree too ([`text`]).
//! No operation scans, so none depends on tombstones or on the way in which the store has laid out its files.
//!
//! # Expiry
//!
//! The only clock is the clock part of the oracle's timestamps ([`time`]). A value exists at the
//! timestamps below its expiry, for every reader and on every replica, whether its rows have been
//! swept or not. A transaction that has seen a value must commit before that value expires.
//!
//! **What this leaves out:** the log, locks and the sweep, see [`machine`](crate::machine).
//! Operations on several keys are transactions ([`Compound`]).

mod compound;
mod draft;
mod hash;
mod head;
mod list;
pub(crate) mod op;
pub(crate) mod output;
mod patch;
mod record;
mod rows;
mod set;
mod slot;
mod sorted;
mod stream;
mod stream_op;
mod string;
mod text;
mod time;
mod tree;

pub use compound::{Algebra, BitLogic, Compound, Next};
pub use draft::{Draft, Lack};
pub use head::Head;
pub use op::{ELEMENTS_MAX, Lifetime, NAME_BYTES_MAX, OP_BYTES_MAX};
pub use op::{End, HashOp, KeyOp, ListOp, Only, Op, Script, SetOp, SortedOp, Span, StringOp, When};
pub use output::{Done, ErrorKind, Held, Kind, Number, Output, Trial, ValueError};
pub use patch::Patch;
pub use record::{Datum, Record};
pub use rows::WORK_MAX;
pub use stream::Facts;
pub use stream_op::{EntryId, Keep, NewId, StreamOp};
pub use time::{EXPIRY_MAX, Expiry, Moment};

pub(crate) use record::Flaw;
pub(crate) use rows::{Subtree, node_key, node_of};
pub(crate) use slot::{Saved, Slot};
pub(crate) use tree::subtrees_of;
