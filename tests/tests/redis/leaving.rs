//! Clients that close their connections before the replies, at both ports.
//!
//! What would go wrong: a library gives up during an outage and sends its command again, and both copies run.

use std::io::read_to_string;
use std::net::TcpStream;
use std::time::Duration;

use kv_core::node::Status;
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::{http, wait};

fn put(cluster: &Cluster, key: &str) -> TcpStream {
    http::send(("127.0.0.1", cluster.ports(0).http), &format!("PUT /v1/keys/{key}"), "", b"1")
        .unwrap()
}

/// Leaves the first node alone, and waits until it knows that.
fn lose_quorum(cluster: &mut Cluster) {
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    let is_leaderless = |status: &Status| status.shards.iter().all(|it| it.leader.is_none());
    wait::until("the end of all leaderships", || cluster.status(0).filter(is_leaderless));
}

fn regain_quorum(cluster: &mut Cluster) {
    [1, 2].into_iter().for_each(|at| cluster.restart(at));
    cluster.wait_until_ready();
    // A command that still waited would be repeated within this time.
    std::thread::sleep(Duration::from_secs(1));
}

#[test]
fn commands_that_have_waited_too_long_for_a_leader_fail_and_never_run() {
    let mut cluster = Cluster::builder(3).frontends().options(&["--leader-wait", "1"]).start();
    assert_eq!(cluster.redis(0).say("SET count 0"), "OK");
    lose_quorum(&mut cluster);
    let waiting = put(&cluster, "answered");
    // The scripted tests of kv-gate check the limit of these commands. The request has the same, so it ends before
    // the last of them. Its general deadline is ten times as long.
    for _ in 0..3 {
        assert!(["UNKNOWN", "CLUSTERDOWN"].contains(&&*cluster.redis(0).say("INCR count")));
    }
    waiting.set_nonblocking(true).unwrap();
    let answer = read_to_string(waiting).expect("the request has been answered");
    assert!(answer.contains(" 50"), "{answer}");
    regain_quorum(&mut cluster);
    assert_eq!(cluster.redis(0).say("MGET count answered"), "0 nil");
}

#[test]
fn commands_of_a_client_that_has_left_run_unless_they_wait_for_a_leader() {
    // With the longest wait, nothing but the departure of their clients ends the commands.
    let mut cluster = Cluster::builder(3).frontends().options(&["--leader-wait", "20"]).start();
    let mut staying = cluster.redis(0);
    assert_eq!(staying.say("RPUSH jobs a b c"), "3");
    // A leader transfer makes commands wait for a leader too, and then they rightly end. So one attempt must succeed.
    let has_run = (0..4).any(|attempt| {
        let (counter, key) = (format!("sound-{attempt}"), format!("put-{attempt}"));
        cluster.redis(0).send(&vec![["INCR", &counter]; 200]);
        drop(put(&cluster, &key));
        (0..1_000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            staying.say(&format!("MGET {counter} {key}")) == "200 1"
        })
    });
    assert!(has_run, "the commands of a client that has left did not run");

    lose_quorum(&mut cluster);
    let leaving: [Connection; 4] = [
        &["INCR", "count"][..],
        &["LPOP", "jobs"],
        &["BLPOP", "jobs", "0"],
        &["MSET", "x", "1", "y", "1"],
    ]
    .map(|words| {
        let mut connection = cluster.redis(0);
        connection.send(&[words, &["INCR", "count"]]);
        connection
    });
    drop((leaving, put(&cluster, "left")));
    // Connections are accepted in order, so this one counts all that came before it.
    let mut observer = cluster.redis(0);
    wait::until("the node has seen them leave", || {
        observer.say("INFO clients").contains("connected_clients:2\r").then_some(())
    });
    regain_quorum(&mut cluster);
    assert_eq!(
        [staying.say("MGET count left x y"), staying.say("LLEN jobs")],
        ["nil nil nil nil", "3"]
    );
}
