//! Eventual keyspaces beside the other features.

use kv_client::blocking::Client;
use kv_client::values::ErrorKind;
use kv_client::{Expect, Setting, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;
use kv_tests::wait;

use super::fails;

fn create(cluster: &Cluster, name: &str, options: &str) -> Client {
    cluster.kv(&format!("keyspace create {name} --eventual {options}")).succeeds();
    cluster.client().keyspace(name).unwrap()
}

#[test]
fn what_cannot_merge_is_refused_and_changes_nothing() {
    let cluster = Cluster::start(1);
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
    let line = "--keyspace plain --quorum 2 --timeout 2 put k v";
    let output = wait::until("a refusal", || {
        Some(cluster.kv(line).output()).filter(|it| it.status.code() != Some(4))
    });
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    Printed::from(&output).says("the quorum is 2 nodes");
    for options in [
        "--replicas 3",
        "--write 1",
        "--eventual --read 4",
        "--eventual --replicas 0",
        "--eventual --retention 1h",
    ] {
        cluster.kv(&format!("keyspace create wrong {options}")).exits(2);
    }
    let mixed = cluster.kv("").input("begin\nput k 1\nuse plain\nput k 2\ncommit\n").output();
    Printed::from(&mixed).says("do not support transactions");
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
    let (cluster, copy) = (Cluster::start(1), Cluster::start(1));
    let (plain, carts) =
        (create(&cluster, "plain", "--replicas 2"), create(&cluster, "carts", "--siblings"));
    let dir = cluster.path("backups").display().to_string();
    for value in ["milk", "tea"] {
        carts.put("ann", value).unwrap();
        plain.set("set").add([value]).unwrap();
        plain.hash("hash").set(value, "1").unwrap();
        plain.sorted_set("board").add([(value, 1.5)]).unwrap();
        plain.counter("count").add(2).unwrap();
        cluster.kv("--keyspace plain expire set 2130-01-31T12:00:00Z").succeeds();
        cluster.kv(&format!("backup {dir}")).succeeds();
    }
    copy.kv(&format!("restore {dir}")).succeeds();
    for (line, count) in
        [("keyspace list", 4), ("--keyspace carts export", 2), ("--keyspace plain export", 7)]
    {
        let text = copy.kv(line).succeeds().all();
        assert_eq!((text.lines().count(), &text), (count, &cluster.kv(line).succeeds().all()));
    }
    copy.kv("--keyspace plain delete --prefix h --yes").succeeds();
    assert_eq!(copy.kv("--keyspace plain keys --reverse").succeeds().all(), "set\ncount\nboard\n");
}

#[test]
fn a_leaving_node_hands_its_keys_over_and_a_dead_one_needs_force() {
    let mut cluster = Cluster::start(3);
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
    cluster.kv("cluster remove-node 2").succeeds();
    assert_eq!(cluster.kv("--keyspace carts count").succeeds().all(), "2000\n");
    cluster.kv("keyspace alter carts --replicas 2").succeeds();
    assert_eq!(settle(4).nodes.values().map(|it| it.keys).sum::<u64>(), 4_000);

    cluster.kill(2);
    cluster.kv("cluster remove-node 3").exits(2).says("its last writes to carts");
    cluster.kv("cluster remove-node 3 --force").succeeds().says("its last writes to carts");
    assert_eq!(settle(3).nodes.values().map(|it| it.keys).sum::<u64>(), 4_000);
}

#[test]
fn a_stored_key_is_never_reported_missing_while_its_only_replica_is_down() {
    let mut cluster = Cluster::builder(3).options(&["--shards", "16"]).start();
    let cache: Client = create(&cluster, "cache", "--replicas 1");
    let keys: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| _ = cache.put(key.clone(), "v").unwrap());
    cluster.kill(1);
    let mut unavailable: Vec<&String> = Vec::new();
    for key in &keys {
        match cache.get(key.clone()) {
            Ok(found) => assert!(found.is_some(), "{key} is reported missing"),
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                unavailable.push(key);
            }
        }
    }
    let key: &str = unavailable.first().expect("the node had keys");
    cluster.kv(&format!("--keyspace cache get {key}")).exits(3).says("no replica of the key");
    cluster.kv(&format!("--keyspace cache expire {key} 1h")).exits(3);
    cache.put(key.to_owned(), "new").unwrap();
    assert!(cache.get(key.to_owned()).unwrap().is_some());

    // Removing a member says nothing about the others.
    let key: &str = unavailable[1];
    cache.set(key.to_owned()).remove(["a"]).unwrap();
    assert!(cache.set(key.to_owned()).len().unwrap_err().is_retryable());

    // An import reads the types of its keys first.
    cluster.client().set(key.to_owned()).add(["b"]).unwrap();
    let exported: String = cluster.kv("export").succeeds().all();
    cluster.kv("--keyspace cache import -").input(&exported).succeeds();
    assert!(cache.set(key.to_owned()).contains("b").unwrap());
}

fn start_with_a_full_disk(cluster: &mut Cluster, at: usize) {
    // The largest reserve is 1 TiB, which is more than the data directory has.
    cluster.restart_with_reserve(at, 1 << 20);
    wait::until("a full disk", || cluster.status(at).filter(|status| status.is_full));
}

/// Leaves a write on n3 alone, and stops all nodes, which loses its hints.
fn cluster_with_a_write_on_one_node() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.kv("keyspace create loose --eventual --write 2").succeeds();
    cluster.kv("--keyspace loose put first 1").succeeds();
    wait::until("an export without a warning", || {
        cluster.kv("--keyspace loose export").succeeds().stderr.is_empty().then_some(())
    });
    (0..2).for_each(|at| cluster.kill(at));
    cluster.kv("--keyspace loose put lonely 2 --quorum 1").succeeds();
    cluster.kv("--keyspace loose export").succeeds().says("may lack recent writes");
    cluster.kill(2);
    cluster
}

#[test]
fn an_export_is_complete_or_warns_while_the_only_node_with_a_write_restarts() {
    let mut cluster = cluster_with_a_write_on_one_node();
    (0..2).for_each(|at| cluster.restart(at));
    let export = |cluster: &Cluster| cluster.kv("--keyspace loose export").succeeds().all();
    wait::until("a warning", || {
        export(&cluster).contains("1 of 3 nodes did not respond").then_some(())
    });
    cluster.restart(2);
    let unwarned =
        wait::until("no warning", || Some(export(&cluster)).filter(|it| !it.contains("may lack")));
    assert!(unwarned.contains("lonely"), "{unwarned}");
}

#[test]
#[ignore = "slow"]
fn an_export_warns_if_full_disks_keep_the_replicas_apart() {
    let mut cluster = cluster_with_a_write_on_one_node();
    (0..3).for_each(|at| start_with_a_full_disk(&mut cluster, at));
    wait::until("a warning", || {
        cluster
            .kv("--keyspace loose export")
            .succeeds()
            .stderr
            .contains("has not received them")
            .then_some(())
    });
}

#[test]
fn a_backup_avoids_a_replica_with_a_full_disk_and_warns_of_it() {
    const KEY_COUNT: usize = 100;
    let mut cluster = Cluster::start(3);
    cluster.kv("keyspace create loose --eventual --write 2").succeeds();
    cluster.kv("--keyspace loose put first 1").succeeds();
    cluster.stop(0);
    start_with_a_full_disk(&mut cluster, 0);
    let puts: String = (1..KEY_COUNT).map(|number| format!("put {number} v\n")).collect();
    cluster.kv("--keyspace loose").input(&puts).succeeds();
    std::thread::scope(|scope| {
        for command in ["backup all.kvb", "--keyspace loose export all.jsonl"] {
            let run = cluster.kv(command);
            scope.spawn(|| run.succeeds().says("may lack recent writes").says("100 keys"));
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_keyspace_without_a_reachable_replica_can_be_excluded_from_a_backup() {
    let mut cluster = Cluster::builder(3).options(&["--shards", "16"]).start();
    create(&cluster, "cache", "--replicas 1");
    let script = "put a 1\nuser add ann --no-password\nrole add cached\n\
                  role grant cached read cache\n";
    cluster.kv("--stop-on-error").input(script).succeeds();
    cluster.kill(1);
    cluster.kv("count --timeout 60").succeeds();
    cluster
        .kv("backup all.kvb --timeout 3")
        .exits(3)
        .says("keyspace 'cache' are unavailable")
        .says("--exclude cache");
    cluster.kv("backup directory --exclude cache").exits(2).says("a file");
    cluster.kv("backup rest.kvb --exclude default").exits(2).says("not an eventual keyspace");
    let printed: Printed = cluster.kv("backup rest.kvb --exclude cache").succeeds();
    assert!(!printed.all().contains("warning"), "{}", printed.all());

    let target = Cluster::start(1);
    let lost = "role 'cached': read on keyspace 'cache', which is not in the backup";
    let restore = |options: &str| target.kv("restore").arg(cluster.path("rest.kvb")).line(options);
    restore("").exits(2).says("keyspace 'cache' is excluded");
    restore("--allow-incomplete cache").succeeds().says(lost);
    restore("--only default --into copy").succeeds();
    target.check_values(&[("a", Some("1"))]);
    assert!(!target.kv("keyspace list").succeeds().stdout.contains("cache"));
}
