//! The parts of a scenario about quality of service: capacity limits, regions, the timeline and goals.

use toml::Spanned;
use toml::de::DeTable;

use super::goals::Goals;
use super::reader::{Problems, Reader};
use super::regions::Regions;
use super::{AvailabilityCheck, Scenario, WorkloadKind, timeline};
use crate::engine::{
    Check, CheckVerdict, Conditions, FaultKind, FaultSpec, MemberChange, Membership, Operation,
    ProcessId, RunConfig, Selector, Shape, Target, TimelineFault, TimelineStep, Victims,
};

/// The detail of a check whose search has given up. Such a run has not tested its main guarantee.
pub(crate) const OUT_OF_BUDGET: &str =
    "the search ran out of its budget: lower `workload.clients` or `workload.rate_per_client`";

/// How much a run must test to be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// Its faults must be injected, and its goals must be decided.
    Normal,
    /// It must also be long, and every check must see the cases that it exists for.
    Strict,
    /// It is one of many, and leaves most of that to the others.
    Sample,
    /// Like a normal one, but it may break the assumptions of the store on purpose.
    Control,
}

impl Validity {
    pub(super) const NAMES: [(&str, Self); 4] = [
        ("normal", Self::Normal),
        ("strict", Self::Strict),
        ("sample", Self::Sample),
        ("control", Self::Control),
    ];

    /// Turns a check that has seen too little into a skipped one, unless the run exists for it.
    pub(crate) fn excuse(self, check: &mut Check, wanted: &[AvailabilityCheck]) {
        let is_essential: bool = check.detail == OUT_OF_BUDGET
            || wanted.iter().any(|it| it.fault().name() == check.name);
        let is_needed: bool = match self {
            Self::Strict => true,
            Self::Normal | Self::Control => {
                // Without a divergence, `misapply` was never injected.
                is_essential || ["validity", "divergence"].contains(&check.name.as_str())
            }
            Self::Sample => check.name == "validity",
        };
        if check.verdict == CheckVerdict::Invalid && !is_needed {
            check.verdict = CheckVerdict::Skipped;
        }
    }
}

/// These are kept beside the [`Scenario`], because programs outside this crate rely on its exact fields.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(crate) conditions: Conditions,
    /// A description of each timeline step, with the names that the file uses.
    pub(super) steps: Vec<String>,
    pub(crate) regions: Regions,
    pub(crate) goals: Goals,
    /// The failpoints that the scenario exists for, which a sweep must reach.
    pub(crate) reach: Vec<String>,
    pub(crate) validity: Validity,
    /// The workloads whose clients can crash.
    pub(super) crashing: Vec<&'static str>,
}

impl Plan {
    /// The plan in the `text` from which `scenario` was parsed, with the choices of a seed if there is one.
    pub(crate) fn of(
        text: &str,
        scenario: &Scenario,
        kinds: &[WorkloadKind],
        seed: Option<u64>,
    ) -> Self {
        let nodes: Option<u16> = seed.map(|seed| scenario.drawn(seed).cluster.nodes);
        let read = |root: &Spanned<DeTable<'_>>| {
            Scenario::read(Reader::new(root, &Problems::default()), "", kinds, nodes).1
        };
        match scenario.choices.as_ref().zip(seed) {
            Some((source, seed)) => source.with_options(seed, |root, _| read(&root)),
            None => read(&DeTable::parse_recoverable(text).0),
        }
    }

    /// The run of a scenario with this plan. A timeline with an operator needs one more client.
    pub(crate) fn run_config(&self, scenario: &Scenario, seed: u64) -> RunConfig {
        let mut config: RunConfig = scenario.run_config(seed);
        let mut faults = self.conditions.timeline.iter().map(|step| step.fault);
        if faults.clone().any(|it| matches!(it, TimelineFault::WrongClock(_))) {
            config.clocks.offset_max = 0;
        }
        config.clients += u16::from(
            faults.any(|it| matches!(it, TimelineFault::Operate(_) | TimelineFault::Wipe)),
        );
        config
    }

    /// The scenario for the protocol's checks, which decide by the kinds of declared faults what they may expect.
    /// It declares the random faults that resemble this plan. The engine never sees them, so they have no duration.
    pub(crate) fn for_checks(&self, scenario: &Scenario) -> Scenario {
        let (interval, duration, delay, target) = (scenario.safety, 0, 0, Target::Any);
        let crash = || FaultSpec::Crash { interval, downtime: duration, target, storm: 0 };
        let pause = || FaultSpec::Pause { interval, duration, target };
        let slowness = || FaultSpec::DelaySpike { interval, duration, delay };
        let Conditions { bandwidth, link_bandwidths, event_time, timeline, .. } = &self.conditions;
        let similar = timeline.iter().flat_map(|step| match step.fault {
            TimelineFault::Crash => vec![crash()],
            // A node that is shutting down may ignore its inputs.
            TimelineFault::Stop(_) => vec![crash(), pause()],
            TimelineFault::Pause => vec![pause()],
            TimelineFault::SlowCpu(_) => vec![pause(), slowness()],
            TimelineFault::SlowDisk(_) => {
                vec![FaultSpec::SlowDisk { interval, duration, delay, target }]
            }
            TimelineFault::DiskFull => {
                vec![FaultSpec::DiskFull { interval, duration, victims: Victims::All }]
            }
            TimelineFault::Partition => {
                vec![FaultSpec::Partition { interval, duration, shapes: vec![Shape::Random] }]
            }
            TimelineFault::Duplicate(rate, delay_max) => {
                vec![FaultSpec::Duplicate { rate, delay_max }]
            }
            TimelineFault::ClockJump(ahead) => vec![FaultSpec::ClockJump { interval, ahead }],
            // Leases do not depend on wall clocks, so this jump has no length.
            TimelineFault::WrongClock(_) => vec![FaultSpec::ClockJump { interval, ahead: 0 }],
            TimelineFault::ClockDrift(_) => {
                let drifts = timeline.iter().filter_map(|step| match step.fault {
                    TimelineFault::ClockDrift(ppm) => Some(ppm.unsigned_abs()),
                    _ => None,
                });
                let drift_max: u32 = drifts.max().unwrap_or(0);
                vec![FaultSpec::ClockDrift { interval, drift_min: None, drift_max }]
            }
            TimelineFault::ClockFreeze { .. } => {
                vec![FaultSpec::ClockFreeze { interval, duration }]
            }
            TimelineFault::BitRot => {
                let hits_one: bool =
                    are_one_node(timeline.iter().filter(|it| it.fault == step.fault));
                let victims = if hits_one { Victims::One } else { Victims::All };
                vec![FaultSpec::BitRot { interval, downtime: duration, victims }]
            }
            TimelineFault::FailedSync => {
                vec![FaultSpec::FailedSync { interval, downtime: duration }]
            }
            TimelineFault::Misapply => vec![FaultSpec::Misapply { interval }],
            TimelineFault::Copy => vec![FaultSpec::Copy { interval }],
            TimelineFault::ForeignCluster => vec![FaultSpec::ForeignCluster { interval, duration }],
            TimelineFault::Operate(Operation::TransferLeader(_)) => vec![pause()],
            fault if timeline::changes_members(fault) => {
                let replaces = |it: &TimelineStep| {
                    matches!(
                        it.fault,
                        TimelineFault::Wipe | TimelineFault::Operate(Operation::Replace { .. })
                    )
                };
                let mut kinds = vec![MemberChange::Add, MemberChange::Remove];
                kinds.extend(timeline.iter().any(replaces).then_some(MemberChange::Replace));
                let (nodes_min, nodes_max) = (1, scenario.cluster.nodes + scenario.cluster.spares);
                let plan = Membership {
                    interval,
                    kinds,
                    nodes_min,
                    nodes_max,
                    changes: Some(0),
                    moves_min: 0,
                };
                let mut similar = vec![FaultSpec::Membership(plan)];
                similar.extend((fault == TimelineFault::Wipe).then(crash));
                similar
            }
            _ => vec![slowness()],
        });
        let is_limited: bool =
            bandwidth.is_some() || !link_bandwidths.is_empty() || *event_time > 0;
        let mut scenario: Scenario = scenario.clone();
        for fault in similar.chain(is_limited.then(slowness)) {
            // The strength of a clock fault and the extent of corruption decide what can be judged.
            let is_alike = |declared: &FaultSpec| match fault.kind() {
                FaultKind::ClockDrift | FaultKind::ClockJump | FaultKind::BitRot => {
                    *declared == fault
                }
                kind => declared.kind() == kind,
            };
            if !scenario.faults.iter().any(is_alike) {
                scenario.faults.push(fault);
            }
        }
        for step in timeline {
            match step.fault {
                TimelineFault::Wipe
                | TimelineFault::Operate(
                    Operation::Remove { force: true } | Operation::Replace { force: true },
                ) => {
                    scenario.is_operator_careless = true;
                }
                // The lowest rate tells the workloads that their clients can crash.
                TimelineFault::Crash if step.targets.iter().any(may_select_client) => {
                    for workload in [&mut scenario.workload].into_iter().chain(&mut scenario.beside)
                    {
                        let least = u32::from(self.crashing.contains(&workload.kind));
                        workload.abandon_rate = workload.abandon_rate.max(least);
                    }
                }
                _ => {}
            }
        }
        scenario
    }
}

fn may_select_client(selector: &Selector) -> bool {
    match selector {
        Selector::Fixed(all) => all.iter().any(|it| matches!(it, ProcessId::Client(_))),
        other => matches!(other, Selector::Previous | Selector::Reached),
    }
}

/// Returns true if all these steps certainly hit the same node.
fn are_one_node<'a>(steps: impl Iterator<Item = &'a TimelineStep>) -> bool {
    let steps: Vec<&TimelineStep> = steps.collect();
    match &steps[0].targets[..] {
        [Selector::Fixed(nodes)] => {
            nodes.len() == 1 && steps.iter().all(|it| it.targets == steps[0].targets)
        }
        [Selector::Followers(_)] | [_, _, ..] => false,
        _ => steps.len() == 1 && steps[0].starts.len() == 1,
    }
}
