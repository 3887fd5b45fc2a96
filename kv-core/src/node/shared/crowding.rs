//! Saving messages and syncs while the processor is scarce.
//!
//! A round of writes takes a dozen frames and several syncs, however few writes share it. While a node
//! waits for a processor longer than it runs, a quick round only takes the processor from other rounds. So a
//! *crowded* node makes fewer and larger ones:
//!
//! - Plain writes gather before their timestamps are requested ([`asking`](super::timestamps::asking)). Gatherings end
//!   on a beat of the wall clock, so the nodes of one machine make their rounds together. A node then syncs its own
//!   entries with those of other leaders, and the oracle confirms all requests at once.
//! - Followers [apply in batches](super::applying).
//! - Spare followers get their batches in the frames of heartbeats, or when a connection breaks.
//! - A heartbeat that is nearly due leaves with a round of writes, for which its receivers wake and sync anyway.
//! - The shards that the node leads send to the same few followers first.
//!
//! All this changes only the moments at which things happen, so safety does not depend on it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::Core;
use crate::id::NodeId;
use crate::time::Instant;

/// The time for which a round of confirmation asks only a majority, as a multiple of the usual one.
const NARROW_FACTOR: u32 = 6;
/// The time between two moments at which gatherings end, on the wall clock.
const BEAT: Duration = Duration::from_millis(8);
/// The least time between two requests for gathered writes, as a multiple of the oracle's last round trip.
const GATHER_FACTOR: u32 = 2;
/// The longest such time. A gathering may take a beat longer.
const GATHER_MAX: Duration = Duration::from_millis(12);
/// The time for which writes gather after some have shared a request. A lone writer would wait for nobody.
const COMPANY: Duration = Duration::from_millis(40);

impl Core {
    /// Sets whether the node waits for a processor longer than it runs. It then delays writes by
    /// up to 20 ms, so that more of them share each message and sync.
    pub(in crate::node) fn on_crowded(&mut self, is_crowded: bool) {
        if self.is_crowded != is_crowded {
            self.is_crowded = is_crowded;
            self.spares.hasten(self.now + self.config.spare_pause);
            self.choose_followers();
        }
    }

    /// The time for which a round of confirmation may leave out the nodes beyond a majority.
    pub(in crate::node) fn narrow_pause(&self) -> Duration {
        self.config.spare_pause * if self.is_crowded { NARROW_FACTOR } else { 1 }
    }

    /// The longest time between two turns of the spare followers. At a crowded node a heartbeat comes first.
    pub(in crate::node) fn lazy_pause(&self) -> Duration {
        let usual = self.config.spare_pause;
        match self.is_crowded && !usual.is_zero() {
            true => usual.max(2 * self.config.timings.heartbeat),
            false => usual,
        }
    }

    /// At a crowded node: makes the present step a turn of the spare followers.
    pub(in crate::node) fn call_lazy_followers(&mut self) {
        if self.is_crowded {
            self.spares.hasten(self.now);
            self.spares.begin(self.now, &mut self.touched);
        }
    }

    /// At a crowded node whose writes are about to leave: makes the heartbeat due now if it would come before the next
    /// ones. Returns whether it has.
    pub(in crate::node) fn hasten_heartbeat(&mut self) -> bool {
        let lead = BEAT.min(self.config.timings.heartbeat / 4);
        let is_near: bool =
            self.is_crowded && self.rounds.heartbeat_at.is_some_and(|at| at <= self.now + lead);
        if is_near {
            self.rounds.heartbeat_at = Some(self.now);
        }
        is_near
    }

    /// The end of a gathering that begins now, if writes last shared a request for timestamps at `shared_at`.
    pub(in crate::node) fn gathering_end(
        &self,
        shared_at: Instant,
        round_trip: Duration,
    ) -> Instant {
        if !self.is_crowded || round_trip.is_zero() || self.now >= shared_at + COMPANY {
            return self.now;
        }
        let least = (shared_at + (round_trip * GATHER_FACTOR).min(GATHER_MAX)).max(self.now);
        let wall = self.own_wall().saturating_add(least.saturating_since(self.now));
        least + (BEAT - Duration::from_nanos((wall.as_nanos() % BEAT.as_nanos()) as u64))
    }

    /// Tells the groups that this node leads which followers to prefer: when it is crowded, those that
    /// vote in most of them.
    pub(in crate::node) fn choose_followers(&mut self) {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for replica in self.replicas.values().filter(|it| self.is_crowded && it.is_leader()) {
            for voter in replica.group.configuration().all_voters() {
                *counts.entry(voter).or_default() += 1;
            }
        }
        let me = self.config.id;
        let mut favourites: Vec<NodeId> = counts.keys().copied().collect();
        favourites.sort_by_key(|node| (Reverse(counts[node]), node.0.wrapping_sub(me.0)));
        self.replicas.values_mut().for_each(|replica| replica.group.prefer(&favourites));
    }
}
