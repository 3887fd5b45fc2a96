//! Sessions that read at replicas: kind `sessions`.
//!
//! Each client is one session. It writes keys, one at a time or two at once in a batch, each time
//! another value, and reads them at all levels: `sequential` and `stale` at whichever replica its
//! router draws, so that it hops from node to node, and `linearizable` in between. Batches go over
//! shards, so there is always something prepared somewhere.
//!
//! # Checks
//!
//! Versions are timestamps of one oracle, and the result of a read at a replica includes its
//! timestamp. So no search for an order is necessary ([`check`]).
//!
//! After a crash, a client resumes its session with a token.
//!
//! **What this leaves out:** deletes.

mod check;
mod client;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use crate::engine::{Boot, ProcessId};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `sessions`.
#[derive(Debug)]
pub(super) struct Sessions;

impl Workload for Sessions {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &["keys", "abandon_rate"], ..WorkloadKind::new("sessions", 16) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        client::spawn(scenario, &boot)
    }

    fn history(&self, scenario: &Scenario) -> Box<dyn History> {
        Box::new(check::SessionRecorder::new(scenario.cluster.shards))
    }
}

/// Freshness that a read must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    /// The current state.
    Linearizable,
    /// At least everything that the session has seen.
    Sequential,
    /// At most this old.
    Stale(Duration),
}

/// Operations of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SessionOp {
    /// Writes a value to one or two keys at once.
    Write {
        /// The keys.
        keys: Vec<Key>,
        /// The value.
        value: u64,
    },
    /// Reads a key.
    Read {
        /// The key.
        key: Key,
        /// Freshness of the read.
        freshness: Freshness,
    },
}

/// Results of an operation.
#[derive(Clone, Debug)]
enum SessionEnd {
    /// The write took effect.
    Written {
        /// Under this version.
        version: Timestamp,
    },
    /// The read succeeded.
    Read {
        /// Content of the key.
        found: Option<Found>,
        /// Timestamp of the read, if a replica served it.
        at: Option<Timestamp>,
        /// The server that answered.
        by: ProcessId,
    },
    /// The operation had no effect.
    Failed,
    /// The effect is unknown.
    Unknown,
}

/// One end of an operation of a session.
#[derive(Clone, Debug)]
struct SessionEvent {
    /// The session: the number of its client.
    session: u64,
    /// The operation.
    op: SessionOp,
    /// Its result; none when it begins.
    end: Option<SessionEnd>,
}
