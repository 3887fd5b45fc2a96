//! The session of a router, and the ids of its requests and transactions.
//!
//! A session acknowledges the answers that it has got, and servers then forget these results. A
//! commit with an unknown outcome stays unacknowledged, so that it can still be asked for. This
//! must end at some point, because servers also keep all later results until then.
//!
//! A shard remembers a limited number of results of a session. While one request is stuck, behind a lock
//! or in a pause, later ones would push its result out, and its outcome would be unknown for good. So
//! the router goes on with another session before that happens.

use alloc::collections::{BTreeMap, BTreeSet};

use kv_types::id::{RESULTS_PER_SESSION_MAX, RequestId, SessionId, ShardId};
use kv_types::tables::SortedMap;
use kv_types::txn::TxnId;

use super::Call;

/// The number of unknown outcomes that a client keeps unacknowledged. Beyond that the oldest is
/// given up.
pub const UNKNOWN_MAX: usize = 64;
/// The number of later requests after which an unknown outcome is given up. It is half of the
/// results that a shard remembers of a session, so that unknown outcomes never displace a result
/// that is still needed.
pub const UNKNOWN_AGE_MAX: u64 = RESULTS_PER_SESSION_MAX as u64 / 2;

/// The number of later requests to the shard of an unfinished one that end a session. Transactions that
/// have begun in it may add some.
const LATER_MAX: u64 = RESULTS_PER_SESSION_MAX as u64 / 8 * 7;

/// The session of a router, and the numbers that it has given out.
#[derive(Debug, Default)]
pub(super) struct Ids {
    /// The session; none before it is opened, and after it was lost.
    pub(super) session: Option<SessionId>,
    last_sequence: u64,
    /// The last sequence before this session.
    opened_after: u64,
    /// Sequences of requests that have not ended, each with its shard and the count there.
    unfinished: BTreeMap<u64, (ShardId, u64)>,
    /// The number of requests so far, by shard.
    counts: SortedMap<ShardId, u64>,
    /// Sequences of commits of this session whose outcome is unknown, and may be asked for.
    unknown: BTreeSet<u64>,
    /// Number of the last transaction that was named.
    last_txn: u64,
}

impl Ids {
    /// Goes on with another session.
    pub(super) fn open(&mut self, session: SessionId) {
        self.unknown.clear();
        (self.session, self.opened_after) = (Some(session), self.last_sequence);
    }

    /// The next request id of a session, for a request that `shard` decides. It counts as unfinished until
    /// [`Ids::end`].
    pub(super) fn request(&mut self, session: SessionId, shard: ShardId) -> RequestId {
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        let count = self.count(shard);
        self.unfinished.insert(sequence, (shard, count));
        RequestId { session, sequence, acked_below: self.acked_below(sequence) }
    }

    /// Counts a result that a shard is going to remember.
    pub(super) fn count(&mut self, shard: ShardId) -> u64 {
        let count = self.counts.entry(shard).or_default();
        *count += 1;
        // Requests to other shards are no reason to look.
        let last_suspect = self.last_sequence.saturating_sub(LATER_MAX);
        let old = self
            .unfinished
            .range(self.opened_after + 1..)
            .take_while(|(it, _)| **it <= last_suspect);
        let oldest = old.map(|(_, place)| place).find(|(of, _)| *of == shard);
        if oldest.is_some_and(|(_, then)| *count >= then + LATER_MAX) {
            self.session = None;
        }
        *count
    }

    /// The next name of a transaction.
    pub(super) fn txn(&mut self, session: SessionId) -> TxnId {
        self.last_txn += 1;
        TxnId { session, number: self.last_txn }
    }

    /// A request has ended: it was answered or given up.
    pub(super) fn end(&mut self, request: RequestId) {
        self.unfinished.remove(&request.sequence);
    }

    /// Keeps a request with an unknown outcome unacknowledged.
    pub(super) fn keep_unknown(&mut self, request: RequestId) {
        if self.session == Some(request.session) {
            self.unknown.insert(request.sequence);
        }
    }

    /// A call was answered. If it was a question for an outcome, that needs no further question.
    pub(super) fn note_answered(&mut self, call: &Call) {
        if let Call::Outcome { id } = call
            && self.session == Some(id.txn.session)
        {
            self.unknown.remove(&id.sequence);
        }
    }

    /// The sequence below which every request has been answered or given up.
    fn acked_below(&mut self, sequence: u64) -> u64 {
        while let Some(oldest) = self.unknown.first()
            && (self.unknown.len() > UNKNOWN_MAX || oldest + UNKNOWN_AGE_MAX < sequence)
        {
            self.unknown.pop_first();
        }
        let waited_for = self.unfinished.keys().next().into_iter().chain(self.unknown.first());
        waited_for.min().copied().unwrap_or(sequence)
    }
}
