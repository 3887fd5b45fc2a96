//! Transfers between a few accounts without a pause, through each API: kinds `contention-native`, `contention-redis`,
//! `contention-sql` and `contention-mixed`.
//!
//! Clients retry with the product's own code, and an operation lasts until its commit. So the goals of a scenario judge
//! the throughput and the fairness that users get. Each account is a hash with a balance that starts at zero, and an
//! occasional audit checks that the balances still add up to zero.

mod redis;

use std::time::Duration;

use kv_router::{Call, CallError};
use kv_sql::{Engine, Session};
use kv_task::{Attempts, Store as _, StoreError, Transaction, answer, transact};
use kv_types::id::KeyspaceId;
use kv_types::op::Key;
use kv_types::values::{HashOp, Op, Output};

use crate::engine::{Boot, Completion, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const CHECK: &str = "constant-sum";
/// One of so many operations is an audit.
const AUDIT_ONE_IN: u64 = 50;
const AMOUNT_MAX: u64 = 20;
const PAUSE: Duration = Duration::from_millis(50);

pub(super) const NATIVE: Contention = Contention("contention-native", &[Api::Native]);
pub(super) const REDIS: Contention =
    Contention("contention-redis", &[Api::Multi, Api::Script, Api::UndeclaredScript]);
pub(super) const SQL: Contention = Contention("contention-sql", &[Api::Sql, Api::SqlScan]);
pub(super) const MIXED: Contention =
    Contention("contention-mixed", &[Api::Native, Api::Multi, Api::Sql, Api::Script]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    Native,
    Multi,
    Script,
    /// A script that does not declare its keys, and so locks them in no particular order.
    UndeclaredScript,
    Sql,
    /// A statement that finds its rows by a scan, which locks the table for reading first.
    SqlScan,
}

/// A kind, with the APIs that its clients use in turn.
#[derive(Debug)]
pub(super) struct Contention(&'static str, &'static [Api]);

impl Workload for Contention {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind {
            wrong_keys: |keys| {
                (!(2..=1_000).contains(&keys))
                    .then_some("must be from 2 to 1000, the number of accounts")
            },
            ..WorkloadKind::new(self.0, 10)
        }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let share = Share::new(scenario, &boot);
        let api = self.1[share.client as usize % self.1.len()];
        let bank = Bank {
            account_count: scenario.workload.keys,
            rng: Rng::fork(boot.seed, "operations", 0),
        };
        if matches!(api, Api::Multi | Api::Script | Api::UndeclaredScript) {
            return redis::spawn(scenario, &boot, bank, api);
        }
        let setup = Setup { measures_calls: false, ..Setup::new(scenario) };
        setup.spawn(scenario, &boot, |store| run(store, bank, api, share, scenario.clone()))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(CHECK, &[Proof::Transfer, Proof::Sum])])
    }
}

/// The source of a client's operations.
#[derive(Debug)]
struct Bank {
    account_count: u64,
    rng: Rng,
}

/// Two accounts in no particular order, each with the amount to add to it.
type Transfer = [(String, i64); 2];

impl Bank {
    fn accounts(&self) -> impl Iterator<Item = String> {
        (0..self.account_count).map(account)
    }

    /// The next transfer; none for an audit.
    fn draw(&mut self) -> Option<Transfer> {
        if self.rng.below(AUDIT_ONE_IN) == 0 {
            return None;
        }
        let from = self.rng.below(self.account_count);
        let to = (from + self.rng.between(1, self.account_count - 1)) % self.account_count;
        let amount = self.rng.between(1, AMOUNT_MAX).cast_signed();
        Some([(account(from), -amount), (account(to), amount)])
    }
}

fn account(number: u64) -> String {
    format!("account/{number}")
}

fn wrong_sum(balances: &[i64]) -> Option<String> {
    (balances.iter().sum::<i64>() != 0)
        .then(|| format!("the balances {balances:?} do not add up to zero"))
}

async fn run(store: Store, mut bank: Bank, api: Api, share: Share, scenario: Scenario) {
    let time_limit = Duration::from_nanos(scenario.workload.operation_timeout);
    let mut sql = Engine::default().session(store.clone(), KeyspaceId::DEFAULT);
    if matches!(api, Api::Sql | Api::SqlScan) {
        open_accounts(&store, &mut sql, &bank).await;
    }
    let mut pause = Duration::ZERO;
    while store.next_operation(pause.as_nanos() as u64, &mut bank.rng).await {
        let start: Duration = tasks::true_time(&store);
        let completion: Completion = match bank.draw() {
            None => completion(audit(&store, &bank).await),
            Some(transfer) => {
                let completion = match api {
                    Api::Sql | Api::SqlScan => {
                        completion(sql.query(&update(&transfer, api), &[]).await)
                    }
                    _ => completion(transfer_natively(&store, &transfer, time_limit).await),
                };
                tasks::judge(
                    &store,
                    CHECK,
                    (completion == Completion::Ok).then_some(Proof::Transfer),
                    None,
                );
                completion
            }
        };
        store.measure(start, completion, true);
        pause = if completion == Completion::Ok { Duration::ZERO } else { PAUSE };
    }
    tasks::finish(&store, &scenario, share).await;
}

fn completion<T>(result: Result<T, impl StoreError>) -> Completion {
    match result.as_ref().map_err(StoreError::call_error) {
        Ok(_) => Completion::Ok,
        Err(Some(CallError::UnknownOutcome { .. })) => Completion::Unknown,
        Err(_) => Completion::Failed,
    }
}

async fn transfer_natively(
    store: &Store,
    transfer: &Transfer,
    time_limit: Duration,
) -> Result<(), CallError> {
    let add = |txn: Transaction<Store>| async move {
        for (account, amount) in transfer {
            txn.run(
                Key::new(account.clone()),
                vec![Op::Hash(HashOp::Add("balance".into(), *amount))],
            )
            .await?;
        }
        Ok(())
    };
    transact(store, Attempts::new(store, time_limit), add).await.map(drop)
}

/// An `UPDATE` skips an account that does not exist, so all of them must.
async fn open_accounts(store: &Store, sql: &mut Session<Store>, bank: &Bank) {
    let rows: Vec<String> = bank.accounts().map(|account| format!("('{account}', 0)")).collect();
    let statements = [
        "CREATE TABLE IF NOT EXISTS accounts (balance INTEGER) ON HASH PREFIX 'account/'"
            .to_owned(),
        format!("INSERT INTO accounts VALUES {} ON CONFLICT DO NOTHING", rows.join(", ")),
    ];
    for statement in statements {
        while !store.is_final() && sql.query(&statement, &[]).await.is_err() {
            store.sleep(PAUSE).await;
        }
    }
}

fn update([(from, debit), (to, credit)]: &Transfer, api: Api) -> String {
    let name = if api == Api::SqlScan { "lower(key)" } else { "key" };
    format!(
        "UPDATE accounts SET balance = balance + CASE key WHEN '{from}' THEN {debit} ELSE {credit} END \
         WHERE {name} IN ('{from}', '{to}')"
    )
}

/// Checks the sum in a snapshot.
async fn audit(store: &Store, bank: &Bank) -> Result<(), CallError> {
    let at = Some(tasks::timestamp(store).await?);
    let mut balances: Vec<i64> = Vec::new();
    for account in bank.accounts() {
        let op = Op::Hash(HashOp::Get(vec!["balance".into()])).into();
        let done = answer::done(store.call(Call::Run { key: Key::new(account), op, at }).await?);
        let Output::Values(values) = done.result? else { answer::mismatch() };
        let texts = values.iter().flatten().map(|bytes| String::from_utf8_lossy(bytes));
        balances.extend(texts.map(|text| text.parse::<i64>().expect("a balance is a number")));
    }
    tasks::judge(store, CHECK, Some(Proof::Sum), wrong_sum(&balances));
    Ok(())
}
