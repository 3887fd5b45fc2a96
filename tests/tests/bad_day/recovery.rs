//! `kv-node recover`: the last node of a cluster goes on alone.

use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{build, wait};

use super::{log, unreplicated};

pub(super) fn recover(cluster: &Cluster, at: usize, options: &str) -> Run {
    Run::new(build::kv_node()).line(options).arg("--data-dir").arg(cluster.data_dir(at))
}

#[test]
fn a_running_application_goes_on_with_the_survivor_and_the_lost_nodes_stay_out() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client().with_deadline(Duration::from_secs(60));
    cluster.kv("keyspace create carts --eventual --write 3").succeeds();
    let carts = client.keyspace("carts").unwrap();
    carts.put("cart", "tea").unwrap();
    (0..50).for_each(|number| _ = client.put(format!("k{number}"), "shared").unwrap());
    // The survivor has every write once it has led a quorum without one of the others.
    cluster.stop(1);
    (0..50).for_each(|number| _ = client.put(format!("k{number}"), "kept").unwrap());
    cluster.restart(1);
    cluster.wait_until_ready();

    // The others go on without it, and the application sees that.
    cluster.stop(2);
    cluster.kv("keyspace create later").succeeds();
    let lost_version = client.put("k0", "lost").unwrap();
    recover(&cluster, 2, "recover --yes").exits(2).says("Stop all other nodes first");
    (0..2).for_each(|at| cluster.kill(at));
    recover(&cluster, 2, "recover").exits(2).says("Nothing was changed");
    for _ in 0..2 {
        recover(&cluster, 2, "recover --yes").succeeds().says("n3 is now the only member");
    }

    cluster.restart(2);
    assert!(client.put("k1", "new").unwrap() > lost_version);
    cluster.kv("keyspace alter carts --write 1").succeeds();
    carts.put("another", "cart").unwrap();
    assert!(carts.get("cart").unwrap().is_some());
    let expected = [("k0", Some("kept")), ("k1", Some("new")), ("k49", Some("kept"))];
    cluster.check_values(&expected);

    // Together they are a majority of the old members.
    (0..2).for_each(|at| cluster.restart(at));
    for at in 0..2 {
        wait::until("it has left", || log(&cluster, at).contains("was removed").then_some(()));
        cluster.kill(at);
    }
    (0..2).for_each(|_| _ = cluster.start_another(true));
    cluster.wait_until_settled(3);
    cluster.kill(2);
    client.put("k2", "replicated").unwrap();
    cluster.check_values(&expected);
}

#[test]
fn two_nodes_that_were_both_recovered_keep_their_data_and_never_both_serve() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| cluster.stop(at));
    // The first one gets the newer map.
    for at in [0, 0, 2] {
        recover(&cluster, at, "recover --yes").succeeds();
    }
    cluster.restart(2);
    cluster.kv_via(&[2], "put own value --timeout 30").succeeds();
    cluster.stop(2);
    cluster.restart(0);
    cluster.kv_via(&[0], "put another value --timeout 30").succeeds();
    cluster.start_with(2, cluster.joining_command(2));
    wait::until("it refuses to serve", || (stop_count(&cluster, 2) == 1).then_some(()));
    assert_eq!(cluster.node(2).wait().code(), Some(2));
    cluster.kill(2);

    // A partition hides the other one at the start.
    cluster.node(0).pause();
    cluster.restart(2);
    cluster.kv_via(&[2], "get own --timeout 30").succeeds();
    cluster.node(0).send_signal("CONT");
    wait::until("it stops again", || (stop_count(&cluster, 2) == 2).then_some(()));
    cluster.kv_via(&[0], "get another --timeout 30").succeeds();
}

#[test]
fn a_second_recovered_node_is_stopped_by_a_cluster_whose_addresses_it_does_not_know() {
    let mut cluster = Cluster::start(3);
    (0..3).for_each(|at| cluster.stop(at));
    for at in [0, 1] {
        recover(&cluster, at, "recover --yes").succeeds();
    }
    cluster.restart(1);
    let joined = [cluster.start_another(true), cluster.start_another(true)];
    cluster.wait_until_settled(3);
    cluster.kill(1);
    cluster.restart(0);
    wait::until("it stops", || (stop_count(&cluster, 0) == 1).then_some(()));
    cluster.kv_via(&joined, "put key value --timeout 30").succeeds();
}

fn stop_count(cluster: &Cluster, at: usize) -> usize {
    log(cluster, at).matches("was run on two nodes").count()
}

#[test]
fn a_node_that_lacks_a_shard_is_refused() {
    let (mut cluster, survivor) = unreplicated();
    (0..cluster.size()).for_each(|at| cluster.stop(at));
    recover(&cluster, survivor, "recover --yes").exits(1).says("has no complete replica of s");
    (0..cluster.size()).for_each(|at| cluster.restart(at));
    cluster.wait_until_settled(cluster.size());
}
