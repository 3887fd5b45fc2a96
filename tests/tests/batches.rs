//! Batches and transactions with conditions over real processes.
//!
//! What would go wrong: a batch of which one shard takes a part, batches that lock the same keys in
//! different orders and never end, a condition that is judged at another moment than the writes.

use std::thread;
use std::time::Duration;

use kv_client::{ClientError, Compare, Op, TxnResult, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;
use kv_types::id::ShardId;
use kv_types::op::{Key, Value};
use kv_types::ring;

#[test]
fn a_batch_takes_effect_on_all_shards_at_one_version() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    client.put("c", "old").unwrap();
    let shards = ["a", "bee", "c"].map(|key| ring::shard_of(&Key::new(key), 16));
    assert!(shards[0] != shards[1] && shards[1] != shards[2], "{shards:?}");
    assert!(!shards.contains(&ShardId::META));
    let mut batch = WriteBatch::new();
    batch.put("a", "0").put("bee", "2").delete("c").put("a", "1");
    let version = client.write_batch(batch).unwrap();
    cluster.check_values(&[("a", Some("1")), ("bee", Some("2")), ("c", None)]);
    let versions = ["a", "bee"].map(|key| Some(client.get(key).unwrap().unwrap().version));
    assert_eq!(versions, [version, version]);
    assert_eq!(client.write_batch(WriteBatch::new()).unwrap(), None);

    let mut large = WriteBatch::new();
    (0..3).for_each(|at| {
        large.put(format!("large{at}"), vec![0; 8 << 20]);
    });
    let error = client.write_batch(large).unwrap_err();
    assert!(error.to_string().contains("bytes exceed the transaction limit"), "{error}");
    cluster.check_values(&[("large0", None)]);
}

#[test]
fn batches_in_any_order_of_keys_all_end_and_none_is_torn() {
    // Most of these batches deadlock once, which takes half a second to resolve.
    const ROUNDS: u32 = 2;
    let cluster = Cluster::start(3);
    let client = cluster.client().with_deadline(Duration::from_secs(120));
    thread::scope(|scope| {
        for thread in 0..4 {
            let client = &client;
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let mut keys = ["a", "bee", "c"];
                    keys.rotate_left(thread % 3);
                    let mut batch = WriteBatch::new();
                    keys.iter().for_each(|key| {
                        batch.put(*key, format!("{thread}/{round}"));
                    });
                    client.write_batch(batch).unwrap();
                }
            });
        }
    });
    let found = ["a", "bee", "c"].map(|key| client.get(key).unwrap().unwrap());
    assert!(found.iter().all(|it| *it == found[0]), "one batch was the last: {found:?}");
}

#[test]
fn conditions_choose_the_branch_at_one_moment() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let take = |who: &'static str| {
        client.txn(
            vec![Compare::absent("lock"), Compare::value("state", "idle")],
            vec![Op::put("lock", who), Op::get("lock"), Op::get("state")],
            vec![Op::get("lock")],
        )
    };
    let values = |result: &TxnResult| -> Vec<_> {
        result.found.iter().map(|found| found.as_ref().map(|found| found.value.clone())).collect()
    };
    let nothing = take("ann").unwrap();
    assert_eq!((nothing.is_met, &nothing.found[..], nothing.version), (false, &[None][..], None));
    client.put("state", "idle").unwrap();
    let taken = take("ann").unwrap();
    assert!(taken.is_met);
    assert_eq!(values(&taken), [Some(Value::string("ann")), Some(Value::string("idle"))]);
    let held = client.get("lock").unwrap().unwrap();
    assert_eq!(Some(held.version), taken.version);
    let late = take("bob").unwrap();
    assert!(!late.is_met);
    assert_eq!(late.found, [Some(held.clone())]);

    let compare = vec![Compare::version("lock", held.version)];
    let freed = client.txn(compare.clone(), vec![Op::delete("lock")], vec![]).unwrap();
    assert!(freed.is_met && freed.found.is_empty());
    assert!(!client.txn(compare, vec![], vec![]).unwrap().is_met);
    cluster.check_values(&[("lock", None), ("state", Some("idle"))]);
}

/// Moves the owner of a pair of keys on, if nobody else has.
async fn count_up(client: kv_client::Client) -> Result<(), ClientError> {
    loop {
        let number = |found: Option<kv_types::op::Found>| -> u64 {
            let Some(Value::String(bytes)) = found.map(|found| found.value) else { return 0 };
            str::from_utf8(&bytes).unwrap().parse().unwrap()
        };
        let old = number(client.get("a").await?);
        let compare = match old {
            0 => vec![Compare::absent("a"), Compare::absent("bee")],
            _ => ["a", "bee"].map(|key| Compare::value(key, old.to_string())).to_vec(),
        };
        let new = (old + 1).to_string();
        let then = vec![Op::put("bee", new.clone()), Op::put("a", new)];
        if client.txn(compare, then, vec![]).await?.is_met {
            return Ok(());
        }
    }
}

#[test]
fn every_conditional_increment_counts_once() {
    let cluster = Cluster::start(3);
    let endpoints = vec![cluster.address(0), cluster.address(1)];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = kv_client::Client::connect(endpoints).unwrap();
        let client = client.with_deadline(Duration::from_secs(60));
        let tasks: Vec<_> = (0..6).map(|_| tokio::spawn(count_up(client.clone()))).collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        let mut batch = WriteBatch::new();
        batch.put("c", "done");
        tokio::spawn(async move { client.write_batch(batch).await }).await.unwrap().unwrap();
    });
    cluster.check_values(&[("a", Some("6")), ("bee", Some("6")), ("c", Some("done"))]);
}

/// Removes the versions from what `kv` has printed.
pub(crate) fn without_versions(mut printed: Printed) -> Printed {
    let lines = printed
        .stdout
        .lines()
        .map(|line| line.split_once(", version ").map_or(line, |(before, _)| before));
    printed.stdout = lines.collect::<Vec<_>>().join("\n");
    printed
}

#[test]
fn a_batch_on_the_command_line_takes_effect_at_once_or_not_at_all() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let batch =
        |lines: &str, code: i32| without_versions(cluster.kv("batch").input(lines).exits(code));
    batch("# three shards\nput a 1\nput bee 'two 2'\nput c 3\n", 0).prints("committed");
    cluster.check_values(&[("a", Some("1")), ("bee", Some("two 2")), ("c", Some("3"))]);
    let versions = ["a", "bee", "c"].map(|key| client.get(key).unwrap().unwrap().version);
    assert!(versions.iter().all(|version| *version == versions[0]), "one commit: {versions:?}");

    let lines = "if-value a 1\nif-absent d\nput d 4\ndelete c\nget d\nelse\nget d\nget a\n";
    std::fs::write(cluster.path("steps"), lines).unwrap();
    without_versions(cluster.kv("batch --file steps").exits(0)).prints("4\ncommitted");
    cluster.check_values(&[("c", None), ("d", Some("4"))]);
    without_versions(cluster.kv("batch --file steps").exits(1)).prints("4\n1");

    batch("if-absent a\nput bee 9\n", 1).prints("");
    batch("if-version a 1\nput bee 9\nelse\nput c 5\n", 1).prints("committed");
    batch(&format!("if-version a {}\nput d 6\n", versions[0]), 0).prints("committed");
    let values = [("bee", Some("two 2")), ("c", Some("5")), ("d", Some("6"))];
    cluster.check_values(&values);

    // A line that is wrong is found before anything is sent.
    batch("put a 7\nputt bee 7\n", 2).prints("");
    cluster.check_values(&[("a", Some("1"))]);

    let answer = cluster.kv("--output json batch").input("if-absent a\nput a 9\n").exits(1).json();
    let expected = serde_json::json!({ "committed": true, "met": false, "version": null });
    assert_eq!(answer, expected);
}
