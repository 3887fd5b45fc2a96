//! Coordinators that speak the protocol of transactions themselves, one step at a time.
//!
//! The router makes only sound steps, and repeats each until it succeeds. So its clients see neither who gets a lock
//! first, nor what becomes of a wrong, late or lost step. Here nothing else goes wrong and each client has a keyspace
//! of its own, so it knows the one right answer to each step, and its time.
//!
//! - [`tangle`]: drawn steps of a crowd on few keys, against a [`model`] of the locks.
//! - [`episodes`]: time limits, late copies, limits, wrong steps, and each end of a two-phase commit.

/// Returns a mistake unless an answer has a form.
macro_rules! expect {
    ($answer:expr, $form:pat $(if $guard:expr)?) => {
        match $answer {
            $form $(if $guard)? => {}
            other => return Err(format!("{} is {other:?}, not {}", stringify!($answer), stringify!($form))),
        }
    };
}

mod coordinator;
mod episodes;
mod model;
mod tangle;

use std::time::Duration;

use kv_task::Store as _;

use super::tasks::{self, Proof, Recorder};
use crate::engine::{Boot, Draw as _, Rng, Transport};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::kv::marks::FORMING;
use crate::scenario::{Scenario, WorkloadKind};
use coordinator::Coordinator;

const NAME: &str = "steps";

/// The error is a mistake of the store.
type Result<T = ()> = std::result::Result<T, String>;

/// The workload `steps`.
#[derive(Debug)]
pub(super) struct Steps;

impl Workload for Steps {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result {
        let leaders_stay: bool = scenario
            .cluster
            .leader_pause
            .is_some_and(|pause| Duration::from_nanos(pause).as_secs() >= 300);
        let is_calm: bool = scenario.faults.is_empty() && leaders_stay;
        match is_calm
            && scenario.network.transport == Transport::Connections
            && scenario.cluster.shards > 1
        {
            true => Ok(()),
            false => Err(format!(
                "\"{NAME}\" needs `network.transport = \"connections\"`, several shards, no faults and \
                 `cluster.leader_pause_seconds` of at least 300"
            )),
        }
    }

    fn breaks_rules(&self) -> bool {
        true
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            store.sleep(Duration::from_nanos(FORMING)).await;
            let worked: Result = async {
                work(
                    Coordinator::open(store.clone(), &own.cluster, share.client, rng).await?,
                    share.client,
                )
                .await
            }
            .await;
            tasks::judge(&store, NAME, None, worked.err());
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Turn, Proof::Deadlock, Proof::Episode])])
    }
}

async fn work(mut it: Coordinator, client: u64) -> Result {
    // It takes a minute.
    if client == 0 {
        episodes::old_age(&mut it).await?;
    }
    while it.store.next_operation(0, &mut it.rng).await {
        it.begin_round().await;
        match it.rng.below(16) {
            0 => episodes::silence(&mut it).await?,
            1 => episodes::long_wait(&mut it).await?,
            2 => episodes::limits(&mut it).await?,
            3 => episodes::wrong_steps(&mut it).await?,
            4 => episodes::late_steps(&mut it).await?,
            5 => episodes::partial_locks(&mut it).await?,
            6 => episodes::unconfirmed_wait(&mut it).await?,
            7..10 => episodes::two_phases(&mut it).await?,
            _ => {
                tangle::run(&mut it).await?;
                continue;
            }
        }
        tasks::judge(&it.store, NAME, Some(Proof::Episode), None);
    }
    it.begin_round().await;
    Ok(())
}
