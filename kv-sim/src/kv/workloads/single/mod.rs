//! Reads, writes, deletes and compare-and-set of single keys: kinds `register`, of few keys that
//! all clients fight over, and `kv`, of many.

mod client;
mod history;

use kv_check::Model;

use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Mix, Scenario, WorkloadKind};

/// A workload of single keys.
#[derive(Debug)]
pub(super) struct SingleKeys {
    kind: WorkloadKind,
    model: Model,
}

const USES: &[&str] = &["keys", "value_bytes", "mix", "abandon_rate"];

/// The workload `register`.
pub(super) const REGISTER: SingleKeys = SingleKeys {
    kind: WorkloadKind {
        uses: USES,
        keys_per_checked_shard: 16,
        mix: Mix { get: 4, put: 4, delete: 0, cas: 2 },
        ..WorkloadKind::new("register", 8)
    },
    model: Model::Register,
};

/// The workload `kv`.
pub(super) const KV: SingleKeys = SingleKeys {
    kind: WorkloadKind { uses: USES, ..WorkloadKind::new("kv", 10_000) },
    model: Model::Kv,
};

impl Workload for SingleKeys {
    fn kind(&self) -> WorkloadKind {
        self.kind
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let setup = Setup::recorded(scenario, &Share::new(scenario, &boot));
        setup.spawn(scenario, &boot, |store| client::Calls::new(scenario, &boot).run(store))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(history::Recorder::new(self.model))
    }
}
