//! Eventual keyspaces: values that merge, so that no write needs a leader or a majority.
//!
//! The design is that of Dynamo (DeCandia et al., SOSP 2007, section 4). The [`Ring`] gives each shard of
//! a keyspace N *homes*. Any node takes a write: it changes its own [`Cell`] of the key, durably, and
//! pushes the whole cell to the homes, which merge it with theirs. Merging is commutative, associative
//! and idempotent, so cells may arrive in any order and any number of times.
//!
//! A cell on a node that is not its home is a *stray*: the node has stood in for a home, or has lost the
//! range. Both are handled alike. Every node goes through *passes* with every home, in which it finds by
//! a tree of hashes what that home lacks, and pushes it. A stray goes after passes with all its homes.
//!
//! # Rounds
//!
//! A tombstone may go once no copy of the deleted value is left anywhere. No clock can tell that, so all
//! hosts count *rounds* ([`Progress`]). A round ends when each host has begun and finished a pass with
//! each home within it. A round is *dirty* if any host had strays, a new ring, or an empty store in it.
//!
//! 1. After a clean round, every home has all tombstones of earlier rounds, and nobody else has cells.
//! 2. Older values are then only in messages, which name the round in which they were read. A store
//!    refuses those from before its last round, so two rounds later they can do no harm.
//! 3. The *horizon* then passes those tombstones, and all nodes drop them.
//!
//! So tombstones stay while any member is away, and a member may return after any time.
//!
//! The rows are in [`machine`](crate::machine), the protocol in `kv_core::node`.
//!
//! **What this leaves out:** lists, conditions, and old versions.

mod cell;
mod change;
mod counter;
mod message;
pub(crate) mod ring;
mod siblings;
mod status;
#[cfg(test)]
mod tests;
mod tree;

pub use cell::{AHEAD_MS_MAX, CELL_BYTES_MAX, Cell};
pub use change::{Action, Author, Effect};
pub use counter::{Origin, RETRY_ROUNDS};
pub use message::{
    Beacon, Body, Cells, Holdings, Losses, Message, Progress, Refused, Reply, Request, Served,
    Subject, Ticket, Unfilled,
};
pub use ring::{Placement, Ring};
pub use siblings::{Token, TokenError};
pub use status::{HostStatus, KeyspaceStatus};
pub use tree::{BUCKET_BITS, Probe, Span, Sum, position};
