//! Six nodes in three zones.

use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::wait;
use serde_json::{Value, json};

use super::{await_status, kv, start, with};
use crate::verify::{report, under_faults, verify};

/// The last node has no setting, and gets its zone from the operator.
fn configure(at: usize, mut command: Command) -> Command {
    command.args(["a", "a", "b", "b", "c"].get(at).map(|zone| format!("--zone={zone}")));
    with(command, "--replicas 3 --shards 8")
}

fn await_survivable(cluster: &Cluster) {
    await_status(cluster, "the loss of each zone is survivable", |status| {
        (0..3).all(|zone| status["zones"][zone]["shards_at_risk"] == json!([]))
    });
}

#[test]
fn each_zone_is_lost_in_turn_and_all_shards_keep_serving() {
    let mut cluster: Cluster = start(6, configure);
    wait::until("only n6 lacks a zone", || {
        kv(&cluster, "cluster status", 0)
            .contains("no zone is set for n6: placement ignores")
            .then_some(())
    });
    assert!(kv(&cluster, "cluster set-zone n1 b", 2).contains("runs with --zone a"));
    assert!(kv(&cluster, "cluster prefer-zone d", 2).contains("no node is in zone 'd'"));
    kv(&cluster, "cluster set-zone n6 c", 0);
    kv(&cluster, "cluster prefer-zone b", 0);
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
            kv(&cluster, &format!("put zone{zone} down"), 0);
            kv(&cluster, "count", 0);
            let is_at_risk =
                |status: &Value| status["zones"][(zone + 1) % 3]["shards_at_risk"][8] == 8;
            await_status(&cluster, "the other zones are needed", is_at_risk);
            nodes
                .into_iter()
                .for_each(|at| cluster.start_with(at, configure(at, cluster.command(at))));
            await_survivable(&cluster);
            lost.push(zone);
        });
        report(&output, 0);
    }
}
