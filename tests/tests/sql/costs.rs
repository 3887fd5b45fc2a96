//! The work of long transactions, counted in operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use kv_client::sql::Engine;
use kv_client::{Client, ClientError};
use kv_router::{Answer, Call, TxnHandle, TxnOp};
use kv_task::Store;
use kv_tests::cluster::Cluster;
use kv_tests::scaled;
use kv_types::id::KeyspaceId;
use kv_types::op::Page;
use kv_types::time::Instant;
use kv_types::txn::Age;

/// A client that counts the steps of its transactions. Abandoning one is a step too.
#[derive(Clone)]
struct Counting(Client, Arc<AtomicU64>);

impl Store for Counting {
    type Error = ClientError;

    async fn call(&self, call: Call) -> Result<Answer, ClientError> {
        self.1.fetch_add(matches!(call, Call::Txn { .. }).into(), Relaxed);
        // Nothing is ever committed to this table. Without its round trips, the statements stay far from the time
        // limit of a transaction on a slow machine.
        if let Call::Txn { op: TxnOp::Select(select), .. } = &call
            && select.shape.prefix.bytes == "uncommitted/"
        {
            return Ok(Answer::Page(Page::default()));
        }
        Store::call(&self.0, call).await
    }

    async fn begin(&self, age: Age) -> Result<TxnHandle, ClientError> {
        Store::begin(&self.0, age).await
    }

    fn abandon(&self, txn: TxnHandle) {
        self.1.fetch_add(1, Relaxed);
        self.0.abandon(txn);
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    async fn sleep(&self, time: Duration) {
        self.0.sleep(time).await;
    }
}

#[test]
fn a_dropped_session_abandons_its_transaction_at_once() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let steps = Arc::<AtomicU64>::default();
    let store = Counting(client.store().clone(), Arc::clone(&steps));
    let mut sql = Engine::default().session(store, KeyspaceId::DEFAULT);
    for text in ["BEGIN", "DELETE FROM keys"] {
        client.wait(sql.query(text, &[])).unwrap();
    }
    steps.store(0, Relaxed);
    drop(sql);
    assert_eq!(steps.load(Relaxed), 1);
}

#[test]
#[ignore = "slow"]
fn work_of_a_transaction_grows_linearly_with_its_statements() {
    // Each lookup asks all shards.
    let cluster = Cluster::builder(1).options(&["--shards", "1"]).start();
    let (client, steps) =
        (cluster.client().with_deadline(Duration::from_secs(120)), Arc::<AtomicU64>::default());
    let mut sql = Engine::default()
        .session(Counting(client.store().clone(), Arc::clone(&steps)), KeyspaceId::DEFAULT);
    let mut run = |text: &str| client.wait(sql.query(text, &[])).unwrap();
    let row_count = scaled(1_000, 10_000);
    // Column `b` has no index.
    for (name, source, column, count) in [
        ("hashes", "HASH", "a", 100),
        ("scanned", "JSON", "b", 100),
        ("uncommitted", "JSON", "a", row_count),
    ] {
        run(&format!("CREATE TABLE {name} (id INT PRIMARY KEY, a INT, b INT) ON {source}"));
        run(&format!("CREATE INDEX {name} ON {name} (a)"));
        let rows: Vec<String> = (1..=count).map(|id| format!("({id}, {id}, {id})")).collect();
        let insert: &str = &format!("INSERT INTO {name} VALUES {}", rows.join(","));
        let (setup, inserted_count) =
            if name == "uncommitted" { (["BEGIN", insert], count) } else { ([insert, "BEGIN"], 0) };
        setup.into_iter().for_each(|text| _ = run(text));
        steps.store(0, Relaxed);
        for number in 1..=count {
            assert_eq!(
                run(&format!("UPDATE {name} SET b = 0 WHERE {column} = {number}")).changed_count(),
                Some(1)
            );
            // Each statement locks the writers' queue, looks up its row and writes it. The next one reads that row.
            assert_eq!(steps.load(Relaxed), inserted_count + 4 * number - 1, "{name}");
        }
        let plan = client
            .wait(run(&format!("EXPLAIN ANALYZE SELECT b FROM {name} WHERE a = 1")).all())
            .unwrap();
        assert!(
            [1.into(), 2.into()].contains(&plan[0][2]),
            "other written rows were examined: {plan:?}"
        );
        run("ROLLBACK");
    }
}
