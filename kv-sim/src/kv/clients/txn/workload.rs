//! A workload of transactions, and what it shares with all others of them.

use std::fmt::Debug;

use kv_check::Workload as Model;

use super::client;
use super::history::{Further, TxnHistory};
use super::plan::Plan;
use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// A workload whose clients run one transaction after the other.
pub(crate) trait TxnWorkload: Debug + Sync {
    /// Its part of scenario files.
    fn kind(&self) -> WorkloadKind;

    /// The plan of a client.
    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan>;

    /// The workload as kv-check names it.
    fn model(&self) -> Model {
        Model::RwRegister
    }

    /// Its checks beside those of all transactions.
    fn further(&self, _scenario: &Scenario) -> Box<dyn Further> {
        Box::new(())
    }
}

/// A kind whose history is judged by a search, which has to come to its end: by default clients are
/// slow. It chooses its keys itself.
pub(crate) fn searched(name: &'static str) -> WorkloadKind {
    let kind = WorkloadKind::new(name, 8);
    WorkloadKind { uses: &["abandon_rate"], rate_per_client: Some(20.0), ..kind }
}

impl<W: TxnWorkload> Workload for W {
    fn kind(&self) -> WorkloadKind {
        TxnWorkload::kind(self)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        client::spawn(scenario, &boot, self.plan(scenario))
    }

    fn history(&self, scenario: &Scenario) -> Box<dyn History> {
        Box::new(TxnHistory::new(self.model(), self.further(scenario)))
    }
}
