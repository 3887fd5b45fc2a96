//! The session table: results of requests that ran, so that a retry gets its result and does not
//! run again (Raft thesis, section 6.3).
//!
//! The table is a bounded part of the replicated state, so the log alone decides which sessions it
//! forgets. The `floor` marks how far it has forgotten them: a session at or below the floor that
//! is not in the table may have been there, so its requests are refused instead of run a second
//! time.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{RESULTS_PER_SESSION_MAX, RequestId, SessionId, Timestamp};
use crate::op::WriteResult;
use crate::txn::{TxnId, TxnOutcome};

/// The number of sessions that one shard remembers. Beyond that the oldest session is forgotten.
pub const SESSIONS_PER_SHARD_MAX: usize = 4_096;
/// The same limit for a mutant that forgets sessions often.
const SESSIONS_OF_MUTANT: usize = 3;

/// The result of a request.
///
/// A client should use each id for one request only. If it does not, the variant shows the
/// difference, and for steps of transactions also the [`TxnId`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Remembered {
    /// A write ran.
    Written(WriteResult),
    /// A transaction prepared.
    Prepared {
        /// The transaction.
        txn: TxnId,
        /// The least commit timestamp that the shard could take.
        min_commit: Timestamp,
    },
    /// A transaction was decided.
    Decided {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        outcome: TxnOutcome,
    },
    /// A write ran at this timestamp, and its result is a row.
    InRow(Timestamp),
}

impl Remembered {
    fn row(self) -> Option<Timestamp> {
        let Self::InRow(at) = self else { return None };
        Some(at)
    }
}

/// The state of a request in the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// The request ran, with this result.
    Before(Remembered),
    /// The request has not run, and may run.
    Never,
    /// The client has given the request up. It may have run; this is forgotten.
    Superseded,
    /// The session is unknown and may have been forgotten.
    Expired,
}

/// The results of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    /// Requests below it are superseded.
    acked_below: u64,
    /// Results from `acked_below` up, in the order of their sequences. Most sessions have one, and a B-tree
    /// would take the room of eleven.
    results: VecDeque<(u64, Remembered)>,
}

impl Session {
    /// The position of a result, or else the one that it would get.
    fn position(&self, sequence: u64) -> Result<usize, usize> {
        self.results.binary_search_by_key(&sequence, |(sequence, _)| *sequence)
    }
}

/// The results of all sessions that a shard remembers.
///
/// - Every session with `opened_ts > floor` that ever ran a request here is in the table.
/// - At most [`SESSIONS_PER_SHARD_MAX`] sessions, each with at most [`RESULTS_PER_SESSION_MAX`]
///   results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTable {
    sessions: BTreeMap<SessionId, Session>,
    floor: Timestamp,
    /// Results in rows that were forgotten; empty between two entries.
    pub(super) forgotten_rows: Vec<Timestamp>,
}

impl SessionTable {
    /// A table without sessions that has forgotten those up to `floor`.
    pub(super) fn with_floor(floor: Timestamp) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Sessions up to here may have been forgotten.
    pub(super) fn floor(&self) -> Timestamp {
        self.floor
    }

    /// The sessions, in order, for [`SessionTable::restore`].
    pub(super) fn sessions(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        self.sessions.iter()
    }

    /// Puts back a session that was there before.
    pub(super) fn restore(&mut self, id: SessionId, session: Session) {
        self.sessions.insert(id, session);
    }

    /// The state of `request`.
    pub(super) fn look_up(&self, request: &RequestId) -> Seen {
        let Some(session) = self.sessions.get(&request.session) else {
            let may_be_forgotten =
                request.session.opened_ts <= self.floor && !planted!(ForgottenSessionRunsAgain);
            return if may_be_forgotten { Seen::Expired } else { Seen::Never };
        };
        match session.position(request.sequence) {
            Ok(at) => Seen::Before(session.results[at].1.clone()),
            Err(_) if request.sequence < session.acked_below => Seen::Superseded,
            Err(_) => Seen::Never,
        }
    }

    /// Remembers the result of a request that just ran.
    pub(super) fn record(&mut self, request: &RequestId, result: Remembered) {
        let new = || Session { acked_below: 0, results: VecDeque::with_capacity(2) };
        let session = self.sessions.entry(request.session).or_insert_with(new);
        match session.position(request.sequence) {
            Ok(at) => session.results[at].1 = result,
            Err(at) => session.results.insert(at, (request.sequence, result)),
        }
        session.acked_below = session.acked_below.max(request.acked_below);
        while let Some((_, result)) =
            session.results.pop_front_if(|(oldest, _)| *oldest < session.acked_below)
        {
            self.forgotten_rows.extend(result.row());
        }
        if session.results.len() > RESULTS_PER_SESSION_MAX
            && let Some((oldest, result)) = session.results.pop_front()
        {
            session.acked_below = oldest + 1;
            self.forgotten_rows.extend(result.row());
        }
        if session.results.capacity() > 8 * session.results.len().max(2) {
            session.results.shrink_to(2 * session.results.len().max(1));
        }
        self.forget_oldest();
    }

    fn forget_oldest(&mut self) {
        let few = planted!(ForgottenSessionRunsAgain);
        while self.sessions.len() > if few { SESSIONS_OF_MUTANT } else { SESSIONS_PER_SHARD_MAX } {
            if let Some((forgotten, session)) = self.sessions.pop_first() {
                self.forgotten_rows
                    .extend(session.results.into_iter().filter_map(|(_, it)| it.row()));
                self.floor = self.floor.max(forgotten.opened_ts);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(opened_ts: u64, sequence: u64, acked_below: u64) -> RequestId {
        let session = SessionId { opened_ts: Timestamp(opened_ts), nonce: 7 };
        RequestId { session, sequence, acked_below }
    }

    fn put(version: u64) -> Remembered {
        Remembered::Written(WriteResult::Put { version: Timestamp(version) })
    }

    #[test]
    fn retry_is_answered_from_the_table() {
        let mut table = SessionTable::default();
        assert_eq!(table.look_up(&request(1, 1, 1)), Seen::Never);
        table.record(&request(1, 1, 1), put(5));
        assert_eq!(table.look_up(&request(1, 1, 1)), Seen::Before(put(5)));
        assert_eq!(table.look_up(&request(1, 2, 1)), Seen::Never);
    }

    #[test]
    fn acknowledged_result_is_forgotten_and_its_late_copy_does_not_run() {
        let mut table = SessionTable::default();
        table.record(&request(1, 1, 1), put(5));
        table.record(&request(1, 2, 2), put(6));
        assert_eq!(table.look_up(&request(1, 1, 1)), Seen::Superseded);
        assert_eq!(table.look_up(&request(1, 2, 2)), Seen::Before(put(6)));
    }

    #[test]
    fn forgotten_session_is_refused_and_newer_ones_run() {
        let mut table = SessionTable::default();
        for opened in 1..=SESSIONS_PER_SHARD_MAX as u64 + 1 {
            table.record(&request(opened, 1, 1), put(opened));
        }
        assert_eq!(table.look_up(&request(1, 1, 1)), Seen::Expired);
        assert_eq!(table.look_up(&request(2, 1, 1)), Seen::Before(put(2)));
        assert_eq!(table.look_up(&request(9_000, 1, 1)), Seen::Never);
    }

    #[test]
    fn results_beyond_the_window_are_forgotten_as_given_up() {
        let mut table = SessionTable::default();
        for sequence in 1..=RESULTS_PER_SESSION_MAX as u64 + 1 {
            table.record(&request(1, sequence, 1), put(sequence));
        }
        assert_eq!(table.look_up(&request(1, 1, 1)), Seen::Superseded);
        assert_eq!(table.look_up(&request(1, 2, 1)), Seen::Before(put(2)));
    }
}
