//! Rings of transactions that wait for each other: kind `deadlock`.
//!
//! A client plants one ring after the other ([`planter`]). Each must be broken in time, by one of
//! its transactions ([`rings`]).

mod planter;
mod rings;
#[cfg(test)]
mod tests;

use kv_check::Workload as Model;

use crate::engine::{Boot, Draw as _};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Client;
use crate::kv::clients::txn::TxnHistory;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `deadlock`.
#[derive(Debug)]
pub(super) struct Deadlock;

impl Workload for Deadlock {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new("deadlock", 8) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let mut client = Client::new(scenario, boot, planter::Planter::new(scenario, &boot));
        if scenario.workload.rate_per_client.is_none() {
            // Without this draw, of a pause that there is not, seeds would make other runs.
            client.pace.rng.next_u64();
        }
        Box::new(client)
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(TxnHistory::new(Model::RwRegister, Box::<rings::Rings>::default()))
    }
}
