//! Tables follow their keyspace.

use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;

use super::http::hold_lock;

use crate::http::api::Api;

#[track_caller]
fn create(cluster: &Cluster, keyspace: &str, table: &str) {
    cluster
        .kv("sql --keyspace")
        .args([keyspace, &format!("CREATE TABLE {table} ON JSON PREFIX 'p/'")])
        .succeeds();
}

#[track_caller]
fn tables(cluster: &Cluster, keyspace: &str) -> String {
    let all = cluster.client().keyspace(keyspace).unwrap().sql().tables().unwrap();
    all.into_iter().map(|table| table.name).filter(|name| name != "keys").collect()
}

#[test]
fn tables_follow_drop_undrop_and_purge() {
    let cluster = &Cluster::start(1);
    for (table, drop) in
        [("a", "drop shop"), ("b", "drop shop"), ("c", "drop shop --purge"), ("d", "drop shop")]
    {
        cluster.kv("keyspace create shop").succeeds();
        create(cluster, "shop", &format!("{table} (n INT)"));
        assert_eq!(tables(cluster, "shop"), table);
        cluster.kv(&format!("keyspace {drop}")).succeeds();
    }
    let undrop = |name: &str| {
        cluster.client().undrop_keyspace("shop", name).unwrap();
        tables(cluster, name)
    };
    assert_eq!([undrop("last"), undrop("shop"), undrop("first")], ["d", "b", "a"]);
    cluster.kv("keyspace drop shop").succeeds();
    assert_eq!(undrop("shop"), "b");
    assert!(cluster.client().create_keyspace("shop", &[]).is_err());
    assert_eq!(tables(cluster, "shop"), "b");
    assert_eq!(cluster.kv("--keyspace kv.system count").succeeds().stdout, "3\n");
}

#[test]
fn restore_brings_the_tables_of_its_keyspaces_and_ignores_locks() {
    let cluster = &Cluster::start(1);
    for (keyspace, table) in [("shop", "a (n INT)"), ("gone", "b (n INT)")] {
        cluster.kv(&format!("keyspace create {keyspace}")).succeeds();
        create(cluster, keyspace, table);
    }
    cluster.kv("keyspace drop gone").succeeds();
    let file: String = cluster.path("all.kvb").display().to_string();
    cluster.kv(&format!("backup {file}")).succeeds();
    let printed: String =
        cluster.kv(&format!("restore {file} --only shop --into yesterday")).succeeds().stdout;
    assert_eq!(tables(cluster, "yesterday"), "a");
    assert!(printed.contains("with 1 SQL table"), "{printed}");
    create(cluster, "default", "a (other INT)");
    let output = cluster.kv(&format!("restore {file} --only shop --into default")).output();
    Printed::from(&output).says("table 'a' in keyspace 'default' differs");

    let target = Cluster::builder(1).frontends().start();
    hold_lock(&Api::at(target.ports(0).http));
    target.kv("keyspace create gone").succeeds();
    create(&target, "gone", "c (n INT)");
    target.kv(&format!("restore {file}")).succeeds();
    assert_eq!([tables(&target, "shop"), tables(&target, "gone")], ["a", "c"]);
}
