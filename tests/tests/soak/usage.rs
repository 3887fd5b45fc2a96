//! Memory, open files and disk use over time.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use kv_tests::cluster::Cluster;

const MEMORY_MIB_MAX: u64 = 512;

/// The samples of each resource.
#[derive(Default)]
pub(super) struct Usage(BTreeMap<String, Vec<u64>>);

impl Usage {
    /// Measures all nodes, which must be running, and prints one line.
    pub(super) fn sample(&mut self, cluster: &mut Cluster, elapsed: Duration) {
        let mut sample =
            vec![("backups MiB".to_owned(), disk_bytes(&cluster.path("backups")) >> 20)];
        for at in 0..cluster.size() {
            let disk_mib = disk_bytes(&cluster.data_dir(at)) >> 20;
            let node = cluster.node(at);
            let peak_mib = node.memory_kib("VmHWM") >> 10;
            assert!(peak_mib <= MEMORY_MIB_MAX, "node {at} has used {peak_mib} MiB of memory");
            let file_count =
                fs::read_dir(format!("/proc/{}/fd", node.child().id())).unwrap().count();
            let measured = [
                ("memory MiB", node.memory_kib("VmRSS") >> 10),
                ("files", file_count as u64),
                ("disk MiB", disk_mib),
            ];
            sample.extend(measured.map(|(name, amount)| (format!("n{} {name}", at + 1), amount)));
        }
        let line: Vec<String> =
            sample.iter().map(|(name, amount)| format!("{name} {amount}")).collect();
        println!("{} s: {}", elapsed.as_secs(), line.join(", "));
        for (name, amount) in sample {
            self.0.entry(name).or_default().push(amount);
        }
    }

    /// The resources whose use has not leveled off.
    pub(super) fn growing(&self) -> Vec<String> {
        let growing = self.0.iter().filter(|(_, samples)| !levels_off(samples));
        growing.map(|(name, _)| name.clone()).collect()
    }
}

/// Compares the two quarters after the first hour, which is the longest retention period. It takes their means, because
/// restarts make each resource a sawtooth, and a compaction can double disk use for a moment.
fn levels_off(samples: &[u64]) -> bool {
    let mut quarters =
        samples.rchunks(samples.len() / 4).map(|quarter| quarter.iter().sum::<u64>());
    let (last, before) = (quarters.next().unwrap(), quarters.next().unwrap());
    last * 10 <= before * 11
}

/// Files can disappear while they are counted.
fn disk_bytes(path: &Path) -> u64 {
    let own = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    own + entries.map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}

#[test]
fn a_sawtooth_levels_off_and_a_leak_beneath_it_does_not() {
    let samples = |leak: u64| Vec::from_iter((0..200).map(|at| 1_000 + at % 25 * 30 + at * leak));
    assert!(levels_off(&samples(0)));
    assert!(!levels_off(&samples(6)));
}
