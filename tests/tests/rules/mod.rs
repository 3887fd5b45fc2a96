//! The rules about time, TTLs, leases, quotas and tables, with real processes.

mod imports;
mod leases;
mod paths;
mod settings;
mod tables;
mod time;

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;

fn start() -> Cluster {
    Cluster::builder(1).frontends().options(&["--shards", "4"]).start()
}

fn sql(cluster: &Cluster, statement: &str) -> Run {
    cluster.kv("sql --format csv").arg(statement)
}

/// A lease that outlasts any test.
fn grant(cluster: &Cluster) -> String {
    cluster.kv("lease grant 1h").succeeds().stdout.trim().to_owned()
}
