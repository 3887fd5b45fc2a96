//! The places of leaders: how soon they move there, the load by which they spread, and the check of both.

use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::ShardId;
use kv_types::rng::Rng;
use kv_types::time::Instant;
use kv_types::wire::Load;

use crate::engine::{Check, FaultKind, FaultSpec, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::scenario::{Leaders, Scenario};

/// The settings of all servers of a run.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Placing {
    pub(in crate::kv) pause: Duration,
    /// The processor time that a server reports for each request.
    request_cost: Duration,
}

impl Placing {
    /// Half of the seeds leave the leaders where elections have put them: then most messages cross the network. So do
    /// runs whose checks may rely on that: they count elections or repetitions, or have neither crashes nor cuts.
    pub(in crate::kv) fn draw(scenario: &Scenario, seed: u64) -> Self {
        let deposes =
            |fault: &FaultSpec| matches!(fault.kind(), FaultKind::Crash | FaultKind::Partition);
        let may_move: bool = scenario.checks.is_empty()
            && scenario.never.is_empty()
            && scenario.faults.iter().any(deposes);
        let (seconds, millis): (u64, u64) = match Rng::fork(seed, "leaders").below(4) {
            0 if may_move => (10, 0),
            1 if may_move => (3, 20),
            _ => (300, 0),
        };
        let drawn = Self {
            pause: Duration::from_secs(seconds),
            request_cost: Duration::from_millis(millis),
        };
        let request_cost = Duration::from_nanos(scenario.cluster.request_cost);
        match scenario.cluster.leader_pause {
            Some(pause) => Self { pause: Duration::from_nanos(pause), request_cost },
            None => drawn,
        }
    }
}

/// The load of one server. It takes no simulated time, and each machine has a processor to spare.
#[derive(Debug)]
pub(in crate::kv) struct Meter {
    request_cost: Duration,
    /// The time of the last load, and the number of requests until then.
    last: Option<(Instant, u64)>,
}

impl Meter {
    /// None if requests cost nothing.
    pub(in crate::kv) fn new(Placing { request_cost, .. }: Placing) -> Option<Self> {
        (!request_cost.is_zero()).then_some(Self { request_cost, last: None })
    }

    /// The load since the last one; none before a second is over.
    pub(in crate::kv) fn take(&mut self, now: Instant, request_count: u64) -> Option<Load> {
        let (since, before) = *self.last.get_or_insert((now, request_count));
        let time: u128 = now.saturating_since(since).as_nanos();
        (time >= 1_000_000_000).then(|| {
            self.last = Some((now, request_count));
            let worked: u128 = self.request_cost.as_nanos() * u128::from(request_count - before);
            Load {
                executor_percent: (100 * worked / time).min(100) as u8,
                has_spare_processor: true,
            }
        })
    }
}

/// Checks that the leaders are as `run.leaders` says, and have not moved in the second half of the safety phase.
pub(in crate::kv) fn judge(wanted: Leaders, timeline: &Timeline) -> Check {
    const NAME: &str = "leaders";
    let end: u64 = timeline.safety;
    let move_count = |shard: &ShardId| timeline.elections(*shard, end / 2, end).len();
    if let Some(shard) = timeline.groups().find(|shard| move_count(shard) > 0) {
        let count: usize = move_count(&shard);
        return Check::fail(NAME, format!("{shard} got {count} new leaders under a steady load"));
    }
    let mut counts: SortedMap<ProcessId, usize> = SortedMap::new();
    for leader in timeline.groups().filter_map(|shard| timeline.leader(shard, end)) {
        *counts.entry(leader).or_default() += 1;
    }
    let (most, all) = (counts.values().copied().max().unwrap_or(0), timeline.groups().count());
    let detail = format!("one server leads {most} of {all} groups");
    match wanted {
        Leaders::Together if most == all => Check::pass(NAME, detail),
        Leaders::Spread if 2 * most <= all => Check::pass(NAME, detail),
        Leaders::Together | Leaders::Spread => Check::fail(NAME, detail),
    }
}
