//! What compactions write, the room that they take, and the room that they give back.

use super::*;
use crate::mutants::{Mutant, finds};

const KEYS: u32 = 2_000;
const VALUE: [u8; 100] = [1; 100];
const TOMBSTONE: [u8; 1] = [0];

/// Spreads consecutive numbers over all keys.
fn scattered(number: u32) -> Vec<u8> {
    prefix(1, &number.wrapping_mul(2_654_435_761).to_be_bytes())
}

fn table_bytes(tree: &Tree) -> u64 {
    tree.stats().level_bytes.iter().sum()
}

/// Writes keys as an engine does, which pays for each write. Returns the peak size of all files.
fn write(
    disk: &SimDisk,
    tree: &mut Tree,
    keys: impl Iterator<Item = u32>,
    version: u64,
    value: &[u8],
) -> u64 {
    let mut peak: u64 = 0;
    for key in keys {
        let key = stored_key(&scattered(key), version);
        tree.write(&[(&key, value)]);
        tree.pay((key.len() + value.len()) as u64).unwrap();
        if tree.should_seal() {
            seal(tree, version, version - 1);
        }
        peak = peak.max(disk.used_space());
    }
    peak
}

fn filled(disk: &SimDisk, options: TreeOptions) -> Tree {
    let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
    write(disk, &mut tree, 0..KEYS, 1, &VALUE);
    seal(&mut tree, 1, 1);
    settle(&mut tree).unwrap();
    tree
}

/// Raises the watermark to a version, and collects the garbage.
fn collect(tree: &mut Tree, version: u64, threshold: Threshold) {
    seal(tree, version, version);
    tree.collect_garbage_after_flush(Collection::of(threshold));
    settle(tree).unwrap();
}

#[test]
fn random_inserts_are_rewritten_only_a_few_times_and_need_little_extra_space() {
    let disk = SimDisk::new();
    let options =
        TreeOptions { memtable_bytes: 16 << 10, table_bytes: 16 << 10, ..TreeOptions::new(OWNER) };
    let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
    let peak: u64 = write(&disk, &mut tree, 0..40_000, 1, &VALUE);
    let counters = tree.stats().counters;
    assert!(counters.flush_count > 320, "{counters:?}");
    assert!(counters.bytes_compacted < 6 * counters.bytes_flushed, "{counters:?}");
    // Much of that is the manifest, which is allocated in advance.
    assert!(peak < table_bytes(&tree) * 5 / 4, "{peak} for {}", table_bytes(&tree));
}

#[test]
fn values_that_compress_well_are_not_rewritten_more_often() {
    let disk = SimDisk::new();
    let (memtable_bytes, table_bytes) = (256 << 10, 16 << 10);
    let options =
        TreeOptions { memtable_bytes, table_bytes, compression: true, ..TreeOptions::new(OWNER) };
    let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
    write(&disk, &mut tree, 0..8_000, 1, &[1; 2_000]);
    let counters = tree.stats().counters;
    assert!(counters.flush_count > 50, "{counters:?}");
    assert!(counters.bytes_compacted < 6 * counters.bytes_flushed, "{counters:?}");
}

#[test]
fn replaced_values_are_freed() {
    finds(Mutant::ReplacedVersionsNotCounted, |mutants| {
        let disk = SimDisk::new();
        let mut tree: Tree = filled(&disk, mutated(mutants));
        let before: u64 = table_bytes(&tree);
        write(&disk, &mut tree, 0..KEYS, 2, &[1]);
        collect(&mut tree, 2, Threshold::Third);
        assert_eq!(tree.stats().entry_count, u64::from(KEYS));
        assert!(table_bytes(&tree) < before / 2);
    });
}

#[test]
fn garbage_stays_while_it_can_be_read_and_goes_with_its_tombstones() {
    let disk = SimDisk::new();
    let mut tree: Tree = filled(&disk, small_options());
    write(&disk, &mut tree, 0..KEYS, 3, &TOMBSTONE);
    collect(&mut tree, 2, Threshold::Any);
    assert_eq!(tree.stats().entry_count, 2 * u64::from(KEYS));
    collect(&mut tree, 3, Threshold::Third);
    assert_eq!((table_names(&disk).len(), tree.is_reclaiming()), (0, false));
}

#[test]
fn a_little_garbage_is_worth_a_rewrite_only_on_a_full_disk() {
    let disk = SimDisk::new();
    let mut tree: Tree = filled(&disk, TreeOptions { table_bytes: 32 << 10, ..small_options() });
    let before = tree.stats();
    write(&disk, &mut tree, 0..KEYS / 20, 2, &TOMBSTONE);
    collect(&mut tree, 2, Threshold::Third);
    let written: u64 = tree.stats().counters.bytes_compacted - before.counters.bytes_compacted;
    assert!(written < table_bytes(&tree) / 4, "{written} bytes");
    collect(&mut tree, 2, Threshold::Always);
    assert!(tree.stats().entry_count < u64::from(KEYS - KEYS / 25));
}

/// The disk has room for a few tables, which is far less than the garbage or the data.
#[test]
fn a_full_disk_gets_the_space_of_deleted_keys_back() {
    let disk = SimDisk::new();
    let options = TreeOptions { table_bytes: 8 << 10, reserve_bytes: 128 << 10, ..small_options() };
    let mut tree: Tree = filled(&disk, options);
    write(&disk, &mut tree, 0..KEYS / 5, 2, &TOMBSTONE);
    seal(&mut tree, 2, 1);
    settle(&mut tree).unwrap();
    // A fresh manifest has room for all the edits.
    drop(tree);
    let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
    disk.set_capacity(Some(disk.used_space() + (16 << 10)));
    let before: u64 = table_bytes(&tree);
    collect(&mut tree, 2, Threshold::Any);
    assert!(table_bytes(&tree) < before * 17 / 20, "{} of {before}", table_bytes(&tree));
}

/// The schedule changes its method with the free space, and must leave no gap between the two.
#[test]
fn garbage_in_level_0_is_freed_with_any_amount_of_free_space() {
    for (free_kib, level0_compact) in (80..700).step_by(20).flat_map(|it| [(it, 2), (it, 100)]) {
        let disk = SimDisk::new();
        let options = TreeOptions {
            memtable_bytes: 1 << 20,
            table_bytes: 4 << 10,
            reserve_bytes: 64 << 10,
            level0_compact,
            level0_stop: 200,
            ..small_options()
        };
        let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
        for (version, value) in [(1, &VALUE[..]), (2, &TOMBSTONE[..])] {
            for key in 0..KEYS {
                tree.write(&[(stored_key(&scattered(key), version), value)]);
                if (key + 1).is_multiple_of(KEYS / 5) {
                    seal(&mut tree, version, version);
                    while tree.flush_step(u64::MAX).unwrap().is_more_due {}
                }
            }
        }
        disk.set_capacity(Some(disk.used_space() + (free_kib << 10)));
        collect(&mut tree, 2, Threshold::Third);
        assert_eq!(table_bytes(&tree), 0, "{free_kib} KiB free, merges at {level0_compact} tables");
    }
}

#[test]
fn a_collection_on_a_full_disk_leaves_no_copies_of_a_merge_that_had_begun() {
    let disk = SimDisk::new();
    let options = TreeOptions {
        memtable_bytes: 1 << 20,
        table_bytes: 4 << 10,
        reserve_bytes: 1 << 20,
        ..small_options()
    };
    let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
    for keys in [0..KEYS / 2, KEYS / 2..KEYS] {
        keys.for_each(|key| tree.write(&[(stored_key(&scattered(key), 1), VALUE)]));
        seal(&mut tree, 1, 1);
        while tree.flush_step(u64::MAX).unwrap().is_more_due {}
    }
    disk.set_capacity(Some(disk.used_space() + (1 << 20)));
    while tree.stats().counters.compaction_count < 3 {
        tree.compact_step(1_000).unwrap();
    }
    tree.collect_garbage(Collection::of(Threshold::Always));
    settle(&mut tree).unwrap();
    assert_eq!(tree.stats().entry_count, u64::from(KEYS));
}

#[test]
fn nothing_is_written_again_and_again_on_a_full_disk() {
    let disk = SimDisk::new();
    let mut tree: Tree = filled(&disk, small_options());
    for version in 2..5 {
        for key in 0..50 {
            tree.write(&[(stored_key(&scattered(key), version), VALUE)]);
        }
        seal(&mut tree, version, 1);
        if version == 4 {
            disk.set_capacity(Some(disk.used_space() + 1_000));
        }
        _ = tree.flush_step(u64::MAX);
    }
    let written: u64 = disk.counters().bytes_written;
    for _ in 0..20 {
        assert!(matches!(tree.flush_step(u64::MAX), Err(TreeError::NoSpace(_))));
        tree.compact_step(u64::MAX).unwrap();
    }
    assert_eq!((disk.counters().bytes_written, tree.is_compaction_due()), (written, false));

    disk.set_capacity(None);
    settle(&mut tree).unwrap();
    assert!(tree.stats().level_tables[0] < small_options().level0_compact);
}

#[test]
fn scans_that_skip_many_tombstones_get_them_removed() {
    let (mut tree, _) = open(&SimDisk::new()).unwrap();
    let key = |number: u32, version: u64| stored_key(&prefix(1, &number.to_be_bytes()), version);
    // The deleted keys are too few bytes to count as garbage.
    tree.write(&[(key(KEYS, 1), vec![1; 200_000])]);
    for (version, value) in [(1, [1]), (2, TOMBSTONE)] {
        (0..KEYS).for_each(|number| tree.write(&[(key(number, version), value)]));
        seal(&mut tree, version, 0);
        settle(&mut tree).unwrap();
    }
    let skipped = |tree: &Tree| {
        let before: u64 = tree.stats().tombstones_skipped;
        tree.scan(Scan { from: &[], to: None, at: Timestamp::MAX }, 1, 1).unwrap();
        tree.stats().tombstones_skipped - before
    };
    assert_eq!(skipped(&tree), u64::from(KEYS));
    assert!(tree.take_tombstone_ranges(&Watermarks::everywhere(Timestamp(1))).is_none());
    let collection = tree.take_tombstone_ranges(&Watermarks::everywhere(Timestamp(2))).unwrap();
    seal(&mut tree, 2, 2);
    tree.collect_garbage_after_flush(collection);
    settle(&mut tree).unwrap();
    assert_eq!(skipped(&tree), 0);
}

#[test]
fn a_collection_syncs_in_smaller_parts_than_a_merge() {
    let syncs_for_8_mb = |level0_compact: usize, threshold: Threshold| -> u64 {
        let disk: SimDisk = SimDisk::new();
        let options = TreeOptions { level0_compact, ..TreeOptions::new(7) };
        let (mut tree, _) = open_with(Arc::new(disk.clone()), options).unwrap();
        (0..KEYS).for_each(|key| tree.write(&[(stored_key(&scattered(key), 1), [1; 4_000])]));
        seal(&mut tree, 1, 1);
        tree.flush_step(u64::MAX).unwrap();
        if threshold != Threshold::Never {
            tree.collect_garbage(Collection::of(threshold));
        }
        let before: u64 = disk.counters().syncs;
        settle(&mut tree).unwrap();
        disk.counters().syncs - before
    };
    let (collection, merge) =
        (syncs_for_8_mb(2, Threshold::Always), syncs_for_8_mb(1, Threshold::Never));
    assert!(collection >= 15 && merge < 10, "{collection} and {merge} syncs");
}
