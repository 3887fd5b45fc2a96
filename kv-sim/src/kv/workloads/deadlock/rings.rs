//! Records of rings of transactions that waited for each other, and the verdict on them.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::id::ShardId;

use crate::engine::{Check, Measures};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::txn::Further;
use crate::scenario::Scenario;

/// Longest time for which a ring of waits may stand while there is no fault at all, not even a lost
/// message.
const STANDS_MAX: Duration = Duration::from_secs(1);
/// Percentage of the rings during other faults that may stand that long in a row while nothing is
/// wrong except lost messages: each lost message costs a waiting client an attempt.
const LATE_MAX_PERCENT: usize = 1;
/// Longest time in a row for which any ring may stand while nothing is wrong except lost messages.
const STANDS_MAX_IN_CALM: Duration = Duration::from_secs(3);
/// Longest time for which a ring may stand during any faults, apart from outages: the longest wait for a lock,
/// and then some until the client learns of it.
const STANDS_MAX_WITH_FAULTS: Duration = Duration::from_secs(15);

/// The round trips and the messages that it takes to close a ring, to detect it and to tell its victim.
const ROUND_TRIPS_PER_RING: u64 = 12;
const MESSAGES_PER_RING: i32 = 12;
/// The time that a lost message costs.
const ATTEMPT: Duration = Duration::from_millis(500);

/// Events of a client's ring, which reach the history with the number of the client. A client has
/// one ring at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RingEvent {
    /// The last of its transactions has asked for the key of the next one.
    Closed {
        /// The shards of its keys: as many as there are transactions in it.
        shards: Vec<ShardId>,
        /// True if nothing breaks from here on.
        is_calm: bool,
    },
    /// The client has heard for the first time that one of them goes on or has ended.
    Broken,
    /// All of them have ended.
    Ended {
        /// Number of transactions that committed.
        committed_count: usize,
        /// Number of transactions that gave way, in a deadlock of the full size.
        victim_count: usize,
    },
}

/// Record of a ring that was closed. Times are true times in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ring {
    /// The shards of its keys: as many as there are transactions in it.
    pub(super) shards: Vec<ShardId>,
    pub(super) closed_at: u64,
    pub(super) broken_at: u64,
    pub(super) ended_at: u64,
    /// True if no fault can have been injected meanwhile.
    pub(super) is_calm: bool,
    /// Number of transactions that committed.
    pub(super) committed_count: usize,
    /// Number of transactions that gave way, in a deadlock of the full size.
    pub(super) victim_count: usize,
}

impl Ring {
    /// Transactions in it.
    pub(super) fn size(&self) -> usize {
        self.shards.len()
    }

    /// Time for which the ring stood.
    fn lasted(&self) -> Duration {
        Duration::from_nanos(self.broken_at - self.closed_at)
    }

    /// Returns true if no leader has changed either, which aborts transactions.
    fn is_undisturbed(&self, timeline: &Timeline) -> bool {
        let calm: u64 = timeline.longest_calm(&self.shards, self.closed_at, self.ended_at);
        self.is_calm && calm >= self.ended_at - self.closed_at
    }

    /// The longest part of that time in a row without any fault.
    fn calm(&self, timeline: &Timeline) -> Duration {
        let calm = timeline.longest_calm(&self.shards, self.closed_at, self.broken_at);
        Duration::from_nanos(calm)
    }
}

/// The rings of a run.
#[derive(Debug, Default)]
pub(super) struct Rings {
    /// Rings with transactions that have not ended, by client.
    open: BTreeMap<u64, Ring>,
    /// Rings that were closed and have ended.
    pub(super) ended: Vec<Ring>,
}

impl Rings {
    pub(super) fn on_ring(&mut self, now: u64, client: u64, event: &RingEvent) {
        match event {
            RingEvent::Closed { shards, is_calm } => {
                let ring = Ring {
                    shards: shards.clone(),
                    closed_at: now,
                    broken_at: now,
                    ended_at: now,
                    is_calm: *is_calm,
                    committed_count: 0,
                    victim_count: 0,
                };
                self.open.insert(client, ring);
            }
            RingEvent::Broken => {
                if let Some(ring) = self.open.get_mut(&client) {
                    ring.broken_at = now;
                }
            }
            RingEvent::Ended { committed_count, victim_count } => {
                let ended = self.open.remove(&client).map(|ring| Ring {
                    ended_at: now,
                    committed_count: *committed_count,
                    victim_count: *victim_count,
                    ..ring
                });
                self.ended.extend(ended);
            }
        }
    }
}

impl Further for Rings {
    fn on_event(&mut self, now: u64, event: &dyn Any) {
        if let Some((client, event)) = event.downcast_ref::<(u64, RingEvent)>() {
            self.on_ring(now, *client, event);
        }
    }

    fn judge(&self, _scenario: &Scenario, timeline: &Timeline, _committed: u64) -> Vec<Check> {
        vec![judge(&self.ended, timeline)]
    }

    fn measure(&self, timeline: &Timeline, measures: &mut Measures) {
        let milliseconds = |time: Duration| time.as_secs_f64() * 1e3;
        let calm = |ring: &Ring| milliseconds(ring.calm(timeline));
        measures.deadlocks_ms = self.ended.iter().map(|ring| milliseconds(ring.lasted())).collect();
        measures.deadlocks_calm_ms = self.ended.iter().map(calm).collect();
    }
}

/// Every ring was broken in time, and by one that gave way, unless something else broke meanwhile.
pub(super) fn judge(rings: &[Ring], timeline: &Timeline) -> Check {
    let name = "deadlocks";
    if let Some((ring, wrong)) =
        rings.iter().find_map(|ring| Some((ring, what_is_wrong(ring, timeline)?)))
    {
        let at = ring.closed_at as f64 / 1e9;
        let size = ring.size();
        return Check::fail(
            name,
            format!("a deadlock of {size} transactions that formed at {at:.3} s {wrong}"),
        );
    }
    let limit: Duration = with_latency(STANDS_MAX, timeline);
    let is_late = |ring: &&Ring| ring.calm(timeline) > limit;
    let (count, late_count) = (rings.len(), rings.iter().filter(is_late).count());
    let words = format!(
        "{late_count} of {count} deadlocks lasted longer than {limit:.1?} in a healthy cluster"
    );
    // It takes two lost messages to exceed the limit.
    let lost_twice: f64 = timeline.allowances.loss_chance(MESSAGES_PER_RING).powi(2);
    let expected: f64 = count as f64 * lost_twice;
    let late_max: f64 =
        (count * LATE_MAX_PERCENT) as f64 / 100.0 + expected + 4.0 * expected.sqrt();
    let calm_count = rings.iter().filter(|ring| ring.is_calm).count();
    if calm_count == 0 {
        Check::invalid(
            name,
            "no deadlock formed while the cluster was healthy: raise `run.safety_seconds`, or the \
             `interval_seconds` of the faults",
        )
    } else if late_count as f64 > late_max {
        Check::fail(name, words)
    } else {
        Check::pass(name, format!("{words}; {calm_count} without faults"))
    }
}

fn with_latency(limit: Duration, timeline: &Timeline) -> Duration {
    limit + Duration::from_nanos(timeline.allowances.for_round_trips(ROUND_TRIPS_PER_RING))
}

fn what_is_wrong(ring: &Ring, timeline: &Timeline) -> Option<String> {
    let (lasted, calm, allowances) = (ring.lasted(), ring.calm(timeline), &timeline.allowances);
    let (begin, end) = (ring.closed_at, ring.broken_at);
    let excused: u64 = allowances.outage(begin, end) + allowances.cut_off(None, begin, end);
    let is_undisturbed: bool = ring.is_undisturbed(timeline);
    let bound = match is_undisturbed {
        true => with_latency(STANDS_MAX, timeline),
        false => with_latency(STANDS_MAX_WITH_FAULTS, timeline) + Duration::from_nanos(excused),
    };
    if lasted > bound {
        return Some(format!("lasted {lasted:.1?}, longer than {bound:.1?}"));
    }
    let retries = ATTEMPT * allowances.retry_count(MESSAGES_PER_RING).saturating_sub(6) as u32;
    let bound = with_latency(STANDS_MAX_IN_CALM, timeline) + retries;
    if calm > bound {
        return Some(format!("lasted {calm:.1?} in a healthy cluster, longer than {bound:.1?}"));
    }
    let (committed, victims) = (ring.committed_count, ring.victim_count);
    let is_as_planted = victims == 1 && committed + victims == ring.size();
    (is_undisturbed && !is_as_planted)
        .then(|| format!("was resolved by aborting {victims}, and {committed} committed"))
}
