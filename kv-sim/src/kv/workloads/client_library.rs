//! The real client library as an [application]: its driver task, its retries of
//! transactions, batches, watches, and the renewal of leases in the background.
//!
//! Each call of the program does one of these and asserts what the library promises. A failed assertion ends the run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_client::feeds::{self, Feed, Start, Subject};
use kv_client::leases::{Lease, Lock};
use kv_client::{Bytes, Client, ClientError, Found, Timestamp, WriteBatch};
use kv_task::race;

use crate::engine::tasks::{now, random, sleep};
use crate::kv::clients::application::{self, Application, Program};
use crate::kv::clients::keys::text_of;
use crate::kv::clients::tasks::{Event, Proof, Recorder};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const BALANCE: i64 = 100;
const TTL: Duration = Duration::from_secs(2);
/// Shorter than most faults, so that calls fail and outcomes are unknown.
const DEADLINE: Duration = Duration::from_secs(3);
const PAIR: [&str; 2] = ["library/pair/a", "library/pair/b"];
const COUNTER: &str = "library/counter";

#[derive(Debug)]
pub(super) struct ClientLibrary;

impl Workload for ClientLibrary {
    fn kind(&self) -> WorkloadKind {
        application::kind(Scenario::CLIENT_LIBRARY, 6)
    }

    fn application(&self, scenario: &Scenario) -> Option<Application> {
        let application = Application::default();
        let (account_count, events) = (scenario.workload.keys, Arc::clone(&application.events));
        let model = Arc::new(Model { account_count, events, facts: Mutex::default() });
        let program = |step: Step| -> Program {
            let model: Arc<Model> = Arc::clone(&model);
            Arc::new(move |client: Client| {
                let model: Arc<Model> = Arc::clone(&model);
                Box::pin(
                    async move { model.run(step, client).await.map_err(|error| error.to_string()) },
                )
            })
        };
        let (setup, finally) = (Some(program(Step::Setup)), Some(program(Step::Final)));
        Some(Application { setup, programs: vec![program(Step::Work)], finally, ..application })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(
            "client-library",
            &[Proof::Transfer, Proof::Sum, Proof::Copy, Proof::Renewal, Proof::GuardedWrite],
        )])
    }
}

#[derive(Clone, Copy)]
enum Step {
    Setup,
    Work,
    Final,
}

/// What all processes of a run know together. It outlives their crashes.
struct Model {
    account_count: u64,
    events: Arc<Mutex<Vec<Event>>>,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    /// The increments of the counter that were acknowledged, and those that may have been applied.
    acknowledged: i64,
    possible: i64,
    /// The token of each guarded write, by its version.
    guarded: BTreeMap<Timestamp, Timestamp>,
}

fn account(number: u64) -> String {
    format!("library/account/{number}")
}

fn number(found: Option<Found>) -> i64 {
    found.map_or(0, |found| text_of(&found).and_then(|text| text.parse().ok()).expect("a number"))
}

impl Model {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn prove(&self, proof: Proof) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).push(Event::Held(proof));
    }

    async fn run(&self, step: Step, client: Client) -> Result<(), ClientError> {
        let hasty: &Client = &client.with_deadline(DEADLINE);
        match (step, random() % 40) {
            (Step::Setup, _) => {
                client.set_feed(Some(Feed::default())).await?;
                let mut batch = WriteBatch::new();
                (0..self.account_count)
                    .for_each(|at| _ = batch.put(account(at), BALANCE.to_string()));
                client.write_batch(batch).await.map(drop)
            }
            (Step::Final, _) => self.audit(&client).await,
            (Step::Work, 0) => self.hold_lock(hasty).await,
            (Step::Work, 1) => self.watch(hasty).await,
            (Step::Work, 2..8) => self.audit(hasty).await,
            (Step::Work, 8..18) => self.increment(hasty).await,
            (Step::Work, 18..28) => {
                let (mut batch, value) = (WriteBatch::new(), random().to_string());
                batch.put(PAIR[0], value.clone()).put(PAIR[1], value);
                hasty.write_batch(batch).await.map(drop)
            }
            (Step::Work, _) => self.transfer(hasty).await,
        }
    }

    async fn transfer(&self, client: &Client) -> Result<(), ClientError> {
        let [from, to]: [String; 2] = [(); 2].map(|()| account(random() % self.account_count));
        let body = async |txn: &mut kv_client::Transaction| {
            for (key, change) in [(&from, -1), (&to, 1)] {
                let balance: i64 = number(txn.get(key.clone()).await?);
                txn.put(key.clone(), (balance + change).to_string()).await?;
            }
            Ok(())
        };
        client.transact(body).await.map(|()| self.prove(Proof::Transfer))
    }

    async fn increment(&self, client: &Client) -> Result<(), ClientError> {
        self.facts().possible += 1;
        let result: Result<i64, ClientError> = client.counter(COUNTER).add(1).await;
        match &result {
            Ok(_) => self.facts().acknowledged += 1,
            Err(error) if error.is_outcome_unknown() => {}
            Err(_) => self.facts().possible -= 1,
        }
        result.map(drop)
    }

    async fn audit(&self, client: &Client) -> Result<(), ClientError> {
        let least: i64 = self.facts().acknowledged;
        let snapshot = client.begin_read_only().await?;
        let count: i64 = number(snapshot.get(COUNTER).await?);
        let most: i64 = self.facts().possible;
        assert!((least..=most).contains(&count), "\"{COUNTER}\" is {count}, not {least} to {most}");
        let mut sum: i64 = 0;
        for at in 0..self.account_count {
            sum += number(snapshot.get(account(at)).await?);
        }
        assert_eq!(sum, BALANCE * self.account_count.cast_signed(), "the sum of all accounts");
        let pair: [Option<Found>; 2] = [snapshot.get(PAIR[0]).await?, snapshot.get(PAIR[1]).await?];
        assert_eq!(pair[0], pair[1], "the keys of a batch");
        self.prove(Proof::Sum);
        Ok(())
    }

    /// Each change must name the version of the one before it, so none is lost or repeated, even across errors.
    async fn watch(&self, client: &Client) -> Result<(), ClientError> {
        let mut watch = client.watch(Subject::prefix("library/pair/"), Start::Now).await?;
        let follow = async {
            let mut last: Option<Timestamp> = None;
            loop {
                match watch.next().await {
                    Ok(feeds::Event::Commit(commit, _)) => {
                        let values: Vec<&Option<Bytes>> =
                            commit.changes.iter().map(|it| &it.value).collect();
                        assert!(
                            values.len() == 2 && values[0] == values[1],
                            "a batch is split: {commit:?}"
                        );
                        if let Some(last) = last.replace(commit.version) {
                            assert_eq!(
                                commit.changes[0].previous,
                                Some(last),
                                "the version before {commit:?}"
                            );
                            self.prove(Proof::Copy);
                        }
                    }
                    Ok(_) => {}
                    Err(error) if error.is_retryable() => sleep(Duration::from_millis(100)).await,
                    Err(error) => return Err(error),
                }
            }
        };
        race(follow, async {
            sleep(2 * TTL).await;
            Ok(())
        })
        .await
    }

    /// Holds a lock for longer than the TTL of its lease, which only renewals allow.
    async fn hold_lock(&self, client: &Client) -> Result<(), ClientError> {
        let lease: Lease = client.lease(TTL).await?;
        let key: String = format!("library/leased/{}", lease.id());
        lease.put(key.clone(), "").await?;
        let lock: Option<Lock> = lease.try_campaign("library/lock", "", TTL).await?;
        sleep(TTL * 5 / 4).await;
        match client.get(key.clone()).await? {
            Some(_) => self.prove(Proof::Renewal),
            None => {
                assert!(now() >= lease.valid_until(), "{key:?} is gone while its lease is valid")
            }
        }
        let Some(token) = lock.as_ref().map(Lock::token) else { return Ok(()) };
        let guarded: Client = client.with_guard(client.qualified("library/lock"), token);
        let version: Timestamp = guarded.put("library/guarded", token.to_string()).await?;
        let writes = &mut self.facts().guarded;
        writes.insert(version, token);
        assert!(
            writes.values().is_sorted(),
            "\"library/guarded\" was written with an outdated token: {writes:?}"
        );
        self.prove(Proof::GuardedWrite);
        Ok(())
    }
}
