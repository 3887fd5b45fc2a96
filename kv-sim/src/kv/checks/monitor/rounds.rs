//! The confirmations on which the reads of one leader rest.
//!
//! A lease that is a little too long gives a stale read only if the clocks are at their worst, another leader is
//! elected at once, and it writes the very key. Its length is plain to see at every leader that is cut off.

use std::collections::VecDeque;
use std::time::Duration;

use kv_types::id::Round;
use kv_types::time::Instant;
use kv_types::wire::{Confirmation, PeerMessage};

use crate::scenario::Cluster;

const MILLION: u32 = 1_000_000;

#[derive(Debug)]
pub(super) struct Rounds {
    /// The time on the slowest clock in which the fastest one counts a whole election timeout; zero without leases.
    lease: Duration,
    /// The rounds without an answer, each with its process and its beginning.
    open: VecDeque<((u64, Round), Instant)>,
    /// The beginning of the last round that any peer has answered.
    answered: Option<Instant>,
}

impl Rounds {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let timeout: Duration = Duration::from_nanos(cluster.election_min);
        let lease = cluster.lease_drift.map(|ppm: u32| timeout * (MILLION - ppm) / (MILLION + ppm));
        Self { lease: lease.unwrap_or_default(), open: VecDeque::new(), answered: None }
    }

    pub(super) fn on_start(&mut self) {
        self.open.clear();
        self.answered = None;
    }

    pub(super) fn on_sent(&mut self, now: Instant, message: &PeerMessage) {
        if let PeerMessage::Confirm { boot, round, .. } = *message
            && self.open.back().is_none_or(|(last, _)| *last != (boot, round))
        {
            self.open.push_back(((boot, round), now));
        }
    }

    pub(super) fn on_received(&mut self, message: &PeerMessage) {
        if let PeerMessage::Confirmed(Confirmation { boot, round, .. }) = *message
            && let Some(at) = self.open.iter().position(|(id, _)| *id == (boot, round))
        {
            self.answered = self.open.drain(..=at).next_back().map(|(_, began)| began);
        }
    }

    /// Returns true if a peer has answered a round that began after a moment, or less than a lease before it.
    pub(super) fn cover(&self, moment: Instant) -> bool {
        self.answered.is_some_and(|began| moment <= began + self.lease)
    }
}
