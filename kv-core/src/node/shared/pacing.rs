//! The pace of a node: a budget for writes, batches for lazy followers, and a brake for a store that falls behind.

use alloc::collections::VecDeque;
use core::mem;
use core::time::Duration;

use kv_types::id::ShardId;
use kv_types::storage::Entry;
use kv_types::time::Instant;
use kv_types::wire::Refusal;

use crate::raft::Group;
use crate::tables::ShardSet;

/// The turns of the followers that commits do not need. All shards of a node share them, and the first
/// entry after a quiet time has one at once.
#[derive(Debug, Default)]
pub(crate) struct LazyFollowers {
    /// The shards with entries for the next turn.
    owed: ShardSet,
    /// The earliest time of that turn.
    next_at: Instant,
    /// True if the present step is a turn.
    is_turn: bool,
}

impl LazyFollowers {
    pub(crate) fn deadline(&self) -> Option<(Instant, ShardId)> {
        Some((self.next_at, self.owed.iter().next()?))
    }

    /// Begins the end of a step, and touches the shards whose turn has come.
    pub(crate) fn begin(&mut self, now: Instant, touched: &mut ShardSet) {
        self.is_turn = now >= self.next_at;
        if self.is_turn {
            touched.extend(mem::take(&mut self.owed).iter());
        }
    }

    /// Serves the lazy followers of a touched group, now or in the next turn.
    pub(crate) fn serve(
        &mut self,
        now: Instant,
        pause: Duration,
        shard: ShardId,
        group: &mut Group,
    ) {
        if self.is_turn && group.serve_spares() {
            self.next_at = now + pause;
        } else if group.owes_spares() {
            self.owed.insert(shard);
        }
    }
}

/// Bytes of entries that the store has been given, to write or to apply, and has not answered for.
///
/// - Each answer takes off the oldest request, so the sum is exact whenever the store has caught up.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    requests: VecDeque<usize>,
    bytes: usize,
    /// The bytes of all requests so far.
    pub(crate) total_bytes: u64,
}

impl Backlog {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn on_request<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        let bytes: usize =
            entries.into_iter().map(|it| it.payload.len() + 2 * size_of::<Entry>()).sum();
        self.requests.push_back(bytes);
        self.bytes += bytes;
        self.total_bytes += bytes as u64;
    }

    pub(crate) fn on_answer(&mut self) {
        self.bytes -= self.requests.pop_front().unwrap_or(0);
    }
}

/// The node's budget for writes: bytes that are not applied yet, over all shards. It limits the
/// memory that a node needs for its clients while a majority cannot be reached.
///
/// - The bytes of all work that waits are taken, and no others.
#[derive(Debug)]
pub(crate) struct PendingBytes {
    max: usize,
    taken: usize,
}

impl PendingBytes {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, taken: 0 }
    }

    pub(crate) fn taken(&self) -> u64 {
        self.taken as u64
    }

    pub(crate) fn left(&self) -> usize {
        self.max.saturating_sub(self.taken)
    }

    /// Refuses work that exceeds the budget, unless there is no other.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), Refusal> {
        if self.taken + bytes <= self.max || self.taken == 0 {
            Ok(())
        } else {
            Err(Refusal::Overloaded)
        }
    }

    /// Takes bytes, even beyond the limit.
    pub(crate) fn take(&mut self, bytes: usize) {
        self.taken += bytes;
    }

    pub(crate) fn give_back(&mut self, bytes: usize) {
        self.taken -= bytes;
    }
}
