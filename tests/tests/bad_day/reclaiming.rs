//! Seeing old versions, shortening the retention of `default`, and reclaiming their space.

use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::corruption::{flushed_table, value};

#[test]
fn an_operator_sees_old_versions_and_reclaims_their_space() {
    let cluster = Cluster::builder(1).options(&["--memory", "512MiB"]).start();
    let import = |count: u32, offset: u32| {
        let row = |number| format!("k{number},{}\n", value(number + offset));
        let rows: String = (0..count).map(row).collect();
        cluster.kv("import - --no-header --timeout 60").input(rows).succeeds();
    };
    import(4_000, 0);
    flushed_table(&cluster, 0);
    // Too little for the node to compact by itself.
    import(400, 1);
    let old_bytes =
        || cluster.kv("space --output json").succeeds().json()["old_version_bytes"].as_u64();
    let retained = old_bytes().unwrap();
    assert!((500_000..700_000).contains(&retained), "{retained}");
    cluster.kv("space").succeeds().says("(old versions)");

    let compact = || {
        let node =
            cluster.kv("cluster compact --output json").succeeds().json()["nodes"][0].clone();
        node["bytes"].as_u64().unwrap()
    };
    let before = compact();
    assert_eq!(compact(), before, "the retention keeps them");
    cluster.kv("keyspace alter default --default-ttl 1h").exits(2).says("only setting");
    cluster.kv("keyspace alter default --retention 1s").succeeds();
    let list = cluster.kv("keyspace list --output json").succeeds().json();
    assert_eq!(list["default_retention_ms"], 1_000);
    assert!(!list["keyspaces"].to_string().contains("\"default\""), "{list}");
    wait::until("the retention has passed", || old_bytes().is_none().then_some(()));
    let after = compact();
    assert!(after < before - retained / 2, "from {before} to {after}");
    cluster.kv("count").succeeds().says("4000");
    cluster.kv("cluster compact --node 7").exits(2).says("n7 is not a member");
}
