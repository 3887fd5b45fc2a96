//! Placement over zones of any sizes.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::id::{NodeId, ShardId};
use kv_types::ring::{moves, place, rebalance_zones};
use kv_types::rng::Rng;

type Placement = Vec<(ShardId, Vec<NodeId>)>;
const ZONES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn check(placement: &Placement, nodes: &BTreeMap<NodeId, &str>, replica_count: u32) {
    for (shard, voters) in placement {
        assert_eq!(BTreeSet::from_iter(voters).len(), nodes.len().min(replica_count as usize));
        let count = |node: &NodeId| voters.iter().filter(|it| nodes[it] == nodes[node]).count();
        let most: usize = voters.iter().map(count).max().unwrap();
        assert!(
            nodes.keys().all(|it| voters.contains(it) || count(it) + 1 >= most),
            "{shard} {voters:?} {nodes:?}"
        );
    }
    let load = |node: &NodeId| placement[1..].iter().filter(|(_, it)| it.contains(node)).count();
    for (one, zone) in nodes {
        assert!(nodes.iter().all(|(other, its)| its != zone || load(one) <= load(other) + 1));
    }
    assert_eq!(rebalance_zones(placement, nodes, replica_count), *placement, "it is stable");
}

#[test]
fn groups_stay_spread_and_balanced_through_any_changes() {
    for seed in 0..150 {
        let mut rng: Rng = Rng::fork(seed, "zones");
        let (zone_count, shard_count): (u64, u32) = (1 + rng.below(5), 1 << rng.below(6));
        let zone = |rng: &mut Rng| ZONES[rng.below(zone_count) as usize];
        let mut nodes: BTreeMap<NodeId, &str> =
            (0..=rng.below(9)).map(|id| (NodeId(id + 1), zone(&mut rng))).collect();
        let mut placement: Placement =
            place(&Vec::from_iter(nodes.keys().copied()), shard_count, 3);
        for _ in 0..5 {
            let replica_count: u32 = [1, 3, 3, 3, 5, 7][rng.below(6) as usize];
            placement = rebalance_zones(&placement, &nodes, replica_count);
            check(&placement, &nodes, replica_count);
            nodes.remove(&NodeId(1 + rng.below(12)));
            nodes.insert(NodeId(1 + rng.below(12)), zone(&mut rng));
        }
    }
}

#[test]
fn a_new_node_takes_its_share_of_its_zone_and_nothing_else_moves() {
    let mut nodes: BTreeMap<NodeId, &str> =
        (1..=6).map(|id| (NodeId(id), ZONES[id as usize % 3])).collect();
    let first: Placement = place(&Vec::from_iter(nodes.keys().copied()), 64, 3);
    let before: Placement = rebalance_zones(&first, &nodes, 3);
    nodes.insert(NodeId(7), "a");
    let moved = moves(&before, &rebalance_zones(&before, &nodes, 3));
    assert_eq!(Vec::from_iter(moved.into_iter().flat_map(|it| it.added)), [NodeId(7); 64 / 3]);
}
