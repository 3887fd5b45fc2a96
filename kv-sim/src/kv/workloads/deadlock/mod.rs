//! Rings of transactions that wait for each other: kind `deadlock`.
//!
//! A client plants one ring after the other ([`planter`]). Each must be broken in time, by one of
//! its transactions ([`rings`]).

mod planter;
mod rings;
#[cfg(test)]
mod tests;

use kv_check::Workload as Model;

use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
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
        let recorded = Setup::recorded(scenario, &Share::new(scenario, &boot));
        let setup = Setup { settles: false, measures_calls: false, ..recorded };
        setup.spawn(scenario, &boot, |store| planter::Planter::new(store, scenario, &boot).run())
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(TxnHistory::new(Model::RwRegister, Box::<rings::Rings>::default()))
    }
}
