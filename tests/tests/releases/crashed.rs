//! The first start on the directories of each release. n3 was killed first and lags, and n1 and n2 were killed with
//! transactions in doubt. All nodes have new addresses.
//!
//! What would go wrong: an acknowledged write is lost, or a transaction is applied in part; the cluster waits for a
//! member that is gone; replicas that stopped at different positions diverge; a kill during the start leaves a
//! directory that no binary opens; or a member that has missed the upgrade lets anybody read.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kv_client::Value;
use kv_tests::cluster::Cluster;
use kv_tests::process::wrapped;
use kv_tests::release::fixture;
use kv_tests::wait;

use super::data::{start_all, stop_all, unpack};
use super::transcript;
use super::upgrade::pour;

const RELEASES: [&str; 5] = ["r0", "r1", "r2", "r3", "r4"];
/// The system calls that make a step durable.
const STEPS: [&str; 3] = ["fdatasync", "fsync", "/^rename"];

fn prepare(release: &str) -> Cluster {
    let cluster = Cluster::builder(3).prepare();
    unpack(&format!("{release}/crashed/nodes.tar.gz"), &cluster);
    cluster
}

fn check_content(cluster: &Cluster, release: &str) {
    cluster.check_values(&[
        ("early", Some("before n3 was killed")),
        ("late", Some("after n3 was killed")),
    ]);
    let acknowledged =
        fs::read_to_string(fixture(release).join("crashed/acknowledged.txt")).unwrap();
    assert_eq!(acknowledged.lines().count(), 12);
    for (writer, line) in acknowledged.lines().enumerate() {
        let read =
            |key: usize| cluster.client().get(format!("txn/{writer}/{key}")).unwrap().unwrap();
        let first = read(0);
        assert!(
            (1..6).all(|key| read(key) == first),
            "{release}: client {writer} has a torn transaction"
        );
        let last: u64 = line.parse().unwrap();
        let allowed = [last, last + 1].map(|number| Value::string(number.to_string()));
        assert!(
            allowed.contains(&first.value),
            "{release}: {first:?} after {last} was acknowledged"
        );
    }
    if release != "r0" {
        let export = fs::read_to_string(fixture("r4/files/export.jsonl")).unwrap();
        cluster.kv("--keyspace db1 export").succeeds().prints(&export);
    }
}

fn open_without_a_member(release: &str) {
    let mut cluster = prepare(release);
    cluster.restart(0);
    cluster.restart(2);
    check_content(&cluster, release);
    cluster.kv("sql").arg("CREATE TABLE t (id INTEGER PRIMARY KEY)").succeeds();

    cluster.kv("user add root --role admin --no-password").succeeds();
    let token = cluster.kv("user add-token root test").succeeds().stdout;
    fs::write(cluster.path("token"), token).unwrap();
    cluster.kv("--secret-file token role revoke anonymous").exits(4).says("has not reached n2");
    cluster.restart(1);
    wait::until("the member has heard of the users", || {
        let read = cluster.kv_via(&[1], "--timeout 1 get early --consistency stale:1h").output();
        assert!(!read.status.success(), "{release}: it serves a client without a login");
        (read.status.code() == Some(2)).then_some(())
    });
    cluster.kv("--secret-file token role grant anonymous admin *").succeeds();

    cluster.wait_until_ready();
    pour(&cluster, "new");
    cluster.kv("cluster upgrade").succeeds();
    check_content(&cluster, release);
    for at in 0..3 {
        let log = cluster.node(at).log();
        assert!(!log.contains("ERROR"), "{release}: {log}");
    }
    stop_all(&mut cluster);
}

#[test]
fn cluster_of_0_1_opens_without_a_member_which_then_returns() {
    open_without_a_member("r0");
}

#[test]
#[ignore = "slow"]
fn clusters_of_later_releases_open_without_a_member_which_then_returns() {
    RELEASES[1..].iter().copied().for_each(open_without_a_member);
}

/// Starts all nodes, each of which is killed when one of its threads makes a system call for the `count`th time.
/// Returns whether that has happened before `is_done`. All nodes are down afterwards.
fn is_killed_at(
    cluster: &mut Cluster,
    call: &str,
    count: u32,
    is_done: impl Fn(&Cluster) -> bool,
) -> bool {
    for at in 0..cluster.size() {
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={call}"), "-e"]);
        strace.arg(format!("inject={call}:signal=KILL:when={count}"));
        cluster.start_with(at, wrapped(strace, &cluster.command(at)));
    }
    let is_killed = wait::until("a kill, or the end of the start", || {
        let has_ended =
            (0..cluster.size()).any(|at| cluster.node(at).child().try_wait().unwrap().is_some());
        (has_ended || is_done(cluster)).then_some(has_ended)
    });
    (0..cluster.size()).for_each(|at| cluster.kill(at));
    is_killed
}

/// Runs `check` on new directories after each kill.
fn kill_at_each_step(
    prepare: impl Fn() -> Cluster,
    is_done: impl Fn(&Cluster) -> bool,
    check: impl Fn(&Cluster),
) {
    for call in STEPS {
        for count in 1.. {
            let mut cluster = prepare();
            if !is_killed_at(&mut cluster, call, count, &is_done) {
                assert!(count > 1, "the start never calls {call}");
                println!("{} kills at {call}", count - 1);
                break;
            }
            start_all(&mut cluster);
            check(&cluster);
            stop_all(&mut cluster);
        }
    }
}

#[test]
#[ignore = "runs in .ci/release; needs strace"]
fn release_only_a_kill_at_any_step_of_the_first_start_loses_nothing() {
    // A scan waits for all shards, and for the transactions that are in doubt.
    let serves = |cluster: &Cluster| {
        let snapshot = cluster.client().with_deadline(Duration::from_millis(200)).begin_read_only();
        snapshot.is_ok_and(|snapshot| snapshot.scan(..).next_page().is_ok())
    };
    std::thread::scope(|scope| {
        for release in RELEASES {
            scope.spawn(move || {
                kill_at_each_step(|| prepare(release), serves, |it| check_content(it, release))
            });
        }
    });
}

#[test]
#[ignore = "runs in .ci/release; needs strace"]
fn release_only_a_kill_at_any_step_of_the_etcd_migration_loses_nothing() {
    let prepare = || {
        let cluster = Cluster::builder(1).frontends().prepare();
        unpack("r4/data/unfinalized.tar.gz", &cluster);
        cluster
    };
    let serves = |cluster: &Cluster| {
        let address = (cluster.ip(0), cluster.ports(0).etcd);
        let response = kv_tests::http::send(address, "POST /v3/lease/leases", "", b"{}");
        response.and_then(std::io::read_to_string).is_ok_and(|text| text.contains("\"ID\""))
    };
    kill_at_each_step(prepare, serves, |it| transcript::check("r4/data/from-0.4.txt", it));

    // Now the first request also converts the leases.
    let prepare_finalized = || {
        let mut cluster = prepare();
        start_all(&mut cluster);
        cluster.kv("cluster upgrade").succeeds();
        stop_all(&mut cluster);
        cluster
    };
    let check = |it: &Cluster| transcript::check("r4/data/from-0.4-finalized.txt", it);
    kill_at_each_step(prepare_finalized, serves, check);
}
