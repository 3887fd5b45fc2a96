//! SSTables that this release has flushed, compressed and compacted, under the binary of the last one.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_client::{Bytes, Value, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::release::{LAST, Release};
use kv_tests::wait;
use kv_types::rng::Rng;

const KEY_COUNT: u64 = 6_000;
/// With a hundred writes each, they fill more memtables than start a compaction.
const BATCH_COUNT: u64 = 100;

/// 10 kB, of which half compresses.
fn value(seed: u64) -> Bytes {
    let mut rng = Rng::fork(seed, "value");
    (0..625).flat_map(|_| rng.next_u64().to_le_bytes()).chain([0; 5_000]).collect()
}

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn the_releases_take_turns_on_one_directory_through_flushes_and_compactions() {
    let old = Release::build(LAST);
    let options = ["--shards", "2", "--memory", "512MiB", "--retention", "1"];
    let mut cluster = Cluster::builder(1).options(&options).prepare();
    let (mut rng, mut seeds) = (Rng::fork(1, "writes"), BTreeMap::new());
    for turn in 0..5 {
        if turn % 2 == 0 {
            cluster.start_with(0, old.kv_node(&cluster.command(0)));
        } else {
            cluster.restart(0);
        }
        cluster.wait_until_ready();
        let client = cluster.client().with_deadline(Duration::from_secs(60));
        let assert_intact = |seeds: &BTreeMap<u64, u64>| {
            for key in 0..KEY_COUNT {
                let found = client.get(key.to_string()).unwrap().map(|found| found.value);
                let expected = seeds.get(&key).map(|seed| Value::string(value(*seed)));
                assert!(found == expected, "key {key} in turn {turn}");
            }
        };
        assert_intact(&seeds);
        for _ in 0..BATCH_COUNT {
            let mut batch = WriteBatch::new();
            for _ in 0..100 {
                let (key, seed) = (rng.below(KEY_COUNT), rng.next_u64());
                if seed % 8 == 0 {
                    seeds.remove(&key);
                    batch.delete(key.to_string());
                } else {
                    seeds.insert(key, seed);
                    batch.put(key.to_string(), value(seed));
                }
            }
            client.write_batch(batch).unwrap();
        }
        if turn == 4 {
            assert_intact(&seeds);
        }
        // Compaction keeps pace with the writes, so it is cut off too.
        cluster.kill(0);
    }
}

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn the_garbage_that_the_last_release_has_left_is_reclaimed() {
    let old = Release::build(LAST);
    let options = ["--shards", "2", "--memory", "512MiB", "--retention", "2"];
    let mut cluster = Cluster::builder(1).options(&options).prepare();
    cluster.start_with(0, old.kv_node(&cluster.command(0)));
    cluster.wait_until_ready();
    let tree = cluster.data_dir(0).join("tree");
    let tree_bytes = || -> u64 {
        let files = std::fs::read_dir(&tree).unwrap();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    };
    let client = cluster.client().with_deadline(Duration::from_secs(60));
    let write_all = |value: &dyn Fn(u64) -> Bytes| {
        for first in (0..3_000).step_by(100) {
            let mut batch = WriteBatch::new();
            (first..first + 100).for_each(|key: u64| _ = batch.put(key.to_string(), value(key)));
            client.write_batch(batch).unwrap();
        }
    };
    write_all(&value);
    wait::until("the values are flushed", || (tree_bytes() > 25_000_000).then_some(()));
    // That release does not count a replaced string as garbage.
    write_all(&|_| "x".into());
    cluster.stop(0);
    assert!(tree_bytes() > 25_000_000);

    cluster.restart(0);
    cluster.wait_until_ready();
    cluster.kv("cluster upgrade").succeeds();
    wait::until("the space is free", || (tree_bytes() < 2_000_000).then_some(()));
    assert_eq!(client.get("2999").unwrap().unwrap().value, Value::string("x"));
}
