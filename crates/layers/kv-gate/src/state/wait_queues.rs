//! The clients that wait for a key. [`blocking`](crate::blocking) has the rules.

use std::collections::{BTreeSet, VecDeque};

use kv_task::TaskId;
use kv_types::id::Timestamp;
use kv_types::op::Key;

use crate::api::ClientId;
use crate::mutants::Mutant;
use crate::resp::Reply;

/// The state of a client that waits.
#[derive(Debug, Default)]
pub(crate) struct Blocked {
    pub(crate) wake_ups: VecDeque<Key>,
    /// The number of its queues whose leaders do not know of this gate yet.
    pub(crate) unregistered_count: usize,
    /// The reply with which `CLIENT UNBLOCK` ends the wait.
    pub(crate) release: Option<Reply>,
}

impl Blocked {
    /// Returns whether no client that comes from now on passes this one. Only then is it listed as blocked.
    pub(crate) fn is_registered(&self) -> bool {
        self.unregistered_count == 0 || kv_types::planted!(Mutant::BlockedBeforeHeard)
    }
}

/// The time of arrival, the order among those with the same one, and the client.
pub(crate) type Waiter = (Timestamp, u64, ClientId);

/// The clients of this gate that wait for one key and lane.
#[derive(Debug)]
pub(crate) struct WaitQueue {
    pub(crate) task: TaskId,
    pub(crate) waiters: BTreeSet<Waiter>,
    /// True once the leader has answered.
    pub(crate) is_registered: bool,
}
