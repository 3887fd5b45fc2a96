//! More connections than a node has places for, and connections that nobody is behind any more.
//!
//! What would go wrong: clients that do nothing, or are long gone, keep all others out, operators
//! included, until the node is restarted; or making room costs somebody an answer.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_core::id::{Incarnation, NodeId};
use kv_core::wire::{
    self, ClientReply, Frame, Hello, HelloRefusal, HelloReply, PeerFrame, PeerHello,
};
use kv_tests::cluster::Cluster;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::single::Single;
use kv_tests::wait;

/// Files that a node may open in most of these tests, and connections of clients that it then
/// takes.
const FILES: usize = 1_024;
const CLIENTS: usize = 512;

/// What a quiet connection may cost, in KiB.
const QUIET_KIB: u64 = 4;

#[test]
fn quiet_clients_make_way_and_whoever_waits_for_an_answer_does_not() {
    let node = Single::with_files(FILES);
    node.cluster.client().put("large", vec![b'x'; 8 << 20]).unwrap();
    let mut waiting = node.welcomed(client_hello());
    waiting.send(&node.read("large"));
    let mut quiet: Vec<_> = (0..CLIENTS + 50).map(|_| node.welcomed(client_hello())).collect();
    // The youngest is still there, the oldest had to go, and operators get in.
    quiet.pop().unwrap().status();
    assert_eq!(quiet.remove(0).next(), None);
    assert!(node.cluster.kv(&["cluster", "status"], "").status.success());
    let peer = PeerHello { node: NodeId(9), incarnation: Incarnation(9), cluster: None };
    node.welcomed(Hello { peer: Some(peer), ..client_hello() });
    let Some(Frame::Reply(reply)) = waiting.next() else { panic!("whoever waits is answered") };
    assert!(matches!(reply.body, ClientReply::Read(Some(_))));
}

#[test]
fn connections_that_say_nothing_keep_nobody_out() {
    let node = Single::with_files(FILES);
    let began = Instant::now();
    let mut silent: Vec<_> = (0..300).map(|_| node.connect()).collect();
    for connection in silent.iter_mut().step_by(2) {
        connection.send(&wire::encode(&Frame::Hello(client_hello()))[..7]);
    }
    node.welcomed(client_hello()).status();
    assert!(node.counted("refused_count") > 0, "there were too many, {:?}", began.elapsed());
}

#[test]
fn ten_thousand_quiet_clients_cost_little() {
    let mut node = Single::start();
    // This process needs a file for each, too.
    let files = std::fs::read_to_string("/proc/self/limits").unwrap();
    let files = files.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let files: usize = files.split_whitespace().nth(3).unwrap().parse().unwrap_or(usize::MAX);
    // The node takes half as many clients as it may open files, and has one already.
    let count = (files / 2 - 10).min(10_000);
    node.welcomed(client_hello()).status();
    let before = node.memory_kib("VmRSS");
    let mut quiet: Vec<_> = (0..count).map(|_| node.welcomed(client_hello())).collect();
    let each = (node.memory_kib("VmRSS") - before) * 1024 / count as u64;
    assert!(each < QUIET_KIB * 1024, "{each} bytes for each of {count}");
    assert_eq!(node.counted("displaced_count"), 0);
    for client in quiet.iter_mut().step_by(1_000) {
        client.status();
    }
}

/// A peer that looks for another node at this address closes its connection without a word.
#[test]
fn peer_loses_its_connection_only_to_one_that_it_uses() {
    let node = Single::start();
    let mut client = node.welcomed(client_hello());
    let cluster = client.status().cluster;
    let (from, from_incarnation) = (NodeId(9), Incarnation(9));
    let peer = PeerHello { node: from, incarnation: from_incarnation, cluster };
    let hello = Hello { peer: Some(peer), cluster_name: Some("kv".into()), ..client_hello() };
    let frame = PeerFrame { cluster, from, from_incarnation, to: NodeId(1), messages: vec![] };
    let frame = wire::encode(&Frame::Peer(frame));
    // What the node hears of a stranger shows in its count of ignored frames.
    let mut wait_until_heard = |count| {
        let is_heard = || (client.status().ignored_frame_count == count).then_some(());
        wait::until("the frame to be heard", is_heard);
    };
    let mut used = node.welcomed(hello.clone());
    used.send(&frame);
    wait_until_heard(1);
    drop(node.welcomed(hello.clone()));
    used.send(&frame);
    wait_until_heard(2);
    node.welcomed(hello).send(&frame);
    assert_eq!(used.next(), None, "the newer one is used");
}

#[test]
fn clients_and_peers_that_vanish_give_their_places_back() {
    let Some(hosts) = Hosts::start(2) else { return };
    let dir = tempfile::tempdir().unwrap();
    let address = format!("{}:7101", hosts.address(0));
    let mut command = kv_tests::build::kv_node();
    command.args(["start", "--id", "1", "--insecure", "--disk-reserve", "64"]);
    command.args(["--listen", &address, "--peers", &format!("1={address}"), "--data-dir"]);
    command.arg(dir.path().join("data"));
    let _node = Process::start(hosts.command(0, &command), &dir.path().join("log"));
    let listens = || hosts.on(0, || std::net::TcpStream::connect(&address).is_ok()).then_some(());
    wait::until("the node to listen", listens);
    let peer = PeerHello { node: NodeId(9), incarnation: Incarnation(9), cluster: None };
    let hellos = [client_hello(), Hello { peer: Some(peer), ..client_hello() }];
    let held = hosts.on(1, || hellos.map(|hello| Raw::welcomed(&address, hello)));
    let connected = || hosts.on(0, || established(7101));
    wait::until("two connections", || (connected() == 2).then_some(()));
    hosts.cut(&[0], &[1]);
    wait::until("both to be missed", || (connected() == 0).then_some(()));
    drop(held);
}

/// Connections to a port of the host that this thread is on.
fn established(port: u16) -> usize {
    const ESTABLISHED: &str = "01";
    let table = std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap();
    let connections = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let local = format!(":{port:04X}");
    connections.filter(|at| at[1].ends_with(&local) && at[3] == ESTABLISHED).count()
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
        let error = brief.put("k", "after").unwrap_err();
        assert!(!error.is_outcome_unknown(), "{case}: {error}");
        error.to_string()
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
    let told = check("all places are taken");
    assert!(told.contains("reached its connection limit"), "{told}");
}
