//! Capacity limits and the fault timeline of a run. Times are in nanoseconds.
//!
//! Unlike a [script](crate::Script), a timeline names roles, so it means the same for every seed. It runs in addition
//! to the random or scripted faults, and is not recorded with them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::fault::{Aim, Direction, FaultKind};
use crate::process::ProcessId;
use crate::script::Seconds;

/// What [`run_under`](crate::run_under) adds to a [`RunConfig`](crate::RunConfig). The default adds nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conditions {
    /// Bytes per second of each link in each direction; unlimited if `None`.
    pub bandwidth: Option<u64>,
    /// Overrides of the bandwidth, by sender and receiver.
    pub link_bandwidths: BTreeMap<(ProcessId, ProcessId), u64>,
    /// The CPU time that every server needs for each input.
    pub event_time: u64,
    /// Faults at fixed times.
    pub timeline: Vec<TimelineStep>,
    /// If set, the [`Triggered`](crate::Triggered) fault aims at the failpoints that the run reaches.
    pub aim: Option<Aim>,
    /// True if the run is one of many short ones. It then needs fewer operations, and only one of its faults.
    pub is_sample: bool,
}

/// Selects processes at the moment when a step fires.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selector {
    /// Exactly these processes.
    Fixed(Vec<ProcessId>),
    /// The leader of a replication group.
    Leader(u32),
    /// The running follower of a group that has the lowest number.
    Follower(u32),
    /// All running followers of a group.
    Followers(u32),
}

/// The effect of a step, which lasts until the step ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimelineFault {
    /// The server is killed.
    Crash,
    /// The server is [asked to stop](crate::Machine::stop), and is killed after this grace period.
    Stop(u64),
    /// The server is suspended.
    Pause,
    /// Each sync takes this much longer.
    SlowDisk(u64),
    /// Each input takes this much more CPU time.
    SlowCpu(u64),
    /// The disk has no free space.
    DiskFull,
    /// The links deliver nothing.
    Partition,
    /// The links have this much more latency.
    Delay(u64),
    /// The links lose this many messages in a million.
    Loss(u32),
    /// Each link carries at most this many bytes per second.
    Bandwidth(u64),
}

impl TimelineFault {
    /// The name in scenarios and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stop(_) => "stop",
            Self::SlowCpu(_) => "slow-cpu",
            Self::Delay(_) => "delay",
            Self::Bandwidth(_) => "bandwidth",
            _ => self.kind().name(),
        }
    }

    /// The most similar random fault, which is what [`System::on_fault`](crate::System::on_fault) is told.
    pub fn kind(self) -> FaultKind {
        match self {
            Self::Crash | Self::Stop(_) => FaultKind::Crash,
            Self::Pause | Self::SlowCpu(_) => FaultKind::Pause,
            Self::SlowDisk(_) => FaultKind::SlowDisk,
            Self::DiskFull => FaultKind::DiskFull,
            Self::Partition => FaultKind::Partition,
            Self::Delay(_) | Self::Bandwidth(_) => FaultKind::DelaySpike,
            Self::Loss(_) => FaultKind::Loss,
        }
    }

    /// Returns true if it affects links rather than servers.
    pub fn affects_links(self) -> bool {
        matches!(self, Self::Partition | Self::Delay(_) | Self::Loss(_) | Self::Bandwidth(_))
    }
}

/// Describes the effect, without naming the targets.
impl fmt::Display for TimelineFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millions = |count: u64| count as f64 / 1e6;
        match *self {
            Self::Crash => f.write_str("killed"),
            Self::Stop(grace) => write!(f, "graceful shutdown within {} s", Seconds(grace)),
            Self::Pause => f.write_str("suspended"),
            Self::SlowDisk(extra) => write!(f, "+{} ms per sync", millions(extra)),
            Self::SlowCpu(extra) => write!(f, "+{} ms per event", millions(extra)),
            Self::DiskFull => f.write_str("no free space"),
            Self::Partition => f.write_str("no messages"),
            Self::Delay(extra) => write!(f, "+{} ms per message", millions(extra)),
            Self::Loss(rate) => write!(f, "{}% of messages lost", f64::from(rate) / 1e4),
            Self::Bandwidth(rate) => write!(f, "{} MB/s per link", millions(rate)),
        }
    }
}

/// One step of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimelineStep {
    /// The times at which it fires.
    pub starts: Vec<u64>,
    /// How long the fault lasts, or for a stop the time from exit to restart. `None`: until the safety phase ends.
    pub duration: Option<u64>,
    /// If set, the targets are hit one at a time, this far apart.
    pub stagger: Option<u64>,
    /// The effect.
    pub fault: TimelineFault,
    /// The processes that it hits.
    pub targets: Vec<Selector>,
    /// The other end of the affected links; every process if empty.
    pub peers: Vec<Selector>,
    /// The affected direction, as seen from the targets. [`Direction::Any`] means both.
    pub direction: Direction,
}

impl TimelineStep {
    /// A step that fires once and lasts until the safety phase ends.
    pub fn new(start: u64, fault: TimelineFault, targets: Vec<Selector>) -> Self {
        Self {
            starts: vec![start],
            duration: None,
            stagger: None,
            fault,
            targets,
            peers: Vec::new(),
            direction: Direction::Any,
        }
    }

    /// The directed links that the step affects once its selectors are resolved, in a run with `servers` servers.
    /// Links among the targets are spared, so that a region is cut off as a whole, unless every server is a target.
    pub fn links(
        &self,
        targets: &[ProcessId],
        peers: &[ProcessId],
        servers: u16,
    ) -> Vec<(ProcessId, ProcessId)> {
        let hits_all: bool = (0..servers).all(|index| targets.contains(&ProcessId::Server(index)));
        let mut links: BTreeSet<(ProcessId, ProcessId)> = BTreeSet::new();
        for &peer in peers.iter().filter(|peer| hits_all || !targets.contains(peer)) {
            for &target in targets.iter().filter(|target| **target != peer) {
                if target.server().or_else(|| peer.server()).is_some() {
                    links.extend((self.direction != Direction::Inbound).then_some((target, peer)));
                    links.extend((self.direction != Direction::Outbound).then_some((peer, target)));
                }
            }
        }
        links.into_iter().collect()
    }
}
