//! Mistakes of operators, and bad days of their machines, with real processes.

mod commands;
mod copies;
mod corruption;
mod options;
mod partial;
mod process;
mod reclaiming;
mod recovery;
mod salvage;

use kv_tests::cluster::Cluster;
use kv_types::id::{NodeId, ShardId};

/// Adds the administrator `root`, so that `anonymous` can lose its permissions. Returns the option that logs it in.
fn add_root(cluster: &Cluster) -> String {
    cluster.kv("user add root --role admin --no-password").succeeds();
    let token = cluster.kv("user add-token root test").succeeds().stdout;
    std::fs::write(cluster.path("token"), token).unwrap();
    "--secret-file token".into()
}

/// Two nodes with one replica of each shard, and the place of the node that has the meta group.
fn unreplicated() -> (Cluster, usize) {
    let cluster = Cluster::builder(2).frontends().options(&["--replicas", "1"]).start();
    let meta = cluster.client().map().unwrap().map.entry(ShardId::META).unwrap().clone();
    (cluster, usize::from(meta.voters.contains(&NodeId(2))))
}

/// The log of the node at a place, over all its starts.
fn log(cluster: &Cluster, at: usize) -> String {
    std::fs::read_to_string(cluster.path(&format!("node-{}.log", at + 1))).unwrap()
}
