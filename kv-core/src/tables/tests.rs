//! Each table against a B-tree.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use kv_types::cluster::SHARD_COUNT_MAX;
use kv_types::id::{ShardId, Term};
use kv_types::rng::Rng;

use super::*;

/// Ids at the ends of words and of the tables, and beyond.
const IDS: [u32; 10] = [0, 1, 63, 64, 65, 500, 1_023, SHARD_COUNT_MAX, 1_025, u32::MAX];

/// Shards, each with a number that says what to do with it.
fn changes() -> impl Iterator<Item = (ShardId, u64)> {
    let mut rng = Rng::fork(1, "tables");
    (0..2_000).map(move |_| (ShardId(IDS[rng.next_u64() as usize % IDS.len()]), rng.next_u64()))
}

#[test]
fn shard_set_holds_the_ids_of_replicas_in_order() {
    let (mut set, mut model) = (ShardSet::default(), BTreeSet::<ShardId>::new());
    for (shard, number) in changes() {
        if number % 3 > 0 {
            set.remove(&shard);
            model.remove(&shard);
        } else {
            set.insert(shard);
            model.extend((shard.0 <= SHARD_COUNT_MAX).then_some(shard));
        }
        assert!(set.iter().eq(model.iter().copied()), "{set:?} is not {model:?}");
        assert!(IDS.map(ShardId).iter().all(|id| set.contains(id) == model.contains(id)));
        assert_eq!(set.is_empty(), model.is_empty());
    }
}

#[test]
fn inline_map_takes_entries_in_any_order() {
    for count in 0..20 {
        let entries: Vec<(ShardId, u64)> = changes().take(count).collect();
        let map: InlineMap<ShardId, u64> = entries.iter().copied().collect();
        let model: BTreeMap<ShardId, u64> = entries.into_iter().collect();
        assert!(map.iter().eq(&model), "{map:?} is not {model:?}");
        assert!(IDS.map(ShardId).iter().all(|id| map.get(id) == model.get(id)));
    }
}

#[test]
fn shard_terms_hold_any_term_of_the_ids_of_replicas() {
    for count in 0..40 {
        let leads = || changes().take(count).map(|(shard, number)| (shard, Term(number % 4)));
        let terms: ShardTerms = leads().collect();
        let model: BTreeMap<ShardId, Term> =
            leads().filter(|(shard, _)| shard.0 <= SHARD_COUNT_MAX).collect();
        assert!(terms.iter().eq(model.clone()), "{terms:?} is not {model:?}");
        assert!(IDS.map(ShardId).iter().all(|id| terms.get(*id) == model.get(id).copied()));
        assert_eq!(terms.is_empty(), model.is_empty());
    }
}
