//! Eventual keyspaces beside the other features.

use kv_client::blocking::Client;
use kv_client::values::ErrorKind;
use kv_client::{Expect, Setting, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::fails;

/// Runs a command that ends with this code, and returns all that it prints.
#[track_caller]
fn kv(cluster: &Cluster, line: &str, code: i32) -> String {
    let output = cluster.kv(&line.split(' ').collect::<Vec<&str>>(), "");
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn create(cluster: &Cluster, name: &str, options: &str) -> Client {
    kv(cluster, &format!("keyspace create {name} --eventual {options}"), 0);
    cluster.client().keyspace(name).unwrap()
}

#[test]
fn what_cannot_merge_is_refused_and_changes_nothing() {
    let cluster = Cluster::raised(1);
    let (strict, plain, carts) = (
        cluster.client(),
        create(&cluster, "plain", "--write 1"),
        create(&cluster, "carts", "--siblings"),
    );
    fails(plain.cas("k", Expect::Absent, "v"), ErrorKind::Invalid);
    fails(plain.list("k").push_back(["v"]), ErrorKind::Invalid);
    fails(plain.write_batch(WriteBatch::new().put("k", "v").clone()), ErrorKind::Invalid);
    fails(plain.transact(|txn| txn.counter("k").add(1)), ErrorKind::Invalid);
    fails(plain.put("k", vec![0; 40 << 20]), ErrorKind::TooLarge);
    fails(plain.put("k", vec![0; 1 << 20]), ErrorKind::TooLarge);
    fails(plain.with_quorum(4).put("k", "v"), ErrorKind::Invalid);
    fails(plain.begin_read_only_at(strict.put("now", "").unwrap()).get("k"), ErrorKind::Invalid);
    fails(plain.siblings("k"), ErrorKind::Invalid);
    fails(strict.siblings("k"), ErrorKind::Invalid);
    fails(
        carts.resolve("k", carts.siblings("other").unwrap().token, Some("v".into())),
        ErrorKind::Invalid,
    );
    fails(strict.alter_keyspace("plain", &[Setting::Replicas(None)]), ErrorKind::Invalid);
    fails(strict.alter_keyspace("plain", &[Setting::Siblings]), ErrorKind::Invalid);
    // The outcome is unknown if the deadline falls between an attempt and its refusal.
    let line: Vec<&str> = "--keyspace plain --quorum 2 --timeout 2 put k v".split(' ').collect();
    let output = wait::until("a refusal", || {
        Some(cluster.kv(&line, "")).filter(|it| it.status.code() != Some(4))
    });
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("the quorum is 2 nodes"),
        "{output:?}"
    );
    for options in [
        "--replicas 3",
        "--write 1",
        "--eventual --read 4",
        "--eventual --replicas 0",
        "--eventual --retention 1h",
    ] {
        kv(&cluster, &format!("keyspace create wrong {options}"), 2);
    }
    let mixed = cluster.kv(&[], "begin\nput k 1\nuse plain\nput k 2\ncommit\n");
    assert!(
        String::from_utf8_lossy(&mixed.stderr).contains("do not support transactions"),
        "{mixed:?}"
    );
    assert_eq!([&strict, &plain, &carts].map(|it| it.get("k").unwrap()), [None, None, None]);

    plain.put("k", "v").unwrap();
    strict.drop_keyspace("plain").unwrap();
    fails(
        wait::until("the drop", || Some(plain.get("k")).filter(Result::is_err)),
        ErrorKind::NoKeyspace,
    );
    assert_eq!(create(&cluster, "plain", "--read 1").get("k").unwrap(), None);
}

#[test]
fn a_backup_has_all_types_and_all_siblings() {
    let (cluster, copy) = (Cluster::raised(1), Cluster::raised(1));
    let (plain, carts) =
        (create(&cluster, "plain", "--replicas 2"), create(&cluster, "carts", "--siblings"));
    let dir = cluster.path("backups").display().to_string();
    for value in ["milk", "tea"] {
        carts.put("ann", value).unwrap();
        plain.set("set").add([value]).unwrap();
        plain.hash("hash").set(value, "1").unwrap();
        plain.sorted_set("board").add([(value, 1.5)]).unwrap();
        plain.counter("count").add(2).unwrap();
        kv(&cluster, "--keyspace plain expire set 2130-01-31T12:00:00Z", 0);
        kv(&cluster, &format!("backup {dir}"), 0);
    }
    kv(&copy, &format!("restore {dir}"), 0);
    for (line, count) in
        [("keyspace list", 4), ("--keyspace carts export", 2), ("--keyspace plain export", 7)]
    {
        let text = kv(&copy, line, 0);
        assert_eq!((text.lines().count(), &text), (count, &kv(&cluster, line, 0)));
    }
    kv(&copy, "--keyspace plain delete --prefix h --yes", 0);
    assert_eq!(kv(&copy, "--keyspace plain keys --reverse", 0), "set\ncount\nboard\n");
}

#[test]
fn a_leaving_node_hands_its_keys_over_and_a_dead_one_needs_force() {
    let mut cluster = Cluster::raised(3);
    let (carts, mut batch) = (create(&cluster, "carts", "--replicas 1"), WriteBatch::new());
    (0..2_000).for_each(|number| _ = batch.put(format!("k{number}"), "v"));
    carts.write_each(batch).unwrap();
    let settle = |count: usize| {
        wait::until("the moves", || {
            carts
                .keyspace_status("carts")
                .ok()
                .filter(|it| it.is_converged() && it.nodes.len() == count)
        })
    };
    (0..2).for_each(|_| _ = cluster.start_another(true));
    settle(5);
    kv(&cluster, "cluster remove-node 2", 0);
    assert_eq!(kv(&cluster, "--keyspace carts count", 0), "2000\n");
    kv(&cluster, "keyspace alter carts --replicas 2", 0);
    assert_eq!(settle(4).nodes.values().map(|it| it.keys).sum::<u64>(), 4_000);

    cluster.kill(2);
    assert!(kv(&cluster, "cluster remove-node 3", 2).contains("its last writes to carts"));
    assert!(kv(&cluster, "cluster remove-node 3 --force", 0).contains("its last writes to carts"));
    assert_eq!(settle(3).nodes.values().map(|it| it.keys).sum::<u64>(), 4_000);
}
