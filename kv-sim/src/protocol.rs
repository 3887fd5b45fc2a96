//! The interface between a protocol and the command line.

use crate::engine::System;
use crate::scenario::{Scenario, Screen, WorkloadKind};

/// A protocol that scenarios can be run on.
pub trait Protocol: Sync {
    /// Its simulation.
    type System: System;

    /// Makes the system of one run. The error explains why the scenario does not suit the protocol.
    fn system(
        &self,
        scenario: &Scenario,
        seed: u64,
        mutant: Option<&str>,
    ) -> Result<Self::System, String>;

    /// The kinds of workloads that a scenario may name, at least one, the default first.
    fn workloads(&self) -> Vec<WorkloadKind>;

    /// Rejects the scenarios that cannot be judged. A seed skips the choices that would lead to one.
    fn screen(&self) -> Screen {
        |_| Ok(())
    }

    /// The mutants that are built in.
    fn mutants(&self) -> &[Mutant] {
        &[]
    }
}

/// A defect that can be switched on, to see whether the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// Its name.
    pub id: &'static str,
    /// Description of the defect.
    pub summary: &'static str,
    /// The scenario in which it is to be found: a path below the repository.
    pub scenario: &'static str,
    /// A seed that finds it. The search begins there, and covers all others if it finds nothing.
    pub seed: u64,
    /// The check that is to find it.
    pub check: &'static str,
}
