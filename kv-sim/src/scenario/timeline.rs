//! The `[[timeline]]` tables: faults at fixed times. A step that could not fire as written is an error.

use super::reader::Reader;
use super::regions::Regions;
use super::{MILLISECOND, SECOND, Scenario, network, seconds};
use crate::engine::{Direction, ProcessId, RunConfig, Selector, TimelineFault, TimelineStep};

const KEY: &str = "timeline";
pub(super) const RESERVED_TARGETS: [&str; 5] =
    ["leader", "follower", "followers", "all", "clients"];
/// Limits the events that one step schedules.
const COUNT_MAX: u64 = 10_000;

const DIRECTIONS: [(&str, Direction); 3] =
    [("both", Direction::Any), ("inbound", Direction::Inbound), ("outbound", Direction::Outbound)];

/// Reads the steps, and a description of each.
pub(super) fn read(
    reader: &mut Reader<'_>,
    scenario: &Scenario,
    regions: &Regions,
) -> (Vec<TimelineStep>, Vec<String>) {
    if reader.has(KEY) && !scenario.checks.is_empty() {
        reader.fail(KEY, "cannot be combined with `run.checks`; use `[goals]` instead");
    }
    let context = Context { scenario, config: scenario.run_config(0), regions };
    reader.tables(KEY, |reader| context.step(reader)).into_iter().flatten().unzip()
}

/// Reads the fault with its parameter, and rejects the parameters of other faults.
fn fault(reader: &mut Reader<'_>) -> Option<TimelineFault> {
    const GRACE: &str = "grace_seconds";
    let delay: u64 = reader.optional_time("delay_ms", MILLISECOND, 0.001..=600_000.0).unwrap_or(0);
    let rate = (reader.optional_number("rate", 0.0001..=1.0).unwrap_or(0.0) * 1e6).round() as u32;
    let faults: [(TimelineFault, Option<&str>); 10] = [
        (TimelineFault::Crash, None),
        (TimelineFault::Stop(reader.time(GRACE, 10.0, SECOND, 0.001..=3_600.0)), Some(GRACE)),
        (TimelineFault::Pause, None),
        (TimelineFault::SlowDisk(delay), Some("delay_ms")),
        (TimelineFault::SlowCpu(delay), Some("delay_ms")),
        (TimelineFault::DiskFull, None),
        (TimelineFault::Partition, None),
        (TimelineFault::Delay(delay), Some("delay_ms")),
        (TimelineFault::Loss(rate), Some("rate")),
        (
            TimelineFault::Bandwidth(network::bandwidth(reader).unwrap_or(0)),
            Some(network::BANDWIDTH),
        ),
    ];
    let (fault, parameter) =
        reader.choice("fault", None, &faults.map(|entry| (entry.0.name(), Some(entry))))?;
    reader.require(parameter.filter(|key| *key != GRACE).as_slice());
    let link_keys = ["peers", "direction"].into_iter().filter(|_| !fault.affects_links());
    for key in faults.iter().filter_map(|(_, key)| *key).chain(link_keys) {
        if reader.has(key) && Some(key) != parameter {
            reader.fail(key, format_args!("does not apply to the fault \"{}\"", fault.name()));
        }
    }
    Some(fault)
}

/// The processes that the selectors name, unless that depends on the run.
fn fixed(selectors: &[Selector]) -> Option<Vec<ProcessId>> {
    let mut all: Vec<ProcessId> = Vec::new();
    for selector in selectors {
        let Selector::Fixed(processes) = selector else { return None };
        all.extend(processes);
    }
    Some(all)
}

struct Context<'a> {
    scenario: &'a Scenario,
    config: RunConfig,
    regions: &'a Regions,
}

impl Context<'_> {
    fn step(&self, reader: &mut Reader<'_>) -> Option<(TimelineStep, String)> {
        let problem_count: usize = reader.problem_count();
        reader.require(&["start_seconds", "fault", "target"]);
        let start: Option<u64> = reader.optional_time("start_seconds", SECOND, 0.0..=36_000.0);
        let [duration, every, stagger] = ["duration_seconds", "every_seconds", "stagger_seconds"]
            .map(|key| reader.optional_time(key, SECOND, 0.001..=36_000.0));
        let count: Option<u64> = reader.optional_integer("count", 1..=COUNT_MAX);
        let fault: Option<TimelineFault> = fault(reader);
        let shard = reader.integer("shard", 0, 0..=1_024) as u32;
        let allows_clients: bool = fault.is_none_or(TimelineFault::affects_links);
        let [(targets, target_names), (peers, peer_names)]: [(Vec<Selector>, Vec<String>); 2] =
            ["target", "peers"].map(|key| {
                reader
                    .names(key, |name| self.selector(name, shard, allows_clients))
                    .into_iter()
                    .unzip()
            });
        let direction: Direction = reader.choice("direction", Direction::Any, &DIRECTIONS);
        // Checking the keys against each other would only repeat a mistake in one of them.
        if reader.problem_count() > problem_count {
            return None;
        }
        let mut step = TimelineStep::new(start?, fault?, targets);
        (step.duration, step.stagger, step.peers, step.direction) =
            (duration, stagger, peers, direction);
        self.check_targets(reader, &step, shard);
        match self.starts(&step, every, count) {
            Ok(starts) => step.starts = starts,
            Err((key, message)) => reader.fail(key, message),
        }
        let description: String = describe(&step, &target_names.join(", "), &peer_names.join(", "));
        Some((step, description))
    }

    /// What a name selects, and how to describe that.
    fn selector(
        &self,
        name: &str,
        shard: u32,
        allows_clients: bool,
    ) -> Result<(Selector, String), String> {
        let RunConfig { servers, clients, .. } = self.config;
        let group: String =
            if shard == 0 { "the meta group".into() } else { format!("shard {shard}") };
        let region = self.regions.0.iter().find(|region| region.name == name);
        let (mut processes, description): (Vec<ProcessId>, String) = match (name, region) {
            ("follower" | "followers", _)
                if servers == 1 || (shard > 0 && self.scenario.cluster.replicas == Some(1)) =>
            {
                return Err(format!("has \"{name}\", but {group} has only one replica"));
            }
            ("leader", _) => {
                return Ok((Selector::Leader(shard), format!("the leader of {group}")));
            }
            ("follower", _) => {
                return Ok((Selector::Follower(shard), format!("a follower of {group}")));
            }
            ("followers", _) => {
                return Ok((Selector::Followers(shard), format!("the followers of {group}")));
            }
            ("all", _) => ((0..servers).map(ProcessId::Server).collect(), "all nodes".into()),
            ("clients", _) => ((0..clients).map(ProcessId::Client).collect(), "the clients".into()),
            (_, Some(region)) => (region.members.clone(), format!("region {name}")),
            (_, None) => {
                let process: ProcessId =
                    network::process_named(name, (servers, clients)).map_err(|expected| {
                        let regions = self.regions.0.iter().map(|region| region.name.as_str());
                        let others: Vec<&str> = regions.chain(RESERVED_TARGETS).collect();
                        format!("has \"{name}\", but {expected}, or one of {}", others.join(", "))
                    })?;
                (vec![process], name.into())
            }
        };
        processes.retain(|process| allows_clients || process.server().is_some());
        if processes.is_empty() {
            return Err(format!("has \"{name}\", but this fault needs a node"));
        }
        Ok((Selector::Fixed(processes), description))
    }

    fn check_targets(&self, reader: &Reader<'_>, step: &TimelineStep, shard: u32) {
        let processes = fixed(&step.targets).zip(fixed(&step.peers));
        let shards: u32 = self.scenario.cluster.shards;
        if shard > shards {
            reader
                .fail("shard", format_args!("must be from 1 to {shards}, or 0 for the meta group"));
        } else if reader.has("shard") && processes.is_some() {
            reader.fail("shard", "applies only to \"leader\", \"follower\" and \"followers\"");
        }
        let has_no_link: bool = match processes {
            Some((targets, peers)) => step.links(&targets, &peers, self.config.servers).is_empty(),
            None => step.targets == step.peers,
        };
        if has_no_link && !step.peers.is_empty() && step.stagger.is_none() {
            reader.fail(
                "peers",
                "selects no link: name a process outside `target`, and a node on at least one side",
            );
        }
    }

    /// The times at which a step fires, or the key that is wrong and why.
    fn starts(
        &self,
        step: &TimelineStep,
        every: Option<u64>,
        count: Option<u64>,
    ) -> Result<Vec<u64>, (&'static str, String)> {
        let (start, end): (u64, u64) = (step.starts[0], self.config.safety);
        let check = |key: &'static str, at: u64| {
            let (at, end) = (seconds(at), seconds(end));
            let message = format!(
                "would inject a fault at {at} s, but faults end at {end} s (`run.safety_seconds`)"
            );
            if at < end { Ok(()) } else { Err((key, message)) }
        };
        let sizes = step.targets.iter().map(|selector| match selector {
            Selector::Fixed(processes) => processes.len() as u64,
            Selector::Followers(_) => u64::from(self.scenario.cluster.voters().saturating_sub(1)),
            _ => 1,
        });
        let last_turn: u64 = start.saturating_add(
            step.stagger.unwrap_or(0).saturating_mul(sizes.sum::<u64>().saturating_sub(1)),
        );
        check("start_seconds", start)?;
        check("stagger_seconds", last_turn)?;
        let Some(every) = every else {
            return if count.is_some() {
                Err(("count", "needs `every_seconds`".into()))
            } else {
                Ok(vec![start])
            };
        };
        if step.duration.is_none_or(|duration| duration >= every) {
            return Err((
                "every_seconds",
                "needs a shorter `duration_seconds`, so that the fault ends first".into(),
            ));
        }
        let count: u64 = count.unwrap_or_else(|| (end - last_turn).div_ceil(every));
        if count > COUNT_MAX {
            return Err(("every_seconds", format!("repeats the step more than {COUNT_MAX} times")));
        }
        check("count", last_turn + (count - 1) * every)?;
        Ok((0..count).map(|index| start + index * every).collect())
    }
}

fn describe(step: &TimelineStep, targets: &str, peers: &str) -> String {
    let peers: &str = if peers.is_empty() { "all other nodes and clients" } else { peers };
    let place: String = match step.direction {
        _ if !step.fault.affects_links() => format!("on {targets}"),
        Direction::Any => format!("between {targets} and {peers}"),
        Direction::Inbound => format!("from {peers} to {targets}"),
        Direction::Outbound => format!("from {targets} to {peers}"),
    };
    let mut text: String =
        format!("at {} s: {} ({}) {place}", seconds(step.starts[0]), step.fault.name(), step.fault);
    text += &step
        .duration
        .map_or_else(|| ", until faults end".into(), |time| format!(", for {} s", seconds(time)));
    text.extend(step.stagger.map(|time| format!(", starting {} s apart", seconds(time))));
    if let [first, second, ..] = step.starts[..] {
        text += &format!("; every {} s, {} times", seconds(second - first), step.starts.len());
    }
    text
}
