//! The nodes' explanations, compared with the faults that the simulator knows.
//!
//! A disk that has been slow for five seconds must be a finding, and no other disk may be one. Some slow
//! request must name such a disk as its cause.

use std::time::Duration;

use kv_core::node::Node;
use kv_core::observe::{Overview, Sighting, Sightings, Topic};
use kv_core::tables::SortedMap;

use crate::engine::{Check, ProcessId, Step, Violation};

const NAME: &str = "diagnosis";
/// The time within which a finding follows its cause, in nanoseconds.
const DELAY: u64 = 5_000_000_000;
/// The time between two looks at a server.
const INTERVAL: u64 = 500_000_000;

#[derive(Debug, Default)]
struct Disk {
    is_slow: bool,
    look_at: u64,
}

/// The state of the check.
#[derive(Debug, Default)]
pub(in crate::kv) struct Diagnosis {
    disks: SortedMap<ProcessId, Disk>,
    /// The time at which all faults end, which is not reported for each disk.
    healed_at: u64,
    named_count: u64,
    is_cause_logged: bool,
}

impl Diagnosis {
    pub(in crate::kv) fn new(healed_at: u64) -> Self {
        Self { healed_at, ..Self::default() }
    }

    pub(in crate::kv) fn on_slow(&mut self, now: u64, server: ProcessId, is_slow: bool) {
        self.disks.insert(server, Disk { is_slow, look_at: now + DELAY });
    }

    pub(in crate::kv) fn on_step(&mut self, step: Step, node: &Node) -> Result<(), Violation> {
        let (disk, id) = (self.disks.entry(step.process).or_default(), node.identity().node);
        if disk.is_slow && step.now >= self.healed_at {
            *disk = Disk { is_slow: false, look_at: self.healed_at + DELAY };
        }
        let Some(map) = node.map().filter(|_| step.now >= disk.look_at) else { return Ok(()) };
        disk.look_at = step.now + INTERVAL;
        let sight = |member| {
            let answer = Ok((node.status(), node.report().into()));
            Sighting::new((map.cluster, member), answer, Duration::ZERO..Duration::ZERO)
        };
        let own: Vec<Sighting> = map.member(id).map(sight).into_iter().collect();
        let Overview { findings, slow, .. } = Overview::new(&Sightings::new(map.clone(), own));
        let is_named = findings.iter().any(|finding| finding.topic == Topic::Disk);
        self.named_count += u64::from(is_named);
        let cause = format!("the disk of {id}");
        self.is_cause_logged |=
            is_named && slow.iter().any(|it| it.operation == "write" && it.waited_for == cause);
        if is_named == disk.is_slow {
            return Ok(());
        }
        let mistake =
            if is_named { "is wrongly reported as slow" } else { "is slow but not reported" };
        Err(Violation { check: NAME, detail: format!("{cause} {mistake}") })
    }

    pub(in crate::kv) fn judge(&self) -> Check {
        match (self.named_count, self.is_cause_logged) {
            (0, _) => Check::invalid(NAME, "no disk was slow for 5 s"),
            (_, false) => Check::fail(NAME, "no slow write names a slow disk as its cause"),
            (count, true) => Check::pass(
                NAME,
                format!("slow disks were reported in {count} samples, with no false positives"),
            ),
        }
    }
}
