//! The last contact with each node.
//!
//! A reply may take longer than the timeout of an attempt, because it is large, or because earlier
//! replies are sent first. A second request would only make that worse. So an attempt goes on as
//! long as bytes come from its node. It ends if that node answers a later attempt, because then
//! this one was passed over.

use core::time::Duration;

use kv_types::id::Address;
use kv_types::tables::SortedMap;
use kv_types::time::Instant;

/// The last contact with each node.
#[derive(Debug)]
pub(super) struct Heard {
    /// The time for which an attempt is worth waiting for after a contact.
    patience: Duration,
    nodes: SortedMap<Address, LastHeard>,
}

/// The last contact with a node.
#[derive(Clone, Copy, Debug)]
struct LastHeard {
    at: Instant,
    /// Correlation of the newest attempt that was answered.
    newest: u64,
}

impl Heard {
    /// No contact so far.
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, nodes: SortedMap::new() }
    }

    /// Notes that bytes have come from a node, with the correlation of the reply, or 0 if there is
    /// no whole one.
    pub(super) fn note(&mut self, now: Instant, from: &Address, correlation: u64) {
        if let Some(last) = self.nodes.get_mut(from) {
            *last = LastHeard { at: now, newest: last.newest.max(correlation) };
            return;
        }
        self.nodes.retain(|_, last| last.at + self.patience > now);
        self.nodes.insert(from.clone(), LastHeard { at: now, newest: correlation });
    }

    /// The time until which the answer to an attempt may be on its way; none if it is not.
    pub(super) fn due_until(
        &self,
        now: Instant,
        to: &Address,
        correlation: u64,
    ) -> Option<Instant> {
        let last = self.nodes.get(to)?;
        let until = last.at + self.patience;
        (last.newest <= correlation && until > now).then_some(until)
    }
}
