//! The whole cluster at a glance, as the dashboard and the command line show it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::Serialize;

use super::findings::{self, Finding, Severity, Topic};
use super::histogram::total;
use super::kinds::{Ending, Operation, Stage};
use super::recovery::ZoneView;
use super::report::{Host, HotLock, RECENT_SECONDS, Second, SlowOperation};
use super::sightings::{Sighting, Sightings};
use crate::cluster::ShardEntry;
use crate::id::{Address, NodeId, ShardId};

/// A summary of the health and recent activity of a cluster.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Overview {
    /// The name of the cluster.
    pub cluster: String,
    /// The problems and notes found, most severe first.
    pub findings: Vec<Finding>,
    /// The members.
    pub nodes: Vec<NodeView>,
    /// The shards.
    pub shards: Vec<ShardView>,
    /// The activity of all nodes in the last few seconds.
    pub now: Activity,
    /// The activity per second, newest first.
    pub history: Vec<Activity>,
    /// The contended keys, longest wait first.
    pub locks: Vec<HotLock>,
    /// The slow requests, the newest first.
    pub slow: Vec<SlowOperation>,
    /// The zones, by name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneView>,
}

/// The requests of some seconds.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Activity {
    /// Requests per second, rounded up.
    pub rate: u64,
    /// The same by operation.
    pub rates: Vec<(&'static str, u64)>,
    /// Requests per second that failed through the fault of the cluster.
    pub failure_rate: u64,
    /// The number of deadlocks.
    pub deadlock_count: u64,
    /// The median time.
    pub p50_micros: u64,
    /// The time within which 99 % ended.
    pub p99_micros: u64,
    /// The mean time of a request in each stage, in the order of the stages.
    pub stage_micros: Vec<(&'static str, u64)>,
    /// The mean time of a sync.
    pub sync_micros: u64,
}

/// The state of a member in a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No warning names it.
    Well,
    /// A warning names it.
    Troubled,
    /// Nobody hears it.
    Down,
}

/// A member.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct NodeView {
    /// Its id.
    pub node: NodeId,
    /// Its address.
    pub address: Address,
    /// Its state.
    pub health: Health,
    /// The number of shards that it leads.
    pub leader_count: usize,
    /// The largest lag of its replicas, in entries.
    pub lag: u64,
    /// Its work in the last seconds; none, like all that follows, without its report.
    pub now: Option<Activity>,
    /// Its machine.
    pub host: Option<Host>,
    /// The time since its start.
    pub uptime_seconds: Option<u64>,
    /// The time by which its clock is certainly ahead of the others; negative if it is behind.
    pub clock_offset_ms: Option<i64>,
    /// Its zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// A shard.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ShardView {
    /// Its id.
    pub shard: ShardId,
    /// Its leader.
    pub leader: Option<NodeId>,
    /// Its voters.
    pub voters: BTreeSet<NodeId>,
    /// The voters that it is to have; other ones while it moves.
    pub goal: BTreeSet<NodeId>,
    /// The committed entries that each replica has not applied, for the members that answer.
    pub lags: BTreeMap<NodeId, u64>,
    /// The number of further failures that it survives; none if it has no majority.
    pub margin: Option<usize>,
}

impl Overview {
    /// Builds the overview from the reports of the nodes.
    pub fn new(all: &Sightings) -> Self {
        let (findings, running) = (findings::of(all), all.running());
        let shards: Vec<ShardView> =
            all.map.shards.iter().map(|entry| ShardView::new(all, entry, &running)).collect();
        // Seconds are matched by their age, because the clocks of the members may differ.
        let second = |age| Activity::new(all.reports().filter_map(|it| it.history.get(age)), 1);
        let length = all.reports().map(|report| report.history.len()).max().unwrap_or(0);
        let mut slow: Vec<SlowOperation> = all.reports().flat_map(|it| it.slow.clone()).collect();
        slow.sort_by_key(|slow| (slow.result.is_some(), Reverse(slow.unix_ms)));
        Self {
            cluster: all.answers().next().map(|it| it.0.cluster_name.clone()).unwrap_or_default(),
            nodes: all
                .members
                .iter()
                .map(|it| NodeView::new(all, it, &findings, &shards))
                .collect(),
            findings,
            shards,
            now: Activity::new(all.reports().flat_map(|it| it.recent()), RECENT_SECONDS),
            history: (0..length).map(second).collect(),
            locks: all.locks(),
            zones: ZoneView::all(all, &running),
            slow,
        }
    }

    /// Returns whether there are no findings more severe than a note.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Note)
    }
}

impl Activity {
    /// The work of some members within so many seconds.
    fn new<'a>(parts: impl Iterator<Item = &'a Second>, seconds: usize) -> Self {
        let sum = Second::sum(parts);
        let (count, rate) = (sum.latency.count(), |count: u64| count.div_ceil(seconds as u64));
        let at = |counts: &[u64], at: usize| counts.get(at).copied().unwrap_or(0);
        let mean = |stage: Stage| at(&sum.stage_micros, stage as usize).checked_div(count);
        Self {
            rate: rate(count),
            rates: Operation::ALL
                .map(|it| (it.name(), rate(at(&sum.operations, it as usize))))
                .into(),
            failure_rate: rate(total(&Ending::FAILURES.map(|ending| sum.ended(ending)))),
            deadlock_count: sum.ended(Ending::Deadlock),
            p50_micros: sum.latency.percentile_micros(50),
            p99_micros: sum.latency.percentile_micros(99),
            stage_micros: Stage::ALL.map(|stage| (stage.name(), mean(stage).unwrap_or(0))).into(),
            sync_micros: sum.syncs.mean_micros(),
        }
    }
}

impl NodeView {
    fn new(all: &Sightings, member: &Sighting, findings: &[Finding], shards: &[ShardView]) -> Self {
        let node = member.node;
        let report = member.answer.iter().map(|it| &it.1).find(|report| report.unix_ms.is_some());
        let topics = findings.iter().filter(|it| it.nodes.contains(&node)).map(|it| it.topic);
        Self {
            node,
            address: member.address.clone(),
            health: match topics.min() {
                None => Health::Well,
                Some(Topic::Node) => Health::Down,
                Some(_) => Health::Troubled,
            },
            leader_count: shards.iter().filter(|shard| shard.leader == Some(node)).count(),
            lag: shards
                .iter()
                .filter_map(|shard| shard.lags.get(&node).copied())
                .max()
                .unwrap_or(0),
            now: report.map(|report| Activity::new(report.recent(), RECENT_SECONDS)),
            host: report.map(|report| report.host.clone()),
            uptime_seconds: report.map(|report| report.uptime_seconds),
            clock_offset_ms: all.clock_offset_ms(member),
            zone: all.zones().and_then(|zones| zones.members.get(&node).cloned()),
        }
    }
}

impl ShardView {
    fn new(all: &Sightings, entry: &ShardEntry, running: &BTreeSet<NodeId>) -> Self {
        Self {
            shard: entry.shard,
            leader: all.leader(entry.shard).filter(|leader| running.contains(leader)),
            voters: entry.voters.iter().copied().collect(),
            goal: entry.goal.iter().copied().collect(),
            lags: all.lags(entry.shard).collect(),
            margin: all.margin(entry, running),
        }
    }
}
