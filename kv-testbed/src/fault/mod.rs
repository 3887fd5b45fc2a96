//! Faults: their kinds, times and victims.
//!
//! A scenario declares kinds of faults with their parameters. For each kind there is one
//! [`Nemesis`] with a random stream of its own, so that declaring one more kind does not move the
//! others. It wakes at intervals, picks its victims and plans the beginning and the end of the
//! fault; the engine carries the plan out. The intervals and rates of a run are drawn from its seed
//! around the values in the scenario, and every declared kind strikes in every run.
//!
//! Crashes and pauses leave a majority of the members running, so that a run does useful work; a
//! power loss takes all servers down at once. The first crash is one of a leader. Changes of the
//! members are declared here, too, and made by the system.
//!
//! There is a file for each group of victims: [processes](process), [links](link), [clocks](clock),
//! [disks](disk). One kind does not come by the clock, but is [set off by marks](trigger).

mod aim;
mod clock;
mod disk;
mod link;
mod process;
mod spec;
mod trigger;
mod words;

use std::fmt;

use super::process::ProcessId;
use super::rng::{Draw as _, Rng};
pub(crate) use aim::AimedTrigger;
pub use aim::{Aim, Victim};
pub use spec::{Direction, FaultKind, FaultSpec, MemberChange, Membership, Shape, Target, Victims};
pub(crate) use trigger::Trigger;
pub use trigger::{Effect, Triggered};

/// Stages of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultEdge {
    /// The fault begins.
    Begins,
    /// The fault strikes once more before its end, like a flapping link.
    Repeats,
    /// The fault ends. Some kinds never do: a changed bit stays changed.
    Ends,
}

impl fmt::Display for FaultEdge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Begins => "begins",
            Self::Repeats => "repeats",
            Self::Ends => "ends",
        })
    }
}

/// A fault begins, goes on or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultEvent {
    /// Kind of the fault.
    pub kind: FaultKind,
    /// Stage of the fault.
    pub edge: FaultEdge,
    /// Victims, in words.
    pub detail: String,
}

/// Links, each in one direction.
pub(crate) type Links = Vec<(ProcessId, ProcessId)>;

/// The fault of one message in a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hit {
    pub(crate) kind: FaultKind,
    pub(crate) link: (ProcessId, ProcessId),
    /// The message's number on the link, from 1 at the time of the hit.
    pub(crate) nth: u64,
    /// The extra delay of the message or its copy.
    pub(crate) delay: u64,
}

/// Changes that the engine makes to the world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Crash(u16),
    /// Ends a server whose graceful shutdown is complete.
    Exit(u16),
    Restart(u16),
    /// Starts a server of another cluster at the address of one that is down. The next crash there ends it.
    StartForeign(u16),
    Pause(u16),
    Resume(u16),
    Cut(Links),
    Mend(Links),
    Delay(Links, u64),
    Hasten(Links, u64),
    Rot(u16),
    /// Empties the disk of a server that is down.
    Wipe(u16),
    /// Takes a copy of a disk.
    Copy(u16),
    /// Puts that copy on the disk of a server that is down.
    Restore(u16),
    Fill(u16),
    MakeRoom(u16),
    /// Makes a server apply something else than its log holds, at the next opportunity.
    Misapply(u16),
    /// Fails the sync that a disk is at, and ends the process.
    FailSync(u16),
    /// Makes each sync of a disk take longer by so much.
    Slow(u16, u64),
    /// Takes that back.
    Quicken(u16, u64),
    /// Sets the deviation of a clock from true time, in parts per million.
    Drift(u16, i32),
    Freeze(u16),
    /// Lets a clock go on, from where it stood or, if so, from where it would be.
    Thaw(u16, bool),
    /// Puts a clock ahead.
    Leap(u16, u64),
    /// Tells that a fault goes on or ends.
    Tell(FaultEvent),
    /// Strikes a message that is yet to be sent.
    Hit(Hit),
    /// Sets the places in the streams of the disks and the connections from which the next actions draw.
    Draws([u64; 2]),
    /// Writes those places into a group of actions of the script that is being recorded.
    RecordDraws {
        fault: usize,
        group: usize,
    },
}

impl Action {
    /// The server that it strikes, if it is one.
    pub(crate) fn server(&self) -> Option<u16> {
        use Action::*;
        match self {
            Crash(it) | Restart(it) | Pause(it) | Resume(it) | Rot(it) | Copy(it) | Restore(it) => {
                Some(*it)
            }
            StartForeign(server) | Exit(server) | Wipe(server) => Some(*server),
            Fill(it) | MakeRoom(it) | Misapply(it) | FailSync(it) | Freeze(it) => Some(*it),
            Slow(it, _) | Quicken(it, _) | Drift(it, _) | Thaw(it, _) | Leap(it, _) => Some(*it),
            Cut(_)
            | Mend(_)
            | Delay(..)
            | Hasten(..)
            | Tell(_)
            | Hit(_)
            | Draws(_)
            | RecordDraws { .. } => None,
        }
    }

    /// The action that undoes this one, if this one begins a lasting fault.
    pub(crate) fn inverse(&self) -> Option<Self> {
        Some(match self {
            Self::Crash(server) => Self::Restart(*server),
            Self::Pause(server) => Self::Resume(*server),
            Self::Fill(server) => Self::MakeRoom(*server),
            Self::Slow(server, extra) => Self::Quicken(*server, *extra),
            Self::Cut(links) => Self::Mend(links.clone()),
            Self::Delay(links, extra) => Self::Hasten(links.clone(), *extra),
            _ => return None,
        })
    }

    /// The links that it affects.
    pub(crate) fn links(&self) -> &[(ProcessId, ProcessId)] {
        match self {
            Self::Cut(links)
            | Self::Mend(links)
            | Self::Delay(links, _)
            | Self::Hasten(links, _) => links,
            Self::Hit(hit) => std::slice::from_ref(&hit.link),
            _ => &[],
        }
    }

    /// Returns true if its details are left to chance.
    pub(crate) fn draws(&self) -> bool {
        matches!(self, Self::Crash(_) | Self::FailSync(_) | Self::Rot(_) | Self::Fill(_))
    }
}

/// State of the world when a nemesis wakes.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// For each server, true if it runs and is not paused.
    pub(crate) running: Vec<bool>,
    /// For each server, true if the others count on it.
    pub(crate) members: Vec<bool>,
    /// For each server, true if its disk is at work.
    pub(crate) writing: Vec<bool>,
    /// Servers that run and lead something.
    pub(crate) leaders: Vec<u16>,
    pub(crate) clients: u16,
    pub(crate) leader_crashed: bool,
}

/// A strike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Strike {
    pub(crate) detail: String,
    pub(crate) begin: Vec<Action>,
    /// Later actions, each after a delay.
    pub(crate) later: Vec<(u64, Vec<Action>)>,
}

/// Pause of a nemesis that finds no victim.
const RETRY: u64 = 200_000_000;

/// One declared kind of fault at work.
#[derive(Debug)]
pub(crate) struct Nemesis {
    spec: FaultSpec,
    pub(super) rng: Rng,
    /// Servers whose disks may be struck, drawn with the first strike.
    pub(super) chosen: Vec<u16>,
    interval: u64,
}

impl Nemesis {
    /// None for faults that strike single messages, which the network handles, and for those that
    /// the system itself carries out.
    pub(crate) fn new(seed: u64, spec: &FaultSpec) -> Option<Self> {
        let mut rng = Rng::fork(seed, spec.kind().name(), 0);
        let stated = spec.interval()?;
        let interval = rng.between(stated * 3 / 4, stated * 5 / 4);
        Some(Self { spec: spec.clone(), rng, chosen: Vec::new(), interval })
    }

    pub(crate) fn kind(&self) -> FaultKind {
        self.spec.kind()
    }

    /// Time until the nemesis wakes for the first time.
    pub(crate) fn first(&mut self) -> u64 {
        self.rng.between(self.interval / 3, self.interval)
    }

    /// Strikes, and returns the time until it must wake next. No strike if there is no fitting
    /// victim.
    pub(crate) fn wake(&mut self, view: &View) -> (Option<Strike>, u64) {
        let strike = match self.spec.clone() {
            FaultSpec::Crash { downtime, target, storm, .. } => {
                self.crash(view, downtime, target, storm)
            }
            FaultSpec::PowerLoss { downtime, .. } => Some(self.power_loss(view, downtime)),
            FaultSpec::Pause { duration, target, .. } => self.pause(view, duration, target),
            FaultSpec::Partition { duration, shapes, .. } => {
                self.partition(view, duration, &shapes)
            }
            FaultSpec::OneWayPartition { duration, target, direction, .. } => {
                self.one_way(view, duration, target, direction)
            }
            FaultSpec::DelaySpike { duration, delay, .. } => {
                Some(self.delay_spike(view, duration, delay))
            }
            FaultSpec::BitRot { downtime, victims, .. } => {
                Some(self.bit_rot(view, downtime, victims))
            }
            FaultSpec::Misapply { .. } => Some(self.misapply(view)),
            FaultSpec::ForeignCluster { duration, .. } => self.foreign_cluster(view, duration),
            FaultSpec::Copy { .. } => self.copy(view),
            FaultSpec::FailedSync { downtime, .. } => self.failed_sync(view, downtime),
            FaultSpec::Exchange { downtime, .. } => self.exchange(view, downtime),
            FaultSpec::DiskFull { duration, victims, .. } => {
                Some(self.disk_full(view, duration, victims))
            }
            FaultSpec::Swizzle { step, .. } => Some(self.swizzle(view, step)),
            FaultSpec::Bridge { duration, .. } => self.bridge(view, duration),
            FaultSpec::MajoritiesRing { duration, .. } => self.majorities_ring(view, duration),
            FaultSpec::Flapping { duration, period, target, .. } => {
                self.flapping(view, duration, period, target)
            }
            FaultSpec::ClockDrift { drift_min, drift_max, .. } => {
                Some(self.clock_drift(view, drift_min, drift_max))
            }
            FaultSpec::ClockFreeze { duration, .. } => Some(self.clock_freeze(view, duration)),
            FaultSpec::ClockJump { ahead, .. } => Some(self.clock_jump(view, ahead)),
            FaultSpec::SlowDisk { duration, delay, target, .. } => {
                self.slow_disk(view, duration, delay, target)
            }
            FaultSpec::Loss { .. }
            | FaultSpec::Duplicate { .. }
            | FaultSpec::Reorder { .. }
            | FaultSpec::TornWrite
            | FaultSpec::WrongClock
            | FaultSpec::Triggered(_)
            | FaultSpec::Membership(_) => None,
        };
        let pause = match &strike {
            Some(strike) if self.spec.is_spaced() => {
                strike.length() + self.rng.around(self.interval)
            }
            Some(_) => self.rng.around(self.interval),
            None => RETRY,
        };
        (strike, pause)
    }

    /// A server that a fault strikes which leaves it running: any, or one that leads something.
    fn one_of(&mut self, view: &View, target: Target) -> Option<u16> {
        match target {
            Target::Any => Some(self.rng.index(view.running.len()) as u16),
            Target::Leader if view.leaders.is_empty() => None,
            Target::Leader => Some(view.leaders[self.rng.index(view.leaders.len())]),
        }
    }
}

impl Strike {
    /// Adds the news of the end to the last action.
    pub(super) fn ending(mut self, kind: FaultKind) -> Self {
        let event = FaultEvent { kind, edge: FaultEdge::Ends, detail: self.detail.clone() };
        if let Some((_, last)) = self.later.last_mut() {
            last.push(Action::Tell(event));
        }
        self
    }

    /// Time until all actions are done. Later actions stand in order.
    fn length(&self) -> u64 {
        self.later.last().map_or(0, |(at, _)| *at)
    }

    /// Returns true if the fault lasts, and so reports its end.
    pub(crate) fn lasts(&self) -> bool {
        !self.later.is_empty()
    }

    /// The actions that happen together, in order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Vec<Action>> {
        std::iter::once(&self.begin).chain(self.later.iter().map(|(_, actions)| actions))
    }

    pub(crate) fn groups_mut(&mut self) -> impl Iterator<Item = &mut Vec<Action>> {
        std::iter::once(&mut self.begin).chain(self.later.iter_mut().map(|(_, actions)| actions))
    }
}

pub(super) fn names(servers: &[u16]) -> String {
    let names: Vec<String> =
        servers.iter().map(|index| ProcessId::Server(*index).to_string()).collect();
    names.join(" ")
}

#[cfg(test)]
mod tests;
