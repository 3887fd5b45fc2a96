//! The workload `sql-upserts`: clients race for a few values of unique indexes, over hashes and over JSON.
//!
//! Some values move between rows but always have one, so an update by such a value must change exactly one row. Others
//! are inserted under new keys and deleted, and an upsert must never fail as a duplicate. One client instead drops an
//! index while a statement that relies on it waits for a lock.

use std::pin::Pin;
use std::time::Duration;

use kv_sql::{Engine, Session};
use kv_task::{Store as _, StoreError as _, join_all};
use kv_types::id::KeyspaceId;
use kv_types::values::ErrorKind;

use super::{Proof, Recorder, Result, Store, set_up, tasks};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "sql-upserts";
/// The mean pause between two statements of a client, in nanoseconds.
const PAUSE: u64 = 30_000_000;
/// The names and sources of the tables.
const TABLES: [(&str, &str); 2] = [("uh", "HASH"), ("uj", "JSON")];

/// Statements that run beside others, and return the row count of the last one.
type Statements<'a> = Pin<Box<dyn Future<Output = Result<Option<u64>>> + Send + 'a>>;

#[derive(Debug)]
pub(in crate::kv::workloads) struct Upserts;

impl Workload for Upserts {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        tasks::client(scenario, &boot, |store| {
            Program { store, engine: Engine::default(), rng, share }.run(scenario.clone())
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Lookup, Proof::Upsert, Proof::DroppedIndex])])
    }
}

struct Program {
    store: Store,
    engine: Engine,
    rng: Rng,
    share: Share,
}

fn create(name: &str, source: &str) -> [String; 2] {
    [
        format!(
            "CREATE TABLE IF NOT EXISTS {name} (id INTEGER PRIMARY KEY, mail TEXT, n INTEGER) \
             ON {source} PREFIX '{name}/'"
        ),
        format!("CREATE UNIQUE INDEX IF NOT EXISTS {name}_mail ON {name} (mail)"),
    ]
}

impl Program {
    fn session(&self) -> Session<Store> {
        self.engine.session(self.store.clone(), KeyspaceId::DEFAULT)
    }

    async fn run(mut self, scenario: Scenario) {
        let mut sql: Session<Store> = self.session();
        let is_manager: bool = self.share.client == 0;
        for (name, source) in TABLES {
            if is_manager {
                set_up(&self.store, &mut sql, &create(name, source)).await;
            }
            // This statement is valid once the index exists.
            let rows = format!("INSERT INTO {name} VALUES (-1, 'a', 0), (-2, 'b', 0)");
            set_up(&self.store, &mut sql, &[rows + " ON CONFLICT (mail) DO NOTHING"]).await;
        }
        while self.store.next_operation(self.rng.exponential(PAUSE), &mut self.rng).await {
            // Faults cause errors all the time.
            _ = if is_manager { self.drop_index().await } else { self.race(&mut sql).await };
        }
        tasks::finish(&self.store, &scenario, self.share).await;
    }

    async fn race(&mut self, sql: &mut Session<Store>) -> Result {
        let (name, _) = TABLES[self.rng.index(2)];
        let permanent: &str = ["a", "b"][self.rng.index(2)];
        let transient: &str = ["x", "y"][self.rng.index(2)];
        let upsert = |values: String| {
            format!("INSERT INTO {name} VALUES {values} ON CONFLICT (mail) DO UPDATE SET n = n + 1")
        };
        let (id, other_id): (u64, u64) = (self.share.value(), self.share.value());
        let (text, row_count, proof): (String, u64, Proof) = match self.rng.below(10) {
            0..2 => {
                let swap = "mail = iif(mail = 'a', 'b', 'a')";
                (format!("UPDATE {name} SET {swap} WHERE mail IN ('a', 'b')"), 2, Proof::Lookup)
            }
            2..4 => (
                format!("UPDATE {name} SET n = n + 1 WHERE mail = '{permanent}'"),
                1,
                Proof::Lookup,
            ),
            4..7 => (upsert(format!("({id}, '{transient}', 0)")), 1, Proof::Upsert),
            // The second row may conflict with the first.
            7 => (
                upsert(format!("({id}, 'x', 0), ({other_id}, '{transient}', 0)")),
                2,
                Proof::Upsert,
            ),
            _ => {
                let text: String = format!("DELETE FROM {name} WHERE mail = '{transient}'");
                return sql.query(&text, &[]).await.map(drop);
            }
        };
        let mistake: Option<String> = match sql.query(&text, &[]).await {
            Ok(rows) if rows.changed_count() == Some(row_count) => None,
            Ok(rows) => Some(format!("{text} changed {:?} rows", rows.changed_count())),
            Err(error) if error.kind() == Some(ErrorKind::Duplicate) => {
                Some(format!("{text} failed: {error}"))
            }
            Err(error) => return Err(error),
        };
        tasks::judge(&self.store, NAME, Some(proof), mistake);
        Ok(())
    }

    /// Lets an update by a unique value wait for its row, until the index is gone and a second row has that value.
    async fn drop_index(&mut self) -> Result {
        // A delayed write of an earlier round must not reach this one's rows.
        let round: u64 = self.share.value();
        let (first, second) = (2 * round, 2 * round + 1);
        let (mut holder, mut waiter, mut other) = (self.session(), self.session(), self.session());
        let [table, index] = create("dropped", "HASH");
        let insert = |id: u64| format!("INSERT INTO dropped VALUES ({id}, 'm{round}', 0)");
        let lock: String = format!("UPDATE dropped SET n = 1 WHERE id = {first}");
        for text in
            [table, "DELETE FROM dropped".into(), index, insert(first), "BEGIN".into(), lock]
        {
            holder.query(&text, &[]).await?;
        }
        let update: String = format!("UPDATE dropped SET n = 2 WHERE mail = 'm{round}'");
        let wait = async { Ok(waiter.query(&update, &[]).await?.changed_count()) };
        let interfere = async {
            self.store.sleep(Duration::from_millis(100)).await;
            other.query("DROP INDEX dropped_mail", &[]).await?;
            other.query(&insert(second), &[]).await?;
            // A successful commit proves that the update has waited until now.
            Ok(holder.query("COMMIT", &[]).await?.changed_count())
        };
        let both: Vec<Statements<'_>> = vec![Box::pin(wait), Box::pin(interfere)];
        let counts: Vec<Option<u64>> = join_all(both).await.into_iter().collect::<Result<_>>()?;
        let mistake =
            (counts[0] != Some(2)).then(|| format!("{update} changed {:?} rows", counts[0]));
        tasks::judge(&self.store, NAME, Some(Proof::DroppedIndex), mistake);
        Ok(())
    }
}
