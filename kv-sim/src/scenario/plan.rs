//! The parts of a scenario about quality of service: capacity limits, regions, the timeline and goals.

use toml::Spanned;
use toml::de::DeTable;

use super::goals::Goals;
use super::reader::{Problems, Reader};
use super::regions::Regions;
use super::{Scenario, WorkloadKind};
use crate::engine::{Conditions, FaultSpec, Shape, Target, TimelineFault, Victims};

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

    /// The scenario for the protocol's checks, which decide by the kinds of declared faults what they may expect.
    /// It declares the random faults that resemble this plan. The engine never sees them, so their values are unused.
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
            _ => vec![slowness()],
        });
        let is_limited: bool =
            bandwidth.is_some() || !link_bandwidths.is_empty() || *event_time > 0;
        let mut scenario: Scenario = scenario.clone();
        for fault in similar.chain(is_limited.then(slowness)) {
            if scenario.faults.iter().all(|declared| declared.kind() != fault.kind()) {
                scenario.faults.push(fault);
            }
        }
        scenario
    }
}
