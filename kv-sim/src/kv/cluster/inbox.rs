//! Arrivals that wait for the next step of a node.
//!
//! A busy `kv-node` takes all that has come meanwhile as one step, and the answers of its store's threads are among
//! that. So a leadership can begin and end, or an entry be appended and replaced, before anything leaves the node.

use std::mem;
use std::time::Duration;

use kv_core::node::Arrival;
use kv_types::time::Instant;

/// The arrivals since the last step.
#[derive(Debug)]
pub(in crate::kv) struct Inbox {
    /// The time for which the first one waits.
    wait: Duration,
    arrivals: Vec<Arrival>,
    pub(in crate::kv) due_at: Option<Instant>,
}

impl Inbox {
    /// None if nothing is to wait.
    pub(in crate::kv) fn new(wait: Duration) -> Option<Self> {
        (!wait.is_zero()).then_some(Self { wait, arrivals: Vec::new(), due_at: None })
    }

    pub(in crate::kv) fn add(&mut self, now: Instant, arrivals: impl IntoIterator<Item = Arrival>) {
        self.arrivals.extend(arrivals);
        self.due_at.get_or_insert(now + self.wait);
    }

    pub(in crate::kv) fn take(&mut self) -> Vec<Arrival> {
        self.due_at = None;
        mem::take(&mut self.arrivals)
    }
}
