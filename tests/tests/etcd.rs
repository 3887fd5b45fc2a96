//! `kv migrate` and `kv verify` with a real etcd. `tests/etcd/run` has the tests with etcd's clients.

use std::path::PathBuf;
use std::process::{Command, Output};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{ports, workspace_root};
use serde_json::Value;

use crate::verify::{report, under_faults, verify};

fn program(name: &str) -> PathBuf {
    workspace_root().join("target/servers/etcd/bin").join(name)
}

fn is_installed() -> bool {
    if !program("etcd").exists() {
        assert!(std::env::var_os("CI").is_none(), "etcd is not installed");
        eprintln!("skipped: etcd is not installed; run .ci/servers");
    }
    program("etcd").exists()
}

fn addresses<const N: usize>() -> [String; N] {
    std::array::from_fn(|_| format!("127.0.0.1:{}", ports::free(1)[0]))
}

fn try_etcdctl(address: &str, words: &str) -> Output {
    Command::new(program("etcdctl"))
        .args(["--endpoints", address, "--command-timeout=30s"])
        .args(words.split(' '))
        .output()
        .unwrap()
}

#[track_caller]
fn etcdctl(address: &str, words: &str) -> String {
    let output: Output = try_etcdctl(address, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn await_ready(address: &str) {
    assert!(
        (0..30).any(|_| try_etcdctl(address, "get ready").status.success()),
        "{address} does not serve"
    );
}

/// Starts an etcd with a new data directory.
fn start_etcd(directory: PathBuf, address: &str) -> Process {
    let ([peer], mut command) = (addresses(), Command::new(program("etcd")));
    let options: String = format!(
        "--listen-client-urls http://{address} --advertise-client-urls http://{address} --listen-peer-urls \
         http://{peer} --initial-advertise-peer-urls http://{peer} --initial-cluster default=http://{peer}"
    );
    command.args(options.split(' ')).arg("--data-dir").arg(&directory);
    let process = Process::start(command, &directory.with_extension("log"));
    await_ready(address);
    process
}

fn start_node(cluster: &mut Cluster, at: usize, address: &str) {
    let mut command: Command = cluster.command(at);
    command.args(["--etcd", address]).env_remove("KV_NODE_LEVEL");
    cluster.start_with(at, command);
}

/// All keys, without their mod revisions.
fn content(address: &str) -> Value {
    let mut kvs: Value = serde_json::from_str::<Value>(&etcdctl(
        address,
        "get a --from-key -w json",
    ))
    .unwrap()["kvs"]
        .take();
    kvs.as_array_mut().unwrap().iter_mut().for_each(|kv| kv["mod_revision"] = Value::Null);
    kvs
}

#[test]
fn migration_copies_keys_and_leases_and_reports_each_kind_of_difference() {
    if !is_installed() {
        return;
    }
    let ([source, own], mut cluster) = (addresses(), Cluster::prepare(1));
    start_node(&mut cluster, 0, &own);
    let _etcd: Process = start_etcd(cluster.path("etcd"), &source);
    // More keys than the first page has, some of them written twice.
    (0..24).for_each(|number| _ = etcdctl(&source, &format!("put key{} {number}", number % 20)));
    let lease: String = etcdctl(&source, "lease grant 900").split(' ').nth(1).unwrap().into();
    etcdctl(&source, &format!("put leased yes --lease {lease}"));
    await_ready(&own);
    let url: String = format!("etcd://{source}");
    let migrate = |options: &[&str]| {
        cluster.kv(&[&["--output", "json", "migrate", &url], options].concat(), "")
    };
    etcdctl(&source, &format!("put {} 1", "z".repeat(9_000)));
    assert_eq!(
        migrate(&[]).status.code(),
        Some(2),
        "a key that is too long is found before the copy"
    );
    etcdctl(&source, "del z --prefix");
    assert_eq!(report(&migrate(&[]), 0)["keys"], 21);
    assert_eq!(content(&own), content(&source));
    assert!(etcdctl(&own, &format!("lease timetolive {lease}")).contains("TTL(900s)"));
    assert!(
        String::from_utf8_lossy(&try_etcdctl(&own, "get key1 --rev 20").stderr)
            .contains("compacted")
    );

    for change in ["put key1 changed", "put new 1", "del key9"] {
        etcdctl(&source, change);
    }
    assert_eq!(
        migrate(&[]).status.code(),
        Some(2),
        "existing keys are not overwritten by accident"
    );
    assert_eq!(report(&migrate(&["--compare"]), 1)["different"], 3);
    assert_eq!(report(&migrate(&["--again"]), 1)["different"], 1);
    report(&migrate(&["--delete-extra"]), 0);
    assert_eq!(content(&own), content(&source));
    etcdctl(&own, &format!("lease revoke {lease}"));
    assert_eq!(etcdctl(&own, "get leased"), "");
}

#[test]
fn a_dropped_keyspace_stays_unavailable_and_a_restore_keeps_create_revisions() {
    if !is_installed() {
        return;
    }
    let ([own], mut cluster) = (addresses(), Cluster::prepare(1));
    start_node(&mut cluster, 0, &own);
    await_ready(&own);
    for key in ["c", "a", "b", "b"] {
        etcdctl(&own, &format!("put {key} 1"));
    }
    let (before, backup): (Value, PathBuf) = (content(&own), cluster.path("all.kvb"));
    let kv = |words: &[&str]| assert!(cluster.kv(words, "").status.success(), "{words:?}");
    kv(&["backup", backup.to_str().unwrap()]);
    kv(&["keyspace", "drop", "etcd", "--yes"]);
    assert!(String::from_utf8_lossy(&try_etcdctl(&own, "get a").stderr).contains("was dropped"));
    kv(&["restore", backup.to_str().unwrap(), "--only", "etcd"]);
    assert_eq!(content(&own), before);
}

#[test]
fn verify_passes_nodes_that_are_killed_and_fails_an_etcd_that_loses_its_data() {
    if !is_installed() {
        return;
    }
    let ([other, own @ ..], mut cluster) = (addresses::<4>(), Cluster::prepare(3));
    (0..3).for_each(|at| start_node(&mut cluster, at, &own[at]));
    own.iter().for_each(|address| await_ready(address));
    let test = |endpoints: &str| {
        verify(&[&format!("etcd://{endpoints}"), "--seconds", "7", "--min-ok", "5"])
    };
    let output: Output = under_faults(test(&own.join(",")), &cluster.path("ours"), |round| {
        cluster.kill(round % 3);
        start_node(&mut cluster, round % 3, &own[round % 3]);
        await_ready(&own[round % 3]);
    });
    assert_ne!(report(&output, 0)["faults"], 0);

    let mut etcd: Process = start_etcd(cluster.path("etcd"), &other);
    let output: Output = under_faults(test(&other), &cluster.path("theirs"), |round| {
        etcd.kill();
        etcd = start_etcd(cluster.path(&format!("etcd{round}")), &other);
    });
    assert_eq!(report(&output, 1)["verdict"], "violation");
}
