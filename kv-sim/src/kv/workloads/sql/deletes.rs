//! The workload `sql-deletes`: each client deletes rows of its own, of which one expires every millisecond.
//!
//! A statement must report exactly the rows that existed at its commit timestamp, and leave none of them behind. Some
//! must commit while their rows are still expiring.

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError, TxnOp};
use kv_sql::{Engine, Error, Session};
use kv_task::Store as _;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::Key;
use kv_types::txn::Age;
use kv_types::values::{Expiry, HashOp, KeyOp, Lifetime, Only, Op, StringOp, When};

use super::{Proof, Recorder, Result, Store, set_up, tasks};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "sql-deletes";
/// The mean pause between two rounds of a client, in nanoseconds.
const PAUSE: u64 = 1_500_000_000;
/// The rows that expire, followed by some that do not.
const EXPIRING_COUNT: u64 = 200;
const LIMIT: u64 = 3;

#[derive(Debug)]
pub(in crate::kv::workloads) struct Deletes;

impl Workload for Deletes {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        tasks::client(scenario, &boot, |store| run(store, rng, share, scenario.clone()))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Delete])])
    }
}

async fn run(store: Store, mut rng: Rng, mut share: Share, scenario: Scenario) {
    let mut sql = Engine::default().with_page_rows(200).session(store.clone(), KeyspaceId::DEFAULT);
    let table = "CREATE TABLE IF NOT EXISTS docs (n INTEGER) ON JSON PREFIX 'docs/'";
    set_up(&store, &mut sql, &[table.into()]).await;
    while store.next_operation(rng.exponential(PAUSE), &mut rng).await {
        // Faults cause errors all the time.
        _ = delete(&store, &mut sql, &mut rng, &format!("docs/{}/", share.value())).await;
    }
    tasks::finish(&store, &scenario, share).await;
}

async fn delete(store: &Store, sql: &mut Session<Store>, rng: &mut Rng, prefix: &str) -> Result {
    let table: &str = ["keys", "docs"][rng.index(2)];
    let has_limit: bool = rng.chance(250_000);
    let rows: Vec<(String, u64)> =
        load(store, prefix, table == "keys").await.map_err(Error::Store)?;
    let from: String = format!("FROM {table} WHERE key GLOB '{prefix}*'");
    let limit: String =
        if has_limit { format!("ORDER BY key LIMIT {LIMIT}") } else { String::new() };
    let text: String = format!("DELETE {from} {limit} RETURNING key");
    let result = sql.query(&text, &[]).await?;
    let at: Timestamp = result.timestamp().expect("some rows never expire");
    let changed_count: Option<u64> = result.changed_count();
    let returned: Vec<String> = result.typed().await?;

    let mut expected: Vec<String> =
        rows.into_iter().filter(|(_, end)| at.millis() < *end).map(|(key, _)| key).collect();
    expected.truncate(if has_limit { LIMIT as usize } else { usize::MAX });
    let is_right: bool = returned == expected && changed_count == Some(expected.len() as u64);
    let mistake = (!is_right).then(|| {
        format!(
            "at {at}, {text} reports {changed_count:?} rows from {:?} on instead of {} from {:?} on",
            returned.first(),
            expected.len(),
            expected.first()
        )
    });
    // A statement that aborts at every expiry commits only when the permanent rows alone are left.
    let was_expiring: bool = (LIMIT + 1..EXPIRING_COUNT).contains(&(expected.len() as u64));
    tasks::judge(store, NAME, was_expiring.then_some(Proof::Delete), mistake);

    let left: Vec<String> = sql.query(&format!("SELECT key {from}"), &[]).await?.typed().await?;
    let survivor: Option<&String> = left.iter().find(|key| returned.contains(key));
    tasks::judge(store, NAME, None, survivor.map(|key| format!("{text} has left {key}")));
    Ok(())
}

/// Writes the rows of a round, and returns their keys with the first millisecond in which each is gone.
async fn load(
    store: &Store,
    prefix: &str,
    has_hashes: bool,
) -> std::result::Result<Vec<(String, u64)>, CallError> {
    let now_ms: u64 = tasks::timestamp(store).await?.millis();
    let row = |number: u64| {
        let end: u64 = if number < EXPIRING_COUNT { now_ms + number } else { u64::MAX };
        (format!("{prefix}{number:03}"), end)
    };
    let rows: Vec<(String, u64)> = (0..EXPIRING_COUNT + LIMIT).map(row).collect();
    let wall = Duration::from_millis(now_ms);
    let txn = store.begin(Age::from_unix_time(wall)).await?;
    let keys: Vec<Key> = rows.iter().map(|(key, _)| Key::new(key.clone())).collect();
    store.call(Call::Txn { txn, op: TxnOp::Lock { keys: keys.clone(), wall } }).await?;
    for (number, (key, (_, end))) in keys.into_iter().zip(&rows).enumerate() {
        let ops: Vec<Op> = creation(has_hashes && number % 2 == 1, *end);
        store.call(Call::Txn { txn, op: TxnOp::Run { key, ops } }).await?;
    }
    store.call(Call::Txn { txn, op: TxnOp::Commit }).await?;
    Ok(rows)
}

/// The operations that create a string with a TTL, or a hash that ends with its only field.
fn creation(is_hash: bool, end: u64) -> Vec<Op> {
    let (field, value) = (Bytes::from("f"), Bytes::from("{}"));
    let [set, expire]: [Op; 2] = if is_hash {
        let set = HashOp::Set(vec![(field.clone(), value)], Only::Always);
        [set, HashOp::Expire(field, Expiry::At(end), When::Always)].map(Op::Hash)
    } else {
        let set = StringOp::Set(value, Only::Always, Lifetime::Default);
        [Op::String(set), Op::Key(KeyOp::Expire(Expiry::At(end), When::Always))]
    };
    if end == u64::MAX { vec![set] } else { vec![set, expire] }
}
