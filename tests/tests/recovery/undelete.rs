//! `kv undelete`, and `--at` with a time or an age.

use std::thread;
use std::time::Duration;

use kv_gate::Reply;
use kv_tests::doors::{Connection, Doors};
use serde_json::Value;

use super::{export, kv, script};

#[test]
fn a_flushall_is_undone_except_for_newer_expired_and_leased_keys() {
    let doors = Doors::start(1);
    let (cluster, mut redis): (_, Connection) = (&doors.cluster, doors.connect(0));
    script(cluster, "put plain 1\nput lasting 2 --ttl 1h\nhash set h f v\nput newer new\n");
    let elements: Vec<String> = (0..9_000).map(|number| number.to_string()).collect();
    cluster.client().list("long").push_back(elements).unwrap();
    let expected: String = export(cluster, "");
    let lease: String = kv(cluster, "lease grant 1h", 0);
    script(
        cluster,
        &format!("put leased 1 --lease {}\nput newer old\nput brief 1 --ttl 2s\n", lease.trim()),
    );
    let backup: String =
        kv(cluster, &format!("--output json backup {}", cluster.path("all.kvb").display()), 0);
    let backup: Value = serde_json::from_str(&backup).unwrap();
    let undelete: String = format!("undelete --prefix= --at {}", backup["time"].as_str().unwrap());
    thread::sleep(Duration::from_secs(4));
    redis.send(&[["FLUSHALL"]]);
    assert!(!matches!(redis.next_reply().unwrap(), Reply::Error(_)));
    kv(cluster, "put newer new", 0);

    assert!(kv(cluster, &undelete, 2).contains("would restore 4 deleted keys"));
    kv(cluster, "get plain", 1);
    assert!(kv(cluster, &format!("{undelete} --yes"), 0).contains("restored 4 keys"));
    assert!(export(cluster, "") == expected, "{}", kv(cluster, "keys", 0));
    assert!(kv(cluster, &format!("{undelete} --yes"), 1).contains("restored 0 keys"));
    assert!(kv(cluster, "get plain --at 0s", 0).starts_with('1'));
    kv(cluster, "get plain --at 5m", 1);
    assert!(kv(cluster, "get plain --at 2999-01-01T00:00:00Z", 2).contains("in the future"));
}
