//! Real processes on hosts whose network is cut for a while.
//!
//! What would go wrong: TCP sends again what a cut swallowed, but waits twice as long each time. So
//! a connection that is kept through a cut stays silent for as long again, and with it every shard
//! that needs it. Here such connections stay silent for good, so writes go on only if they are replaced. The
//! scenario `raft/cuts` bounds how long that takes.

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::{ports, wait};

use crate::graceful::{meta_leader, request, response};

/// The hosts of the nodes, of which the first three have one each.
const NODES: [usize; 3] = [0, 1, 2];
/// The host of the client.
const CLIENT: usize = 3;
/// Writers at a time, each with a key of its own: enough to need every shard.
const WRITER_COUNT: usize = 48;
/// Between two writes of one of them.
const PACE: Duration = Duration::from_millis(20);

/// Who is cut off from whom.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Every node from every other one.
    AllNodes,
    /// The node that leads the meta group from the other ones.
    Leader,
    /// One node from everybody, the client included.
    OneNode,
    /// The client from all nodes.
    Client,
}

const CUTS: [Cut; 4] = [Cut::AllNodes, Cut::Leader, Cut::OneNode, Cut::Client];

/// The pairs of groups of hosts that a cut separates.
fn sides(cluster: &Cluster, cut: Cut) -> Vec<(Vec<usize>, Vec<usize>)> {
    match cut {
        Cut::AllNodes => vec![(vec![0], vec![1, 2]), (vec![1], vec![2])],
        Cut::Leader => {
            let leader = meta_leader(cluster);
            vec![NODES.into_iter().partition(|node| *node == leader)]
        }
        Cut::OneNode => vec![(vec![1], vec![0, 2, CLIENT])],
        Cut::Client => vec![(vec![CLIENT], NODES.into())],
    }
}

/// The node that leads all shards.
fn sole_leader(cluster: &Cluster) -> usize {
    wait::until("one node to lead all groups", || {
        NODES.into_iter().find(|node| cluster.led_count(*node) == Some(17))
    })
}

/// Cuts the network in each way while many write, and checks that all of them go on afterwards.
fn check(length: Duration) {
    let cluster = Cluster::builder(3).namespaces().start();
    let (client, hosts) = (cluster.client(), cluster.hosts());
    let written = [const { AtomicUsize::new(0) }; WRITER_COUNT];
    let is_over = AtomicBool::new(false);
    let write = |writer: usize| {
        while !is_over.load(Ordering::Relaxed) {
            // What fails is written again: only progress is at stake here.
            if client.put(format!("key-{writer}"), "value").is_ok() {
                written[writer].fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(PACE);
        }
    };
    let wait_for_all = || {
        let before = written.each_ref().map(|count| count.load(Ordering::Relaxed));
        wait::until("a write of everybody", || {
            let mut counts = written.iter().zip(before);
            counts.all(|(count, before)| count.load(Ordering::Relaxed) > before).then_some(())
        });
    };
    thread::scope(|scope| {
        for writer in 0..WRITER_COUNT {
            scope.spawn(move || write(writer));
        }
        // Whatever fails, the writers must end.
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            wait_for_all();
            for cut in CUTS {
                println!("{cut:?}");
                let sides = sides(&cluster, cut);
                sides.iter().for_each(|(some, others)| hosts.cut(some, others));
                thread::sleep(length);
                sides.iter().for_each(|(some, others)| hosts.sever(some, others));
                hosts.heal();
                wait_for_all();
                cluster.wait_until_ready();
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    });
}

#[test]
#[ignore = "needs root, ip and nft"]
fn writes_go_on_after_short_cuts() {
    check(Duration::from_secs(5));
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_long_cuts_end_with_writes_going_on() {
    check(Duration::from_secs(60));
}

#[test]
#[ignore = "needs root, ip and nft"]
fn clients_that_cannot_reach_the_leader_go_through_a_follower() {
    // The leaders stay on one node, so leader placement cannot rescue the clients.
    let cluster = Cluster::builder(3).namespaces().start();
    let leader = sole_leader(&cluster);
    let mut command = cluster.kv("--timeout 30").into_command();
    let shell =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    writeln!(shell.stdin.as_ref().unwrap(), "put running before").unwrap();
    wait::until("the shell's first write", || cluster.client().get("running").unwrap());

    cluster.hosts().cut(&[CLIENT], &[leader]);
    writeln!(shell.stdin.as_ref().unwrap(), "put running after").unwrap();
    cluster.kv("--timeout 30 put fresh after").succeeds();
    let output = shell.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.check_values(&[("running", Some("after")), ("fresh", Some("after"))]);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn frontends_that_cannot_reach_the_leader_go_through_another_node() {
    let [redis, http] = ports::free(2).try_into().unwrap();
    let [redis_address, http_address] = [redis, http].map(|port| format!("127.0.0.1:{port}"));
    let options = ["--redis", &redis_address, "--http", &http_address];
    let cluster = Cluster::builder(3).namespaces().options(&options).start();
    let leader = sole_leader(&cluster);
    let follower = (leader + 1) % NODES.len();
    cluster.hosts().cut(&[follower], &[leader]);
    cluster.hosts().on(follower, || {
        let mut redis = Connection::to(redis);
        wait::until("a write through Redis", || {
            (redis.say("SET key relayed") == "OK").then_some(())
        });
        wait::until("a read through HTTP", || {
            response(request(http, "GET /v1/keys/key")).contains("relayed").then_some(())
        });
    });
    assert_eq!(sole_leader(&cluster), leader);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn a_node_that_is_cut_off_from_its_peers_is_no_reserve() {
    let cluster = Cluster::builder(3).namespaces().start();
    let says = |line: &str, text: &str| {
        wait::until(text, || {
            let output = cluster.kv_via(&[0], line).output();
            String::from_utf8_lossy(&output.stdout).contains(text).then_some(())
        });
    };
    says("cluster status", "at least 1 more node failure");
    cluster.hosts().cut(&[2], &[0, 1]);
    says("--output json cluster status", "\"survives\":0");
    says("doctor", "one more failure stops");
}
