//! The history of [exchanges](Exchange), with the clock of the cluster and its times of calm.

use std::any::Any;

use kv_gate::Reply;
use kv_types::id::{ShardId, Timestamp};

use super::MILLISECOND;
use super::connections::Exchange;
use super::units::{Outcome, Unit, units};
use crate::engine::{Check, FaultKind, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::workload::History;
use crate::scenario::Scenario;

/// The time for which the locks and the places of a dead gate hold others up.
const AFTERMATH: u64 = 6_000 * MILLISECOND;

/// All that the checks know of a run.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) exchanges: &'a [Exchange],
    timeline: &'a Timeline,
    clock: &'a [(u64, u64)],
}

impl Run<'_> {
    /// The time within which a gate does its work in calm, with waits for locks.
    pub(super) fn soon(&self) -> u64 {
        400 * MILLISECOND + 20 * (self.scenario.network.latency.max + self.scenario.disk.sync.max)
    }

    /// Returns true if no fault and no election can be felt from `begin` to `end`.
    pub(super) fn is_calm(&self, begin: u64, end: u64) -> bool {
        use FaultKind::{Crash, Partition, Pause, PowerLoss, Triggered};
        // Other faults strike or are felt at times that the timeline does not know, and the bounds know no slow links.
        let is_timed =
            |kind: FaultKind| matches!(kind, Crash | Partition | Pause | PowerLoss | Triggered);
        let (shards, begin): (Vec<ShardId>, u64) =
            (self.timeline.shards().collect(), begin.saturating_sub(AFTERMATH));
        self.scenario.faults.iter().all(|fault| is_timed(fault.kind()))
            && self.scenario.network.links.is_empty()
            && begin > 0
            && begin + self.timeline.longest_calm(&shards, begin, end) >= end
    }

    /// Returns true if a unit without a result has met no fault, and has not waited for as long as it may.
    pub(super) fn is_given_up_early(&self, unit: &Unit) -> bool {
        // The router keeps up to a half of the time for the question about the outcome.
        unit.end - unit.begin < self.scenario.workload.operation_timeout / 2
            && self.is_calm(unit.begin, unit.end)
    }

    /// Returns true if only one node can have acted as the leader of the meta group from `begin` to `end`.
    pub(super) fn has_one_meta_leader(&self, begin: u64, end: u64) -> bool {
        self.timeline
            .elections(ShardId::META, begin.saturating_sub(self.timeline.settle), end)
            .is_empty()
    }

    /// The millisecond of the highest timestamp that was issued up to a time, or else that of the first one.
    pub(super) fn clock_ms(&self, now: u64) -> u64 {
        let count: usize = self.clock.partition_point(|(at, _)| *at <= now);
        self.clock.get(count.saturating_sub(1)).map_or(0, |(_, millis)| *millis)
    }
}

/// The history. Each answer is judged by the times of its own call, but only when all outcomes are known.
#[derive(Debug)]
pub(super) struct Record {
    judge: fn(&Run<'_>) -> Vec<Check>,
    exchanges: Vec<Exchange>,
    /// True times, each with the millisecond that timestamps reached then.
    clock: Vec<(u64, u64)>,
    operations: Operations,
}

impl Record {
    pub(super) fn boxed(judge: fn(&Run<'_>) -> Vec<Check>) -> Box<dyn History> {
        let (exchanges, clock, operations) = Default::default();
        Box::new(Self { judge, exchanges, clock, operations })
    }
}

impl History for Record {
    fn on_event(&mut self, _now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        // A native client may set the scene, and its calls are not judged.
        let Some(exchange) = event.downcast_ref::<Exchange>() else { return };
        for unit in units(exchange).unwrap_or_default() {
            match unit.outcome {
                Outcome::Done(replies) if matches!(replies[..], [Reply::Error(_)]) => {
                    self.operations.failed += 1
                }
                Outcome::Done(_) => self.operations.ok += 1,
                Outcome::Refused | Outcome::Failed => self.operations.failed += 1,
                Outcome::Unknown | Outcome::Lost => self.operations.unknown += 1,
            }
        }
        self.exchanges.push(exchange.clone());
    }

    fn on_issued(&mut self, now: u64, last: Timestamp) {
        if self.clock.last().is_none_or(|(_, millis)| *millis < last.millis()) {
            self.clock.push((now, last.millis()));
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        // The exchanges that were open at an early end are missing, and others may have seen their effects.
        match is_complete {
            true => (self.judge)(&Run {
                scenario,
                exchanges: &self.exchanges,
                timeline,
                clock: &self.clock,
            }),
            false => {
                vec![Check::skipped(scenario.workload.kind, "the run ended before this check")]
            }
        }
    }
}
