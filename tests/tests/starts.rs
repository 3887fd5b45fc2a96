//! Nodes that are started otherwise than their data directory or their cluster expects.
//!
//! What would go wrong: a node that nobody finds, or that has no place in the cluster any more, is
//! cut off for ever and says nothing. Each start ends with a node that takes part, or with exit
//! code 2 and the reason.

use std::fs;
use std::process::Command;

use kv_client::access::Options;
use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{build, wait};

/// Kills all nodes that run, which are those at the places `at`.
fn kill_all(cluster: &mut Cluster, at: &[usize]) {
    at.iter().for_each(|at| cluster.kill(*at));
}

/// Starts nodes that are told nothing but where they listen.
fn start_all(cluster: &mut Cluster, at: &[usize]) {
    for at in at {
        cluster.start_with(*at, cluster.waiting_command(*at));
    }
}

/// Waits until a write is acknowledged by a cluster that is reached at the places `at` only.
fn check_served(cluster: &Cluster, at: &[usize]) {
    let endpoints = at.iter().map(|at| cluster.address(*at)).collect();
    let client = Client::connect(endpoints).unwrap();
    wait::until("an acknowledged write", || client.put("k", "v").ok());
}

/// A node has ended by itself, with exit code 2 and this reason.
#[track_caller]
fn check_refused(node: &mut Process, reasons: &[&str]) {
    let code = node.wait().code();
    let log = node.log();
    assert_eq!(code, Some(2), "{log}");
    for reason in reasons {
        assert!(log.contains(reason), "{reason:?} is not said:\n{log}");
    }
}

#[test]
#[ignore = "slow"]
fn nodes_at_new_addresses_are_found() {
    let all = &[0, 1, 2];
    let mut cluster = Cluster::start(3);
    // One by one, told of nothing but their own new address.
    for at in all {
        cluster.kill(*at);
        cluster.move_elsewhere(*at);
        // A client that has talked only to the last node to move would know none of the new addresses.
        cluster.connect_with(Options::default());
        start_all(&mut cluster, &[*at]);
        cluster.wait_until_ready();
    }
    // All were down: nobody is left where the cluster was formed.
    kill_all(&mut cluster, all);
    start_all(&mut cluster, all);
    cluster.wait_until_ready();
    // One comes back after the others have moved.
    cluster.kill(0);
    for at in [1, 2] {
        cluster.kill(at);
        cluster.move_elsewhere(at);
        start_all(&mut cluster, &[at]);
        check_served(&cluster, &[1, 2]);
    }
    start_all(&mut cluster, &[0]);
    cluster.wait_until_ready();
    // Two exchange their addresses, and the third is down.
    kill_all(&mut cluster, all);
    cluster.exchange_addresses(1, 2);
    start_all(&mut cluster, &[1, 2]);
    check_served(&cluster, &[1, 2]);
    // All at once, told of one of them.
    kill_all(&mut cluster, &[1, 2]);
    all.iter().for_each(|at| cluster.move_elsewhere(*at));
    // The client knows none of the new addresses.
    cluster.connect_with(Options::default());
    for at in all {
        let mut command = cluster.waiting_command(*at);
        command.args(["--join", &cluster.address(0)]);
        cluster.start_with(*at, command);
    }
    cluster.wait_until_ready();
}

#[test]
fn member_that_knows_none_of_the_running_ones_finds_them() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    let joined: usize = cluster.start_another(true);
    let knows_all =
        |cluster: &Cluster, at: usize| (cluster.status(at)?.peers.len() == 3).then_some(());
    wait::until("the new member", || knows_all(&cluster, joined));
    kill_all(&mut cluster, &[0, 1]);
    start_all(&mut cluster, &[2]);
    wait::until("the old member to learn of the new one", || knows_all(&cluster, 2));
}

#[test]
fn advertised_address_of_a_member_is_told() {
    let mut cluster = Cluster::start(1);
    cluster.allow_growth();
    let joined = cluster.start_another(true);
    cluster.wait_until_ready();
    cluster.kill(joined);
    cluster.move_elsewhere(joined);
    let advertised = cluster.address(joined).replace("127.0.0.1", "localhost");
    let mut command = cluster.joining_command(joined);
    command.args(["--advertise", &advertised]);
    cluster.start_with(joined, command);
    wait::until("the founder to know the advertised address", || {
        let peers = cluster.status(0)?.peers;
        (peers.first()?.address.0 == advertised).then_some(())
    });
}

#[test]
fn node_without_a_place_in_the_cluster_ends_and_says_why() {
    let mut cluster = Cluster::start(3);
    // Removed while it was down, and started elsewhere.
    cluster.kill(2);
    cluster.kv_via(&[0, 1], "cluster remove-node 3").succeeds();
    cluster.move_elsewhere(2);
    start_all(&mut cluster, &[2]);
    check_refused(cluster.node(2), &["n3 was removed from the cluster", "--join MEMBER"]);
    // A founder that the cluster was formed without.
    cluster.wipe(2);
    let peers = format!("9={},1={}", cluster.address(2), cluster.address(0));
    let mut command = cluster.waiting_command(2);
    command.args(["--id", "9", "--peers", &peers]);
    cluster.start_with(2, command);
    check_refused(cluster.node(2), &["formed without n9", "--join MEMBER"]);
    // A founder with an empty disk whose fellow founders are gone.
    cluster.wipe(2);
    let others = [cluster.start_another(true), cluster.start_another(true)];
    cluster.wait_until_settled(4);
    cluster.kv_via(&[0, 1], "cluster replace-node 2 4").succeeds();
    cluster.kill(1);
    cluster.wipe(0);
    cluster.restart(0);
    let reasons = &["does not recognize this data directory", "cluster replace-node 1 NEW"];
    check_refused(cluster.node(0), reasons);
    assert!(others.iter().all(|at| cluster.status(*at).is_some()), "the others go on");
}

#[test]
fn start_that_cannot_work_is_refused_at_once() {
    let mut cluster = Cluster::start(1);
    let member = cluster.address(0);
    let dir = cluster.path("new");
    let check = |args: &[&str], reasons: &[&str]| {
        let mut command: Command = build::kv_node();
        command.args(["start", "--disk-reserve", "64", "--data-dir"]).arg(&dir).args(args);
        let mut node = Process::start(command, &cluster.path("new.log"));
        check_refused(&mut node, reasons);
    };
    check(&["--listen", "127.0.0.1"], &["--listen"]);
    check(&["--listen", "127.0.0.1:0"], &["needs a fixed port"]);
    let port = kv_tests::ports::free(1)[0];
    check(&["--listen", &format!("0.0.0.0:{port}"), "--insecure"], &["--advertise"]);
    let free = format!("127.0.0.1:{port}");
    check(&["--listen", &free, "--join", &free], &["is the node itself"]);
    let other = &["--listen", &free, "--join", &member, "--cluster", "other"];
    fs::remove_dir_all(&dir).unwrap();
    check(other, &["belongs to the cluster named \"kv\"", "--cluster"]);
    // The directory of another node.
    cluster.kill(0);
    let mut command = cluster.waiting_command(0);
    command.args(["--id", "2", "--peers", &format!("2={member}")]);
    cluster.start_with(0, command);
    check_refused(cluster.node(0), &["belongs to node n1, not n2", "check --id"]);
}
