//! Each table against a B-tree.

use alloc::collections::BTreeMap;

use super::*;
use crate::cluster::SHARD_COUNT_MAX;
use crate::id::ShardId;
use crate::rng::Rng;

/// Ids at the ends of words and of the tables, and beyond.
const IDS: [u32; 10] = [0, 1, 63, 64, 65, 500, 1_023, SHARD_COUNT_MAX, 1_025, u32::MAX];

/// Shards, each with a number that says what to do with it.
fn changes() -> impl Iterator<Item = (ShardId, u64)> {
    let mut rng = Rng::fork(1, "tables");
    (0..2_000).map(move |_| (ShardId(IDS[rng.next_u64() as usize % IDS.len()]), rng.next_u64()))
}

#[test]
fn shard_map_holds_any_id_in_order() {
    let (mut map, mut model) = (ShardMap::<u64>::default(), BTreeMap::<ShardId, u64>::new());
    for (shard, number) in changes() {
        match number % 3 {
            0 => assert_eq!(map.remove(&shard), model.remove(&shard)),
            1 => {
                map.insert(shard, number);
                model.insert(shard, number);
            }
            _ => {
                *map.get_or_insert_with(shard, || 7) ^= number;
                *model.entry(shard).or_insert(7) ^= number;
            }
        }
        assert!(map.iter().eq(&model), "{map:?} is not {model:?}");
        assert!(map.iter_mut().eq(&mut model));
        assert!(IDS.map(ShardId).iter().all(|id| map.get(id) == model.get(id)));
        assert_eq!(map.len(), model.len());
    }
}

#[test]
fn serial_map_keeps_keys_that_stay_long_or_are_many() {
    let (mut map, mut model) = (SerialMap::<u64, u64>::default(), BTreeMap::<u64, u64>::new());
    let mut rng = Rng::fork(1, "serial");
    for newest in 0..6_000 {
        let (key, value) = (newest - rng.below(newest.min(2_000) + 1), rng.next_u64());
        assert_eq!(map.get(&key), model.get(&key));
        assert_eq!(map.get_mut(&key), model.get_mut(&key));
        if value % 2 == 0 {
            assert_eq!(map.remove(&key), model.remove(&key));
        }
        for key in [key, newest].into_iter().filter(|_| value % 3 == 0) {
            map.insert(key, value);
            model.insert(key, value);
        }
        assert_eq!(map.len(), model.len());
        assert!(newest % 100 > 0 || map.iter().eq(&model), "{map:?} is not {model:?}");
    }
    assert!(map.len() > 1_024, "some keys share a slot");
}

#[test]
fn sorted_map_behaves_like_a_b_tree() {
    let mut map = SortedMap::new();
    let mut model = BTreeMap::new();
    for (shard, number) in changes() {
        match number % 16 {
            0..4 => assert_eq!(map.remove(&shard), model.remove(&shard)),
            4..10 => assert_eq!(map.insert(shard, number), model.insert(shard, number)),
            10..15 => {
                *map.entry(shard).or_insert(7) ^= number;
                *model.entry(shard).or_insert(7) ^= number;
            }
            _ => {
                map.retain(|_, value| *value < number);
                model.retain(|_, value| *value < number);
            }
        }
        assert!(map.iter().eq(&model), "{map:?} is not {model:?}");
        assert!(map.iter_mut().eq(&mut model));
        assert!(map.keys().eq(model.keys()));
        assert!(map.values().eq(model.values()));
        assert_eq!(map.len(), model.len());
        for id in IDS.map(ShardId) {
            assert_eq!(map.get(&id), model.get(&id));
            assert_eq!(map.get_mut(&id), model.get_mut(&id));
            assert_eq!(map.contains_key(&id), model.contains_key(&id));
        }
    }
}

#[test]
fn sorted_map_collects_the_last_value_of_each_key() {
    for count in 0..40 {
        let map: SortedMap<ShardId, u64> = changes().take(count).collect();
        let model: BTreeMap<ShardId, u64> = changes().take(count).collect();
        assert_eq!(alloc::format!("{map:?}"), alloc::format!("{model:?}"));
        assert!(map.into_iter().eq(model));
    }
}
