//! Tables follow their keyspace.

use kv_tests::cluster::Cluster;
use kv_tests::doors::Doors;

use super::http::hold_lock;
use super::{command, kv};
use crate::http::api::Api;

#[track_caller]
fn create(cluster: &Cluster, keyspace: &str, table: &str) {
    kv(
        cluster,
        &["--keyspace", keyspace, &format!("CREATE TABLE {table} ON JSON PREFIX 'p/'")],
        "",
        0,
    );
}

#[track_caller]
fn tables(cluster: &Cluster, keyspace: &str) -> String {
    let all = cluster.client().keyspace(keyspace).unwrap().sql().tables().unwrap();
    all.into_iter().map(|table| table.name).filter(|name| name != "keys").collect()
}

#[test]
fn tables_follow_drop_undrop_and_purge() {
    let cluster = &Cluster::raised(1);
    for (table, drop) in
        [("a", "drop shop"), ("b", "drop shop"), ("c", "drop shop --purge"), ("d", "drop shop")]
    {
        command(cluster, "keyspace create shop");
        create(cluster, "shop", &format!("{table} (n INT)"));
        assert_eq!(tables(cluster, "shop"), table);
        command(cluster, &format!("keyspace {drop}"));
    }
    let undrop = |name: &str| {
        cluster.client().undrop_keyspace("shop", name).unwrap();
        tables(cluster, name)
    };
    assert_eq!([undrop("last"), undrop("shop"), undrop("first")], ["d", "b", "a"]);
    command(cluster, "keyspace drop shop");
    assert_eq!(undrop("shop"), "b");
    assert!(cluster.client().create_keyspace("shop", &[]).is_err());
    assert_eq!(tables(cluster, "shop"), "b");
    assert_eq!(command(cluster, "--keyspace kv.system count"), "3\n");
}

#[test]
fn restore_brings_the_tables_of_its_keyspaces_and_ignores_locks() {
    let cluster = &Cluster::raised(1);
    for (keyspace, table) in [("shop", "a (n INT)"), ("gone", "b (n INT)")] {
        command(cluster, &format!("keyspace create {keyspace}"));
        create(cluster, keyspace, table);
    }
    command(cluster, "keyspace drop gone");
    let file: String = cluster.path("all.kvb").display().to_string();
    command(cluster, &format!("backup {file}"));
    let printed: String = command(cluster, &format!("restore {file} --only shop --into yesterday"));
    assert_eq!(tables(cluster, "yesterday"), "a");
    assert!(printed.contains("with 1 SQL table"), "{printed}");
    create(cluster, "default", "a (other INT)");
    let output = cluster.kv(&["restore", &file, "--only", "shop", "--into", "default"], "");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("table 'a' in keyspace 'default' differs"),
        "{output:?}"
    );

    let target = Doors::start(1);
    hold_lock(&Api::at(target.http[0]));
    command(&target.cluster, "keyspace create gone");
    create(&target.cluster, "gone", "c (n INT)");
    command(&target.cluster, &format!("restore {file}"));
    assert_eq!([tables(&target.cluster, "shop"), tables(&target.cluster, "gone")], ["a", "c"]);
}
