//! Transactions over real processes: what is committed on several shards, what is not, and what the
//! command line says of it.
//!
//! What would go wrong: a commit that reaches one shard of two, an attempt that is counted twice, a
//! dropped transaction that keeps others waiting, an abort that a script takes for a success.

use std::fs;
use std::future::Future;
use std::thread;
use std::time::Duration;

use kv_client::blocking::Transaction;
use kv_client::{ClientError, Transaction as AsyncTransaction, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_types::op::{Found, Key, KeyRange, PageLimit, Value};
use kv_types::ring;
use serde_json::json;

use crate::admin::Admin as _;
use crate::batches::without_versions;

/// Shards of a cluster of the tests.
const SHARD_COUNT: u32 = 16;

/// Checks the exit code and the output without versions, and returns the standard error.
#[track_caller]
fn check(run: Run, code: i32, stdout: &str) -> String {
    without_versions(run.exits(code)).prints(stdout).stderr
}

#[test]
fn a_file_takes_effect_on_all_shards_or_on_none() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let shards = ["a", "bee", "c"].map(|key| ring::shard_of(&Key::new(key), SHARD_COUNT));
    assert!(shards[0] != shards[1] && shards[1] != shards[2], "{shards:?}");

    fs::write(
        cluster.path("steps"),
        "# both\nput a 1\nput bee 2\nget a\ncas --absent c 'three 3'\n",
    )
    .unwrap();
    check(cluster.kv("txn --file steps"), 0, "ok\nok\n1\nok\ncommitted");
    cluster.check_values(&[("a", Some("1")), ("bee", Some("2")), ("c", Some("three 3"))]);
    let versions = ["a", "bee", "c"].map(|key| client.get(key).unwrap().unwrap().version);
    assert!(versions.iter().all(|version| *version == versions[0]), "one commit: {versions:?}");

    // The condition no longer holds, so nothing before it counts either.
    let said = check(cluster.kv("txn --file steps"), 1, "");
    assert!(said.contains("line 5: cas not applied: the key is at version "), "{said}");
    assert!(said.contains("Nothing was changed."), "{said}");
    cluster.check_values(&[("a", Some("1")), ("bee", Some("2"))]);
    assert_eq!(client.get("a").unwrap().unwrap().version, versions[0]);

    // A line that is wrong is found before anything is sent.
    let said = check(cluster.kv("txn --file -").input("put a 7\nputt bee 7\n"), 2, "");
    assert!(said.contains("line 2: unrecognized subcommand 'putt'"), "{said}");
    cluster.check_values(&[("a", Some("1"))]);

    let steps = "get-for-update a\ndelete bee\nget missing\n";
    let answers = cluster.kv("--output json txn --file -").input(steps).succeeds().json_lines();
    let read = json!({ "key": "a", "value": "1", "version": versions[0].to_string() });
    let missing = json!({ "key": "missing", "value": null, "version": null });
    assert_eq!(answers[..3], [read, json!({ "key": "bee", "buffered": true }), missing]);
    assert_eq!(answers[3]["committed"], json!(true));
    assert!(answers[3]["version"].is_string(), "{answers:?}");
    cluster.check_values(&[("bee", None)]);
}

#[test]
fn a_block_at_the_prompt_is_one_transaction() {
    let cluster = Cluster::start(3);
    let block = "begin\nput a 1\nget a\nput bee 2\ncommit\n";
    let printed = "begun\nok\n1\n(not committed)\nok\ncommitted";
    check(cluster.kv("").input(block), 0, printed);
    cluster.check_values(&[("a", Some("1")), ("bee", Some("2"))]);

    let block = "begin\nput a 7\nrollback\nput bee 8\n";
    check(cluster.kv("").input(block), 0, "begun\nok\nrolled back\nok");
    cluster.check_values(&[("a", Some("1")), ("bee", Some("8"))]);

    let said = check(cluster.kv("").input("begin\nput a 7\n"), 2, "begun\nok");
    assert!(said.contains("was not committed"), "{said}");
    cluster.check_values(&[("a", Some("1"))]);
    cluster.kv("").input("commit\n").exits(2);
}

#[test]
fn a_block_and_a_file_scan_with_what_they_have_written() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    for key in ["row/a", "row/b", "row/c", "rows"] {
        client.put(key, "old").unwrap();
    }
    let block = "begin\nput row/b new\ndelete row/c\nput row/d more\nscan --prefix row/\n\
                 scan --from row/b --limit 2\ncommit\n";
    let rows = "row/a\told\nrow/b\tnew\nrow/d\tmore\nrow/b\tnew\nrow/d\tmore";
    check(cluster.kv("").input(block), 0, &format!("begun\nok\nok\nok\n{rows}\ncommitted"));
    let file = "scan --to row/b\nput row/e 5\nscan --from row/d --to rows\n";
    let rows = "row/a\told\nok\nrow/d\tmore\nrow/e\t5";
    let printed = cluster.kv("txn --file -").input(file);
    check(printed, 0, &format!("{rows}\ncommitted"));
    let printed =
        cluster.kv("--output json txn --file -").input("scan --from row/e\n").succeeds().stdout;
    assert!(printed.starts_with("{\"key\":\"row/e\",\"value\":\"5\",\"version\":"), "{printed}");
    check(cluster.kv("").input("begin\nscan --at 7\nrollback\n"), 2, "begun\nrolled back");
}

#[test]
fn nothing_comes_into_what_a_transaction_has_scanned() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    for at in 0..20 {
        client.put(format!("row/{at:02}"), "old").unwrap();
    }
    let mut txn = client.begin().unwrap();
    let pages = |txn: &mut Transaction| {
        let mut scan = txn.scan(KeyRange::prefix("row/"));
        scan = scan.with_limit(PageLimit { rows: 7, bytes: u32::MAX });
        let mut rows = vec![];
        while let Some(page) = scan.next_page().unwrap() {
            assert!(page.len() <= 7);
            rows.extend(page);
        }
        rows
    };
    let before = pages(&mut txn);
    assert_eq!(before.len(), 20);
    let other = client.clone();
    let put = thread::spawn(move || other.put("row/055", "phantom"));
    client.put("elsewhere", "free").unwrap();
    assert_eq!(pages(&mut txn), before);
    let page = txn.page("row/05".."row/07", PageLimit::MAX).unwrap();
    assert_eq!(page.rows, before[5..7]);
    assert!(!put.is_finished(), "it waits for the end");
    txn.put("row/00", "new").unwrap();
    let version = txn.commit().unwrap().expect("it has written");
    assert!(put.join().unwrap().unwrap() > version);
}

#[test]
#[ignore = "slow"]
fn an_abort_says_that_a_retry_is_safe() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let mut holder = client.begin().unwrap();
    assert!(holder.get_for_update("a").unwrap().is_none());
    let steps = "put bee 2\nget a\n";
    let file = "--timeout 60 txn --retries 0 --file -";
    // Both wait for the lock longer than anybody may.
    thread::scope(|scope| {
        let from_file = scope.spawn(|| check(cluster.kv(file).input(steps), 5, ""));
        // What follows the abort in the block is not run by itself.
        let block = "begin\nput bee 2\nget a\nput bee 3\ncommit\n";
        let said = check(cluster.kv("--timeout 60").input(block), 5, "begun\nok");
        let why = "the transaction was aborted: timed out waiting for a lock";
        assert!(said.contains(why), "{said}");
        assert!(said.contains("Nothing was changed. It is safe to retry"), "{said}");
        let said = from_file.join().unwrap();
        assert!(said.contains(why), "{said}");
    });
    cluster.check_values(&[("bee", None)]);
    holder.put("a", "1").unwrap();
    holder.commit().unwrap();
    check(cluster.kv(file).input(steps), 0, "ok\n1\ncommitted");
}

#[test]
fn a_transaction_that_is_rolled_back_at_exit_leaves_no_lock() {
    let cluster = Cluster::builder(1).frontends().start();
    // Without the flush, the rollback races with the exit and sometimes wins.
    for _ in 0..5 {
        let steps: &str = "get-for-update a\ncas a other new\n";
        check(cluster.kv("txn --file -").input(steps), 1, "");
        cluster.client().put("a", "1").unwrap();
    }
    let metrics: String = cluster.ask_admin("GET /metrics HTTP/1.0\r\n\r\n");
    let no_wait: &str = r#"kv_stage_duration_seconds_count{stage="lock"} 0"#;
    assert!(metrics.lines().any(|line| line == no_wait), "{metrics}");
}

fn number(found: Option<Found>) -> u64 {
    let Some(Found { value: Value::String(bytes), .. }) = found else {
        return 0;
    };
    str::from_utf8(&bytes).unwrap().parse().unwrap()
}

fn increment_both(txn: &mut Transaction) -> Result<(), ClientError> {
    for key in ["a", "bee"] {
        let count = number(txn.get_for_update(key)?) + 1;
        txn.put(key, count.to_string())?;
    }
    Ok(())
}

/// Reads first and locks for the write only then, so that two of these wait for each other.
fn increment_both_carelessly(txn: &mut Transaction) -> Result<(), ClientError> {
    let counts = [number(txn.get("bee")?), number(txn.get("a")?)];
    txn.put("bee", (counts[0] + 1).to_string())?;
    txn.put("a", (counts[1] + 1).to_string())?;
    Ok(())
}

#[test]
fn every_increment_of_two_counters_counts_once() {
    const THREADS: u64 = 4;
    // Each round deadlocks several times, and each deadlock takes half a second to resolve.
    const ROUNDS: u64 = 3;
    let cluster = Cluster::start(3);
    let client = cluster.client().with_deadline(Duration::from_secs(120));
    thread::scope(|scope| {
        for thread in 0..THREADS {
            let client = &client;
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let body = if thread == 0 { increment_both_carelessly } else { increment_both };
                    client.transact(body).unwrap();
                }
            });
        }
    });
    let sum = (THREADS * ROUNDS).to_string();
    cluster.check_values(&[("a", Some(&sum)), ("bee", Some(&sum))]);
}

#[test]
fn a_retry_reads_for_update_what_its_last_attempt_wrote() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let mut rival = client.begin().unwrap();
    rival.get("k").unwrap();
    let mut rival = Some(rival);
    // The rival is the older one, and wins.
    thread::sleep(Duration::from_millis(2));
    let can_share = |key| client.with_deadline(Duration::from_secs(1)).begin()?.get(key).map(drop);
    thread::scope(|scope| {
        let is_shared = client.transact(|txn| {
            txn.get("k")?;
            txn.put("k", "mine")?;
            let Some(mut rival) = rival.take() else { return Ok(Some(can_share("k").is_ok())) };
            scope.spawn(move || rival.put("k", "theirs").and_then(|()| rival.commit()).unwrap());
            Ok(None)
        });
        assert_eq!(is_shared.unwrap(), Some(false));
    });
}

#[test]
fn a_dropped_transaction_frees_its_locks() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let mut dropped = client.begin().unwrap();
    dropped.get_for_update("a").unwrap();
    dropped.put("a", "dropped").unwrap();
    drop(dropped);
    client.put("a", "plain").unwrap();
    cluster.check_values(&[("a", Some("plain"))]);
}

/// A task may move between threads.
fn spawnable<F: Future + Send + 'static>(future: F) -> F {
    future
}

async fn increment(txn: &mut AsyncTransaction) -> Result<(), ClientError> {
    let count = number(txn.get_for_update("a").await?) + 1;
    txn.put("a", count.to_string()).await
}

#[test]
fn transactions_run_as_tasks() {
    let cluster = Cluster::start(3);
    let endpoints = vec![cluster.address(0), cluster.address(1)];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = kv_client::Client::connect(endpoints).unwrap();
        let tasks: Vec<_> = (0..4)
            .map(|_| {
                let client = client.with_deadline(Duration::from_secs(60));
                tokio::spawn(spawnable(async move { client.transact(increment).await }))
            })
            .collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        assert_eq!(number(client.get("a").await.unwrap()), 4);
    });
}

/// The majority is gone while a batch is on its way; later, another process asks how it ended.
#[test]
fn an_unknown_outcome_is_settled_by_asking() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client();
    client.put("a", "old").unwrap();
    // A paused node takes the request, whichever of them leads.
    (0..3).for_each(|at| cluster.node(at).pause());
    let mut batch = WriteBatch::new();
    batch.put("a", "new");
    let error = client.with_deadline(Duration::from_secs(2)).write_batch(batch).unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    let id = error.outcome_id().expect("it can be asked for").to_string();
    cluster.kill(1);
    cluster.kill(2);
    cluster.node(0).send_signal("CONT");

    let nobody = cluster.kv(&format!("outcome {id} --timeout 1"));
    let stderr = check(nobody, 3, "");
    assert!(stderr.contains("The outcome of the transaction is still unknown"), "{stderr}");
    cluster.restart(1);
    cluster.restart(2);
    cluster.wait_until_ready();
    let told = cluster.kv(&format!("outcome {id}")).output();
    let code = told.status.code().unwrap();
    let value = match code {
        0 => "new",
        5 => "old",
        other => panic!("exit code {other}: {told:?}"),
    };
    cluster.check_values(&[("a", Some(value))]);
    assert_eq!(cluster.kv(&format!("outcome {id}")).output(), told, "it never changes");
    let stderr = check(cluster.kv("outcome s1-2-3"), 2, "");
    assert!(stderr.contains("s3-17-00000000deadbeef-4-9-2dde84a8"), "{stderr}");
}
