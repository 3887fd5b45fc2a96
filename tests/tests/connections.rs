//! More connections than a node has places for, and connections that nobody is behind any more.
//!
//! What would go wrong: clients that do nothing, or are long gone, keep all others out, operators
//! included, until the node is restarted; or making room costs somebody an answer.

use std::assert_matches;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::process::after;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::wait;
use kv_types::id::{Incarnation, NodeId};
use kv_types::wire::{
    self, ClientReply, Frame, Hello, HelloRefusal, HelloReply, PeerFrame, PeerHello,
};
use rustix::process::{Resource, getrlimit};

use crate::admin::Admin as _;
use crate::replies::read_request;

/// Files that a node may open in most of these tests, and connections of clients that it then
/// takes.
const FILES: u64 = 1_024;
const CLIENTS: usize = 512;

/// What a quiet connection may cost, in KiB.
const QUIET_KIB: u64 = 4;

/// Starts a node with an admin address. It has no frontends, which would take a share of its files.
fn start_with_files(cluster: &mut Cluster, file_count: u64) {
    let mut command = after(&format!("ulimit -n {file_count}"), &cluster.command(0));
    command.args(["--admin", &cluster.admin_address()]);
    cluster.start_with(0, command);
    cluster.wait_until_ready();
}

#[test]
fn quiet_clients_make_way_and_whoever_waits_for_an_answer_does_not() {
    let mut cluster = Cluster::builder(1).prepare();
    start_with_files(&mut cluster, FILES);
    cluster.client().put("large", vec![b'x'; 8 << 20]).unwrap();
    let mut waiting = cluster.welcomed(0, client_hello());
    waiting.send(&read_request(&cluster, "large"));
    let connect = || cluster.welcomed(0, client_hello());
    let mut oldest = connect();
    // In parallel, because a node waits only a few seconds for a client that takes nothing of its answer.
    let _quiet: Vec<Vec<_>> = thread::scope(|scope| {
        let connect_share = || (0..(CLIENTS + 64) / 16).map(|_| connect()).collect();
        let threads: Vec<_> = (0..16).map(|_| scope.spawn(connect_share)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let mut youngest = connect();
    let Some(Frame::Reply(reply)) = waiting.next() else { panic!("whoever waits is answered") };
    assert_matches!(reply.body, ClientReply::Read(Some(_)));
    // The youngest is still there, the oldest had to go, and operators get in.
    youngest.status();
    assert_eq!(oldest.next(), None);
    cluster.kv("cluster status").succeeds();
    let peer = PeerHello { node: NodeId(9), incarnation: Incarnation(9), cluster: None };
    cluster.welcomed(0, Hello { peer: Some(peer), ..client_hello() });
}

#[test]
fn connections_that_say_nothing_keep_nobody_out() {
    let mut cluster = Cluster::builder(1).prepare();
    start_with_files(&mut cluster, FILES);
    let mut silent: Vec<_> = (0..300).map(|_| Raw::connect(&cluster.address(0))).collect();
    for connection in silent.iter_mut().step_by(2) {
        connection.send(&wire::encode(&Frame::Hello(client_hello()))[..7]);
    }
    cluster.welcomed(0, client_hello()).status();
    assert!(cluster.connection_count("refused_count") > 0, "there were too many");
}

#[test]
#[ignore = "slow"]
fn ten_thousand_quiet_clients_cost_little() {
    let mut cluster = Cluster::builder(1).prepare();
    // This process needs a file for each, too.
    let files = getrlimit(Resource::Nofile).current.unwrap();
    start_with_files(&mut cluster, files);
    // The node takes half as many clients as it may open files, and has one already.
    let count = (files / 2 - 10).min(10_000);
    cluster.welcomed(0, client_hello()).status();
    let before = cluster.node(0).memory_kib("VmRSS");
    let mut quiet: Vec<_> = (0..count).map(|_| cluster.welcomed(0, client_hello())).collect();
    let each = (cluster.node(0).memory_kib("VmRSS") - before) * 1024 / count;
    assert!(each < QUIET_KIB * 1024, "{each} bytes for each of {count}");
    assert_eq!(cluster.connection_count("displaced_count"), 0);
    for client in quiet.iter_mut().step_by(1_000) {
        client.status();
    }
}

/// A peer that looks for another node at this address closes its connection without a word.
#[test]
fn peer_loses_its_connection_only_to_one_that_it_uses() {
    let cluster = Cluster::start(1);
    let mut client = cluster.welcomed(0, client_hello());
    let id = client.status().cluster;
    let (from, from_incarnation) = (NodeId(9), Incarnation(9));
    let peer = PeerHello { node: from, incarnation: from_incarnation, cluster: id };
    let hello = Hello { peer: Some(peer), cluster_name: Some("kv".into()), ..client_hello() };
    let frame = PeerFrame { cluster: id, from, from_incarnation, to: NodeId(1), messages: vec![] };
    let frame = wire::encode(&Frame::Peer(frame));
    // What the node hears of a stranger shows in its count of ignored frames.
    let mut wait_until_heard = |count| {
        let is_heard = || (client.status().ignored_frame_count == count).then_some(());
        wait::until("the frame to be heard", is_heard);
    };
    let mut used = cluster.welcomed(0, hello.clone());
    used.send(&frame);
    wait_until_heard(1);
    drop(cluster.welcomed(0, hello.clone()));
    used.send(&frame);
    wait_until_heard(2);
    cluster.welcomed(0, hello).send(&frame);
    assert_eq!(used.next(), None, "the newer one is used");
}

#[test]
#[ignore = "needs root, ip and nft"]
fn clients_and_peers_that_vanish_give_their_places_back() {
    let cluster = Cluster::builder(1).namespaces().start();
    let (hosts, address) = (cluster.hosts(), cluster.address(0));
    let peer = PeerHello { node: NodeId(9), incarnation: Incarnation(9), cluster: None };
    let hellos = [client_hello(), Hello { peer: Some(peer), ..client_hello() }];
    let held = hosts.on(1, || hellos.map(|hello| Raw::welcomed(&address, hello)));
    let ports = held.each_ref().map(Raw::local_port);
    let connected = || {
        let sockets = hosts.sockets(0).into_iter();
        Vec::from_iter(sockets.filter(|it| it.is_established && ports.contains(&it.remote.port())))
    };
    // TCP keepalive probes only idle connections. One with data in flight ends by the kernel's retransmission limit.
    wait::until("idle connections", || {
        let idle = connected().into_iter().filter(|it| it.unacknowledged_bytes == 0);
        (idle.count() == held.len()).then_some(())
    });
    hosts.cut(&[0], &[1]);
    wait::until("all connections to be missed", || connected().is_empty().then_some(()));
    drop(held);
}

/// A write that never left the client certainly changed nothing.
#[test]
fn write_that_no_node_took_in_is_no_unknown_outcome() {
    let mut cluster = Cluster::start(1);
    let address = cluster.address(0);
    let client = Client::connect(vec![address.clone()]).unwrap();
    client.put("k", "before").unwrap();
    cluster.kill(0);
    let brief = client.with_deadline(Duration::from_secs(1));
    let check = |case: &str| {
        // If the deadline falls into an attempt to connect, the client cannot know yet that it will fail.
        let mut errors = (0..5).map(|_| brief.put("k", "after").unwrap_err());
        let certain = errors.find(|error| !error.is_outcome_unknown());
        certain.unwrap_or_else(|| panic!("{case}: every outcome is unknown")).to_string()
    };
    // What is sent before the end of a connection is noticed may have arrived. A read notices it.
    brief.get("k").unwrap_err();
    check("nobody listens");
    // A node that is full of clients.
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        let refusal = HelloReply::Refused(HelloRefusal::TooManyConnections);
        let refusal = wire::encode(&Frame::HelloReply(refusal));
        for mut stream in listener.incoming().map_while(Result::ok) {
            let _ = stream.read(&mut [0; 1_024]);
            let _ = stream.write_all(&refusal);
        }
    });
    // On a busy machine the deadline may pass before the refusal arrives.
    wait::until("an error that names the limit", || {
        check("all places are taken").contains("reached its connection limit").then_some(())
    });
}
