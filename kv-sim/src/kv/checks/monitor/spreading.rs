//! The decisions of a meta leader to spread the leaders, against the loads that it knows.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::NodeId;
use kv_types::time::Instant;
use kv_types::wire::{LeadersMessage, Load};

use super::rule::Verdict;

/// The documented policy: leaders spread after three seconds at 80 % of a core, and stay so until all nodes together
/// have used less than half a core for six minutes, which are 36 pauses.
const BUSY_PERCENT: u8 = 80;
const BUSY_COUNT: u32 = 3;
const TOTAL_PERCENT: u32 = 50;
const PAUSES: u32 = 36;
/// Messages carry whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Spreading {
    busy_count: u32,
    reports: SortedMap<NodeId, Load>,
    /// The reports that the node has certainly taken. It ignores those of a member that it has just removed.
    taken: SortedMap<NodeId, Load>,
    /// The time of the last own load, that load, and the reports that had been taken by then.
    decision: (Instant, Load, SortedMap<NodeId, Load>),
    was_spread: bool,
    /// The node ignores some frames, so the monitor has two bounds for the end of the spreading.
    pub(super) may_until: Instant,
    pub(super) must_until: Instant,
    /// The end according to the last question, which counts once the node has answered.
    asked_until: Instant,
    /// The number of the latest run from which each peer has sent a frame.
    runs: BTreeMap<NodeId, u64>,
}

impl Spreading {
    pub(super) fn on_load(&mut self, now: Instant, own: Load, pause: Duration) {
        self.busy_count =
            if own.executor_percent >= BUSY_PERCENT { self.busy_count + 1 } else { 0 };
        let reports: SortedMap<NodeId, Load> = std::mem::take(&mut self.reports);
        self.was_spread = now < self.must_until;
        self.decision = (now, own, std::mem::take(&mut self.taken));
        if self.has_reason(own, &reports, now < self.may_until) {
            self.may_until = now + pause * PAUSES;
        }
    }

    /// The frame may have arrived in the same step as the load, and then the monitor learns of this only afterwards.
    pub(super) fn on_ignored(&mut self, from: NodeId) {
        // The node may have taken the report from an earlier frame. Each bound counts it the way that is least certain:
        // leaving it out would shrink the majority that needs a spare processor.
        for reports in [&mut self.taken, &mut self.decision.2] {
            if let Some(load) = reports.get_mut(&from) {
                *load = Load::default();
            }
        }
        if let Some(load) = self.reports.get_mut(&from) {
            load.has_spare_processor = true;
        }
    }

    /// Takes the stamp that ends a frame. The node drops a late frame of a peer's earlier run without an event.
    pub(super) fn on_stamp(&mut self, from: NodeId, run: u64) {
        let latest: &mut u64 = self.runs.entry(from).or_default();
        *latest = run.max(*latest);
        if run < *latest {
            self.on_ignored(from);
        }
    }

    fn has_reason(&self, own: Load, reports: &SortedMap<NodeId, Load>, is_spread: bool) -> bool {
        let total: u32 =
            reports.values().chain([&own]).map(|load| u32::from(load.executor_percent)).sum();
        let spare_count: usize = reports.values().filter(|load| load.has_spare_processor).count();
        let starts: bool = self.busy_count >= BUSY_COUNT && 2 * spare_count > reports.len();
        starts || (is_spread && total >= TOTAL_PERCENT)
    }

    pub(super) fn on_received(&mut self, now: Instant, from: NodeId, message: &LeadersMessage) {
        match *message {
            LeadersMessage::Ask { spread_ms } => {
                self.asked_until = now + Duration::from_millis(spread_ms);
                self.may_until = self.may_until.max(self.asked_until);
            }
            LeadersMessage::Report(load) => {
                self.reports.insert(from, load);
                self.taken.insert(from, load);
            }
            LeadersMessage::Chosen(_) => {}
        }
    }

    pub(super) fn on_sent(&mut self, message: &LeadersMessage, pause: Duration) -> Verdict {
        let (decided_at, own, ref taken) = self.decision;
        let is_obliged: bool = self.has_reason(own, taken, self.was_spread);
        match *message {
            LeadersMessage::Ask { spread_ms } => {
                let time = Duration::from_millis(spread_ms);
                self.must_until = self.must_until.max(decided_at + time);
                require!(
                    Placement,
                    time <= self.may_until.saturating_since(decided_at),
                    "spreads the leaders for {time:?} without the load for it"
                );
                require!(
                    Placement,
                    !is_obliged || time + ROUNDING >= pause * PAUSES,
                    "spreads the leaders for only {time:?} despite the load"
                );
            }
            LeadersMessage::Report(_) => self.must_until = self.must_until.max(self.asked_until),
            LeadersMessage::Chosen(_) => {}
        }
        Ok(())
    }
}
