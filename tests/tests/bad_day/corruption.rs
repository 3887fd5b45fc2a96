//! Flipped bits in the SSTables of real nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{build, wait};
use kv_types::op::Value;
use kv_types::rng::Rng;

use super::log;
use super::recovery::recover;

/// A value of about 1.4 KB that does not compress well.
pub(super) fn value(number: u32) -> String {
    (0..150).map(|part| (number * 150 + part).wrapping_mul(2_654_435_761).to_string()).collect()
}

/// Waits for a complete SSTable of a node. An idle node flushes.
pub(super) fn flushed_table(cluster: &Cluster, at: usize) -> PathBuf {
    let is_complete = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        bytes.rchunks(48).next().is_some_and(|footer| footer.starts_with(b"KVTT"))
    };
    wait::until("the keys are flushed", || {
        let entries = fs::read_dir(cluster.data_dir(at).join("tree")).unwrap();
        entries.map(|entry| entry.unwrap().path()).find(is_complete)
    })
}

/// A stopped cluster with 4,000 keys, their export, and a table of each node.
fn stopped_with_tables(node_count: usize) -> (Cluster, String, Vec<PathBuf>) {
    let mut cluster = Cluster::builder(node_count).options(&["--memory", "512MiB"]).start();
    let rows: String = (0..4_000).map(|number| format!("k{number},{}\n", value(number))).collect();
    cluster.kv("import - --no-header --timeout 60").input(rows).succeeds();
    let export = cluster.kv("export --timeout 60").succeeds().stdout;
    (0..node_count).for_each(|at| _ = flushed_table(&cluster, at));
    (0..node_count).for_each(|at| cluster.stop(at));
    // A compaction may have replaced a table meanwhile.
    let tables = (0..node_count).map(|at| flushed_table(&cluster, at)).collect();
    (cluster, export, tables)
}

/// Flips a bit so many thousandths into a file.
fn flip(path: &Path, position: u64) {
    let mut bytes = fs::read(path).unwrap();
    let offset = bytes.len() * position as usize / 1_000;
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn one_flipped_bit_on_every_node_costs_no_key() {
    for seed in 0..kv_features::scaled(1, 10) {
        let (mut cluster, before, tables) = stopped_with_tables(3);
        let mut rng = Rng::fork(seed, "corruption");
        // Each node in its own third, so that every key has an intact copy.
        for (third, table) in (0..).zip(&tables) {
            flip(table, third * 333 + 10 + rng.below(313));
        }
        (0..3).for_each(|at| cluster.restart(at));
        assert!(cluster.kv("export --timeout 60").succeeds().stdout == before, "seed {seed}");

        // A comparison makes every replica read the key.
        let swap = |number| format!("cas k{number} {} new\n", value(number));
        let swaps: String = (0..4_000).map(swap).collect();
        cluster.kv("--stop-on-error --timeout 60").input(swaps).succeeds();
        for (at, table) in tables.iter().enumerate() {
            wait::until("the table is rewritten", || (!table.exists()).then_some(()));
            assert!(!log(&cluster, at).contains("damaged-"), "seed {seed}: {}", log(&cluster, at));
        }
        let after = cluster.kv("export --timeout 60").succeeds().stdout;
        assert_eq!(after.lines().filter(|line| line.contains("new")).count(), 4_000);
        doctor_says(&cluster, "has repaired corruption");
    }
}

#[test]
fn a_corrupt_block_without_another_copy_costs_only_its_keys() {
    let (mut cluster, _, tables) = stopped_with_tables(1);
    flip(&tables[0], 500);
    let mut doctor = build::kv_node();
    doctor.args(["doctor", "--skip-probe", "--data-dir"]).arg(cluster.data_dir(0));
    let advice = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(advice.contains("serves its other keys"), "{advice}");

    cluster.restart(0);
    cluster.wait_until_ready();
    let lost = unreadable(&cluster.client());
    assert!((1..=8).contains(&lost.len()), "{lost:?}");
    let refused = cluster.kv(&format!("get {} --timeout 3", lost[0])).exits(3);
    refused.says("has corrupt data").says("the keys of").says("kv doctor");
    cluster.kv("put another key").succeeds();
    doctor_says(&cluster, "cannot read some keys");
    cluster.kv(&format!("put {} new --timeout 30", lost[0])).succeeds();
    cluster.check_values(&[(&lost[0], Some("new"))]);
}

fn doctor_says(cluster: &Cluster, text: &str) {
    let stdout = || String::from_utf8(cluster.kv("doctor").output().stdout).unwrap();
    wait::until(text, || stdout().contains(text).then_some(()));
}

/// Reads all keys of [`stopped_with_tables`], each of which must be right or fail for corruption. Returns the latter.
fn unreadable(client: &Client) -> Vec<String> {
    let hasty = client.with_deadline(Duration::from_secs(2));
    let mut lost = Vec::new();
    for number in 0..4_000 {
        let key = format!("k{number}");
        let found = match hasty.get(key.clone()) {
            Err(error) if error.to_string().contains("corrupt") => {
                lost.push(key);
                continue;
            }
            // A busy machine may miss the short deadline.
            result => result.or_else(|_| client.get(key)).unwrap(),
        };
        assert_eq!(found.unwrap().value, Value::string(value(number)));
    }
    lost
}

#[test]
fn a_write_that_meets_a_block_without_another_copy_costs_only_its_key() {
    let (mut cluster, _, tables) = stopped_with_tables(1);
    flip(&tables[0], 500);
    cluster.restart(0);
    let client = cluster.client().with_deadline(Duration::from_secs(60));
    let mut lost = Vec::new();
    for number in 0..4_000 {
        let (key, value) = (format!("k{number}"), value(number));
        let expected = kv_client::Expect::Value(Value::string(value.clone()));
        match client.cas(key.clone(), expected, value) {
            Ok(result) => assert!(result.applied, "{key}"),
            Err(error) if error.to_string().contains("corrupt") => lost.push(key),
            Err(error) => panic!("{key}: {error}"),
        }
    }
    assert!((1..=8).contains(&lost.len()), "{lost:?}");
    wait::until("the table is rewritten", || (!tables[0].exists()).then_some(()));
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(unreadable(&client), lost);
    doctor_says(&cluster, "has lost keys that had no other copy");
    let refused = cluster.kv("export").output();
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && said.contains("the keys of s"), "{said}");

    cluster.kv(&format!("put {} new", lost[0])).succeeds();
    cluster.check_values(&[(&lost[0], Some("new"))]);
    cluster.stop(0);
    let mut doctor = build::kv_node();
    doctor.args(["doctor", "--skip-probe", "--data-dir"]).arg(cluster.data_dir(0));
    Run::new(doctor).exits(1).says("has given it up");
}

#[test]
fn a_collection_whose_update_meets_a_lost_element_fails_as_a_whole() {
    let mut cluster = Cluster::builder(1).options(&["--memory", "512MiB"]).start();
    let line = |number| format!("hash set big f{number} {}\n", value(number));
    let fields: String = (0..1_000).map(line).collect();
    cluster.kv("batch --timeout 60").input(fields).succeeds();
    cluster.kv("put other value").succeeds();
    cluster.kv("cluster compact").succeeds();
    cluster.stop(0);
    flip_value(&flushed_table(&cluster, 0), 500);
    cluster.restart(0);
    for line in ["hash set big f500 new", "hash get big f1"] {
        let output = cluster.kv(line).line("--timeout 60").output();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains("lost") && said.contains("corruption"), "{line}: {said}");
    }
    cluster.kv("put big string").succeeds();
    cluster.check_values(&[("big", Some("string")), ("other", Some("value"))]);
}

/// A node whose hash `big` has lost an element.
fn with_incomplete_hash(setup: &str) -> Cluster {
    let mut cluster = Cluster::builder(1).options(&["--memory", "512MiB", "--shards", "1"]).start();
    let line = |number| format!("hash set big f{number} {}\n", value(number));
    let fields: String = (0..1_000).map(line).collect();
    cluster.kv("batch --timeout 60").input(fields).succeeds();
    cluster.kv(setup).succeeds();
    cluster.kv("cluster compact").succeeds();
    cluster.stop(0);
    flip_value(&table_with(&cluster, 0, 500), 500);
    cluster.restart(0);
    cluster.kv("put other value --timeout 60").succeeds();
    wait::until("the loss", || {
        cluster.kv("cluster compact").output();
        cluster.kv("hash get big f500 --timeout 1").output();
        log(&cluster, 0).contains("has lost keys").then_some(())
    });
    cluster
}

#[test]
fn accepting_the_loss_of_an_element_deletes_its_collection() {
    let cluster = with_incomplete_hash("hash set small field value");
    assert!(!cluster.kv("backup before.kvb").output().status.success());
    cluster.kv("cluster accept-loss --yes").succeeds();
    cluster.kv("backup after.kvb").succeeds().says("2 keys");
    cluster.kv("hash get big f1").exits(1);
}

#[test]
fn an_index_fails_rather_than_list_a_deleted_collection_that_had_lost_an_element() {
    let cluster = with_incomplete_hash("index create by_field --prefix big --field f500:text");
    cluster.kv("delete big").succeeds();
    let found = cluster.kv("index find by_field").arg(value(500)).output();
    assert!(String::from_utf8(found.stderr).unwrap().contains("has lost keys"));
}

#[test]
fn the_loss_of_the_records_of_leases_cannot_be_accepted() {
    let mut cluster = Cluster::builder(1).options(&["--shards", "1"]).start();
    let lease = cluster.kv("lease grant 1h").succeeds().stdout;
    cluster.kv(&format!("put leased yes --lease {}", lease.trim())).succeeds();
    cluster.client().put("key", value(1)).unwrap();
    cluster.kv("cluster compact").succeeds();
    cluster.stop(0);
    // So little data has only one block.
    flip_value(&table_with(&cluster, 0, 1), 1);
    cluster.restart(0);
    cluster.kv("put key new --timeout 60").succeeds();
    doctor_says(&cluster, "has lost keys");
    cluster.kv("cluster accept-loss --yes").exits(1).says("keyspace 'kv.system' may be lost");
}

#[test]
fn indexes_and_feeds_work_again_in_an_accepted_range() {
    let mut cluster = Cluster::builder(1).options(&["--shards", "2"]).start();
    (0..8).for_each(|number| _ = cluster.client().put(format!("k{number}"), "old").unwrap());
    cluster.client().put("big", value(1)).unwrap();
    cluster.kv("cluster compact").succeeds();
    cluster.stop(0);
    // The only block goes on from the first shard into the second, and so spans all internal rows of the first.
    flip_value(&table_with(&cluster, 0, 1), 1);
    cluster.restart(0);
    cluster.kv("get big --timeout 3").output();
    doctor_says(&cluster, "cannot read some keys");
    cluster.kv("cluster accept-loss --yes").succeeds();

    cluster.kv("index create by_name --prefix k --path $.name:text").succeeds();
    cluster.kv("feed on").succeeds();
    let before = cluster.client().put("first", "write").unwrap();
    (0..8).for_each(|number| {
        _ = cluster.client().put(format!("k{number}"), r#"{"name":"x"}"#).unwrap()
    });
    assert_eq!(cluster.kv("index find by_name x").succeeds().stdout.lines().count(), 8);
    cluster.kv(&format!("watch --prefix k --after {} --count 8", before.0)).succeeds();
}

#[test]
fn a_lease_ends_although_one_of_its_keys_is_lost() {
    let mut cluster = Cluster::builder(1).options(&["--shards", "1"]).start();
    let rows: String = (0..40).map(|number| format!("k{number:02},{}\n", value(number))).collect();
    cluster.kv("import - --no-header").input(rows).succeeds();
    let lease = cluster.kv("lease grant 1h").succeeds().stdout;
    for number in [0, 20] {
        let put = format!("put k{number:02} --lease {}", lease.trim());
        cluster.kv(&put).arg(value(number + 100)).succeeds();
    }
    cluster.kv("cluster compact").succeeds();
    cluster.stop(0);
    flip_value(&table_with(&cluster, 0, 100), 100);
    cluster.restart(0);
    cluster.kv(&format!("lease revoke {} --timeout 60", lease.trim())).succeeds();
    doctor_says(&cluster, "has lost keys");
    cluster.check_values(&[("k20", None)]);
}

/// Flips a bit of a [`value`] in a table.
fn flip_value(table: &Path, number: u32) {
    let mut bytes = fs::read(table).unwrap();
    let part = &value(number).into_bytes()[500..520];
    let at = bytes.windows(part.len()).position(|it| it == part).unwrap();
    bytes[at] ^= 1;
    fs::write(table, bytes).unwrap();
}

/// Three nodes with the same corrupt key, the first `running_count` of which have committed a write that needs it.
fn stalled_on_one_key(running_count: usize) -> Cluster {
    let (mut cluster, _, tables) = stopped_with_tables(3);
    tables.iter().for_each(|table| flip_value(table, 2_000));
    (0..running_count).for_each(|at| cluster.restart(at));
    cluster.kv("get k0 --timeout 60").succeeds();
    let hasty = cluster.client().with_deadline(Duration::from_secs(5));
    let expected = kv_client::Expect::Value(Value::string(value(2_000)));
    hasty.cas("k2000", expected, "new").unwrap_err();
    cluster
}

fn has_lost_only_one_block(cluster: &Cluster) -> Vec<String> {
    let lost = unreadable(&cluster.client().with_deadline(Duration::from_secs(60)));
    assert!(lost.contains(&"k2000".into()) && lost.len() <= 8, "{lost:?}");
    lost
}

#[test]
fn a_key_that_is_corrupt_on_every_replica_costs_only_its_block() {
    let mut cluster = stalled_on_one_key(2);
    // The third node may have an intact copy, so nothing is given up without it.
    doctor_says(&cluster, "cannot apply the writes");
    std::thread::sleep(Duration::from_secs(8));
    assert!((0..2).all(|at| !log(&cluster, at).contains("lost")), "{}", log(&cluster, 0));

    cluster.restart(2);
    (1..=3).for_each(|node| doctor_says(&cluster, &format!("n{node} has lost keys")));
    let lost = has_lost_only_one_block(&cluster);
    for at in 0..3 {
        cluster.stop(at);
        cluster.kv("get k0 --timeout 60").succeeds();
        assert_eq!(has_lost_only_one_block(&cluster), lost, "without node {at}");
        cluster.restart(at);
    }
    cluster.kv("put k2000 new --timeout 30").succeeds();
    assert_eq!(cluster.kv("get k2000").succeeds().stdout.trim(), "new");
}

#[test]
fn accepted_losses_read_as_absent_and_no_longer_fail_an_export() {
    let mut cluster = stalled_on_one_key(3);
    (1..=3).for_each(|node| doctor_says(&cluster, &format!("n{node} has lost keys")));
    doctor_says(&cluster, "'kv cluster accept-loss'");
    let lost = has_lost_only_one_block(&cluster);
    cluster.kv("cluster accept-loss").exits(2).says("--yes");
    cluster.kv("keyspace create other").succeeds();
    cluster
        .kv("cluster accept-loss --yes --keyspace other")
        .exits(2)
        .says("all keyspaces together");
    // The index would go on listing such keys.
    cluster.kv("index create by_name --prefix k --path $.name:text --timeout 60").succeeds();
    cluster.kv("cluster accept-loss --yes").exits(1).says("depend on the lost keys: by_name");
    assert_eq!(has_lost_only_one_block(&cluster), lost);
    // One of the lost keys may have that name.
    let found = cluster.kv("index find by_name somebody").output();
    assert!(String::from_utf8(found.stderr).unwrap().contains("has lost keys"));

    cluster.kv("index drop by_name").succeeds();
    cluster.kv("cluster accept-loss --yes").succeeds().says("now read as absent");
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.restart(at));
    let exported = cluster.kv("export --timeout 60").succeeds().stdout;
    assert_eq!(exported.lines().count(), 4_000 - lost.len());
    cluster.check_values(&[("k2000", None)]);
    assert!(cluster.client().cas("k2000", kv_client::Expect::Absent, "new").unwrap().applied);
    let has_no_losses = || cluster.kv("cluster accept-loss").output().status.success();
    wait::until("each node has replayed the acceptance", || has_no_losses().then_some(()));
}

#[test]
#[ignore = "slow"]
fn replicas_that_stall_at_different_entries_lose_no_key() {
    let mut cluster = Cluster::builder(3).options(&["--shards=1"]).start();
    let rows: String = (0..600).map(|number| format!("k{number:04},{}\n", value(number))).collect();
    cluster.kv("import - --no-header --timeout 60").input(rows).succeeds();
    cluster.kv("cluster compact").succeeds();
    // Nodes 2 and 3 will replay a write that needs their corrupt block, and node 1 has flushed after both.
    for (number, node) in [(100, 3), (200, 1)] {
        let (key, old) = (format!("k{number:04}"), Value::string(value(number)));
        cluster
            .client()
            .cas(key.clone(), kv_client::Expect::Value(old), value(number + 1_000))
            .unwrap();
        cluster.client().put("other", "value").unwrap();
        cluster.kv(&format!("cluster compact --node {node}")).succeeds();
    }
    (0..3).for_each(|at| cluster.kill(at));
    for (at, number) in [300, 100, 200].into_iter().enumerate() {
        flip_value(&table_with(&cluster, at, number), number);
        cluster.restart(at);
    }
    let client = cluster.client().with_deadline(Duration::from_secs(60));
    for number in 0..600 {
        let expected = value(if [100, 200].contains(&number) { number + 1_000 } else { number });
        let found = client.get(format!("k{number:04}")).unwrap().unwrap();
        assert_eq!(found.value, Value::string(expected));
    }
    cluster.kv("export --timeout 60").succeeds();
}

fn table_with(cluster: &Cluster, at: usize, number: u32) -> PathBuf {
    let part = &value(number).into_bytes()[500..520];
    let paths =
        fs::read_dir(cluster.data_dir(at).join("tree")).unwrap().map(|it| it.unwrap().path());
    paths
        .into_iter()
        .find(|it| fs::read(it).unwrap().windows(part.len()).any(|it| it == part))
        .unwrap()
}

#[test]
#[ignore = "slow"]
fn a_shard_goes_on_when_the_last_node_that_might_have_a_key_is_replaced() {
    let mut cluster = stalled_on_one_key(2);
    cluster.start_another(true);
    wait::until("a new member", || {
        cluster.client().map().ok().filter(|it| it.map.members.len() == 4)
    });
    cluster.kv("cluster replace-node 3 4 --timeout 120").succeeds();
    has_lost_only_one_block(&cluster);
}

#[test]
fn a_key_that_is_corrupt_on_all_remaining_replicas_costs_only_its_block_after_a_recovery() {
    let mut cluster = stalled_on_one_key(2);
    doctor_says(&cluster, "'kv-node recover'");
    (0..2).for_each(|at| cluster.stop(at));
    recover(&cluster, 0, "recover --yes").succeeds();
    cluster.restart(0);
    has_lost_only_one_block(&cluster);
    cluster.kv("put k2000 new --timeout 30").succeeds();
}

/// A stopped cluster with the same keys in an eventual keyspace, and a flipped bit on each of its first nodes.
fn eventual_with_flips(replica_count: u32, positions: &[u64]) -> (Cluster, Vec<PathBuf>) {
    let mut cluster = Cluster::builder(3).options(&["--memory", "512MiB"]).start();
    let quorum = format!("--replicas {replica_count} --write {replica_count}");
    cluster.kv(&format!("keyspace create carts --eventual {quorum}")).succeeds();
    let copies = 3 / replica_count;
    let row = |number| format!("k{number},{}\n", value(number % 4_000));
    let rows: String = (0..4_000 * copies).map(row).collect();
    cluster.kv("import - --no-header --keyspace carts --timeout 60").input(rows).succeeds();
    // That flushes. Anti-entropy keeps the nodes from being idle.
    cluster.kv("cluster compact").succeeds();
    (0..3).for_each(|at| cluster.stop(at));
    let tables: Vec<PathBuf> = (0..positions.len()).map(|at| flushed_table(&cluster, at)).collect();
    tables.iter().zip(positions).for_each(|(table, position)| flip(table, *position));
    (0..3).for_each(|at| cluster.restart(at));
    cluster.wait_until_ready();
    (cluster, tables)
}

#[test]
fn corrupt_eventual_keys_on_two_nodes_come_back_from_the_third() {
    let (mut cluster, tables) = eventual_with_flips(3, &[300, 600]);
    // A read of all replicas meets the corruption. Such a read of a corrupt key fails until that is filled again.
    cluster.kv("keyspace alter carts --read 3").succeeds();
    let carts = cluster.client().with_deadline(Duration::from_secs(90)).keyspace("carts").unwrap();
    for number in 0..4_000 {
        let found = carts.get(format!("k{number}")).unwrap().unwrap();
        assert_eq!(found.value, Value::string(value(number)));
    }
    for (at, table) in tables.iter().enumerate() {
        wait::until("the table is rewritten", || (!table.exists()).then_some(()));
        assert!(!log(&cluster, at).contains("damaged-"), "{}", log(&cluster, at));
    }
    let has_converged = || cluster.kv("keyspace status carts").output().status.success();
    wait::until("the replicas are equal", || has_converged().then_some(()));
    cluster.kv("keyspace alter carts --read 1").succeeds();
    cluster.stop(2);
    assert_eq!(unreadable(&carts), [""; 0]);
}

/// The number of keys that fail. None may be absent or wrong.
fn failure_count(cluster: &Cluster, key_count: u32) -> usize {
    let carts = cluster.client().keyspace("carts").unwrap().with_deadline(Duration::from_secs(2));
    let fails = |number: &u32| match carts.get(format!("k{number}")) {
        Ok(found) => {
            assert_eq!(found.unwrap().value, Value::string(value(number % 4_000)));
            false
        }
        Err(_) => true,
    };
    (0..key_count).filter(fails).count()
}

#[test]
fn eventual_keys_that_all_replicas_have_lost_do_not_read_as_absent() {
    let (cluster, _) = eventual_with_flips(3, &[300, 300, 300]);
    assert!(failure_count(&cluster, 4_000) > 0);
    doctor_says(&cluster, "has lost");
    let count = failure_count(&cluster, 4_000);
    assert!((1..=10).contains(&count), "{count} keys fail");
}

#[test]
fn lost_eventual_keys_stay_lost_after_their_node_has_left() {
    let (cluster, _) = eventual_with_flips(1, &[300]);
    // The move finds the corruption.
    cluster.kv("cluster remove-node 1 --timeout 120").succeeds();
    let count = failure_count(&cluster, 12_000);
    assert!((1..=10).contains(&count), "{count} keys fail");
}

#[test]
fn a_corrupt_block_of_an_unreplicated_eventual_keyspace_costs_only_its_keys() {
    let (cluster, tables) = eventual_with_flips(1, &[300, 600]);
    let failures = || failure_count(&cluster, 12_000);
    failures();
    tables.iter().for_each(|it| wait::until("it is rewritten", || (!it.exists()).then_some(())));
    doctor_says(&cluster, "in keyspace carts");
    let count = failures();
    assert!((2..=30).contains(&count), "{count} keys fail");
}

#[test]
fn a_flipped_bit_in_the_last_write_does_not_undo_it_silently() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client();
    client.put("key", "old").unwrap();
    client.put("key", "the newest value").unwrap();
    cluster.kill(0);
    let path = cluster.data_dir(0).join("wal-0000000000000001.log");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(6).rposition(|it| it == b"newest").unwrap();
    // As if the node had died before it could write another batch.
    let next = bytes[at..].windows(4).position(|it| it == b"KVWB");
    next.into_iter().for_each(|next| bytes[at + next..].fill(0));
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let mut doctor = build::kv_node();
    doctor.args(["doctor", "--skip-probe", "--data-dir"]).arg(cluster.data_dir(0));
    Run::new(doctor).exits(1).says("wal-0000000000000001.log");
    cluster.restart(0);
    cluster.kv("get key --timeout 3").exits(3);
}
