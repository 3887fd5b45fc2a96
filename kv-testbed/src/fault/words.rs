//! The declared faults in words.

use std::fmt;

use super::{Direction, Effect, FaultSpec, Membership, Target, Triggered, Victims};
use crate::rng::MILLION;
use crate::script::Seconds;

fn percent(rate: u32) -> f64 {
    f64::from(rate) * 100.0 / f64::from(MILLION)
}

fn who(target: Target) -> &'static str {
    match target {
        Target::Any => "a server",
        Target::Leader => "a leader",
    }
}

fn among(victims: Victims) -> &'static str {
    match victims {
        Victims::One => "always the same server",
        Victims::Minority => "a server of a fixed minority",
        Victims::Majority => "a server of a fixed majority",
        Victims::All => "any server",
    }
}

fn either(words: impl Iterator<Item = impl fmt::Display>) -> String {
    words.map(|word| word.to_string()).collect::<Vec<String>>().join(" or ")
}

/// One sentence without its full stop. The seed draws the times and rates around those in it.
impl fmt::Display for FaultSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let s = |nanos: &u64| format!("{} s", Seconds(*nanos));
        let what: String = match self {
            Self::Crash { downtime, target, storm, .. } => format!(
                "{} crashes for {}, and with a chance of {} % again",
                who(*target),
                s(downtime),
                percent(*storm)
            ),
            Self::PowerLoss { downtime, .. } => format!("all servers crash for {}", s(downtime)),
            Self::Pause { duration, target, .. } => {
                format!("{} is paused for {}", who(*target), s(duration))
            }
            Self::Partition { duration, shapes, .. } => {
                let shapes: String =
                    either(shapes.iter().map(|it| format!("{it:?}").to_lowercase()));
                format!("the network is partitioned for {} ({shapes})", s(duration))
            }
            Self::OneWayPartition { duration, target, direction, .. } => {
                let verb: &str = match direction {
                    Direction::Any => "hear or cannot reach",
                    Direction::Inbound => "hear",
                    Direction::Outbound => "reach",
                };
                format!("{} cannot {verb} the others for {}", who(*target), s(duration))
            }
            Self::DelaySpike { duration, delay, .. } => {
                format!("the messages of a server take {} longer for {}", s(delay), s(duration))
            }
            Self::Loss { rate } => format!("up to {} % of the messages are lost", percent(*rate)),
            Self::Duplicate { rate, delay_max } => {
                format!(
                    "up to {} % of the messages are duplicated within {}",
                    percent(*rate),
                    s(delay_max)
                )
            }
            Self::Reorder { rate, delay_max } => {
                format!(
                    "up to {} % of the messages are reordered by up to {}",
                    percent(*rate),
                    s(delay_max)
                )
            }
            Self::BitRot { victims, .. } => {
                format!("bits flip on the disk of {}", among(*victims))
            }
            Self::DiskFull { duration, victims, .. } => {
                format!("the disk of {} is full for {}", among(*victims), s(duration))
            }
            Self::TornWrite => "crashes leave torn writes on the disk".into(),
            Self::Swizzle { step, .. } => {
                format!(
                    "some servers lose their links {} apart, and get them back in another order",
                    s(step)
                )
            }
            Self::Bridge { duration, .. } => {
                format!("only one server talks to both halves for {}", s(duration))
            }
            Self::MajoritiesRing { duration, .. } => {
                format!("each server reaches a different majority for {}", s(duration))
            }
            Self::Flapping { duration, period, target, .. } => {
                format!(
                    "the links of {} are cut every {} for {}",
                    who(*target),
                    s(period),
                    s(duration)
                )
            }
            Self::ClockDrift { drift_max, .. } => {
                format!("a clock begins to run up to {} % fast or slow", percent(*drift_max))
            }
            Self::ClockFreeze { duration, .. } => {
                format!("a clock freezes for {}", s(duration))
            }
            Self::ClockJump { ahead, .. } => format!("a clock jumps {} ahead", s(ahead)),
            Self::SlowDisk { duration, delay, target, .. } => {
                format!(
                    "each sync of {} takes {} longer for {}",
                    who(*target),
                    s(delay),
                    s(duration)
                )
            }
            Self::Membership(Membership { interval, kinds, nodes_min, nodes_max, .. }) => format!(
                "every {} an operator changes the members ({}), and keeps {nodes_min} to {nodes_max}",
                s(interval),
                either(kinds.iter().map(|kind| kind.name()))
            ),
            Self::Misapply { .. } => "a server's state diverges from its log".into(),
            Self::FailedSync { downtime, .. } => {
                format!("a sync fails, and its server is down for {}", s(downtime))
            }
            Self::Exchange { downtime, .. } => {
                format!(
                    "the next server is down for {}, and may return with another release",
                    s(downtime)
                )
            }
            Self::Copy { .. } => "a server is started on an earlier copy of a disk".into(),
            Self::ForeignCluster { duration, .. } => {
                format!("another cluster answers at a server's address for {}", s(duration))
            }
            Self::WrongClock => "the wall clock of one server is an hour off".into(),
            Self::Triggered(Triggered { marks, effects, interval, duration, .. }) => {
                let effects: String = either(effects.iter().map(|effect| match effect {
                    Effect::Crash => "crashes",
                    Effect::Pause => "pauses",
                    Effect::Cut => "is cut off",
                    Effect::PowerLoss => "crashes with all servers",
                }));
                let marks: String = if marks.is_empty() {
                    "a failpoint that the seed chooses".into()
                } else {
                    either(marks.iter())
                };
                format!(
                    "every {} a server {effects} for {} when it reaches {marks}; \
                     a client that gets there is only cut off",
                    s(interval),
                    s(duration)
                )
            }
        };
        match self.interval() {
            Some(interval) if self.is_spaced() => {
                write!(f, "{what}, with pauses of {}", s(&interval))
            }
            Some(interval) => write!(f, "every {} {what}", s(&interval)),
            None => f.write_str(&what),
        }
    }
}
