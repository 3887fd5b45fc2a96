//! `kv verify` against real servers that are killed.
//!
//! What would go wrong: it passes a server that loses writes, blames one that does not, or calls a test a pass in which
//! nothing happened.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use kv_check::{Options, Reading, Verdict};
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis};
use kv_tests::{build, ports};
use serde_json::Value;

pub(crate) fn verify(args: &[&str]) -> Command {
    let mut command: Command = build::kv();
    command
        .args(["--output", "json", "verify"])
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

#[track_caller]
pub(crate) fn report(output: &Output, code: i32) -> Value {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a test whose fault command hands each round to `fault`, and waits until that has returned.
pub(crate) fn under_faults(
    mut command: Command,
    directory: &Path,
    mut fault: impl FnMut(usize),
) -> Output {
    let asked: PathBuf = directory.join("asked");
    let script: &str =
        r#"echo "$KV_VERIFY_ROUND" >"$ASKED"; while [ -e "$ASKED" ]; do sleep 0.05; done"#;
    command
        .args(["--fault", script, "--fault-interval", "1s", "--out"])
        .arg(directory)
        .env("ASKED", &asked);
    let mut child: Child = command.spawn().unwrap();
    while child.try_wait().unwrap().is_none() {
        if let Some(round) =
            fs::read_to_string(&asked).ok().and_then(|text| text.trim().parse().ok())
        {
            fault(round);
            fs::remove_file(&asked).unwrap();
        }
        thread::sleep(Duration::from_millis(50));
    }
    child.wait_with_output().unwrap()
}

fn verdict_of(file: &Path) -> Verdict {
    Reading::default()
        .text(&fs::read_to_string(file).unwrap())
        .unwrap()
        .check(&Options::default())
        .verdict()
}

#[test]
#[ignore = "slow"]
fn nodes_that_are_killed_in_turn_pass_through_both_protocols_and_keep_no_keys() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let (endpoints, url) =
        (cluster.endpoints(), format!("redis://127.0.0.1:{}", cluster.ports(1).redis));
    for (name, target) in [("native", vec!["--endpoints", &endpoints]), ("redis", vec![&url])] {
        let (directory, mut command): (PathBuf, Command) = (cluster.path(name), verify(&target));
        command.args(["--seconds", "9", "--min-ok", "10"]);
        let output: Output = under_faults(command, &directory, |round| {
            cluster.kill(round % 3);
            thread::sleep(Duration::from_millis(500));
            cluster.restart(round % 3);
            cluster.wait_until_ready();
            // Even a slow machine must get some work done between two faults.
            thread::sleep(Duration::from_secs(1));
        });
        let report: Value = report(&output, 0);
        assert!(report["verdict"] == "pass" && report["faults"].as_u64() >= Some(1), "{report}");
        for file in ["register.jsonl", "transactions.edn"] {
            assert_eq!(verdict_of(&directory.join(file)), Verdict::Holds);
        }
        assert!(
            fs::read_to_string(directory.join("junit.xml"))
                .unwrap()
                .contains(r#"tests="2" failures="0" errors="0""#)
        );
        cluster.kv("count").succeeds().prints("0\n");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn redis_without_persistence_passes_until_it_is_restarted() {
    let directory = tempfile::tempdir().unwrap();
    let (log, out): (PathBuf, PathBuf) =
        (directory.path().join("redis.log"), directory.path().join("out"));
    let mut redis = Redis::start(&log);
    assert_eq!(redis.connect().say("PING"), "PONG");
    let url: &str = &format!("redis://127.0.0.1:{}", redis.port);
    assert_eq!(
        report(&verify(&[url, "--seconds", "2", "--min-ok", "10"]).output().unwrap(), 0)["verdict"],
        "pass"
    );
    assert_eq!(Connection::to(redis.port).say("DBSIZE"), "0");

    let output: Output =
        under_faults(verify(&[url, "--seconds", "4"]), &out, |_| redis.restart(&log));
    assert_eq!(report(&output, 1)["workloads"][1]["summary"], "NOT strictly serializable");
    assert_eq!(verdict_of(&out.join("transactions.edn")), Verdict::Violated);
    assert!(
        fs::read_to_string(out.join("junit.xml")).unwrap().contains(r#"<failure type="violation""#)
    );
    assert!(fs::read_to_string(out.join("transactions.html")).unwrap().contains("VIOLATED"));
}

#[test]
fn a_healthy_node_passes_and_keeps_no_keys() {
    let cluster = Cluster::start(1);
    let report = cluster.kv("--output json verify --seconds 2 --min-ok 1").succeeds().json();
    assert_eq!(report["verdict"], "pass");
    cluster.kv("count").succeeds().prints("0\n");
}

#[track_caller]
fn check_inconclusive(url: &str, args: &[&str], why: &str) {
    let report = report(&verify(&[url, "--seconds", "2"]).args(args).output().unwrap(), 4);
    assert!(report["workloads"][0]["summary"].as_str().unwrap().contains(why), "{report}");
}

#[test]
fn a_test_that_proves_nothing_is_no_pass() {
    let cluster = Cluster::builder(1).frontends().start();
    let url = &format!("redis://127.0.0.1:{}", cluster.ports(0).redis);
    assert_eq!(cluster.redis(0).say("PING"), "PONG");
    check_inconclusive(url, &["--fault", "exit 7"], "the fault command failed in round 1");
    check_inconclusive(url, &["--min-ok", "1000000"], "operations succeeded");
    assert_eq!(verify(&[url, "--fault", " "]).output().unwrap().status.code(), Some(2));

    let closed = format!("redis://:hunter2@127.0.0.1:{}", ports::free(1)[0]);
    let output = verify(&[&closed]).output().unwrap();
    assert!(
        output.status.code() == Some(3) && !format!("{output:?}").contains("hunter2"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs redis-server"]
fn a_test_without_permissions_is_no_pass() {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start(&directory.path().join("redis.log"));
    let url = &format!("redis://127.0.0.1:{}", redis.port);
    // Reads alone prove nothing.
    assert_eq!(redis.connect().say("ACL SETUSER default -set"), "OK");
    let why = "0 of them writes (--min-ok is 1); last error:";
    check_inconclusive(url, &["--workload", "register", "--min-ok", "1"], why);

    // Without MULTI there is no verdict, and the old one is set aside.
    assert_eq!(Connection::to(redis.port).say("ACL SETUSER default -multi"), "OK");
    let stale: PathBuf = directory.path().join("transactions.html");
    fs::write(&stale, "holds").unwrap();
    let output: Output = verify(&[url, "--out"]).arg(directory.path()).output().unwrap();
    assert!(
        output.status.code() == Some(2) && format!("{output:?}").contains("NOPERM"),
        "{output:?}"
    );
    assert!(!stale.exists());
    assert_eq!(
        fs::read_to_string(directory.path().join("earlier-1/transactions.html")).unwrap(),
        "holds"
    );
}

#[test]
#[ignore = "needs redis-server"]
fn two_servers_that_do_not_replicate_are_a_split_brain() {
    let directory = tempfile::tempdir().unwrap();
    let servers = ["one.log", "two.log"].map(|name| Redis::start(&directory.path().join(name)));
    servers.iter().for_each(|redis| assert_eq!(redis.connect().say("PING"), "PONG"));
    let url = format!("redis://127.0.0.1:{},127.0.0.1:{}/2", servers[0].port, servers[1].port);
    let mut command = verify(&[&url, "--seconds", "2", "--workload", "register", "--out"]);
    let report = report(&command.arg(directory.path()).output().unwrap(), 1);
    assert!(report["workloads"][0]["explanation"].as_str().unwrap().contains(" ms]"), "{report}");
    assert!(
        fs::read_to_string(directory.path().join("register.jsonl"))
            .unwrap()
            .contains(r#""applied":true"#)
    );
    let mut second = Connection::to(servers[1].port);
    assert_eq!([second.say("SELECT 2"), second.say("DBSIZE")], ["OK", "0"]);
    let with_closed = url.replace("/2", &format!(",127.0.0.1:{}", ports::free(1)[0]));
    assert_eq!(verify(&[&with_closed]).output().unwrap().status.code(), Some(3));
}

#[test]
#[ignore = "needs redis-server"]
fn an_outage_is_measured_and_can_fail_the_test() {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start(&directory.path().join("redis.log"));
    assert_eq!(redis.connect().say("PING"), "PONG");
    let url = &format!("redis://127.0.0.1:{}", redis.port);
    let command = verify(&[url, "--seconds", "3", "--min-ok", "1", "--max-write-stall", "1500ms"]);
    let output = under_faults(command, &directory.path().join("out"), |_| {
        assert_eq!(Connection::to(redis.port).say("CLIENT PAUSE 2000"), "OK");
        thread::sleep(Duration::from_millis(2_500));
    });
    let report = report(&output, 1);
    assert_eq!(
        (&report["verdict"], &report["faults_noticed"]),
        (&"too-slow".into(), &1.into()),
        "{report}"
    );
    assert!(
        report["workloads"][1]["service"]["client_stall_ms"].as_f64() > Some(1_500.0),
        "{report}"
    );
}
