//! What a correct store may need in this run: the one place from which checks take their allowances.
//!
//! A limit that suits a quiet local network raises false alarms across continents, under message loss or during an
//! outage. Times are true times in nanoseconds.

use std::collections::BTreeMap;

use crate::engine::{Conditions, FaultSpec, Fitness, Health, Latency, MILLION, TimelineFault};
use crate::scenario::Scenario;

/// The round trip for which the fixed limits of the checks are made.
const LOCAL_ROUND_TRIP: u64 = 10_000_000;
/// The events that a node handles for one round trip, and the bytes that it sends.
const EVENTS_PER_ROUND_TRIP: u64 = 10;
const BYTES_PER_ROUND_TRIP: u64 = 4_096;

/// The inspections at which something was the case, in order.
#[derive(Debug, Default)]
struct Moments(Vec<u64>);

impl Moments {
    /// At least the time for which it was the case, because it may begin and end between two inspections.
    fn time_within(&self, begin: u64, end: u64) -> u64 {
        let position = |time: u64| self.0.partition_point(|at| *at <= time);
        let count = position(end + Health::INTERVAL) - position(begin.min(end));
        if count == 0 { 0 } else { (count as u64 + 1) * Health::INTERVAL }
    }
}

#[derive(Debug)]
pub(crate) struct Allowances {
    round_trip: u64,
    /// The share of messages that may be lost or too late, in a million.
    loss_rate: u32,
    without_quorum: Moments,
    cut_off: BTreeMap<u64, Moments>,
}

impl Allowances {
    pub(in crate::kv) fn new(scenario: &Scenario) -> Self {
        let usual = |latency: &Latency| latency.mean.unwrap_or(latency.max);
        let links = scenario.network.links.iter().map(|link| usual(&link.latency));
        let latency: u64 = links.fold(usual(&scenario.network.latency), u64::max);
        let rates = scenario.faults.iter().map(|fault| match *fault {
            FaultSpec::Loss { rate } | FaultSpec::Reorder { rate, .. } => rate,
            _ => 0,
        });
        Self {
            round_trip: 2 * (latency + scenario.cluster.gather) + usual(&scenario.disk.sync),
            loss_rate: rates.sum(),
            without_quorum: Moments::default(),
            cut_off: BTreeMap::new(),
        }
    }

    pub(in crate::kv) fn add_limits(&mut self, conditions: &Conditions) {
        let bandwidth = conditions.link_bandwidths.values().chain(&conditions.bandwidth).min();
        self.round_trip += EVENTS_PER_ROUND_TRIP * conditions.event_time
            + bandwidth.map_or(0, |rate| BYTES_PER_ROUND_TRIP * 1_000_000_000 / rate);
        // A single lost message is no lasting fault, so no check would know about it otherwise.
        let mut singles = conditions.timeline.iter().filter(|step| step.nth_message.is_some());
        self.loss_rate +=
            u32::from(singles.any(|it| !matches!(it.fault, TimelineFault::Duplicate(..))));
    }

    /// `has_quorum` is true if every group has a healthy leader that reaches a healthy majority.
    pub(in crate::kv) fn inspect(&mut self, now: u64, health: &Health, has_quorum: bool) {
        self.without_quorum.0.extend((!has_quorum).then_some(now));
        for (client, _) in (0..).zip(&health.clients).filter(|(_, it)| **it != Fitness::Healthy) {
            self.cut_off.entry(client).or_default().0.push(now);
        }
    }

    /// The time by which so many round trips, each with a sync, take longer than in a local network.
    pub(crate) fn for_round_trips(&self, count: u64) -> u64 {
        count * self.round_trip.saturating_sub(LOCAL_ROUND_TRIP)
    }

    /// The chance that one of so many messages is lost.
    pub(crate) fn loss_chance(&self, message_count: i32) -> f64 {
        1.0 - (1.0 - f64::from(self.loss_rate.min(MILLION)) / f64::from(MILLION))
            .powi(message_count)
    }

    /// How often in a row an exchange of so many messages may be lost before that is a failure.
    pub(crate) fn retry_count(&self, message_count: i32) -> u64 {
        const BAD_LUCK: f64 = 1e-7;
        let chance: f64 = self.loss_chance(message_count).min(0.9);
        std::iter::successors(Some(chance), |it| Some(it * chance))
            .take_while(|it| *it > BAD_LUCK)
            .count() as u64
    }

    /// The time within a period for which the cluster lacked a quorum or a leader.
    pub(crate) fn outage(&self, begin: u64, end: u64) -> u64 {
        self.without_quorum.time_within(begin, end)
    }

    /// The time within a period for which a client was paused, down, or cut off from some node. The client is counted
    /// from 0 over all workloads; none stands for the worst one.
    pub(crate) fn cut_off(&self, client: Option<u64>, begin: u64, end: u64) -> u64 {
        let clients = self.cut_off.iter().filter(|(it, _)| client.is_none_or(|own| own == **it));
        clients.map(|(_, moments)| moments.time_within(begin, end)).max().unwrap_or(0)
    }
}
