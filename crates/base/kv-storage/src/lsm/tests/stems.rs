//! Scans of index rows, which skip tables by their filters.

use kv_types::index::row_of;

use super::*;

const GROUP_COUNT: u64 = 8;
const NUMBER_COUNT: u64 = 100;

/// The encoded values of two columns, or of the first one: a text and a number, both with zeros that a store escapes.
fn values(group: u64, number: Option<u64>) -> Vec<u8> {
    let number = number.into_iter().flat_map(|number| [&[2][..], &number.to_be_bytes()].concat());
    [3, 0, 255, b'a' + group as u8, 0, 1].into_iter().chain(number).collect()
}

fn stored(row: Bytes) -> Vec<u8> {
    StoredKey::prefix(LocalShardId(1), &Key { keyspace: KeyspaceId::of_index(1), bytes: row })
}

/// A tree that was opened again, with versions and tombstones in several levels. Only even numbers have rows.
fn filled(rng: &mut Rng) -> (Tree, History) {
    let disk = SimDisk::new();
    let ((mut tree, _), mut history) = (open(&disk).unwrap(), History::default());
    for version in 1..=1_550 {
        let values: Vec<u8> = values(rng.below(GROUP_COUNT), Some(rng.below(NUMBER_COUNT) & !1));
        let row: Vec<u8> = stored(row_of(&values, &[rng.below(3) as u8]));
        let op = Op::Write(vec![(stored_key(&row, version), draw_value(rng))]);
        apply(&mut tree, &op);
        history.push(op);
        if version % 50 == 0 {
            seal(&mut tree, version, 0);
            settle(&mut tree).unwrap();
        }
    }
    drop(tree);
    (open(&disk).unwrap().0, history)
}

/// The ends of the rows from some values up to others.
fn between(first: Vec<u8>, last: Vec<u8>) -> [Vec<u8>; 2] {
    [first, [last, vec![255]].concat()].map(|end| stored(end.into()))
}

#[test]
fn filters_hide_no_row_and_no_tombstone() {
    let mut rng = Rng::fork(1, "stems");
    let (tree, history) = filled(&mut rng);
    let all: Vec<LiveRow> = history.rows(u64::MAX, history.index());
    for group in 0..GROUP_COUNT {
        let numbers = (0..NUMBER_COUNT)
            .flat_map(|first| [0, 3].map(|more| (Some(first), Some(first + more))));
        for (first, last) in numbers.chain([(None, None)]) {
            let [from, to] = between(values(group, first), values(group, last));
            let expected: Vec<LiveRow> =
                all.iter().filter(|(row, ..)| (&from..&to).contains(&row)).cloned().collect();
            let scan = Scan { from: &from, to: Some(&to), at: Timestamp::MAX };
            assert_eq!(
                rows_in(&tree.view(), scan, &mut rng).unwrap(),
                expected,
                "{group}: {first:?} to {last:?}"
            );
        }
    }
}

#[test]
fn a_missing_value_seldom_costs_a_block() {
    let (tree, _) = filled(&mut Rng::fork(1, "stems"));
    for number in (1..NUMBER_COUNT).step_by(2) {
        let [from, to] = between(values(3, Some(number)), values(3, Some(number)));
        let scan = Scan { from: &from, to: Some(&to), at: Timestamp::MAX };
        assert_eq!(tree.scan(scan, 10, 1_000).unwrap().rows, []);
    }
    let block_count: u64 = tree.stats().cache_hits + tree.stats().cache_misses;
    assert!(block_count < 10, "{block_count} blocks for 50 lookups");
}
