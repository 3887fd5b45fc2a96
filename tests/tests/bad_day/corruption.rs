//! Flipped bits in the SSTables of real nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::{build, wait};
use kv_types::op::Value;
use kv_types::rng::Rng;

use super::log;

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
    let (hasty, patient) =
        (cluster.client().with_deadline(Duration::from_secs(2)), cluster.client());
    let mut lost = Vec::new();
    for number in 0..4_000 {
        let key = format!("k{number}");
        let found = match hasty.get(key.clone()) {
            Err(error) if error.to_string().contains("corrupt") => {
                lost.push(key);
                continue;
            }
            // A busy machine may miss the short deadline.
            result => result.or_else(|_| patient.get(key)).unwrap(),
        };
        assert_eq!(found.unwrap().value, Value::string(value(number)));
    }
    assert!((1..=8).contains(&lost.len()), "{lost:?}");
    for line in [format!("get {}", lost[0]), format!("put {} new", lost[0])] {
        let refused = cluster.kv(&format!("{line} --timeout 3")).exits(3);
        refused.says("has corrupt data").says("the keys of").says("kv doctor");
    }
    cluster.kv("put another key").succeeds();
    doctor_says(&cluster, "cannot read some keys");
}

fn doctor_says(cluster: &Cluster, text: &str) {
    let stdout = || String::from_utf8(cluster.kv("doctor").output().stdout).unwrap();
    wait::until(text, || stdout().contains(text).then_some(()));
}
