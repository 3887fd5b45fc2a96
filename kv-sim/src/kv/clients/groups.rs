//! The clients of a run, in one group for each workload.
//!
//! A group knows nothing of the others: it numbers its clients from 0, has its own keys, and its own history judges it.
//! What they share is the cluster, so that the logs, locks, sweeps and snapshots of one feature meet those of another.

use std::any::Any;
use std::io;
use std::sync::Arc;

use crate::engine::{FaultKind, tasks};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::application::Deployment;
use crate::kv::clients::history_file::Journal;
use crate::kv::clients::journal::Entry;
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
    /// The application, if the workload is one.
    pub(in crate::kv) deployment: Option<Arc<Deployment>>,
    /// The calls of its clients, if the history file is made of them.
    pub(in crate::kv) journal: Option<Journal>,
    /// True if the history file is to be in EDN, where the workload has that format.
    wants_edn: bool,
}

impl Group {
    /// Prepares for [`Group::write_history`], before the run.
    pub(in crate::kv) fn record_history(&mut self, wants_edn: bool) {
        let has_model: bool = self.history.checkable().is_some();
        self.journal = (!has_model).then(|| Journal::new(self.scenario.workload.kind));
        self.wants_edn = wants_edn;
    }

    pub(in crate::kv) fn on_event(
        &mut self,
        now: u64,
        client: u16,
        event: &dyn Any,
        timeline: &mut Timeline,
    ) {
        match (&mut self.journal, event.downcast_ref::<Entry>()) {
            (Some(journal), Some(entry)) => journal.on_entry(now, client, entry),
            _ => self.history.on_event(now, event, timeline),
        }
    }

    pub(in crate::kv) fn on_fault(&mut self, now: u64, kind: FaultKind) {
        self.journal.iter_mut().for_each(|journal| journal.on_fault(now, kind));
        self.history.on_fault(now, kind);
    }

    pub(in crate::kv) fn write_history(&self, out: &mut dyn io::Write) -> io::Result<()> {
        match (self.history.checkable(), &self.journal) {
            (Some(history), _) => history.write_to(out, self.wants_edn),
            (None, journal) => journal.iter().try_for_each(|journal| journal.write_to(out)),
        }
    }
}

/// Kinds of workloads that write the same keys. Each would report the writes of the other as violations.
const SHARING_KEYS: [&[&str]; 4] = [
    &["register", "kv"],
    &["lists", "sets", "sorted-sets", "hashes", "counters", "mixed-values", "expiry"],
    &["index", "sql"],
    &["redis", "redis-crowds"],
];

/// The groups of a scenario, in the order of their clients.
pub(in crate::kv) fn of(scenario: &Scenario) -> Result<Vec<Group>, String> {
    for kinds in SHARING_KEYS {
        let mut used = scenario.workloads().map(|it| it.kind).filter(|kind| kinds.contains(kind));
        if let Some((first, second)) = used.next().zip(used.next()) {
            return Err(format!(
                "\"{first}\" and \"{second}\" write the same keys: remove `beside.{second}`"
            ));
        }
    }
    let group = |section: &WorkloadSection| {
        let whole: &Scenario = scenario;
        let scenario =
            Scenario { workload: section.clone(), beside: Vec::new(), ..scenario.clone() };
        let workload =
            workloads::of(&scenario).ok_or_else(|| format!("no workload \"{}\"", section.kind))?;
        workload.check(whole)?;
        let history: Box<dyn History> = workload.history(&scenario);
        let deployment: Option<Arc<Deployment>> =
            workload.application(&scenario).map(Deployment::new);
        if deployment.is_some() && !tasks::IS_AVAILABLE {
            return Err(tasks::MISSING_FLAG.to_owned());
        }
        Ok(Group { history, workload, deployment, scenario, journal: None, wants_edn: false })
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
