//! Changes of the catalog that race with the work of other clients.
//!
//! Of four clients, one is an [`owner`] of some keyspaces, which it makes, alters, drops and brings back; two are
//! [`worker`]s in the keyspaces of all owners, judged by the [`model`]; and one is a [`filler`] of a keyspace with a
//! size limit. Each name and each key is changed by one client and no call times out, so the only uncertainty is the
//! one under test: the catalog that a shard has followed at a call.

mod filler;
mod model;
mod owner;
mod worker;

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::Store as _;
use kv_types::id::Timestamp;
use kv_types::keyspace::{self, KeyspaceChange};
use kv_types::op::{Key, Value};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{Done, Op, Output};

use super::tasks::{self, Store};
use crate::engine::{Boot, Draw as _, FaultKind, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};
use model::{Event, Fact};

/// The time limit of a call in nanoseconds: longer than any run.
const PATIENCE: u64 = 1_000_000_000_000_000;
/// The beginning of the names of the owners.
const SHARED: &str = "shared";

type Result<T = ()> = std::result::Result<T, CallError>;

/// The workload `keyspaces`.
#[derive(Debug)]
pub(super) struct Keyspaces;

impl Workload for Keyspaces {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(15.0), ..WorkloadKind::new("keyspaces", 5) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let mut scenario: Scenario = scenario.clone();
        scenario.workload.operation_timeout = PATIENCE;
        tasks::client(&scenario.clone(), &boot, |store| async move {
            let mut client = Client { store, rng, number: share.client, scenario };
            match share.client % 4 {
                0 => owner::run(&mut client).await,
                3 => filler::run(&mut client).await,
                _ => worker::run(&mut client).await,
            }
            tasks::finish(&client.store, &client.scenario, share).await;
        })
    }

    fn history(&self, scenario: &Scenario) -> Box<dyn History> {
        Box::new(model::Model::new(scenario))
    }
}

fn has_any(scenario: &Scenario, kinds: &[FaultKind]) -> bool {
    scenario.faults.iter().any(|fault| kinds.contains(&fault.kind()))
}

/// The calls that all roles make.
struct Client {
    store: Store,
    rng: Rng,
    number: u64,
    scenario: Scenario,
}

impl Client {
    fn is_final(&self) -> bool {
        self.store.is_final()
    }

    /// Waits for about so many of the usual pauses, and begins an operation unless the liveness phase has begun.
    async fn next_operation(&mut self, count: u64) -> bool {
        let mean: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        self.store.next_operation(self.rng.below(2 * count * mean), &mut self.rng).await
    }

    fn begin(&self, is_change: bool) {
        tasks::tell(&self.store, (self.number, Event::Begun { is_change }));
    }

    fn tell(&self, fact: Fact) {
        tasks::tell(&self.store, (self.number, Event::Ended(fact.into())));
    }

    fn judge(&self, check: &'static str, holds: bool, mistake: impl FnOnce() -> String) {
        self.tell(Fact::Judged(check, (!holds).then(mistake)));
    }

    async fn view(&self) -> keyspace::Keyspaces {
        loop {
            if let Ok(Answer::Keyspaces(view)) = self.store.call(Call::Keyspaces).await {
                self.tell(Fact::Followed(view.followed));
                return view;
            }
            self.store.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn done(&self, call: Call) -> Result<Done> {
        let Answer::Done(done) = self.store.call(call).await? else {
            unreachable!("it was asked for")
        };
        Ok(*done)
    }

    /// Returns the version of the catalog that has the change.
    async fn change(&self, change: KeyspaceChange) -> Result<u64> {
        let Output::Int(version) = self.done(Call::ChangeKeyspace(change)).await?.result? else {
            unreachable!("a change has a version")
        };
        Ok(version.unsigned_abs())
    }

    async fn run(&self, key: &Key, op: &Op, at: Option<Timestamp>) -> Result<Done> {
        self.done(Call::Run { key: key.clone(), op: op.clone().into(), at }).await
    }

    async fn batch(&self, writes: Vec<(Key, Option<Bytes>)>) -> Result<Timestamp> {
        let writes: Vec<TxnWrite> = writes
            .into_iter()
            .map(|(key, value)| TxnWrite { key, value: value.map(Value::String) })
            .collect();
        let call = Call::WriteBatch { age: Age(self.store.now().as_nanos()), writes };
        let Answer::Committed { commit_ts: Some(at) } = self.store.call(call).await? else {
            unreachable!("a batch writes")
        };
        Ok(at)
    }
}
