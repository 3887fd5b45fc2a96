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
    /// True if a run of any length is valid, as long as an operation succeeds and every declared fault is injected.
    pub allows_short_runs: bool,
    /// True if a timeline step waits for a missing target until the safety phase ends, rather than for a few seconds.
    pub waits_for_targets: bool,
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
    /// Those that the preceding step of the timeline has hit last.
    Previous,
    /// The process that has reached the [failpoint](TimelineStep::failpoint) of the step.
    Reached,
}

/// Something that an operator does to a server, through [`System::operate`](crate::System::operate).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// It joins the cluster with an empty disk.
    Add,
    /// It leaves the cluster.
    Remove {
        /// True if safety checks are overridden.
        force: bool,
    },
    /// A spare server takes its place.
    Replace {
        /// True if safety checks are overridden.
        force: bool,
    },
    /// It becomes the leader of this group.
    TransferLeader(u32),
}

/// The effect of a step, which lasts until the step ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimelineFault {
    /// The server or client is killed.
    Crash,
    /// The server is [asked to stop](crate::Machine::stop), and is killed after this grace period.
    Stop(u64),
    /// The server or client is suspended.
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
    /// So many messages in a million arrive a second time, this much later.
    Duplicate(u32, u64),
    /// So many messages in a million are held back for this long, and overtaken.
    Reorder(u32, u64),
    /// Both clocks of the server jump this far ahead.
    ClockJump(u64),
    /// They run fast or slow by so many parts per million.
    ClockDrift(i32),
    /// They stand still.
    ClockFreeze {
        /// True if they show the right time afterwards.
        catches_up: bool,
    },
    /// The wall clock alone is this far ahead or behind.
    WrongClock(i64),
    /// Bits flip on the disk.
    BitRot,
    /// The next sync fails, and the server exits.
    FailedSync,
    /// The server applies something else than its log holds.
    Misapply,
    /// The server is killed and its disk is emptied.
    Wipe,
    /// The disk is copied. At the end of the step the server restarts on that copy.
    Copy,
    /// A server of another cluster takes over the address.
    ForeignCluster,
    /// An operator acts.
    Operate(Operation),
}

impl TimelineFault {
    /// The name in scenarios and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stop(_) => "stop",
            Self::SlowCpu(_) => "slow-cpu",
            Self::Delay(_) => "delay",
            Self::Bandwidth(_) => "bandwidth",
            Self::Wipe => "wipe",
            Self::Operate(Operation::Add) => "add-node",
            Self::Operate(Operation::Remove { .. }) => "remove-node",
            Self::Operate(Operation::Replace { .. }) => "replace-node",
            Self::Operate(Operation::TransferLeader(_)) => "transfer-leader",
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
            Self::Duplicate(..) => FaultKind::Duplicate,
            Self::Reorder(..) => FaultKind::Reorder,
            Self::ClockJump(_) => FaultKind::ClockJump,
            Self::ClockDrift(_) => FaultKind::ClockDrift,
            Self::ClockFreeze { .. } => FaultKind::ClockFreeze,
            Self::WrongClock(_) => FaultKind::WrongClock,
            Self::BitRot => FaultKind::BitRot,
            Self::FailedSync => FaultKind::FailedSync,
            Self::Misapply => FaultKind::Misapply,
            Self::Copy => FaultKind::Copy,
            Self::ForeignCluster => FaultKind::ForeignCluster,
            Self::Wipe | Self::Operate(_) => FaultKind::Membership,
        }
    }

    /// Returns true if it affects links rather than servers.
    pub fn affects_links(self) -> bool {
        self.affects_messages()
            || matches!(self, Self::Partition | Self::Delay(_) | Self::Bandwidth(_))
    }

    /// Returns true if it picks single messages.
    pub fn affects_messages(self) -> bool {
        matches!(self, Self::Loss(_) | Self::Duplicate(..) | Self::Reorder(..))
    }

    /// Returns true if a client can be its target.
    pub fn affects_clients(self) -> bool {
        self.affects_links() || matches!(self, Self::Crash | Self::Pause)
    }

    /// Returns false if it happens at one moment, and has no end.
    pub fn lasts(self) -> bool {
        !matches!(self, Self::ClockJump(_) | Self::BitRot | Self::Misapply | Self::Operate(_))
    }
}

/// Describes the effect, without naming the targets.
impl fmt::Display for TimelineFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millions = |count: u64| count as f64 / 1e6;
        let percent = |rate: u32| f64::from(rate) / 1e4;
        match *self {
            Self::Crash => f.write_str("killed"),
            Self::Stop(grace) => write!(f, "graceful shutdown within {} s", Seconds(grace)),
            Self::Pause => f.write_str("suspended"),
            Self::SlowDisk(extra) => write!(f, "+{} ms per sync", millions(extra)),
            Self::SlowCpu(extra) => write!(f, "+{} ms per event", millions(extra)),
            Self::DiskFull => f.write_str("no free space"),
            Self::Partition => f.write_str("no messages"),
            Self::Delay(extra) => write!(f, "+{} ms per message", millions(extra)),
            Self::Loss(rate) => write!(f, "{}% of messages lost", percent(rate)),
            Self::Duplicate(rate, delay) => {
                write!(f, "{}% of messages repeated after {} ms", percent(rate), millions(delay))
            }
            Self::Reorder(rate, delay) => {
                write!(f, "{}% of messages {} ms late", percent(rate), millions(delay))
            }
            Self::ClockJump(ahead) => write!(f, "{} s ahead", Seconds(ahead)),
            Self::ClockDrift(ppm) => write!(f, "clock speed {:+}%", f64::from(ppm) / 1e4),
            Self::ClockFreeze { .. } => f.write_str("clock stopped"),
            Self::WrongClock(by) => write!(f, "wall clock {:+} s", by as f64 / 1e9),
            Self::BitRot => f.write_str("bits flipped on disk"),
            Self::FailedSync => f.write_str("a sync fails"),
            Self::Misapply => f.write_str("state diverges from the log"),
            Self::Wipe => f.write_str("disk emptied"),
            Self::Copy => f.write_str("restarts on a copy of its disk from now"),
            Self::ForeignCluster => f.write_str("another cluster at its address"),
            Self::Operate(Operation::Add) => f.write_str("joins"),
            Self::Operate(Operation::Remove { force: false }) => f.write_str("leaves"),
            Self::Operate(Operation::Remove { force: true }) => f.write_str("leaves by force"),
            Self::Operate(Operation::Replace { .. }) => f.write_str("a spare takes its place"),
            Self::Operate(Operation::TransferLeader(group)) => write!(f, "takes over s{group}"),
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
    /// If set, the step waits from each start until some process reaches this [failpoint](crate::System::MARKS).
    pub failpoint: Option<String>,
    /// If set, a fault of messages hits only the message with this number on each link, counted from 1 at the start.
    pub nth_message: Option<u64>,
    /// The positions in the random streams that decide the details of a crash, such as its torn writes.
    pub draws: Option<[u64; 2]>,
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
            failpoint: None,
            nth_message: None,
            draws: None,
        }
    }

    /// Returns false if the step has no end.
    pub fn lasts(&self) -> bool {
        self.fault.lasts() && self.nth_message.is_none()
    }

    /// Describes the effect, without naming the targets.
    pub fn effect(&self) -> String {
        let text: String = self.fault.to_string();
        match self.nth_message {
            Some(nth) => text.replace("100% of messages", &format!("message {nth}")),
            None => text,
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
