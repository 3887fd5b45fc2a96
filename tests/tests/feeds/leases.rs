//! What happens to the keys of leases. The simulator's `locks` workload checks when they expire; the scenario
//! `locks/outages` does so while cluster time catches up after an outage.

use kv_tests::cluster::Cluster;
use kv_tests::wait;

/// Creates a lease with one key.
fn lease_with(cluster: &Cluster, key: &str) -> String {
    let id: String = cluster.kv("lease grant 1h").succeeds().all().trim().to_owned();
    cluster.kv(&format!("put {key} 1 --lease {id}")).succeeds();
    id
}

#[test]
fn undrop_does_not_bring_back_the_keys_of_ended_leases() {
    let cluster = Cluster::start(1);
    cluster.kv("keyspace create shop").succeeds();
    let [ended, alive] =
        ["ended", "alive"].map(|key| lease_with(&cluster, &format!("--keyspace shop {key}")));
    for line in [
        &format!("--keyspace shop put detached 1 --lease {ended}"),
        "--keyspace shop put detached 2",
        "keyspace drop shop",
        &format!("lease revoke {ended}"),
        "keyspace undrop shop",
    ] {
        cluster.kv(line).succeeds();
    }
    assert_eq!(cluster.kv("--keyspace shop keys").succeeds().all(), "alive\ndetached\n");

    for line in ["keyspace drop shop", &format!("lease revoke {alive}")] {
        cluster.kv(line).succeeds();
    }
    cluster.client().purge_keyspace("shop").unwrap();
    wait::until("the tombstone is discarded", || {
        (cluster.kv("--keyspace kv.system count").succeeds().all() == "0\n").then_some(())
    });
}

#[test]
fn put_in_a_transaction_attaches_its_key_and_a_new_ttl_keeps_the_lease() {
    let cluster = Cluster::start(1);
    let id: String = lease_with(&cluster, "a");
    cluster.kv("txn --file -").input(format!("put b 1 --lease {id}\n")).succeeds();
    cluster.kv("expire a 1h").succeeds();
    cluster.kv(&format!("lease revoke {id}")).succeeds();
    cluster.check_values(&[("a", None), ("b", None)]);
}
