//! Members that come and go, as operators see it: real processes, real commands, SIGKILL.
//!
//! What would go wrong: a replica that counts before it has caught up loses acknowledged writes
//! when the old ones go; a move that only its leader knows of never ends when that leader dies; a
//! client that knows only the nodes of the formation has nobody to ask once they are gone; a node
//! whose disk was wiped forgets what it promised if it may come back under its old id.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;
use kv_tests::{scaled, wait};
use kv_types::cluster::ClusterMap;
use kv_types::op::Value;
use serde_json::{Value as Json, json};

/// Clients that read and write at a time.
const CLIENT_COUNT: usize = 8;

/// Runs `kv cluster` and expects that it ends with `code` and says `parts`, on either output.
#[track_caller]
fn check(cluster: &Cluster, at: &[usize], line: &str, code: i32, parts: &[&str]) {
    let mut printed = cluster.kv_via(at, "cluster").line(line).exits(code);
    for part in parts {
        printed = printed.says(part);
    }
}

#[track_caller]
fn status(cluster: &Cluster, at: &[usize]) -> Json {
    cluster.kv_via(at, "--output json cluster status").succeeds().json()
}

/// Waits until `kv cluster status` says `part`: nodes learn of each other's state with a delay.
#[track_caller]
fn wait_for_status(cluster: &Cluster, at: &[usize], part: &str) {
    wait::until(part, || {
        let output = cluster.kv_via(at, "cluster status").output();
        String::from_utf8_lossy(&output.stdout).contains(part).then_some(())
    });
}

fn map(client: &Client) -> ClusterMap {
    wait::until("a map", || client.map().ok()).map
}

/// Clients that write and read what they wrote, until they are told to stop.
struct Load {
    stop: AtomicBool,
    written: AtomicUsize,
    acknowledged: Mutex<BTreeMap<String, String>>,
    failed: Mutex<Vec<String>>,
}

impl Load {
    fn new() -> Self {
        Self {
            stop: AtomicBool::new(false),
            written: AtomicUsize::new(0),
            acknowledged: Mutex::new(BTreeMap::new()),
            failed: Mutex::new(Vec::new()),
        }
    }

    /// One client's work. Every call has to succeed.
    fn run(&self, client: &Client, number: usize) {
        let client = client.with_deadline(wait::PATIENCE);
        let fail = |what: String| self.failed.lock().unwrap().push(what);
        for round in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            // Some keys are written again and again.
            let key = format!("key-{number}-{}", round % 500);
            let value = format!("{round}, {}", "x".repeat(round % 200));
            match client.put(key.clone(), value.clone()) {
                Ok(_) => {
                    self.written.fetch_add(1, Ordering::Relaxed);
                    self.acknowledged.lock().unwrap().insert(key.clone(), value.clone());
                }
                Err(error) => fail(format!("put {key}: {error}")),
            }
            match client.get(key.clone()) {
                Ok(Some(found)) if found.value == Value::string(value) => {}
                Ok(found) => fail(format!("get {key}: {found:?}")),
                Err(error) => fail(format!("get {key}: {error}")),
            }
        }
    }

    /// Waits for `count` more acknowledged writes.
    fn go_on(&self, count: usize) {
        let goal = self.written.load(Ordering::Relaxed) + count;
        wait::until("more acknowledged writes", || {
            (self.written.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }
}

/// Waits until a shard is being moved, and kills the node that leads it. Returns its place.
fn kill_leader_of_a_move(cluster: &mut Cluster, client: &Client, places: &[usize]) -> usize {
    let victim = wait::until("a leader whose shard is being moved", || {
        let map = client.map().ok()?.map;
        let moving =
            map.shards.iter().filter(|entry| !entry.learners.is_empty() || entry.is_joint());
        let shards: Vec<_> = moving.map(|entry| entry.shard).collect();
        let leads = |at: &&usize| {
            let status = cluster.status(**at);
            status.is_some_and(|status| {
                let mut held = status.shards.iter();
                held.any(|held| {
                    held.role == kv_core::raft::Role::Leader && shards.contains(&held.shard)
                })
            })
        };
        places.iter().find(leads).copied()
    });
    cluster.kill(victim);
    victim
}

#[test]
#[ignore = "slow"]
fn members_change_under_load_and_sigkill_without_a_failed_call() {
    let (pause, rounds) = scaled((300, 1), (5_000, 3));
    let mut cluster = Cluster::start(3);
    let client = cluster.client();
    let load = Load::new();
    thread::scope(|scope| {
        for number in 0..CLIENT_COUNT {
            let (load, client) = (&load, client.clone());
            scope.spawn(move || load.run(&client, number));
        }
        // The clients end, whatever happens here.
        let _stop = StopAtEnd(&load);
        load.go_on(pause);
        let mut members = vec![0, 1, 2];
        for _ in 0..rounds {
            members = grow_and_shrink(&mut cluster, &client, &load, &members, pause);
        }
        wait_for_status(
            &cluster,
            &members,
            "every shard can tolerate at least 1 more node failure",
        );
    });
    let failed = load.failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{} calls failed: {failed:#?}", failed.len());
    let wrong: Vec<_> = load
        .acknowledged
        .into_inner()
        .unwrap()
        .into_iter()
        .filter(|(key, value)| {
            let found = wait::until("a read", || client.get(key.clone()).ok());
            found.map(|found| found.value) != Some(Value::string(value.clone()))
        })
        .collect();
    assert!(wrong.is_empty(), "lost or wrong: {wrong:?}");
}

struct StopAtEnd<'a>(&'a Load);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

/// From three members to five and back to three, of which one was there before.
fn grow_and_shrink(
    cluster: &mut Cluster,
    client: &Client,
    load: &Load,
    members: &[usize],
    pause: usize,
) -> Vec<usize> {
    let mut all = members.to_vec();
    all.push(cluster.start_another(true));
    let victim = kill_leader_of_a_move(cluster, client, members);
    load.go_on(pause / 3);
    cluster.restart(victim);
    cluster.wait_until_settled(4);
    let fifth = cluster.start_another(false);
    let address = cluster.address(fifth);
    wait::until("an answer of the empty node", || cluster.status(fifth));
    check(cluster, members, &format!("add-node {address}"), 0, &["adding the node", "is a member"]);
    all.push(fifth);
    cluster.wait_until_settled(5);
    load.go_on(pause);
    let ids = map(client).members.iter().map(|member| member.id).collect::<Vec<_>>();
    let stays = &all[2..];
    for (at, id) in [(all[0], ids[0]), (all[1], ids[1])] {
        let id = id.to_string();
        check(
            cluster,
            stays,
            &format!("remove-node {id}"),
            0,
            &["removing", "is no longer a member"],
        );
        wait::until("the removed node to be told", || {
            cluster.node(at).log().contains("was removed from the cluster").then_some(())
        });
        cluster.stop(at);
        load.go_on(pause / 3);
    }
    stays.to_vec()
}

/// The join outlasts the first attempt of `kv`, whose repetition then reaches a member.
#[test]
#[ignore = "needs strace"]
fn node_with_a_slow_disk_is_added() {
    kv_tests::require("strace");
    let mut cluster = Cluster::start(3);
    let newcomer: usize = cluster.start_another(false);
    cluster.slow_down_waiting(newcomer, 1_500);
    wait::until("an answer of the empty node", || cluster.status(newcomer));
    let address: String = cluster.address(newcomer);
    check(&cluster, &[0, 1, 2], &format!("add-node --no-wait {address}"), 0, &["n4 is a member"]);
}

#[test]
fn operators_are_told_what_happens_and_why_not() {
    let mut cluster = Cluster::start(3);
    let all = &[0, 1, 2];
    check(&cluster, all, "plan add-node", 0, &["the next node would be n4", "shards move"]);
    check(
        &cluster,
        all,
        "plan remove-node 3",
        0,
        &["s0    n1 n2 n3 -> n1 n2", "17 shards move", "survives 0 failures, previously 1"],
    );
    let unknown = &["n9 is not a member", "Nothing was changed"];
    check(&cluster, all, "remove-node 9", 2, unknown);
    check(&cluster, all, "remove-node 9 --force", 2, unknown);
    check(&cluster, all, "replace-node 1 n9", 2, unknown);
    check(&cluster, all, "replace-node 1 1", 2, &["n1 cannot replace itself"]);
    check(&cluster, all, "transfer-leader 1 9", 2, unknown);
    check(&cluster, all, "transfer-leader 99 1", 2, &["there is no shard s99"]);
    check(&cluster, all, "remove-node one", 2, &["expected a node ID such as n2 or 2"]);
    let other = cluster.address(1);
    check(&cluster, all, &format!("add-node {other}"), 0, &["n2 was a member already"]);

    let shards = wait::until("every shard to survive a failure", || {
        let shards = status(&cluster, all)["shards"].as_array().unwrap().clone();
        shards.iter().all(|shard| shard["survives"] == json!(1)).then_some(shards)
    });
    assert_eq!(shards.len(), 17);
    let to = if shards[5]["leader"] == json!(1) { "n2" } else { "n1" };
    check(&cluster, all, &format!("transfer-leader s5 {to}"), 0, &[&format!("{to} leads s5")]);

    cluster.kill(2);
    let rest = &[0, 1];
    check(
        &cluster,
        rest,
        "status",
        0,
        &["cannot tolerate another node failure: 17", "is unreachable"],
    );
    let risk = &["would have no quorum among its new voters: n3 unreachable", "--force"];
    check(&cluster, rest, "remove-node 2", 2, risk);
    check(
        &cluster,
        rest,
        "remove-node n2 --force --no-wait",
        0,
        &["removing n2", "--force: s0 would have no quorum", "is committed"],
    );
    // Whoever is asked may not have heard of it yet.
    wait::until("a node to tell that n2 leaves", || {
        let after = status(&cluster, rest);
        (after["nodes"][1]["state"] == json!("leaving")).then_some(())
    });
}

#[test]
fn a_node_with_a_wiped_disk_returns_as_a_new_member() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client();
    client.put("k", "v").unwrap();
    cluster.wipe(2);
    cluster.restart(2);
    let node = cluster.node(2);
    assert_eq!(node.wait().code(), Some(2));
    assert!(node.log().contains("run 'kv cluster replace-node 3 NEW'"), "{}", node.log());
    // The advice is followed, with a crash in between.
    cluster.kill(2);
    cluster.start_with(2, cluster.joining_command(2));
    wait::until("the new member", || (map(&client).members.len() == 4).then_some(()));
    check(&cluster, &[0, 1], "status", 0, &["is not the expected member"]);
    cluster.kill(2);
    cluster.start_with(2, cluster.joining_command(2));
    // The command is refused, without any effect, until n4 is reachable again.
    let replaced = wait::until("the replacement to be accepted", || {
        let output = cluster.kv_via(&[0, 1], "cluster replace-node 3 4").output();
        (output.status.code() != Some(2)).then_some(output)
    });
    assert!(replaced.status.success(), "{replaced:?}");
    Printed::from(&replaced)
        .says("replacing n3 with n4")
        .says("n3 is no longer a member; keep n4 running");
    // Any member may answer, also one that has not heard yet.
    wait::until("the map without n3", || {
        let ids: Vec<_> = map(&client).members.iter().map(|member| member.id.0).collect();
        assert!(ids.ends_with(&[4]), "an id is given once: {ids:?}");
        (ids == [1, 2, 4]).then_some(())
    });
    // Members start by their data directory alone.
    for at in 0..3 {
        cluster.kill(at);
        cluster.start_with(at, cluster.waiting_command(at));
    }
    cluster.wait_until_ready();
    assert_eq!(client.get("k").unwrap().unwrap().value, Value::string("v"));
}

/// One node forms a cluster, another one joins and dies: half of everything is on its disk alone.
#[test]
fn single_copies_are_told_and_not_given_up() {
    let mut cluster = Cluster::start(1);
    cluster.allow_growth();
    let joined = cluster.start_another(true);
    cluster.wait_until_settled(2);
    // A cluster of one node raises its replication factor when it grows.
    cluster.kv("cluster set-replicas 1").succeeds();
    wait_for_status(&cluster, &[0], "1 instead of 3");
    cluster.wait_until_settled(2);
    let rest = &[0];
    let few = &[
        "too few replicas",
        "1 instead of 3",
        "keep 1 copy of each shard; raise the replication factor with 'kv cluster set-replicas 3'",
    ];
    check(&cluster, rest, "status", 0, few);
    assert!(cluster.node(0).log().contains("too few replicas"));
    cluster.kill(joined);
    let lost = "n2 is unreachable, and without it there are not enough replicas of s";
    check(&cluster, rest, "status", 0, &[lost]);
    let refused = &["this would be rejected even with --force", lost];
    check(&cluster, rest, "plan remove-node 2", 0, refused);
    let refused = &["cannot remove n2", lost, "Nothing was changed"];
    check(&cluster, rest, "remove-node 2 --force", 2, refused);
    check(&cluster, rest, "replace-node 2 1 --force", 2, refused);
    let told = status(&cluster, rest);
    assert_eq!(
        (&told["few_copies"]["copies"], &told["lost_without"][0]["node"]),
        (&json!(1), &json!(2))
    );
    // It was only down.
    cluster.restart(joined);
    cluster.wait_until_ready();
    check(&cluster, rest, "remove-node 2", 0, &["n2 is no longer a member"]);
}

#[test]
fn fewer_replicas_never_leave_a_shard_on_dead_nodes() {
    let mut cluster = Cluster::builder(5).options(&["--shards", "8"]).start();
    let set_replicas =
        |cluster: &Cluster| cluster.kv("cluster set-replicas 3 --no-wait --timeout 30");
    let write_all = |cluster: &Cluster| {
        (0..40).for_each(|key| _ = cluster.client().put(key.to_string(), "v").unwrap())
    };
    // These nodes count as reachable for a moment, so the change is probably accepted. The moves must then wait.
    (3..5).for_each(|at| cluster.kill(at));
    thread::sleep(kv_core::node::REACHABLE_WITHIN / 3);
    _ = set_replicas(&cluster).output();
    thread::sleep(kv_core::node::REACHABLE_WITHIN * 2);
    write_all(&cluster);
    if cluster.client().map().unwrap().map.replica_count == 5 {
        set_replicas(&cluster).exits(2).says("n4, n5 unreachable");
    }
}
