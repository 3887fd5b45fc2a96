//! Indexes over hashes and JSON strings, which are created, rebuilt and dropped while clients write in every way.
//!
//! The clients are [`tasks`], and run the same [`kv_index`] as the library. Each judges its own
//! answers when it gets them ([`program`]), by plain reads at the same timestamp ([`model`]).

mod forms;
mod model;
mod program;

use super::tasks::{self, Event, Proof, Recorder};
use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
pub(super) use forms::Forms;

/// The workload `index`.
#[derive(Debug)]
pub(super) struct Indexes;

impl Workload for Indexes {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(10.0), ..crashing("index", 12) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let setup = Setup::new(scenario);
        setup.spawn(scenario, &boot, |store| program::Program::new(store, scenario, &boot).run())
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[
            ("indexes", &[Proof::Build, Proof::Lookup, Proof::LookupInTransaction]),
            ("unique", &[Proof::UniqueSnapshot, Proof::RefusedDuplicate]),
        ])
    }
}
