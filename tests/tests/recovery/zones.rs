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
