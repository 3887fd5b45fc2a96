//! The room that compactions take, and the room that they give back.

use super::*;

const KEYS: u32 = 2_000;

fn write(tree: &mut Tree, keys: impl Iterator<Item = u32>, version: u64, value: &[u8]) {
    for key in keys {
        tree.write(&[(stored_key(&prefix(1, &key.to_be_bytes()), version), value)]);
    }
}

/// A tree with over a hundred tables, all in the last level, as a cleaning leaves it.
fn cleaned(disk: &SimDisk) -> Tree {
    let (mut tree, _) = open(disk).unwrap();
    write(&mut tree, 0..KEYS, 1, &[1; 100]);
    seal(&mut tree, 1, 1);
    tree.clean_after_flush();
    settle(&mut tree).unwrap();
    assert!(table_names(disk).len() > 100);
    tree
}

/// Settles the tree, and returns the input of its largest compaction, in full tables.
fn largest_compaction(tree: &mut Tree) -> u64 {
    while tree.flush_step(1000).unwrap().is_more_due {}
    let mut bytes: u64 = 0;
    while tree.compact_step(100).unwrap().is_more_due {
        bytes = bytes.max(tree.compaction.as_ref().map_or(0, |job| job.plan.input_bytes()));
    }
    bytes / small_options().table_bytes
}

#[test]
fn a_few_scattered_keys_do_not_make_one_compaction_of_the_whole_tree() {
    let mut tree: Tree = cleaned(&SimDisk::new());
    write(&mut tree, (0..KEYS).step_by(100), 2, &[0]);
    seal(&mut tree, 2, 2);
    tree.clean_after_flush();
    let tables: u64 = largest_compaction(&mut tree);
    assert!(tables < 8, "{tables} tables at once");
    assert_eq!(tree.stats().entry_count, u64::from(KEYS - KEYS / 100));
}

#[test]
fn a_table_of_scattered_keys_is_not_moved_down_whole() {
    let mut tree: Tree = cleaned(&SimDisk::new());
    // Only one level lies above the last, and the two new tables overlap nothing there.
    tree.disk.options.base_level_bytes = tree.bytes() / 4;
    for (version, half) in [(2, 0..KEYS / 2), (3, KEYS / 2..KEYS)] {
        write(&mut tree, half.step_by(100), version, &[0]);
        seal(&mut tree, version, version);
    }
    settle(&mut tree).unwrap();
    seal(&mut tree, 3, 3);
    tree.clean_after_flush();
    let tables: u64 = largest_compaction(&mut tree);
    assert!(tables < 8, "{tables} tables at once");
}

#[test]
fn a_cleaning_that_is_asked_for_during_another_follows_it() {
    let mut tree: Tree = cleaned(&SimDisk::new());
    write(&mut tree, 0..KEYS, 2, &[0]);
    seal(&mut tree, 2, 1);
    tree.clean_after_flush();
    while tree.flush_step(1000).unwrap().is_more_due {}
    // Some tombstones reach the last level while they must still be kept.
    let last_level = |tree: &Tree| *tree.stats().level_bytes.last().unwrap();
    let before: u64 = last_level(&tree);
    while last_level(&tree) == before {
        assert!(tree.compact_step(100).unwrap().is_more_due);
    }
    seal(&mut tree, 2, 2);
    tree.clean_after_flush();
    while tree.flush_step(1000).unwrap().is_more_due {}
    assert!(tree.is_cleaning_wanted(), "a cleaning that always began anew would never end");
    settle(&mut tree).unwrap();
    assert_eq!((tree.stats().entry_count, tree.is_reclaiming()), (0, false));
}

#[test]
fn a_cleaning_syncs_in_smaller_parts_than_other_compactions() {
    let syncs_for_8_mb = |ask: fn(&mut Tree)| -> u64 {
        let disk: SimDisk = SimDisk::new();
        let (mut tree, _) = open_with(Arc::new(disk.clone()), TreeOptions::new(7)).unwrap();
        write(&mut tree, 0..KEYS, 1, &[1; 4_000]);
        seal(&mut tree, 1, 1);
        ask(&mut tree);
        while tree.flush_step(u64::MAX).unwrap().is_more_due {}
        let before: u64 = disk.counters().syncs;
        settle(&mut tree).unwrap();
        disk.counters().syncs - before
    };
    let cleaning: u64 = syncs_for_8_mb(Tree::clean_after_flush);
    let other: u64 = syncs_for_8_mb(Tree::request_full_compaction);
    assert!(cleaning >= 15 && other < 10, "{cleaning} and {other} syncs");
}
