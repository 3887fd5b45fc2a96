//! The clients of a run, in one group for each workload.
//!
//! A group knows nothing of the others: it numbers its clients from 0, has its own keys, and its own history judges it.
//! What they share is the cluster, so that the logs, locks, sweeps and snapshots of one feature meet those of another.

use crate::kv::clients::workload::{History, Workload};
use crate::kv::workloads;
use crate::scenario::{Scenario, WorkloadSection};

/// The clients of one workload.
#[derive(Debug)]
pub(in crate::kv) struct Group {
    /// The scenario as if this workload were its only one.
    pub(in crate::kv) scenario: Scenario,
    pub(in crate::kv) workload: &'static dyn Workload,
    pub(in crate::kv) history: Box<dyn History>,
}

/// The groups of a scenario, in the order of their clients.
pub(in crate::kv) fn of(scenario: &Scenario) -> Result<Vec<Group>, String> {
    let group = |section: &WorkloadSection| {
        let whole: &Scenario = scenario;
        let scenario =
            Scenario { workload: section.clone(), beside: Vec::new(), ..scenario.clone() };
        let workload =
            workloads::of(&scenario).ok_or_else(|| format!("no workload \"{}\"", section.kind))?;
        workload.check(whole)?;
        Ok(Group { history: workload.history(&scenario), workload, scenario })
    };
    scenario.workloads().map(group).collect()
}

/// The group of client number `index`, and its number there; none for an operator.
pub(in crate::kv) fn find(groups: &mut [Group], mut index: u16) -> Option<(&mut Group, u16)> {
    for group in groups {
        match index.checked_sub(group.scenario.workload.clients) {
            Some(rest) => index = rest,
            None => return Some((group, index)),
        }
    }
    None
}
