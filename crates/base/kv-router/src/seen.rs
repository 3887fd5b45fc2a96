//! The token of a router's session: a timestamp at or above everything that the session has seen.
//!
//! A sequential read carries the token, and is answered as of that timestamp or a later one. So it
//! sees everything that the session wrote or read before, on any node.
//!
//! The token rises with the versions that were written and read, and with the timestamps of reads.
//! A linearizable read that finds nothing, a delete, and a scan in a transaction return no
//! timestamp. The session then has a *gap*: it has seen something of an unknown timestamp. Before
//! the next sequential read the router closes the gap: it takes a timestamp of the oracle, which is
//! above those of all acknowledged writes.

use kv_types::id::Timestamp;

/// The token of a session, and its gaps.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The highest timestamp that the oracle has given to a call. It is no part of the token.
    pub(super) issued: Timestamp,
    /// The token.
    at: Timestamp,
    /// The number of gaps so far: times at which the session saw something of an unknown timestamp.
    gap_count: u64,
    /// The number of gaps that are closed, because `at` is above them.
    closed_count: u64,
}

impl Seen {
    pub(super) fn at(&self) -> Timestamp {
        self.at
    }

    pub(super) fn gap_count(&self) -> u64 {
        self.gap_count
    }

    /// Returns whether the session may have seen something above its token.
    pub(super) fn has_gap(&self) -> bool {
        self.closed_count < self.gap_count
    }

    /// The session has seen everything up to a timestamp.
    pub(super) fn raise(&mut self, at: Timestamp) {
        self.at = self.at.max(at);
    }

    /// The session has seen a version, or the absence of one, which leaves a gap.
    pub(super) fn see(&mut self, version: Option<Timestamp>) {
        match version {
            Some(version) => self.raise(version),
            None => self.gap_count += 1,
        }
    }

    /// A timestamp closes the first `gap_count` gaps: it was taken after them.
    pub(super) fn close(&mut self, gap_count: u64, at: Timestamp) {
        self.raise(at);
        self.closed_count = self.closed_count.max(gap_count);
    }
}
