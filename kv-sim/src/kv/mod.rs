//! The key-value store under simulation: the only place of the simulator that names kv-core.
//!
//! A *server* ([`Server`]) has a simulated disk and may run the same parts as a production process
//! ([`Replica`]): a [`Node`](kv_core::node::Node), its log on that disk, and its applied state,
//! driven by the engine instead of tokio. Its callers ([`Caller`]) drive the same routing core as
//! the client library: *clients* work off a workload, and an *operator* changes the members. All
//! exchange the real frames, encoded and checked.
//!
//! # Checks
//!
//! After each step of a server: a term of a shard has one leader; a leader commits only by an entry
//! of its own term; all replicas apply the same entry at an index, and reach the same state;
//! quorums of two consecutive configurations overlap, and a leader was not removed. After the run:
//! every acknowledged write is there, versions agree with real time, and the clients' history is
//! linearizable, or strictly serializable if it is one of transactions. The [`checks::monitor`] checks the
//! rules of the protocols on each message.

mod checks;
mod clients;
mod cluster;
mod marks;
mod mutants;
mod note;
mod picture;
mod system;
mod workloads;

#[cfg(test)]
mod tests;

use kv_storage::mutants::Mutants;

use crate::kv::clients::application::Supplied;
use crate::kv::clients::workload::Workload as _;
use crate::protocol::{Mutant, Protocol};
use crate::scenario::{Scenario, Screen, WorkloadKind};
pub(crate) use clients::application::{Application, Program, tally::Tally};
pub use clients::caller::Caller;
pub use cluster::replica::Replica;
pub use cluster::server::Server;
pub use note::{Applied, Note, OperatorEvent};
pub use system::KvSystem;

/// The key-value store.
#[derive(Clone, Copy, Debug)]
pub struct KvProtocol;

impl Protocol for KvProtocol {
    type System = KvSystem;

    fn system(
        &self,
        scenario: &Scenario,
        _seed: u64,
        mutant: Option<&str>,
    ) -> Result<KvSystem, String> {
        KvSystem::new(scenario, activate(mutant)?)
    }

    fn workloads(&self) -> Vec<WorkloadKind> {
        workloads::ALL.iter().map(|workload| workload.kind()).collect()
    }

    fn screen(&self) -> Screen {
        |scenario| {
            checks::conflicts::check(scenario)?;
            KvSystem::new(scenario, Mutants::NONE).map(drop)
        }
    }

    fn mutants(&self) -> &[Mutant] {
        if kv_types::mutants::compiled_in() { mutants::ALL } else { &[] }
    }
}

/// The key-value store with a user's application as its workload.
#[derive(Debug)]
pub(crate) struct ApplicationProtocol(pub(crate) Application);

impl Protocol for ApplicationProtocol {
    type System = KvSystem;

    fn system(
        &self,
        scenario: &Scenario,
        seed: u64,
        mutant: Option<&str>,
    ) -> Result<KvSystem, String> {
        KvProtocol
            .system(scenario, seed, mutant)
            .map(|system| system.with_application(self.0.clone()))
    }

    fn screen(&self) -> Screen {
        KvProtocol.screen()
    }

    /// The others are needed to read the scenario whose workload the application replaces.
    fn workloads(&self) -> Vec<WorkloadKind> {
        KvProtocol.workloads().into_iter().chain([Supplied.kind()]).collect()
    }
}

/// Turns on a mutant of the core or of a layer, or returns one of the storage.
#[cfg(feature = "mutants")]
fn activate(mutant: Option<&str>) -> Result<Mutants, String> {
    use kv_storage::mutants::Mutant as StorageMutant;

    let of_storage = mutant.and_then(StorageMutant::from_id);
    match mutant.filter(|_| of_storage.is_none()) {
        None => kv_types::mutants::activate(None),
        Some(id) if mutants::exists(id) => kv_types::mutants::activate_id(id),
        Some(id) => return Err(format!("no mutant {id}")),
    }
    Ok(of_storage.map_or(Mutants::NONE, Mutants::only))
}

#[cfg(not(feature = "mutants"))]
fn activate(mutant: Option<&str>) -> Result<Mutants, String> {
    match mutant {
        None => Ok(Mutants::NONE),
        Some(id) => Err(format!("mutant {id} needs a build with --features mutants")),
    }
}
