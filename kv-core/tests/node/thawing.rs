//! What would go wrong: replicas go on without rows that a member still has, and that member comes back and applies the
//! same entries with another effect.

use std::time::Duration;

use kv_core::node::Arrival;
use kv_types::id::NodeId;
use kv_types::storage::StorageReply;
use kv_types::wire::repair::{Corruption, RepairMessage};
use kv_types::wire::{AdminRequest, PeerMessage};

use super::membership::admin;
use super::support::{Cluster, SHARD};

/// Returns whether a node is asked to yield within the next seconds.
fn is_asked(cluster: &mut Cluster, node: NodeId) -> bool {
    let asks = |message: &PeerMessage| {
        let PeerMessage::Repair(message) = message else { return false };
        matches!(**message, RepairMessage::AskToYield(_))
    };
    cluster.sent.clear();
    cluster.run(Duration::from_secs(2));
    cluster.sent.iter().any(|frame| frame.to == node && frame.messages.iter().any(asks))
}

#[test]
fn a_dead_member_counts_until_it_has_left_the_shard_for_certain() {
    let mut cluster = Cluster::with_shape(4, 1, Some(3));
    cluster.run(Duration::from_secs(5));
    let leader = cluster.leader(SHARD).unwrap();
    let voters =
        |cluster: &mut Cluster| cluster.map_of(leader).entry(SHARD).unwrap().voters.clone();
    let mut others = voters(&mut cluster).into_iter().filter(|it| *it != leader);
    let [follower, dead] = [(); 2].map(|()| others.next().unwrap());
    // The successor cannot catch up, as if it waited for a snapshot.
    let is_of_shard =
        |message: &PeerMessage| matches!(message, PeerMessage::Raft { shard: SHARD, .. });
    cluster.loses =
        Box::new(move |to, message| is_of_shard(message) && to != leader && to != follower);
    cluster.stop(dead);
    cluster.run(Duration::from_secs(30));
    admin(&mut cluster, AdminRequest::RemoveNode { id: dead, force: true }).unwrap();
    cluster.run(Duration::from_secs(5));
    assert!(voters(&mut cluster).contains(&dead));

    cluster.stalled.insert(follower);
    for node in [leader, follower] {
        let frozen = vec![(SHARD, cluster.applied(node, SHARD))];
        let report = Corruption {
            stalled: vec![SHARD],
            frozen,
            is_unrepaired: true,
            ..Corruption::default()
        };
        cluster.input(node, Arrival::Stored(StorageReply::Corruption(report.into())));
    }
    cluster.run(Duration::from_secs(1));
    assert!(is_asked(&mut cluster, dead), "its removal is not committed");
    cluster.resume(follower);
    cluster.run(Duration::from_secs(10));
    assert!(!is_asked(&mut cluster, dead) && is_asked(&mut cluster, follower));
    assert!(!voters(&mut cluster).contains(&dead));
}
