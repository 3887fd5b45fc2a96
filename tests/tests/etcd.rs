//! `kv migrate` and `kv verify` with a real etcd. `tests/etcd/run` has the tests with etcd's clients.

use std::io;
use std::path::PathBuf;
use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{http, ports, server, wait};
use serde_json::{Value, json};

use crate::verify::{report, under_faults, verify};

fn free_address() -> String {
    format!("127.0.0.1:{}", ports::free(1)[0])
}

fn etcd_address(cluster: &Cluster, at: usize) -> String {
    format!("127.0.0.1:{}", cluster.ports(at).etcd)
}

fn try_etcdctl(address: &str, words: &str) -> Run {
    let run = Run::new(Command::new(server("etcd", "etcdctl")));
    run.args(["--endpoints", address, "--command-timeout=30s"]).line(words)
}

#[track_caller]
fn etcdctl(address: &str, words: &str) -> String {
    try_etcdctl(address, words).succeeds().stdout
}

fn await_ready(address: &str) {
    wait::until(address, || {
        try_etcdctl(address, "get ready").output().status.success().then_some(())
    });
}

/// Calls the JSON gateway until it succeeds.
fn post(address: &str, method: &str, body: &Value) -> Value {
    wait::until(method, || {
        let stream =
            http::send(address, &format!("POST /v3/{method}"), "", body.to_string().as_bytes())
                .ok()?;
        let response = io::read_to_string(stream).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        head.contains(" 200 ").then(|| serde_json::from_str(body).unwrap())
    })
}

/// Starts an etcd with a new data directory.
fn start_etcd(directory: PathBuf, address: &str) -> Process {
    let peer = free_address();
    let mut command = Command::new(server("etcd", "etcd"));
    let options: String = format!(
        "--listen-client-urls http://{address} --advertise-client-urls http://{address} --listen-peer-urls \
         http://{peer} --initial-advertise-peer-urls http://{peer} --initial-cluster default=http://{peer}"
    );
    command.args(options.split(' ')).arg("--data-dir").arg(&directory);
    let process = Process::start(command, &directory.with_extension("log"));
    await_ready(address);
    process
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
fn keys_written_through_the_etcd_api_migrate_to_another_cluster() {
    let [source, target] = [(); 2].map(|()| Cluster::builder(1).frontends().start());
    let [from, to] = [&source, &target].map(|cluster| etcd_address(cluster, 0));
    // "key" and "value" in Base64.
    let (key, value) = ("a2V5", "dmFsdWU=");
    post(&from, "kv/put", &json!({ "key": key, "value": value }));
    let range = |address: &str| post(address, "kv/range", &json!({ "key": key }));
    assert_eq!(range(&from)["kvs"][0]["value"], value);
    assert_eq!(range(&to)["kvs"], Value::Null);

    let report = target.kv(&format!("--output json migrate etcd://{from}")).succeeds().json();
    assert_eq!(report["keys"], 1);
    assert_eq!(range(&to)["kvs"][0]["value"], value);
}

#[test]
#[ignore = "needs .ci/servers"]
fn migration_copies_keys_and_leases_and_reports_each_kind_of_difference() {
    let cluster = Cluster::builder(1).frontends().start();
    let (source, own) = (free_address(), etcd_address(&cluster, 0));
    let _etcd: Process = start_etcd(cluster.path("etcd"), &source);
    // More keys than the first page has, some of them written twice.
    (0..24).for_each(|number| _ = etcdctl(&source, &format!("put key{} {number}", number % 20)));
    let lease: String = etcdctl(&source, "lease grant 900").split(' ').nth(1).unwrap().into();
    etcdctl(&source, &format!("put leased yes --lease {lease}"));
    await_ready(&own);
    let migrate =
        |options: &str| cluster.kv(&format!("--output json migrate etcd://{source} {options}"));
    etcdctl(&source, &format!("put {} 1", "z".repeat(9_000)));
    // A key that is too long is found before the copy.
    migrate("").exits(2);
    etcdctl(&source, "del z --prefix");
    assert_eq!(migrate("").exits(0).json()["keys"], 21);
    assert_eq!(content(&own), content(&source));
    assert!(etcdctl(&own, &format!("lease timetolive {lease}")).contains("TTL(900s)"));
    try_etcdctl(&own, "get key1 --rev 20").exits(1).says("compacted");

    for change in ["put key1 changed", "put new 1", "del key9"] {
        etcdctl(&source, change);
    }
    // Existing keys are not overwritten by accident.
    migrate("").exits(2);
    assert_eq!(migrate("--compare").exits(1).json()["different"], 3);
    assert_eq!(migrate("--again").exits(1).json()["different"], 1);
    let granted = etcdctl(&own, "lease grant 900");
    etcdctl(&own, &format!("put extra-leased 1 --lease {}", granted.split(' ').nth(1).unwrap()));
    assert_eq!(migrate("--delete-extra").succeeds().json()["deleted"], 2);
    assert_eq!(content(&own), content(&source));
    assert_eq!(etcdctl(&own, "lease list"), etcdctl(&source, "lease list"));
    etcdctl(&own, &format!("lease revoke {lease}"));
    assert_eq!(etcdctl(&own, "get leased"), "");

    // A write of the source falls into the copy sooner or later.
    for (options, code) in [("--delete-extra", 1), ("--delete-extra --pre-copy", 0)] {
        let copied = wait::until("a copy that the source outruns", || {
            let output = std::thread::scope(|scope| {
                let copy = scope.spawn(|| migrate(options).output());
                while !copy.is_finished() {
                    etcdctl(&source, "put busy 1");
                }
                copy.join().unwrap()
            });
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            (report["source_changed"] == true).then_some(output.status)
        });
        assert_eq!(copied.code(), Some(code));
    }
    etcdctl(&source, "del a --from-key");
    migrate("--delete-extra").exits(2).says("the source is empty");
}

#[test]
fn a_header_written_through_another_api_affects_no_other_key() {
    let cluster = Cluster::builder(1).frontends().start();
    let address = etcd_address(&cluster, 0);
    let number = |value: &Value| value.as_str().map_or(0, |text| text.parse::<i64>().unwrap());
    // "a" in Base64.
    let range = || post(&address, "kv/range", &json!({ "key": "YQ==" }));
    let lease: i64 = number(&post(&address, "lease/grant", &json!({ "TTL": 900 }))["ID"]);
    let client = cluster.client().keyspace("etcd").unwrap();
    let stored =
        kv_types::revision::Header { create_revision: 1_000, write_count: 2, lease }.encode(b"v");

    // An import keeps the revisions of a new store small.
    cluster.client().put("{e}a", stored.clone()).unwrap();
    cluster.kv("export other.jsonl").succeeds();
    cluster.kv("--keyspace etcd import other.jsonl").succeeds();
    assert_eq!(number(&range()["header"]["revision"]), 2);
    assert_eq!(range()["kvs"][0]["value"], "dg==");

    post(&address, "kv/put", &json!({ "key": "Yg==" }));
    client.put("{e}a", stored.clone()).unwrap();
    let (revision, key) = (range()["header"]["revision"].clone(), range()["kvs"][0].clone());
    assert_eq!([&revision, &key["create_revision"], &key["lease"]].map(number), [4, 4, 0]);

    // Nor does a restore honor the header.
    cluster.kv("backup all.kvb").succeeds();
    let target = Cluster::builder(1).frontends().start();
    target.kv("restore").arg(cluster.path("all.kvb")).succeeds();
    let restored = post(&etcd_address(&target, 0), "kv/range", &json!({ "key": "YQ==" }));
    let key = &restored["kvs"][0];
    assert_eq!([&key["create_revision"], &key["lease"]].map(number), [4, 0]);

    // A store that is used only for locks is often empty.
    post(&address, "kv/deleterange", &json!({ "key": "AA==", "range_end": "AA==" }));
    let huge = kv_types::revision::Header { create_revision: 1 << 50, write_count: 1, lease: 0 };
    client.put("{e}a", huge.encode(b"v")).unwrap();
    assert_eq!(number(&range()["header"]["revision"]), 6);
    // As the `kv migrate` of 0.4.0 does. New keys must queue behind the copied one at once.
    client.put("{e}a", stored).unwrap();
    assert_eq!(number(&range()["kvs"][0]["create_revision"]), 1_000);
    assert_eq!(number(&range()["header"]["revision"]), 1_001);
}

#[test]
#[ignore = "needs .ci/servers"]
fn a_dropped_keyspace_stays_unavailable_and_a_restore_keeps_create_revisions() {
    let cluster = Cluster::builder(1).frontends().start();
    let own = etcd_address(&cluster, 0);
    await_ready(&own);
    for key in ["c", "a", "b", "b"] {
        etcdctl(&own, &format!("put {key} 1"));
    }
    let before = content(&own);
    cluster.kv("backup all.kvb").succeeds();
    cluster.kv("keyspace drop etcd --yes").succeeds();
    try_etcdctl(&own, "get a").exits(1).says("was dropped");
    cluster.kv("restore all.kvb --only etcd").succeeds();
    assert_eq!(content(&own), before);
}

#[test]
#[ignore = "needs .ci/servers"]
fn verify_passes_nodes_that_are_killed_and_fails_an_etcd_that_loses_its_data() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let (other, own) = (free_address(), [0, 1, 2].map(|at| etcd_address(&cluster, at)));
    own.iter().for_each(|address| await_ready(address));
    let test = |endpoints: &str| {
        verify(&[&format!("etcd://{endpoints}"), "--seconds", "7", "--min-ok", "5"])
    };
    // Clients would fall back to the other endpoints, and leave this one untested.
    assert_eq!(test(&format!("{},{other}", own[0])).output().unwrap().status.code(), Some(3));
    let output = under_faults(test(&own.join(",")), &cluster.path("ours"), |round| {
        cluster.kill(round % 3);
        cluster.restart(round % 3);
        await_ready(&own[round % 3]);
    });
    assert_ne!(report(&output, 0)["faults"], 0);

    let mut etcd: Process = start_etcd(cluster.path("etcd"), &other);
    let output = under_faults(test(&other), &cluster.path("theirs"), |round| {
        etcd.kill();
        etcd = start_etcd(cluster.path(&format!("etcd{round}")), &other);
    });
    assert_eq!(report(&output, 1)["verdict"], "violation");
}

#[test]
fn a_removed_node_closes_its_port() {
    let cluster = Cluster::builder(4).frontends().start();
    let address = etcd_address(&cluster, 3);
    post(&address, "kv/put", &json!({ "key": "YQ==" }));
    cluster.kv("cluster remove-node 4 --timeout 60").succeeds();
    wait::until("the port is closed", || std::net::TcpStream::connect(&address).err());
}
