//! Typed values: single operations, transactions and snapshots on few keys.
//!
//! Clients never give up on an update, so each has a timestamp. The check replays them in that order on
//! the model of kv-check, with expiry on top, and compares every result.

mod client;
mod history;
mod model;
mod ops;

use kv_types::values::Kind;

use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
use ops::Choice;

/// A workload of typed values.
#[derive(Debug)]
pub(super) struct Values(&'static str, Choice);

const ALL_KINDS: &[Kind] = &[Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet];

/// The workload `lists`.
pub(super) const LISTS: Values = Values("lists", Choice { kinds: &[Kind::List], expires: false });
/// The workload `sets`.
pub(super) const SETS: Values = Values("sets", Choice { kinds: &[Kind::Set], expires: false });
/// The workload `sorted-sets`.
pub(super) const SORTED_SETS: Values =
    Values("sorted-sets", Choice { kinds: &[Kind::SortedSet], expires: false });
/// The workload `hashes`.
pub(super) const HASHES: Values = Values("hashes", Choice { kinds: &[Kind::Hash], expires: false });
/// The workload `counters`.
pub(super) const COUNTERS: Values =
    Values("counters", Choice { kinds: &[Kind::String], expires: false });
/// The workload `mixed-values`.
pub(super) const MIXED_VALUES: Values =
    Values("mixed-values", Choice { kinds: ALL_KINDS, expires: false });
/// The workload `expiry`.
pub(super) const EXPIRY: Values =
    Values("expiry", Choice { kinds: &[Kind::String, Kind::Hash, Kind::List], expires: true });

impl Workload for Values {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(10.0), ..crashing(self.0, 20) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let recorded = Setup::recorded(scenario, &Share::new(scenario, &boot));
        let setup =
            Setup { timeout: client::PATIENCE, settles: false, measures_calls: false, ..recorded };
        setup.spawn(scenario, &boot, |store| {
            client::Calls::new(store, scenario, &boot, self.1).run()
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(history::Recorder::new(self.1.expires))
    }
}
