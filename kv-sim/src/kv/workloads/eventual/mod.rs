//! Strings, sets, counters and siblings in eventual keyspaces, through any node and with any quorum.
//!
//! Only the end of a key's history shows what was lost, so the clients move on to new keys every few
//! seconds. They do nothing after the healing: no read helps the replicas to become equal.

mod calls;
mod mixed;
mod model;

use bytes::Bytes;
use kv_types::eventual::Served;
use kv_types::op::Key;

use crate::engine::Boot;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
pub(super) use mixed::Mixed;

/// The workload `eventual`.
#[derive(Debug)]
pub(super) struct Eventual;

impl Workload for Eventual {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(5.0), ..crashing(Scenario::EVENTUAL, 4) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let setup = Setup::recorded(scenario, &Share::new(scenario, &boot));
        setup.spawn(scenario, &boot, |store| calls::Calls::new(store, scenario, &boot).run())
    }

    fn history(&self, scenario: &Scenario) -> Box<dyn History> {
        Box::new(model::Model::new(scenario))
    }
}

/// The meaning of a call. Each value is written once.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Intent {
    Get,
    /// A put, or a delete.
    Put(Option<Bytes>),
    /// A put that expires long before the run ends.
    Lend(Bytes),
    /// The addition or removal of a member of a set.
    Member(Bytes, bool),
    /// An increment by 4 to this power, so that the digits of the sum show how often each has counted.
    Count(u64),
    Siblings,
    /// A write in place of these siblings.
    Resolve(Vec<Bytes>, Option<Bytes>),
}

/// A call that has ended.
#[derive(Clone, Debug)]
struct Ended {
    key: Key,
    intent: Intent,
    /// The answer. Without one, the call may have any effect.
    served: Option<Served>,
    /// True if it was sent more than once, so that it may have further copies with unknown versions.
    is_repeated: bool,
    /// True if the client has crashed, and so forgotten the versions that it has seen.
    has_crashed: bool,
}

/// The beginning or the end of a client's call.
#[derive(Clone, Debug)]
struct Event(u64, Option<Ended>);
