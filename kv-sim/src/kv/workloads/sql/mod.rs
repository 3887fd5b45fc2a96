//! SQL over a table of hashes and one of JSON, whose indexes come and go.
//!
//! Clients move amounts between accounts by `UPDATE`, so every sum must be the same. Other rows, which hold nothing,
//! are inserted, deleted and expire. Each query is compared with the [`model`] over plain reads at its timestamp.
//! Two more tables have a primary key, and their [`writes`] are compared with a model too.

mod deletes;
mod model;
mod transcripts;
mod upserts;
mod writers;
mod writes;

use std::time::Duration;

use kv_router::Call;
use kv_sql::{Engine, Error, Session};
use kv_task::{Store as _, StoreError as _};
use kv_types::id::KeyspaceId;
use kv_types::index::Scalar;
use kv_types::op::Key;
use kv_types::values::{ErrorKind, Expiry, KeyOp, Op, When};

use super::tasks::{self, Event, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
pub(super) use deletes::Deletes;
use model::{Question, TABLES, Table};
pub(super) use transcripts::Transcripts;
pub(super) use upserts::Upserts;
pub(super) use writers::Writers;

/// The amount of each account at the beginning.
const BALANCE: i64 = 100;

type Result<T = ()> = std::result::Result<T, Error<kv_router::CallError>>;

/// The workload `sql`.
#[derive(Debug)]
pub(super) struct Sql;

impl Workload for Sql {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(10.0), ..crashing("sql", 8) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        // Small pages, so that a query has many.
        let engine: Engine = Engine::default().with_page_rows(3 + 2 * share.client as u32);
        let mut own: Scenario = scenario.clone();
        own.workload.keys = own.workload.keys.max(2);
        Setup::new(scenario).spawn(scenario, &boot, |store| {
            Program { store, engine, rng, share, scenario: own }.run()
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        const CHECKS: &[(&str, &[Proof])] = &[
            (
                "sums",
                &[Proof::Transfer, Proof::Sum, Proof::SumInTransaction, Proof::RefusedDuplicate],
            ),
            ("queries", &[Proof::Build, Proof::Query]),
            ("writes", &[Proof::OwnCommit]),
        ];
        Recorder::of(CHECKS)
    }
}

/// Runs statements that may be repeated until they have all succeeded, or the liveness phase begins.
async fn set_up(store: &Store, sql: &mut Session<Store>, statements: &[String]) {
    for statement in statements {
        while !store.is_final() && sql.query(statement, &[]).await.is_err() {
            store.sleep(Duration::from_millis(100)).await;
        }
    }
}

/// The work of a client. The last one makes the tables and indexes.
struct Program {
    store: Store,
    engine: Engine,
    rng: Rng,
    share: Share,
    scenario: Scenario,
}

impl Program {
    async fn run(mut self) {
        while self.store.clone().until_crash(self.work()).await.is_none() {}
        tasks::finish(&self.store, &self.scenario, self.share).await;
    }

    async fn work(&mut self) {
        let pause: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        let (is_manager, mut is_loaded) = (self.share.client + 1 == self.share.client_count, false);
        while self.store.next_operation(self.rng.exponential(pause), &mut self.rng).await {
            let (table, mut sql): (Table, Session<Store>) = (
                TABLES[self.rng.index(2)],
                self.engine.session(self.store.clone(), KeyspaceId::DEFAULT),
            );
            if !is_loaded {
                is_loaded = self.load(&mut sql, is_manager).await.is_ok_and(|is_loaded| is_loaded);
                continue;
            }
            let keyed: Table = writes::TABLES[self.rng.index(2)];
            let result: Result = match self.rng.below(25) {
                0..10 if is_manager => self.manage(&mut sql, keyed).await,
                _ if is_manager => self.manage(&mut sql, table).await,
                0..3 => self.transfer(&mut sql, table).await,
                3..5 => self.transact(&mut sql, table).await,
                5..8 => self.sum(&mut sql, table, 0).await,
                8..13 => self.disturb(&mut sql, table).await,
                13..18 => writes::run(&self.store, &mut self.rng, &mut sql, keyed).await,
                _ => self.ask(&mut sql, table).await,
            };
            // Faults cause the other errors all the time.
            let is_wrong = |error: &Error<_>| {
                matches!(error, Error::Mistake(_))
                    || matches!(error.kind(), Some(ErrorKind::Invalid | ErrorKind::Broken))
            };
            tasks::judge(
                &self.store,
                "queries",
                None,
                result.err().filter(is_wrong).map(|error| error.to_string()),
            );
        }
    }

    /// Returns whether both tables have their accounts. The manager sees to it.
    async fn load(&self, sql: &mut Session<Store>, is_manager: bool) -> Result<bool> {
        if is_manager {
            writes::create_tables(sql).await?;
        }
        for table @ Table { name, source, prefix } in TABLES {
            if is_manager {
                let columns: &str = "n INTEGER, g INTEGER, t TEXT";
                sql.query(
                    &format!(
                        "CREATE TABLE IF NOT EXISTS {name} ({columns}) ON {source} PREFIX \
                    '{prefix}'"
                    ),
                    &[],
                )
                .await?;
            }
            if !sql
                .query(&format!("SELECT n FROM {name} WHERE key = '{}'", table.key(0)), &[])
                .await?
                .all()
                .await?
                .is_empty()
            {
                continue;
            } else if !is_manager {
                return Ok(false);
            }
            let row = |number: u64| {
                format!("('{}', {BALANCE}, {}, 't{number}')", table.key(number), number % 4)
            };
            let rows: Vec<String> = (0..self.scenario.workload.keys).map(row).collect();
            sql.query(&format!("INSERT INTO {name} VALUES {}", rows.join(", ")), &[]).await?;
        }
        Ok(true)
    }

    async fn manage(&mut self, sql: &mut Session<Store>, Table { name, .. }: Table) -> Result {
        let columns: &str = ["g", "t", "g, n"][self.rng.index(3)];
        let index: String = format!("{name}_{}", columns.replace(", ", ""));
        if self.rng.chance(200_000) {
            return sql.query(&format!("DROP INDEX IF EXISTS {index}"), &[]).await.map(drop);
        }
        sql.query(&format!("CREATE INDEX IF NOT EXISTS {index} ON {name} ({columns})"), &[])
            .await?;
        tasks::note(&self.store, Event::Held(Proof::Build));
        Ok(())
    }

    /// Two accounts and an amount.
    fn draw(&mut self) -> ([u64; 2], i64) {
        let count: u64 = self.scenario.workload.keys;
        let from: u64 = self.rng.below(count);
        ([from, (from + 1 + self.rng.below(count - 1)) % count], 1 + self.rng.below(9) as i64)
    }

    /// A condition for accounts: by their keys, or else by a scan or an index.
    fn naming(&mut self, table: Table, accounts: &[u64]) -> String {
        let is_by_key: bool = self.rng.chance(600_000);
        let name = |number: &u64| {
            if is_by_key { format!("'{}'", table.key(*number)) } else { format!("'t{number}'") }
        };
        format!(
            "{} IN ({})",
            if is_by_key { "key" } else { "t" },
            accounts.iter().map(name).collect::<Vec<String>>().join(", ")
        )
    }

    async fn transfer(&mut self, sql: &mut Session<Store>, table: Table) -> Result {
        let (accounts, amount) = self.draw();
        let text = format!(
            "UPDATE {} SET n = n + iif(key = ?1, -?2, ?2) WHERE {}",
            table.name,
            self.naming(table, &accounts)
        );
        let count: Option<u64> = sql
            .query(&text, &[table.key(accounts[0]).into(), amount.into()])
            .await?
            .changed_count();
        tasks::note(&self.store, Event::Written(Key::new(table.key(accounts[0]))));
        tasks::judge(
            &self.store,
            "sums",
            Some(Proof::Transfer),
            (count != Some(2)).then(|| format!("{text} has changed {count:?}")),
        );
        Ok(())
    }

    /// A transfer in two statements. Between them the amount is missing, for this transaction alone.
    async fn transact(&mut self, sql: &mut Session<Store>, table: Table) -> Result {
        let (accounts, amount) = self.draw();
        let [from, to] = accounts.map(|it| {
            format!("UPDATE {} SET n = n + ? WHERE {}", table.name, self.naming(table, &[it]))
        });
        sql.query("BEGIN", &[]).await?;
        sql.query(&from, &[(-amount).into()]).await?;
        self.sum(sql, table, amount).await?;
        if self.rng.chance(200_000) {
            return sql.query("ROLLBACK", &[]).await.map(drop);
        }
        sql.query(&to, &[amount.into()]).await?;
        sql.query("COMMIT", &[]).await.map(drop)
    }

    async fn sum(&mut self, sql: &mut Session<Store>, table: Table, missing: i64) -> Result {
        let text: String =
            format!("SELECT {} FROM {}", ["n", "sum(n)"][self.rng.index(2)], table.name);
        let sum: i64 =
            sql.query(&text, &[]).await?.typed::<Option<i64>>().await?.into_iter().flatten().sum();
        let expected: i64 = BALANCE * self.scenario.workload.keys as i64 - missing;
        let proof: Proof = if missing == 0 { Proof::Sum } else { Proof::SumInTransaction };
        tasks::judge(
            &self.store,
            "sums",
            Some(proof),
            (sum != expected).then(|| format!("{text} makes {sum}, not {expected}")),
        );
        Ok(())
    }

    /// A change that leaves the sum as it is.
    async fn disturb(&mut self, sql: &mut Session<Store>, table: Table) -> Result {
        let (name, count): (&str, u64) = (table.name, self.scenario.workload.keys);
        let (any, spare): (String, String) =
            (table.key(self.rng.below(2 * count)), table.key(count + self.rng.below(count)));
        let group: Scalar = self.rng.chance(800_000).then(|| self.rng.below(4) as i64).into();
        let text: String = match self.rng.below(8) {
            0..2 => format!("UPDATE {name} SET g = ? WHERE key = '{any}'"),
            2..5 => format!("INSERT INTO {name} VALUES ('{spare}', 0, ?, 'spare')"),
            5 => format!("DELETE FROM {name} WHERE t = 'spare' AND g IS ?"),
            // Its second row exists, so its first one must not stay.
            6 => format!(
                "INSERT INTO {name} (key, n, g) VALUES ('{spare}', 7, ?), ('{}', 0, 0)",
                table.key(0)
            ),
            _ => {
                let expire =
                    Op::Key(KeyOp::Expire(Expiry::After(1 + self.rng.below(300)), When::Always));
                return self
                    .store
                    .call(Call::Run { key: Key::new(spare), op: expire.into(), at: None })
                    .await
                    .map(drop)
                    .map_err(Error::Store);
            }
        };
        let result: Result = sql.query(&text, &[group]).await.map(drop);
        if result.as_ref().is_err_and(|error| error.kind() == Some(ErrorKind::Duplicate)) {
            tasks::note(&self.store, Event::Held(Proof::RefusedDuplicate));
        }
        result
    }

    async fn ask(&mut self, sql: &mut Session<Store>, table: Table) -> Result {
        let question = Question::draw(&mut self.rng);
        let text: String = question.text(table);
        let rows = sql.query(&text, &[]).await?;
        // A plan without any range has read nothing, and is right at all times.
        let at = match rows.timestamp() {
            Some(at) => at,
            None => tasks::timestamp(&self.store).await.map_err(Error::Store)?,
        };
        let found: Vec<Vec<Scalar>> = rows.all().await?;
        let records = model::records(&self.store, table, 2 * self.scenario.workload.keys, at)
            .await
            .map_err(Error::Store)?;
        let expected: Vec<Vec<Scalar>> = question.answer(records);
        let mistake = (found != expected)
            .then(|| format!("at {at}, {text} gives {found:?}, and plain reads {expected:?}"));
        tasks::judge(&self.store, "queries", Some(Proof::Query), mistake);
        Ok(())
    }
}
