//! Commands with several steps: "Nothing was changed" is true, and a dry run fails like the real one.

use std::{io, thread};

use kv_tests::cluster::Cluster;
use kv_tests::http::send;
use kv_tests::redis::Redis;
use kv_tests::run::Run;
use kv_tests::wait;

use super::{add_root, unreplicated};

fn http(port: u16, request: &str, body: &str) -> String {
    io::read_to_string(send(("127.0.0.1", port), request, "", body.as_bytes()).unwrap()).unwrap()
}

/// Runs `kv` with its output on a pipe that nobody reads any more.
fn code_with_closed_output(run: Run) -> Option<i32> {
    let (_, closed) = io::pipe().unwrap();
    run.into_command().stdout(closed).output().unwrap().status.code()
}

#[test]
fn a_dry_run_rejects_what_the_import_rejects() {
    let cluster = Cluster::start(1);
    let [lines, rdb] =
        ["all.jsonl", "all.rdb"].map(|name| cluster.path(name).display().to_string());
    let script: String =
        format!("put a 1\nlist push-back b 2\nexport {lines}\nexport {rdb}\ndelete a b\n");
    cluster.kv("--stop-on-error").input(&script).succeeds();
    let root: String = add_root(&cluster);
    cluster
        .kv(&root)
        .input("role revoke anonymous\nrole grant anonymous write default --prefix a\n")
        .succeeds();
    for option in ["--dry-run", ""] {
        for file in [&lines, &rdb] {
            cluster.kv(&format!("import {file} {option}")).exits(2).says("write access to");
        }
    }
    cluster.check_values(&[("a", None)]);
    cluster.kv("import -").input("key,value\na,1\n").succeeds();
    cluster.check_values(&[("a", Some("1"))]);
}

#[test]
fn a_rejected_prefix_delete_deletes_nothing() {
    let cluster = Cluster::start(1);
    let root: String = add_root(&cluster);
    let script: &str = "keyspace create e --eventual --replicas 1\nuse e\nput ka 1\nput kb 2\nrole revoke anonymous\n\
                        role grant anonymous read e\nrole grant anonymous write e --prefix ka\n";
    cluster.kv(&root).input(script).succeeds();
    cluster.kv("--keyspace e delete --prefix k --yes").exits(2);
    assert_eq!(cluster.kv("--keyspace e keys").succeeds().all(), "ka\nkb\n");
}

#[test]
fn a_rejected_backup_leaves_no_directory() {
    let cluster = Cluster::start(1);
    let script: &str = "role revoke anonymous\nrole grant anonymous read default --prefix a\n";
    cluster.kv(&add_root(&cluster)).input(script).succeeds();
    cluster.kv("backup new/backups").exits(2);
    assert!(!cluster.path("new").exists());
}

#[test]
fn an_index_build_that_is_cut_short_admits_its_index() {
    let (mut cluster, meta) = unreplicated();
    let root: String = add_root(&cluster);
    // The build cannot finish without the shards of the other node.
    cluster.kill(1 - meta);
    thread::scope(|scope| {
        let body: &str = r#"{"prefix": "u/", "fields": ["age:integer"]}"#;
        let request = scope.spawn(|| http(cluster.ports(meta).http, "PUT /v1/indexes/age", body));
        wait::until("the index", || cluster.client().index("age").ok());
        // The exit code says that the dead node has not stored the change.
        cluster.kv(&format!("{root} role revoke anonymous")).exits(4);
        let answer: String = request.join().unwrap();
        assert!(answer.contains(r#""changed":"unknown""#), "{answer}");
    });
}

#[test]
fn a_lock_request_that_is_cut_short_admits_its_place_in_the_queue() {
    let cluster = &Cluster::builder(1).frontends().start();
    let port = cluster.ports(0).http;
    let root: String = add_root(cluster);
    let acquire = || {
        let lease: String = cluster.kv("lease grant 1h").succeeds().all();
        http(port, &format!("POST /v1/locks/l?wait_ms=60000&lease={}", lease.trim()), "")
    };
    acquire();
    thread::scope(|scope| {
        let waiter = scope.spawn(acquire);
        wait::until("a waiter", || http(port, "GET /v1/locks/l", "").find(r#""waiting":[{"#));
        cluster.kv(&format!("{root} role revoke anonymous")).succeeds();
        let answer: String = waiter.join().unwrap();
        assert!(answer.contains(r#""changed":"unknown""#), "{answer}");
    });
}

#[test]
fn a_watch_admits_the_commands_that_it_has_run() {
    let cluster = Cluster::start(1);
    cluster.kv("").input("feed on\nput k 1\n").succeeds();
    cluster.kv("watch k --snapshot --cursor-file missing/cursor -- touch effect").exits(4);
    assert!(cluster.path("effect").exists());
}

#[test]
fn sql_that_stops_at_a_closed_pipe_does_not_report_success() {
    let cluster = Cluster::start(1);
    let run = |text: &str| code_with_closed_output(cluster.kv("sql").arg(text));
    assert_eq!(run("SELECT 1; SELECT 2"), Some(0));
    assert_eq!(run("CREATE TABLE t (a TEXT) ON HASH PREFIX 't/'; SELECT 1; DROP TABLE t"), Some(4));
}

#[test]
fn a_shrink_that_stops_between_two_members_says_so() {
    let cluster = Cluster::start(3);
    let shrink = cluster.kv("cluster shrink-to").arg(cluster.address(0));
    assert_eq!(code_with_closed_output(shrink), Some(4));
    wait::until("two members", || {
        cluster.client().map().ok().filter(|view| view.map.members.len() == 2)
    });
}

#[test]
fn a_plan_names_the_risk_for_which_the_removal_is_rejected() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    cluster.kv("cluster plan remove-node 2").succeeds().says("would be rejected");
    cluster.kv("cluster remove-node 2").exits(2);
}

#[test]
#[ignore = "needs redis-server"]
fn a_rejected_migration_does_not_let_the_next_one_remove_keys() {
    let cluster = Cluster::start(1);
    let redis = Redis::start(&cluster.path("redis.log"));
    redis.connect().ask(&["SET", &"k".repeat(100_000), "the key is too long"]);
    let migrate: String = format!("migrate redis://127.0.0.1:{} --finish", redis.port);
    cluster.kv(&migrate).exits(2).says("cannot hold");
    cluster.kv("put own 1").succeeds();
    cluster.kv(&format!("{migrate} --skip-unfit")).exits(2).says("has keys");
    cluster.check_values(&[("own", Some("1"))]);
}
