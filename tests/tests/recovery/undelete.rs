//! `kv undelete`, and `--at` with a time or an age.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::{export, script};

#[test]
fn a_flushall_is_undone_except_for_newer_expired_and_leased_keys() {
    let cluster = &Cluster::builder(1).frontends().start();
    let mut redis = cluster.redis(0);
    script(cluster, "put plain 1\nput lasting 2 --ttl 1h\nhash set h f v\nput newer new\n");
    let elements: Vec<String> = (0..9_000).map(|number| number.to_string()).collect();
    cluster.client().list("long").push_back(elements).unwrap();
    let expected: String = export(cluster, "");
    let lease: String = cluster.kv("lease grant 1h").succeeds().all();
    script(
        cluster,
        &format!("put leased 1 --lease {}\nput newer old\nput brief 1 --ttl 2s\n", lease.trim()),
    );
    let backup = cluster.kv("--output json backup all.kvb").succeeds().json();
    let undelete: String = format!("undelete --prefix= --at {}", backup["time"].as_str().unwrap());
    wait::until("the key expires", || {
        cluster.client().get("brief").unwrap().is_none().then_some(())
    });
    redis.send(&[["FLUSHALL"]]);
    assert!(!matches!(redis.next_reply().unwrap(), Reply::Error(_)));
    cluster.kv("put newer new").succeeds();

    cluster.kv(&undelete).exits(2).says("would restore 4 deleted keys");
    cluster.kv("get plain").exits(1);
    cluster.kv(&format!("{undelete} --yes")).succeeds().says("restored 4 keys");
    assert!(export(cluster, "") == expected, "{}", cluster.kv("keys").succeeds().all());
    cluster.kv(&format!("{undelete} --yes")).exits(1).says("restored 0 keys");
    assert!(cluster.kv("get plain --at 0s").succeeds().all().starts_with('1'));
    cluster.kv("get plain --at 5m").exits(1);
    cluster.kv("get plain --at 2999-01-01T00:00:00Z").exits(2).says("in the future");
}
