//! Six nodes in three zones.

use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::wait;
use serde_json::{Value, json};

use super::await_status;
use crate::verify::{report, under_faults, verify};

/// The last node has no setting, and gets its zone from the operator.
fn in_zone(cluster: &Cluster, at: usize) -> Command {
    let mut command = cluster.command(at);
    command.args(["a", "a", "b", "b", "c"].get(at).map(|zone| format!("--zone={zone}")));
    command
}

fn await_survivable(cluster: &Cluster) {
    await_status(cluster, "the loss of each zone is survivable", |status| {
        (0..3).all(|zone| status["zones"][zone]["shards_at_risk"] == json!([]))
    });
}

#[test]
#[ignore = "slow"]
fn each_zone_is_lost_in_turn_and_all_shards_keep_serving() {
    let mut cluster = Cluster::builder(6).options(&["--replicas", "3"]).prepare();
    (0..6).for_each(|at| cluster.start_with(at, in_zone(&cluster, at)));
    cluster.wait_until_ready();
    wait::until("only n6 lacks a zone", || {
        let status = cluster.kv("cluster status").succeeds().stdout;
        status.find("no zone is set for n6: placement ignores")
    });
    cluster.kv("cluster set-zone n1 b").exits(2).says("runs with --zone a");
    cluster.kv("cluster prefer-zone d").exits(2).says("no node is in zone 'd'");
    cluster.kv("cluster set-zone n6 c").succeeds();
    cluster.kv("cluster prefer-zone b").succeeds();
    await_survivable(&cluster);
    let mut lost: Vec<usize> = Vec::new();
    // On a slow machine, one run may end before all zones have had their turn.
    while lost.len() < 3 {
        let command: Command =
            verify(&["--endpoints", &cluster.endpoints(), "--seconds", "20", "--min-ok", "10"]);
        let output = under_faults(command, &cluster.path(&format!("verify{}", lost.len())), |_| {
            let zone: usize = lost.len() % 3;
            let nodes: [usize; 2] = [2 * zone, 2 * zone + 1];
            nodes.into_iter().for_each(|at| cluster.kill(at));
            // A count needs every shard, and a timestamp from the meta group.
            cluster.kv(&format!("--timeout 60 put zone{zone} down")).succeeds();
            cluster.kv("--timeout 60 count").succeeds();
            let is_at_risk =
                |status: &Value| status["zones"][(zone + 1) % 3]["shards_at_risk"][16] == 16;
            await_status(&cluster, "the other zones are needed", is_at_risk);
            nodes.into_iter().for_each(|at| cluster.start_with(at, in_zone(&cluster, at)));
            await_survivable(&cluster);
            lost.push(zone);
        });
        report(&output, 0);
    }
}

#[test]
#[ignore = "slow"]
fn nodes_without_a_zone_do_not_hide_that_a_removal_gives_up_replicas() {
    let mut cluster = Cluster::builder(3).prepare();
    for at in 0..3 {
        let mut command = cluster.command(at);
        command.arg(format!("--zone=z{at}"));
        cluster.start_with(at, command);
    }
    cluster.wait_until_ready();
    await_survivable(&cluster);
    (0..2).for_each(|_| _ = cluster.start_another(true));
    wait::until("both have joined", || {
        (cluster.client().map().ok()?.map.members.len() == 5).then_some(())
    });
    cluster.kv("cluster remove-node n3 --no-wait").exits(2).says("zone").says("--force");
    cluster.kv("cluster remove-node n3 --force").succeeds();
    let status: String = cluster.kv("cluster status").succeeds().says("set-zone").stdout;
    assert!(!status.contains("being created"), "{status}");
}

/// The setup that the manual describes for machines with many cores.
#[test]
#[ignore = "slow"]
fn nodes_that_share_a_machine_share_no_shard() {
    let mut cluster = Cluster::builder(6).options(&["--replicas", "3", "--shards", "32"]).prepare();
    for at in 0..6 {
        let mut command = cluster.command(at);
        command.arg(format!("--zone=machine-{}", at / 2));
        cluster.start_with(at, command);
    }
    cluster.wait_until_ready();
    // The first placement ignores zones, so the replicas still have to move.
    await_survivable(&cluster);
    cluster.wait_until_settled(6);
    let map = cluster.client().map().unwrap().map;
    let place_of = |node| (0..6).position(|at| map.address(node).unwrap().0 == cluster.address(at));
    let mut replica_counts = [0; 6];
    for entry in &map.shards {
        let places: Vec<usize> = entry.voters.iter().filter_map(|node| place_of(*node)).collect();
        let mut machines: Vec<usize> = places.iter().map(|at| at / 2).collect();
        machines.sort_unstable();
        assert_eq!(machines, [0, 1, 2], "{entry:?}");
        places.iter().for_each(|at| replica_counts[*at] += 1);
    }
    assert!(
        replica_counts.iter().all(|count| *count >= 11),
        "{replica_counts:?} of 33 per machine"
    );

    let busiest = (0..6).max_by_key(|at| cluster.led_count(*at)).unwrap();
    let machine = busiest / 2;
    cluster.kill(2 * machine);
    cluster.kill(2 * machine + 1);
    cluster
        .kv("--timeout 60 bench --accounts 1000 --clients 4 --time 1s")
        .succeeds()
        .says("as expected");
}
