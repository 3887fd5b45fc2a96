//! Write and space amplification of the LSM tree, at a scale of 1 to 256 of a node with `--memory 512MiB` and 10 GB.

use std::sync::Arc;

use bytes::Bytes;
use kv_storage::lsm::{Tree, TreeOptions, Watermarks};
use kv_storage::vfs::SimDisk;
use kv_types::id::Timestamp;
use kv_types::machine::{LocalShardId, StoredKey};
use kv_types::rng::Rng;

const SCALE: u64 = 256;
const VALUE_BYTES: usize = 1_000;
const KEY_COUNT: u64 = 10_000_000 / SCALE;

/// Inserts random keys, and prints the bytes written and the peak disk use, in percent of the data.
pub(crate) fn count() -> anyhow::Result<()> {
    let disk = SimDisk::new();
    let options = TreeOptions {
        memtable_bytes: (16 << 20) / SCALE,
        table_bytes: (16 << 20) / SCALE,
        ..TreeOptions::new(1)
    };
    let (mut tree, _) = Tree::open(Arc::new(disk.clone()), "tree", options)?;
    let mut rng = Rng::fork(1, "keys");
    let (mut data_bytes, mut peak_bytes): (u64, u64) = (0, 0);
    for version in 1..=KEY_COUNT {
        let mut key: Vec<u8> = StoredKey::prefix(LocalShardId(1), &crate::key(rng.next_u64()));
        key.extend((!version).to_be_bytes());
        let row_bytes = (key.len() + VALUE_BYTES) as u64;
        tree.write(&[(key, [1; VALUE_BYTES])]);
        if tree.should_seal() {
            while tree.sealed_count() > 0 {
                tree.flush_step(u64::MAX)?;
            }
            tree.seal(Bytes::new(), Watermarks::everywhere(Timestamp(version)));
        }
        tree.pay(row_bytes)?;
        data_bytes += row_bytes;
        peak_bytes = peak_bytes.max(disk.used_space());
    }
    println!("tree-writes percent {}", 100 * disk.counters().bytes_written / data_bytes);
    println!("tree-space percent {}", 100 * peak_bytes / data_bytes);
    Ok(())
}
