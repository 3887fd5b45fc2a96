//! Commands with several steps: "Nothing was changed" is true, and a dry run fails like the real one.

use std::{fs, io, thread};

use kv_tests::cluster::Cluster;
use kv_tests::doors::{Doors, Redis};
use kv_tests::http::send;
use kv_tests::{build, wait};

use super::{add_root, kv, unreplicated};

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.path(name).display().to_string()
}

fn http(port: u16, request: &str, body: &str) -> String {
    io::read_to_string(send(("127.0.0.1", port), request, "", body.as_bytes()).unwrap()).unwrap()
}

/// Runs `kv` with its output on a pipe that nobody reads any more.
fn code_with_closed_output(cluster: &Cluster, words: &[&str]) -> Option<i32> {
    let (_, closed) = io::pipe().unwrap();
    let mut command = build::kv();
    command.args(words).env("KV_ENDPOINTS", cluster.endpoints()).stdout(closed);
    command.output().unwrap().status.code()
}

#[test]
fn a_dry_run_rejects_what_the_import_rejects() {
    let (cluster, old) = (Cluster::raised(1), Cluster::start(1));
    let [lines, rdb] = ["all.jsonl", "all.rdb"].map(|name| path(&cluster, name));
    let script: String =
        format!("put a 1\nlist push-back b 2\nexport {lines}\nexport {rdb}\ndelete a b\n");
    kv(&cluster, "--stop-on-error", &script, 0);
    let root: String = add_root(&cluster);
    kv(
        &cluster,
        &root,
        "role revoke anonymous\nrole grant anonymous write default --prefix a\n",
        0,
    );
    for option in ["--dry-run", ""] {
        for file in [&lines, &rdb] {
            let line: String = format!("import {file} {option}");
            assert!(kv(&old, &line, "", 2).contains("level 1"));
            assert!(kv(&cluster, &line, "", 2).contains("write access to"));
        }
    }
    cluster.check_values(&[("a", None)]);
    kv(&cluster, "import -", "key,value\na,1\n", 0);
    cluster.check_values(&[("a", Some("1"))]);
}

#[test]
fn a_rejected_prefix_delete_deletes_nothing() {
    let cluster = Cluster::raised(1);
    let root: String = add_root(&cluster);
    let script: &str = "keyspace create e --eventual --replicas 1\nuse e\nput ka 1\nput kb 2\nrole revoke anonymous\n\
                        role grant anonymous read e\nrole grant anonymous write e --prefix ka\n";
    kv(&cluster, &root, script, 0);
    kv(&cluster, "--keyspace e delete --prefix k --yes", "", 2);
    assert_eq!(kv(&cluster, "--keyspace e keys", "", 0), "ka\nkb\n");
}

#[test]
fn a_rejected_backup_leaves_no_directory() {
    let cluster = Cluster::raised(1);
    let script: &str = "role revoke anonymous\nrole grant anonymous read default --prefix a\n";
    kv(&cluster, &add_root(&cluster), script, 0);
    kv(&cluster, &format!("backup {}", path(&cluster, "new/backups")), "", 2);
    assert!(!cluster.path("new").exists());
}

#[test]
fn an_index_build_that_is_cut_short_admits_its_index() {
    let (mut doors, meta) = unreplicated();
    let root: String = add_root(&doors.cluster);
    // The build cannot finish without the shards of the other node.
    doors.cluster.kill(1 - meta);
    thread::scope(|scope| {
        let body: &str = r#"{"prefix": "u/", "fields": ["age:integer"]}"#;
        let request = scope.spawn(|| http(doors.http[meta], "PUT /v1/indexes/age", body));
        wait::until("the index", || doors.cluster.client().index("age").ok());
        // The exit code says that the dead node has not stored the change.
        kv(&doors.cluster, &format!("{root} role revoke anonymous"), "", 4);
        let answer: String = request.join().unwrap();
        assert!(answer.contains(r#""changed":"unknown""#), "{answer}");
    });
}

#[test]
fn a_lock_request_that_is_cut_short_admits_its_place_in_the_queue() {
    let Doors { cluster, http: ports, .. } = &Doors::start(1);
    let root: String = add_root(cluster);
    let acquire = || {
        let lease: String = kv(cluster, "lease grant 1h", "", 0);
        http(ports[0], &format!("POST /v1/locks/l?wait_ms=60000&lease={}", lease.trim()), "")
    };
    acquire();
    thread::scope(|scope| {
        let waiter = scope.spawn(acquire);
        wait::until("a waiter", || http(ports[0], "GET /v1/locks/l", "").find(r#""waiting":[{"#));
        kv(cluster, &format!("{root} role revoke anonymous"), "", 0);
        let answer: String = waiter.join().unwrap();
        assert!(answer.contains(r#""changed":"unknown""#), "{answer}");
    });
}

#[test]
fn a_watch_admits_the_commands_that_it_has_run() {
    let cluster = Cluster::raised(1);
    kv(&cluster, "", "feed on\nput k 1\n", 0);
    let [cursor, effect] = ["missing/cursor", "effect"].map(|name| path(&cluster, name));
    kv(&cluster, &format!("watch k --snapshot --cursor-file {cursor} -- touch {effect}"), "", 4);
    assert!(fs::exists(effect).unwrap());
}

#[test]
fn sql_that_stops_at_a_closed_pipe_does_not_report_success() {
    let cluster = Cluster::raised(1);
    let run = |text: &str| code_with_closed_output(&cluster, &["sql", text]);
    assert_eq!(run("SELECT 1; SELECT 2"), Some(0));
    assert_eq!(run("CREATE TABLE t (a TEXT) ON HASH PREFIX 't/'; SELECT 1; DROP TABLE t"), Some(4));
}

#[test]
fn a_shrink_that_stops_between_two_members_says_so() {
    let cluster = Cluster::ready();
    let words = ["cluster", "shrink-to", &cluster.address(0)];
    assert_eq!(code_with_closed_output(&cluster, &words), Some(4));
    wait::until("two members", || {
        cluster.client().map().ok().filter(|view| view.map.members.len() == 2)
    });
}

#[test]
fn a_plan_names_the_risk_for_which_the_removal_is_rejected() {
    let mut cluster = Cluster::ready();
    cluster.kill(2);
    assert!(kv(&cluster, "cluster plan remove-node 2", "", 0).contains("would be rejected"));
    kv(&cluster, "cluster remove-node 2", "", 2);
}

#[test]
fn a_rejected_migration_does_not_let_the_next_one_remove_keys() {
    let cluster = Cluster::raised(1);
    let Some(redis) = Redis::start(&cluster.path("redis.log")) else { return };
    redis.connect().ask(&["SET", &"k".repeat(100_000), "the key is too long"]);
    let migrate: String = format!("migrate redis://127.0.0.1:{} --finish", redis.port);
    assert!(kv(&cluster, &migrate, "", 2).contains("cannot hold"));
    kv(&cluster, "put own 1", "", 0);
    assert!(kv(&cluster, &format!("{migrate} --skip-unfit"), "", 2).contains("has keys"));
    cluster.check_values(&[("own", Some("1"))]);
}
