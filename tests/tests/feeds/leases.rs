//! When leases expire, and what happens to their keys. The simulator's `locks` workload checks the timing closely.

use std::time::{Duration, Instant};

use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::kv;

/// Creates a lease with one key.
fn lease_with(cluster: &Cluster, ttl: &str, key: &str) -> String {
    let id: String = kv(cluster, &format!("lease grant {ttl}"), "", 0).trim().to_owned();
    kv(cluster, &format!("put {key} 1 --lease {id}"), "", 0);
    id
}

#[test]
fn lease_lasts_its_ttl_while_cluster_time_catches_up() {
    let mut cluster = Cluster::raised(1);
    lease_with(&cluster, "1h", "first");
    cluster.kill(0);
    // Longer than timestamps are reserved in advance, so that cluster time falls behind.
    std::thread::sleep(Duration::from_secs(6));
    cluster.restart(0);
    cluster.wait_until_ready();
    let (client, granted) = (cluster.client(), Instant::now());
    lease_with(&cluster, "5s", "a");
    wait::until("the lease expires", || client.get("a").ok()?.is_none().then_some(()));
    // A slow machine can only make this longer.
    assert!(granted.elapsed() >= Duration::from_secs(5), "{:?}", granted.elapsed());
}

#[test]
fn undrop_does_not_bring_back_the_keys_of_ended_leases() {
    let cluster = Cluster::raised(1);
    kv(&cluster, "keyspace create shop", "", 0);
    let [ended, alive] =
        ["ended", "alive"].map(|key| lease_with(&cluster, "1h", &format!("--keyspace shop {key}")));
    for line in [
        &format!("--keyspace shop put detached 1 --lease {ended}"),
        "--keyspace shop put detached 2",
        "keyspace drop shop",
        &format!("lease revoke {ended}"),
        "keyspace undrop shop",
    ] {
        kv(&cluster, line, "", 0);
    }
    assert_eq!(kv(&cluster, "--keyspace shop keys", "", 0), "alive\ndetached\n");

    for line in ["keyspace drop shop", &format!("lease revoke {alive}")] {
        kv(&cluster, line, "", 0);
    }
    cluster.client().purge_keyspace("shop").unwrap();
    wait::until("the tombstone is discarded", || {
        (kv(&cluster, "--keyspace kv.system count", "", 0) == "0\n").then_some(())
    });
}

#[test]
fn put_in_a_transaction_attaches_its_key_and_a_new_ttl_replaces_the_lease() {
    let cluster = Cluster::raised(1);
    let id: String = lease_with(&cluster, "1h", "a");
    kv(&cluster, "txn --file -", &format!("put b 1 --lease {id}\n"), 0);
    kv(&cluster, "expire a 1h", "", 0);
    kv(&cluster, &format!("lease revoke {id}"), "", 0);
    cluster.check_values(&[("a", Some("1")), ("b", None)]);
}
