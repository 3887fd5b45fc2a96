//! The workload `sql-writers`: each client writes its own row of one table, and finds it in every possible way.
//!
//! No statement may be the victim of a deadlock, even if its retry would hide that.

use kv_sql::{Engine, Session};
use kv_types::id::KeyspaceId;

use super::{Event, Proof, Recorder, Result, Store, set_up, tasks};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "sql-writers";
/// The mean pause between two statements of a client, in nanoseconds.
const PAUSE: u64 = 100_000_000;

#[derive(Debug)]
pub(in crate::kv::workloads) struct Writers;

impl Workload for Writers {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        tasks::client(scenario, &boot, |store| run(store, rng, share, scenario.clone()))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::OwnCommit])])
    }
}

async fn run(store: Store, mut rng: Rng, share: Share, scenario: Scenario) {
    let mut sql = Engine::default().session(store.clone(), KeyspaceId::DEFAULT);
    let schema: [String; 3] = [
        "CREATE TABLE IF NOT EXISTS w (id TEXT PRIMARY KEY, mail TEXT, g INTEGER, n INTEGER)"
            .into(),
        "CREATE INDEX IF NOT EXISTS w_g ON w (g)".into(),
        "CREATE UNIQUE INDEX IF NOT EXISTS w_mail ON w (mail)".into(),
    ];
    // One client creates the schema. For the others, this statement is valid once it has finished.
    let first = [format!("{} ON CONFLICT (mail) DO NOTHING", insert(share.client))];
    if share.client == 0 {
        set_up(&store, &mut sql, &schema).await;
    }
    set_up(&store, &mut sql, &first).await;
    while store.next_operation(rng.exponential(PAUSE), &mut rng).await {
        let statements: Vec<String> = draw(&mut rng, share.client);
        let earlier_count: u64 = store.with(|process| process.deadlock_count);
        if execute(&mut sql, &statements).await.is_ok() {
            tasks::note(&store, Event::Held(Proof::OwnCommit));
        } else if sql.is_in_transaction() {
            sql.query("ROLLBACK", &[]).await.expect("a transaction is open");
        }
        let has_deadlocked: bool = store.with(|process| process.deadlock_count) > earlier_count;
        let mistake =
            has_deadlocked.then(|| format!("{statements:?} was the victim of a deadlock"));
        tasks::judge(&store, NAME, None, mistake);
    }
    tasks::finish(&store, &scenario, share).await;
}

async fn execute(sql: &mut Session<Store>, statements: &[String]) -> Result {
    for statement in statements {
        sql.query(statement, &[]).await?;
    }
    Ok(())
}

fn insert(client: u64) -> String {
    format!("INSERT INTO w VALUES ('r{client}-', 'm{client}', {client}, 0)")
}

/// A statement or a transaction on the row of a client.
fn draw(rng: &mut Rng, client: u64) -> Vec<String> {
    let condition: String = match rng.below(5) {
        0 => format!("id = 'r{client}-'"),
        1 => format!("mail = 'm{client}'"),
        2 => format!("g = {client}"),
        3 => format!("id GLOB 'r{client}-*'"),
        _ => format!("g + 0 = {client}"),
    };
    let update: String = format!("UPDATE w SET n = n + 1 WHERE {condition}");
    let insert: String = insert(client);
    match rng.below(8) {
        0..3 => vec![update],
        3 => vec![format!("DELETE FROM w WHERE {condition}")],
        4 => vec![format!("{insert} ON CONFLICT DO NOTHING")],
        5 => vec![format!("{insert} ON CONFLICT (mail) DO UPDATE SET n = n + 1")],
        6 => vec!["BEGIN".into(), format!("{insert} ON CONFLICT DO NOTHING"), "COMMIT".into()],
        _ => vec!["BEGIN".into(), update, "COMMIT".into()],
    }
}
