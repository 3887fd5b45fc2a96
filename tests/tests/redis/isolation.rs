//! A node without a quorum closes the connections that only listen, and an election closes none.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;

use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::wait;

use super::patient_cluster;
use crate::graceful::{meta_leader, request, response};

/// A subscriber, a monitor, a cache and a watch at a node.
fn listen(cluster: &Cluster, at: usize) -> ([Connection; 3], TcpStream) {
    assert!(response(request(cluster.ports(at).http, "PUT /v1/feed")).contains(" 200 "));
    let [mut subscriber, mut monitor, mut cache] = [at; 3].map(|at| cluster.redis(at));
    assert_eq!(subscriber.say("SUBSCRIBE news"), "subscribe news 1");
    cache.say("HELLO 3");
    assert_eq!([cache.say("CLIENT TRACKING ON"), monitor.say("MONITOR")], ["OK", "OK"]);
    let mut watch = request(cluster.ports(at).http, "GET /v1/watch");
    watch.read_exact(&mut [0]).unwrap();
    ([subscriber, monitor, cache], watch)
}

#[test]
fn listeners_survive_an_election() {
    let mut cluster = patient_cluster();
    let leader = meta_leader(&cluster);
    let at = (leader + 1) % 3;
    let ([mut subscriber, _, mut cache], _) = listen(&cluster, at);
    cluster.kill(leader);
    let mut plain = cluster.redis(at);
    wait::until("a new leader", || (plain.say("PUBLISH news elected") == "1").then_some(()));
    assert_eq!(words(&subscriber.next_reply().unwrap()), ["message", "news", "elected"]);
    assert_eq!(cache.say("PING"), "PONG");
}

#[test]
fn listeners_are_closed_while_there_is_no_quorum() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let at = 0;
    let ([subscriber, monitor, mut cache], watch) = listen(&cluster, at);
    let mut plain = cluster.redis(at);
    [1, 2].into_iter().for_each(|other| cluster.kill(other));
    let events: String = response(watch);
    assert!(
        events.contains("event: error") && events.contains("cannot reach a quorum"),
        "{events}"
    );
    assert_eq!(words(&cache.next_reply().unwrap()), ["invalidate", "nil"]);
    for mut listener in [subscriber, monitor, cache] {
        while listener.next_reply().is_some() {}
    }
    assert_eq!(plain.say("PING"), "PONG");

    cluster.restart(1);
    wait::until("watches to work again", || {
        let lines = BufReader::new(request(cluster.ports(at).http, "GET /v1/watch")).lines();
        lines.map_while(Result::ok).find(|line| line == "event: progress")
    });
}
