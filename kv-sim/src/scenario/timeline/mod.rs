//! The `[[timeline]]` tables: faults at fixed times. A step that could not fire as written is an error.

mod effects;

use std::collections::BTreeSet;

use super::reader::Reader;
use super::regions::Regions;
use super::{Expect, Scenario, network, seconds};
use crate::engine::{
    Direction, FaultKind, Operation, ProcessId, RunConfig, Selector, TimelineFault, TimelineStep,
    Transport,
};
use effects::exact_time;
pub(crate) use effects::{to_table, to_text};

pub(crate) const KEY: &str = "timeline";
pub(super) const RESERVED_TARGETS: [&str; 5] =
    ["leader", "follower", "followers", "all", "clients"];
/// Limits the events that one step schedules.
const COUNT_MAX: u64 = 10_000;

const DIRECTIONS: [(&str, Direction); 4] = [
    ("both", Direction::Any),
    ("inbound", Direction::Inbound),
    ("outbound", Direction::Outbound),
    // The spelling of the `[faults]` tables.
    ("any", Direction::Any),
];

/// Returns true if a fault needs an operator who changes the members.
pub(crate) fn changes_members(fault: TimelineFault) -> bool {
    fault.kind() == FaultKind::Membership
        && !matches!(fault, TimelineFault::Operate(Operation::TransferLeader(_)))
}

/// Reads the steps, and a description of each.
pub(super) fn read(
    reader: &mut Reader<'_>,
    scenario: &Scenario,
    regions: &Regions,
    crashing: &[&str],
) -> (Vec<TimelineStep>, Vec<String>) {
    if reader.has(KEY) && !scenario.checks.is_empty() {
        reader.fail(KEY, "cannot be combined with `run.checks`; use `[goals]` instead");
    }
    let context = Context { scenario, config: scenario.run_config(0), regions, crashing };
    let mut previous_start: Option<u64> = None;
    let steps = reader.tables(KEY, |reader| {
        let step = context.step(reader, previous_start);
        previous_start = Some(step.as_ref().map_or(0, |(step, _)| step.starts[0]));
        step
    });
    let (steps, descriptions): (Vec<TimelineStep>, Vec<String>) =
        steps.into_iter().flatten().unzip();
    if let Err(problem) = check_majority(scenario, &steps) {
        reader.fail(KEY, problem);
    }
    (steps, descriptions)
}

/// Rejects faults that the store survives only on a minority of the nodes.
fn check_majority(scenario: &Scenario, steps: &[TimelineStep]) -> Result<(), &'static str> {
    use TimelineFault::{BitRot, ClockJump, Misapply, WrongClock};
    let voters = scenario.cluster.voters() as usize;
    let hit_count = |is_meant: fn(TimelineFault) -> bool, random_kinds: &[FaultKind]| {
        let (mut nodes, mut role_count): (BTreeSet<ProcessId>, usize) = Default::default();
        for step in steps.iter().filter(|step| is_meant(step.fault)) {
            for selector in &step.targets {
                match selector {
                    Selector::Fixed(processes) => nodes.extend(processes),
                    Selector::Followers(_) => role_count += voters - 1,
                    Selector::Previous if steps.iter().any(has_several_targets) => {
                        role_count += voters
                    }
                    _ => role_count += step.starts.len(),
                }
            }
        }
        let count: usize = nodes.len() + role_count;
        let has_random: bool = scenario.faults.iter().any(|it| random_kinds.contains(&it.kind()));
        count + usize::from(has_random && count > 0)
    };
    let minority: usize = voters.saturating_sub(1) / 2;
    let corruptions = [FaultKind::BitRot, FaultKind::Misapply];
    let clocks = [
        FaultKind::ClockDrift,
        FaultKind::ClockFreeze,
        FaultKind::ClockJump,
        FaultKind::WrongClock,
    ];
    let has_eventual_keys = scenario.workloads().any(|it| it.kind.starts_with("eventual"));
    if scenario.expect != Expect::Refusal
        && hit_count(|it| matches!(it, BitRot | Misapply), &corruptions) > minority
    {
        Err(
            "could corrupt a majority of the replicas; name fewer nodes, or set `run.expect = \"refusal\"`",
        )
    } else if has_eventual_keys
        && hit_count(|it| matches!(it, WrongClock(_) | ClockJump(_)), &clocks) > minority.min(1)
    {
        Err(
            "could move two clocks, but eventual keyspaces order writes by the median of three; name one node",
        )
    } else {
        Ok(())
    }
}

fn has_several_targets(step: &TimelineStep) -> bool {
    let is_single = |selector: &Selector| match selector {
        Selector::Fixed(processes) => processes.len() == 1,
        other => !matches!(other, Selector::Followers(_)),
    };
    !matches!(&step.targets[..], [selector] if is_single(selector))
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
    /// The workloads whose clients can crash.
    crashing: &'a [&'a str],
}

impl Context<'_> {
    fn step(
        &self,
        reader: &mut Reader<'_>,
        previous_start: Option<u64>,
    ) -> Option<(TimelineStep, String)> {
        let problem_count: usize = reader.problem_count();
        let failpoint: Option<String> = reader.text("at_failpoint").map(Into::into);
        reader.require(&["start_seconds", "fault", "target"][usize::from(failpoint.is_some())..]);
        let start: u64 = exact_time(reader, "start_seconds", 0.0).unwrap_or(0);
        let [duration, downtime] =
            ["duration_seconds", "downtime_seconds"].map(|key| exact_time(reader, key, 1e-9));
        let [every, stagger] =
            ["every_seconds", "stagger_seconds"].map(|key| exact_time(reader, key, 0.001));
        let count: Option<u64> = reader.optional_integer("count", 1..=COUNT_MAX);
        let shard = reader.integer("shard", 0, 0..=1_024) as u32;
        let fault: Option<TimelineFault> = effects::read(reader, shard);
        let allows_clients: bool = fault.is_none_or(TimelineFault::affects_clients);
        let is_on_links: bool = fault.is_none_or(TimelineFault::affects_links);
        let select = |name: &str| match name {
            _ if self.regions.0.iter().any(|region| region.name == name) => {
                self.selector(name, shard, is_on_links)
            }
            "previous" if previous_start > Some(start) && failpoint.is_none() => {
                Err("has \"previous\", but the previous step starts later".into())
            }
            "previous" if previous_start.is_none() => {
                Err("has \"previous\", but this is the first step".into())
            }
            "previous" => Ok((Selector::Previous, "the target of the previous step".into())),
            "reached" if failpoint.is_none() => {
                Err("has \"reached\", which needs `at_failpoint`".into())
            }
            "reached" => Ok((Selector::Reached, "the process that reached it".into())),
            _ => self.selector(name, shard, allows_clients),
        };
        let [(targets, target_names), (peers, peer_names)]: [(Vec<Selector>, Vec<String>); 2] =
            ["target", "peers"].map(|key| reader.names(key, select).into_iter().unzip());
        let direction: Direction = reader.choice("direction", Direction::Any, &DIRECTIONS);
        let nth_message: Option<u64> = reader.optional_integer(effects::MESSAGE, 1..=1 << 40);
        let draws: Option<[u64; 2]> = reader.text("draws").and_then(|text| {
            let (disks, links) = text.split_once(' ')?;
            Some([disks.parse().ok()?, links.parse().ok()?])
        });
        if reader.has("draws") && draws.is_none() {
            reader.fail("draws", "must be two whole numbers, as `kv-sim shrink` writes them");
        }
        if duration.is_some() && downtime.is_some() {
            reader.fail("downtime_seconds", "is another name for `duration_seconds`; remove one");
        }
        // Checking the keys against each other would only repeat a mistake in one of them.
        if reader.problem_count() > problem_count {
            return None;
        }
        let mut step = TimelineStep::new(start, fault?, targets);
        (step.duration, step.stagger, step.peers, step.direction) =
            (duration.or(downtime), stagger, peers, direction);
        (step.failpoint, step.nth_message, step.draws) = (failpoint, nth_message, draws);
        self.check_fault(reader, &step);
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

    /// Rejects a step that the cluster or the workload of the scenario does not allow.
    fn check_fault(&self, reader: &Reader<'_>, step: &TimelineStep) {
        let Scenario { cluster, network, .. } = self.scenario;
        let targets: Vec<ProcessId> = fixed(&step.targets).unwrap_or_default();
        let is_founder = |it: &ProcessId| it.server().is_some_and(|index| index < cluster.nodes);
        let kinds = self.scenario.workloads().flat_map(|it| vec![it.kind; it.clients.into()]);
        let cannot_crash = |(index, kind): (u16, &str)| {
            targets.contains(&ProcessId::Client(index)) && !self.crashing.contains(&kind)
        };
        let problem: &str = match step.fault {
            TimelineFault::Crash if (0..).zip(kinds).any(cannot_crash) => {
                "cannot hit a client of this workload, whose checks need every outcome; use \"pause\" or \"partition\""
            }
            fault if changes_members(fault) && self.scenario.membership().is_some() => {
                "cannot be combined with `faults.membership`, which changes the members at random"
            }
            TimelineFault::Wipe | TimelineFault::Copy | TimelineFault::ForeignCluster
                if cluster.voters() < 3 =>
            {
                "needs at least three replicas, since the others must do without this node"
            }
            TimelineFault::Wipe if has_several_targets(step) && step.stagger.is_none() => {
                "would wipe several disks at once, which loses data; add `stagger_seconds`"
            }
            TimelineFault::Copy if step.duration.is_none() => {
                "needs `duration_seconds`, the age of the copy when the node restarts on it"
            }
            TimelineFault::Copy if !targets.iter().all(is_founder) || targets.len() > 1 => {
                "needs one of the initial nodes as its target"
            }
            TimelineFault::Operate(Operation::Add) if targets.is_empty() => {
                "needs the name of a node that is not a member as its target"
            }
            TimelineFault::Duplicate(..) | TimelineFault::Reorder(..)
                if network.transport == Transport::Connections =>
            {
                "needs datagrams, but the network has connections"
            }
            _ => return,
        };
        reader.fail("fault", format_args!("\"{}\" {problem}", step.fault.name()));
    }

    fn check_targets(&self, reader: &Reader<'_>, step: &TimelineStep, shard: u32) {
        let processes = fixed(&step.targets).zip(fixed(&step.peers));
        let shards: u32 = self.scenario.cluster.shards;
        if shard > shards {
            reader
                .fail("shard", format_args!("must be from 1 to {shards}, or 0 for the meta group"));
        } else if reader.has("shard")
            && processes.is_some()
            && !matches!(step.fault, TimelineFault::Operate(Operation::TransferLeader(_)))
        {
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
        if step.lasts() && step.duration.is_none_or(|duration| duration >= every) {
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
    let start: f64 = seconds(step.starts[0]);
    let mut text: String = match &step.failpoint {
        Some(name) => format!("at the first {name} from {start} s"),
        None => format!("at {start} s"),
    };
    text += &format!(": {} ({}) {place}", step.fault.name(), step.effect());
    match step.duration {
        Some(time) => text += &format!(", for {} s", seconds(time)),
        None if step.lasts() => text += ", until faults end",
        None => {}
    }
    text.extend(step.stagger.map(|time| format!(", starting {} s apart", seconds(time))));
    if let [first, second, ..] = step.starts[..] {
        text += &format!("; every {} s, {} times", seconds(second - first), step.starts.len());
    }
    text
}
