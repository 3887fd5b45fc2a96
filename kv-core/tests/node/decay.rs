//! Damage that nobody has missed yet: it is repaired, but never on two nodes of a shard at once, and
//! never where the others cannot give it back.

use std::time::Duration;

use kv_core::node::{Arrival, Event};
use kv_types::id::NodeId;
use kv_types::storage::{StorageDamage, StorageReply};

use super::support::{Cluster, put_of_shard, written};

fn decay() -> StorageDamage {
    StorageDamage { file: "tree/1".into(), offset: 32, what: "a wrong checksum".into() }
}

fn find_decay(cluster: &mut Cluster, node: NodeId) {
    cluster.input(node, Arrival::Stored(StorageReply::Decayed(decay())));
}

/// Whether a node has begun to be repaired.
fn has_given_up(cluster: &Cluster, node: NodeId) -> bool {
    cluster.events(node).contains(&Event::Damaged(decay()))
}

fn is_whole(cluster: &Cluster, node: NodeId) -> bool {
    let status = cluster.node(node).status();
    status.damage.is_none() && status.shards.iter().all(|shard| !shard.is_suspect)
}

#[test]
fn nodes_are_repaired_one_after_the_other() {
    let (mut cluster, leader, others) = written();
    let nodes = [leader, others[0], others[1]];
    nodes.into_iter().for_each(|node| find_decay(&mut cluster, node));
    let mut repaired = Vec::new();
    for at in 0..300 {
        cluster.run(Duration::from_secs(1));
        let suspects = nodes.into_iter().filter(|node| !is_whole(&cluster, *node)).count();
        assert!(suspects <= 1, "a majority of the nodes is whole");
        let begun = |node: &NodeId| has_given_up(&cluster, *node) && !repaired.contains(node);
        if let Some(node) = nodes.into_iter().find(begun) {
            repaired.push(node);
            cluster.reopen(node, decay());
        }
        assert!(cluster.call(put_of_shard(&at.to_string())).is_ok(), "the others serve");
        if repaired.len() == nodes.len() && nodes.iter().all(|node| is_whole(&cluster, *node)) {
            return;
        }
    }
    panic!("only {repaired:?} were repaired");
}

#[test]
fn node_keeps_its_data_while_another_one_is_away() {
    let (mut cluster, leader, others) = written();
    cluster.stop(others[1]);
    find_decay(&mut cluster, others[0]);
    cluster.run(Duration::from_secs(60));
    assert!(!has_given_up(&cluster, others[0]), "two of three would be gone");
    assert!(cluster.call(put_of_shard("2")).is_ok(), "{leader} and the other one serve");
    cluster.start(others[1]);
    cluster.run(Duration::from_secs(60));
    assert!(has_given_up(&cluster, others[0]));
}

/// With two copies the other one has no majority, so it could give nothing back.
#[test]
fn node_without_a_majority_beside_it_keeps_what_is_left() {
    for count in [1, 2] {
        let mut cluster = Cluster::formed(count);
        find_decay(&mut cluster, NodeId(1));
        cluster.run(Duration::from_secs(60));
        assert!(!has_given_up(&cluster, NodeId(1)), "of {count} nodes");
        assert!(cluster.call(put_of_shard("1")).is_ok());
    }
}
