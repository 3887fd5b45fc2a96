//! The declared faults: kinds, and the parameters of each.

use std::fmt;

use super::trigger::Triggered;

/// The kinds of faults. Rates are drawn by the number of a kind, so a new one comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A server dies and loses unsynced data. It is restarted later.
    Crash,
    /// A crash of a server that led something. Counted beside the crash itself.
    LeaderCrash,
    /// All servers die at once.
    PowerLoss,
    /// A server stands still for a while and then goes on, unaware.
    Pause,
    /// Some servers cannot talk to the others, in both directions.
    Partition,
    /// Some servers can be heard by the others but cannot hear them, or the reverse.
    OneWayPartition,
    /// Messages are lost.
    Loss,
    /// Messages arrive twice.
    Duplicate,
    /// Messages are overtaken.
    Reorder,
    /// The links of a server become slow for a while.
    DelaySpike,
    /// Bits change on the disk of a server.
    BitRot,
    /// The disk of a server is full for a while.
    DiskFull,
    /// A crash leaves a write on the disk in part, or without an earlier one. It follows from
    /// crashes; declaring it demands that it happens.
    TornWrite,
    /// Some servers lose all their links one after the other, and get them back in another order.
    Swizzle,
    /// Two halves cannot talk to each other, but one server between them talks to both.
    Bridge,
    /// Each server talks to a majority, and no two to the same one.
    MajoritiesRing,
    /// The links of a server are cut and mended again and again.
    Flapping,
    /// The clock of a server runs fast or slow.
    ClockDrift,
    /// The clock of a server stands still for a while.
    ClockFreeze,
    /// The clock of a server leaps ahead, as after a virtual machine was suspended.
    ClockJump,
    /// Each sync of a server's disk takes much longer for a while.
    SlowDisk,
    /// Servers join, leave, and replace one another. Counted when all that follows from it is over.
    Membership,
    /// A server applies something else than its log holds, as if its memory were faulty, without
    /// any damage that a checksum shows. Counted when it happens.
    Misapply,
    /// The sync of a server's disk fails. The process ends and is restarted later; the page cache
    /// stays, and may show bytes that never reached the disk. Counted when a sync fails.
    FailedSync,
    /// The servers are restarted one after the other, at first with any release, then with the
    /// newest. Counted when the release is another one than before.
    Exchange,
    /// A server is started on an earlier copy of a disk.
    Copy,
    /// The wall clock of one server is an hour off.
    WrongClock,
    /// A process is struck when it reaches a [mark](crate::System::MARKS).
    Triggered,
    /// A server is down for a while, and a server of an unrelated cluster answers at its address.
    ForeignCluster,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 29] = [
        Self::Crash,
        Self::LeaderCrash,
        Self::PowerLoss,
        Self::Pause,
        Self::Partition,
        Self::OneWayPartition,
        Self::Loss,
        Self::Duplicate,
        Self::Reorder,
        Self::DelaySpike,
        Self::BitRot,
        Self::DiskFull,
        Self::TornWrite,
        Self::Swizzle,
        Self::Bridge,
        Self::MajoritiesRing,
        Self::Flapping,
        Self::ClockDrift,
        Self::ClockFreeze,
        Self::ClockJump,
        Self::SlowDisk,
        Self::Membership,
        Self::Misapply,
        Self::FailedSync,
        Self::Exchange,
        Self::Copy,
        Self::WrongClock,
        Self::Triggered,
        Self::ForeignCluster,
    ];

    /// The name in scenarios and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::LeaderCrash => "leader-crash",
            Self::PowerLoss => "power-loss",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::OneWayPartition => "one-way-partition",
            Self::Loss => "loss",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::DelaySpike => "delay-spike",
            Self::BitRot => "bit-rot",
            Self::DiskFull => "disk-full",
            Self::TornWrite => "torn-write",
            Self::Swizzle => "swizzle",
            Self::Bridge => "bridge",
            Self::MajoritiesRing => "majorities-ring",
            Self::Flapping => "flapping",
            Self::ClockDrift => "clock-drift",
            Self::ClockFreeze => "clock-freeze",
            Self::ClockJump => "clock-jump",
            Self::SlowDisk => "slow-disk",
            Self::Membership => "membership",
            Self::Misapply => "misapply",
            Self::FailedSync => "failed-sync",
            Self::Exchange => "exchange",
            Self::Copy => "copy",
            Self::WrongClock => "wrong-clock",
            Self::Triggered => "triggered",
            Self::ForeignCluster => "foreign-cluster",
        }
    }

    /// Returns true if it keeps processes from talking to one another, so that its end is a heal of
    /// the network.
    pub fn cuts_links(self) -> bool {
        matches!(
            self,
            Self::Partition
                | Self::OneWayPartition
                | Self::Swizzle
                | Self::Bridge
                | Self::MajoritiesRing
                | Self::Flapping
        )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Choice of victims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any server. Crashes, pauses and one-way partitions strike leaders half of the time.
    Any,
    /// A server that leads something.
    Leader,
}

/// A change of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberChange {
    /// A server joins that is none: a spare one, or one that was removed, with an empty disk.
    Add,
    /// A member leaves.
    Remove,
    /// A server joins, and a member leaves in its favour.
    Replace,
}

impl MemberChange {
    /// The name in scenarios and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Remove => "remove",
            Self::Replace => "replace",
        }
    }
}

/// Changes of the members. See [`FaultKind::Membership`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// From the end of one change to the next, in nanoseconds.
    pub interval: u64,
    /// Kinds of changes. Each must happen.
    pub kinds: Vec<MemberChange>,
    /// Members that stay at least.
    pub nodes_min: u16,
    /// Members at most.
    pub nodes_max: u16,
    /// Changes, exactly; none: as many as there is time for.
    pub changes: Option<u32>,
    /// Least number of times that shards must get other voters.
    pub moves_min: u64,
}

impl Membership {
    /// Number of servers that the changes need. One that replaces another comes on top of the
    /// members.
    pub fn servers_min(&self) -> u16 {
        self.nodes_max + u16::from(self.kinds.contains(&MemberChange::Replace))
    }
}

/// Servers that a disk fault may strike in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    /// The same minority all the time: the others keep all data.
    Minority,
    /// Every one.
    All,
    /// The same one all the time: a minority of each shard, also if shards are not on all servers.
    One,
    /// The same bare majority all the time.
    Majority,
}

/// Ways to divide the servers by a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One server against the rest.
    One,
    /// A random minority against the rest.
    Minority,
    /// Two halves.
    Halves,
    /// A leader against the rest.
    Leader,
    /// Each pair of servers is cut or not by the toss of a coin.
    Random,
    /// Every server is on its own, as when the switch between them fails. Clients reach everyone.
    Apart,
}

/// Directions that a one-way partition cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Either, by the toss of a coin.
    Any,
    /// They hear nothing from the others.
    Inbound,
    /// The others hear nothing from them.
    Outbound,
}

/// A declared fault. Times are nanoseconds, rates are in a million; the seed draws the actual
/// values around both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultSpec {
    /// See [`FaultKind::Crash`].
    Crash {
        /// Interval.
        interval: u64,
        /// Time until the restart.
        downtime: u64,
        /// Victim.
        target: Target,
        /// Chance that the server crashes again shortly after its restart, as in a restart storm.
        storm: u32,
    },
    /// See [`FaultKind::PowerLoss`].
    PowerLoss {
        /// Interval.
        interval: u64,
        /// Time until the restart, for each server.
        downtime: u64,
    },
    /// See [`FaultKind::Pause`].
    Pause {
        /// Interval.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Victim.
        target: Target,
    },
    /// See [`FaultKind::Partition`].
    Partition {
        /// Interval.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Possible shapes. At least one.
        shapes: Vec<Shape>,
    },
    /// See [`FaultKind::OneWayPartition`].
    OneWayPartition {
        /// Interval.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Victims; any: a minority, or a leader half of the time.
        target: Target,
        /// Direction that is cut.
        direction: Direction,
    },
    /// See [`FaultKind::DelaySpike`].
    DelaySpike {
        /// Interval.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Additional latency.
        delay: u64,
    },
    /// See [`FaultKind::Loss`].
    Loss {
        /// Share of the messages.
        rate: u32,
    },
    /// See [`FaultKind::Duplicate`].
    Duplicate {
        /// Share of the messages.
        rate: u32,
        /// Longest delay of the copy.
        delay_max: u64,
    },
    /// See [`FaultKind::Reorder`].
    Reorder {
        /// Share of the messages.
        rate: u32,
        /// Longest additional delay.
        delay_max: u64,
    },
    /// See [`FaultKind::BitRot`].
    BitRot {
        /// Interval.
        interval: u64,
        /// Downtime of the server, for the half of the cases in which the bits rot while it is
        /// down.
        downtime: u64,
        /// Victims.
        victims: Victims,
    },
    /// See [`FaultKind::DiskFull`].
    DiskFull {
        /// Interval.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Victims. If all servers, then half of the time all at once.
        victims: Victims,
    },
    /// See [`FaultKind::TornWrite`].
    TornWrite,
    /// See [`FaultKind::Swizzle`].
    Swizzle {
        /// Time from the end of one to the next.
        interval: u64,
        /// Time from one server to the next, both when links are cut and when they return.
        step: u64,
    },
    /// See [`FaultKind::Bridge`].
    Bridge {
        /// Time from the end of one to the next.
        interval: u64,
        /// Duration.
        duration: u64,
    },
    /// See [`FaultKind::MajoritiesRing`].
    MajoritiesRing {
        /// Time from the end of one to the next.
        interval: u64,
        /// Duration.
        duration: u64,
    },
    /// See [`FaultKind::Flapping`].
    Flapping {
        /// Time from the end of one to the next.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Time from one cut to the next.
        period: u64,
        /// Victim.
        target: Target,
    },
    /// See [`FaultKind::ClockDrift`].
    ClockDrift {
        /// Time from one change of a rate to the next.
        interval: u64,
        /// Least deviation from true time, in parts per million, either way. None: often as little
        /// as that of quartz clocks.
        drift_min: Option<u32>,
        /// Largest deviation.
        drift_max: u32,
    },
    /// See [`FaultKind::ClockFreeze`].
    ClockFreeze {
        /// Time from the end of one to the next.
        interval: u64,
        /// Duration.
        duration: u64,
    },
    /// See [`FaultKind::ClockJump`].
    ClockJump {
        /// Interval.
        interval: u64,
        /// Length of the leap.
        ahead: u64,
    },
    /// See [`FaultKind::SlowDisk`].
    SlowDisk {
        /// Time from the end of one to the next.
        interval: u64,
        /// Duration.
        duration: u64,
        /// Additional time of a sync.
        delay: u64,
        /// Victim.
        target: Target,
    },
    /// See [`FaultKind::Membership`].
    Membership(Membership),
    /// See [`FaultKind::Misapply`].
    Misapply {
        /// Interval.
        interval: u64,
    },
    /// See [`FaultKind::FailedSync`].
    FailedSync {
        /// Interval.
        interval: u64,
        /// Time from the failure to the restart.
        downtime: u64,
    },
    /// See [`FaultKind::Exchange`].
    Exchange {
        /// Interval.
        interval: u64,
        /// Time until the restart.
        downtime: u64,
    },
    /// A disk is copied, and a server is started on the copy later: a spare one beside the original, or the same in its
    /// place.
    Copy {
        /// Time from the end of one strike to the next.
        interval: u64,
    },
    /// The wall clock of one server is an hour ahead or behind, and all others are right. The system does that.
    WrongClock,
    /// See [`FaultKind::Triggered`].
    Triggered(Triggered),
    /// See [`FaultKind::ForeignCluster`].
    ForeignCluster {
        /// Interval.
        interval: u64,
        /// Time until the original server is back.
        duration: u64,
    },
}

impl FaultSpec {
    /// The kind.
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Crash { .. } => FaultKind::Crash,
            Self::PowerLoss { .. } => FaultKind::PowerLoss,
            Self::Pause { .. } => FaultKind::Pause,
            Self::Partition { .. } => FaultKind::Partition,
            Self::OneWayPartition { .. } => FaultKind::OneWayPartition,
            Self::DelaySpike { .. } => FaultKind::DelaySpike,
            Self::Loss { .. } => FaultKind::Loss,
            Self::Duplicate { .. } => FaultKind::Duplicate,
            Self::Reorder { .. } => FaultKind::Reorder,
            Self::BitRot { .. } => FaultKind::BitRot,
            Self::DiskFull { .. } => FaultKind::DiskFull,
            Self::TornWrite => FaultKind::TornWrite,
            Self::Swizzle { .. } => FaultKind::Swizzle,
            Self::Bridge { .. } => FaultKind::Bridge,
            Self::MajoritiesRing { .. } => FaultKind::MajoritiesRing,
            Self::Flapping { .. } => FaultKind::Flapping,
            Self::ClockDrift { .. } => FaultKind::ClockDrift,
            Self::ClockFreeze { .. } => FaultKind::ClockFreeze,
            Self::ClockJump { .. } => FaultKind::ClockJump,
            Self::SlowDisk { .. } => FaultKind::SlowDisk,
            Self::Membership(_) => FaultKind::Membership,
            Self::Misapply { .. } => FaultKind::Misapply,
            Self::FailedSync { .. } => FaultKind::FailedSync,
            Self::Exchange { .. } => FaultKind::Exchange,
            Self::Copy { .. } => FaultKind::Copy,
            Self::WrongClock => FaultKind::WrongClock,
            Self::Triggered(_) => FaultKind::Triggered,
            Self::ForeignCluster { .. } => FaultKind::ForeignCluster,
        }
    }

    /// The mean time between two strikes; none for faults that strike single messages, and for
    /// changes of the members, which the system makes.
    pub(super) fn interval(&self) -> Option<u64> {
        match self {
            Self::Crash { interval, .. }
            | Self::PowerLoss { interval, .. }
            | Self::Pause { interval, .. }
            | Self::Partition { interval, .. }
            | Self::OneWayPartition { interval, .. }
            | Self::DelaySpike { interval, .. }
            | Self::BitRot { interval, .. }
            | Self::DiskFull { interval, .. }
            | Self::Swizzle { interval, .. }
            | Self::Bridge { interval, .. }
            | Self::MajoritiesRing { interval, .. }
            | Self::Flapping { interval, .. }
            | Self::ClockDrift { interval, .. }
            | Self::ClockFreeze { interval, .. }
            | Self::ClockJump { interval, .. }
            | Self::SlowDisk { interval, .. }
            | Self::Misapply { interval }
            | Self::Copy { interval }
            | Self::ForeignCluster { interval, .. }
            | Self::FailedSync { interval, .. }
            | Self::Exchange { interval, .. } => Some(*interval),
            Self::Loss { .. }
            | Self::Duplicate { .. }
            | Self::Reorder { .. }
            | Self::TornWrite
            | Self::WrongClock
            | Self::Triggered(_)
            | Self::Membership(_) => None,
        }
    }

    /// Returns true if the next strike waits for the end of the one before. The checks of these
    /// look at one at a time.
    pub(super) fn is_spaced(&self) -> bool {
        matches!(
            self,
            Self::Swizzle { .. }
                | Self::Bridge { .. }
                | Self::MajoritiesRing { .. }
                | Self::Flapping { .. }
                | Self::ClockFreeze { .. }
                | Self::SlowDisk { .. }
                | Self::Copy { .. }
        )
    }
}
