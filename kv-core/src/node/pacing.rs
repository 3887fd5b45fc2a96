//! The pace of replication: batches for spare followers, and a brake for a store that falls behind.

use alloc::collections::VecDeque;
use core::mem;
use core::time::Duration;

use super::Node;
use crate::id::ShardId;
use crate::raft::Group;
use crate::storage::Entry;
use crate::tables::ShardSet;
use crate::time::Instant;

/// The turns of the followers that commits do not need. All shards of a node share them, and the first
/// entry after a quiet time has one at once.
#[derive(Debug, Default)]
pub(super) struct Spares {
    /// The shards with entries for the next turn.
    owed: ShardSet,
    /// The earliest time of that turn.
    next_at: Instant,
    /// True if the present step is a turn.
    is_turn: bool,
}

impl Spares {
    pub(super) fn deadline(&self) -> Option<(Instant, ShardId)> {
        Some((self.next_at, self.owed.iter().next()?))
    }

    /// Begins the end of a step, and touches the shards whose turn has come.
    pub(super) fn begin(&mut self, now: Instant, touched: &mut ShardSet) {
        self.is_turn = now >= self.next_at;
        if self.is_turn {
            touched.extend(mem::take(&mut self.owed).iter());
        }
    }

    /// Lets the next turn come at `at`, unless it comes earlier.
    pub(super) fn hasten(&mut self, at: Instant) {
        self.next_at = self.next_at.min(at);
    }

    /// Serves the spare followers of a touched group, now or in the next turn.
    pub(super) fn serve(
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
pub(super) struct Backlog {
    requests: VecDeque<usize>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn on_request<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) {
        let bytes: usize =
            entries.into_iter().map(|it| it.payload.len() + 2 * size_of::<Entry>()).sum();
        self.requests.push_back(bytes);
        self.bytes += bytes;
    }

    pub(super) fn on_answer(&mut self) {
        self.bytes -= self.requests.pop_front().unwrap_or(0);
    }
}

impl Node {
    /// Returns whether the store is too far behind to take further entries of other leaders.
    pub(super) fn is_store_behind(&self) -> bool {
        self.unwritten.bytes + self.unapplied.bytes > 2 * self.config.pending_bytes_max
    }
}
