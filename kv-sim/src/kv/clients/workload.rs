//! The interface of a workload.
//!
//! A workload is a file or folder in [`workloads`](crate::kv::workloads). It says what scenario files
//! may set, makes the clients, and keeps their history, which it judges at the end. The events of
//! clients are its own: they reach the history as they are.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;

use kv_core::node::Event;
use kv_types::eventual::Cell;
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use crate::engine::{Boot, Check, FaultKind, Measures, Operations, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::application::Application;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::history_file::Checkable;
pub(crate) use crate::scenario::OUT_OF_BUDGET;
use crate::scenario::{Scenario, WorkloadKind};

/// A kind with any number of keys, whose clients can crash.
pub(crate) const fn crashing(name: &'static str, keys: u64) -> WorkloadKind {
    WorkloadKind { uses: &["keys", "abandon_rate"], ..WorkloadKind::new(name, keys) }
}

/// A workload of the clients.
pub(crate) trait Workload: Debug + Sync {
    /// Its part of scenario files.
    fn kind(&self) -> WorkloadKind;

    /// Refuses a scenario in which its clients could not know the right answers.
    fn check(&self, _scenario: &Scenario) -> Result<(), String> {
        Ok(())
    }

    /// Returns true if its clients make requests that are invalid.
    fn breaks_rules(&self) -> bool {
        false
    }

    /// Returns true if its clients remove all their data, whose space must then return.
    fn leaves_nothing(&self) -> bool {
        false
    }

    /// Returns true if its requests are made for the check of [admission](crate::kv::checks::admission).
    fn tests_admission(&self) -> bool {
        false
    }

    /// Returns true if it has users, whose rights the servers keep in their files. A request that names no caller then
    /// comes from a node, such as one that joins.
    fn has_users(&self) -> bool {
        false
    }

    /// Returns true if its client moves the wall clocks, through a
    /// [`Calendar`](crate::kv::cluster::calendar::Calendar).
    fn moves_clocks(&self) -> bool {
        false
    }

    /// The zone that a server is started with.
    fn zone(&self, _scenario: &Scenario, _server: ProcessId) -> Option<&'static str> {
        None
    }

    /// For a workload that runs the real client library: its programs for one run, which make its clients.
    fn application(&self, _scenario: &Scenario) -> Option<Application> {
        None
    }

    /// Makes a client.
    fn client(&self, _scenario: &Scenario, _boot: Boot) -> Box<dyn Caller> {
        unreachable!("{self:?} has neither clients nor an application")
    }

    /// The history of a run that begins.
    fn history(&self, scenario: &Scenario) -> Box<dyn History>;
}

/// The recorded operations of all clients.
pub(crate) trait History: Debug + Send + Sync {
    /// Records an event of a client, and tells the timeline of operations that write.
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline);

    /// Records an event of a server.
    fn on_node_event(&mut self, _server: ProcessId, _event: &Event) {}

    /// Records that an operator removes a node even if it is unreachable.
    fn on_forced_removal(&mut self, _node: kv_types::id::NodeId) {}

    /// Records the last timestamp that a server has issued, after each of its steps.
    fn on_issued(&mut self, _now: u64, _last: Timestamp) {}

    /// Takes the keys of eventual keyspaces at the end, if their replicas agree.
    fn on_cells(&mut self, _cells: BTreeMap<Key, Cell>) {}

    /// Records that a fault begins, strikes again or ends.
    fn on_fault(&mut self, _now: u64, _kind: FaultKind) {}

    /// Counts of the operations so far, by result.
    fn operations(&self) -> Operations;

    /// The history so far, if kv-check has a model for it. Otherwise the history file lists the clients' calls.
    fn checkable(&self) -> Option<Checkable> {
        None
    }

    /// Keys about whose content the clients were told something that must last.
    fn promised_keys(&self) -> Vec<&Key> {
        Vec::new()
    }

    /// The mistake in what a replica holds of such a key at the end.
    fn broken_promise(&self, _key: &Key, _held: Option<&Found>) -> Option<String> {
        None
    }

    /// The mistake in the rows of all shards together.
    fn broken_state(&self, _rows: &BTreeMap<Key, Found>) -> Option<String> {
        None
    }

    /// Checks the history itself. A run that is not complete was ended early by a violation.
    fn judge(&self, scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check>;

    /// Adds the measures of this workload to those of all.
    fn measure(&self, _timeline: &Timeline, _measures: &mut Measures) {}
}
