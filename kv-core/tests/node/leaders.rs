//! Leaders stay together, and spread only where that helps.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::locks::LockMode;
use kv_core::node::NodeConfig;
use kv_types::id::{Epoch, NodeId, SessionId, ShardId, Timestamp};
use kv_types::txn::{Age, TxnId};
use kv_types::wire::{AdminRequest, ClientRequest, Load, TxnRequest};

use super::support::{Cluster, SHARD, key_of_shard};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn leaders(cluster: &Cluster) -> BTreeSet<NodeId> {
    (0..=8).filter_map(|shard| cluster.leader(ShardId(shard))).collect()
}

/// A cluster whose leaders have gathered, their node, and the two others.
fn gathered() -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::with_shape(3, 8, None);
    cluster.leader_pause = NodeConfig::new(NODES[0], "", Vec::new()).leader_pause;
    NODES.into_iter().for_each(|node| cluster.start(node));
    cluster.run(Duration::from_secs(25));
    let center: NodeId = cluster.leader(ShardId::META).unwrap();
    assert_eq!(leaders(&cluster), [center].into());
    (cluster, center, NODES.into_iter().filter(|node| *node != center).collect())
}

/// Lets seconds pass, in which the meta leader and the others report their percents.
fn work(cluster: &mut Cluster, seconds: u32, percents: [u8; 2], has_spare_processor: bool) {
    for _ in 0..seconds {
        for node in NODES {
            let executor_percent: u8 =
                percents[usize::from(cluster.leader(ShardId::META) != Some(node))];
            cluster.load(node, Load { executor_percent, has_spare_processor });
        }
        cluster.run(Duration::from_secs(1));
    }
}

#[test]
fn leaders_spread_in_seconds_if_that_helps_and_gather_when_one_node_can_do_it_all() {
    let (mut cluster, center, _) = gathered();
    let mut count_after = |seconds: u32, percents: [u8; 2], has_spare_processor: bool| {
        work(&mut cluster, seconds, percents, has_spare_processor);
        assert_eq!(cluster.leader(ShardId::META), Some(center));
        leaders(&cluster).len()
    };
    assert_eq!(count_after(20, [100, 40], false), 1, "the machines are full");
    assert_eq!(count_after(20, [79, 30], true), 1, "the executor is not the limit");
    assert_eq!(count_after(2, [100, 30], true) + count_after(9, [50, 20], true), 2, "a burst");
    assert_eq!(count_after(4, [80, 30], true), 3);
    assert_eq!(count_after(400, [20, 15], true), 3, "together they have much to do");
    assert_eq!(count_after(355, [19, 15], true), 3);
    assert_eq!(count_after(8, [19, 15], true), 1);
}

#[test]
fn a_node_waits_twice_as_long_for_its_shards_after_each_failure() {
    let (mut cluster, _, others) = gathered();
    work(&mut cluster, 15, [90, 30], true);
    for pause in [20, 40] {
        cluster.stop(others[0]);
        work(&mut cluster, 5, [90, 30], true);
        cluster.start(others[0]);
        work(&mut cluster, pause - 1, [90, 30], true);
        assert!(!leaders(&cluster).contains(&others[0]), "before {pause} s");
        work(&mut cluster, 3, [90, 30], true);
        assert!(leaders(&cluster).contains(&others[0]), "after {pause} s");
    }
}

#[test]
fn leaders_gather_at_another_node_while_theirs_is_away_and_stay_there() {
    let (mut cluster, center, _) = gathered();
    cluster.stop(center);
    cluster.run(Duration::from_secs(16));
    let next: NodeId = cluster.leader(ShardId::META).unwrap();
    assert_eq!(leaders(&cluster), [next].into());
    cluster.start(center);
    cluster.run(Duration::from_secs(60));
    assert_eq!(leaders(&cluster), [next].into());
}

#[test]
fn the_choice_of_an_operator_holds_for_five_minutes() {
    let (mut cluster, center, others) = gathered();
    let mut transfer = |from: NodeId, seconds: u64| {
        cluster.ask(
            from,
            ClientRequest::Admin(AdminRequest::TransferLeader { shard: SHARD, to: others[0] }),
        );
        cluster.run(Duration::from_secs(seconds));
        cluster.leader(SHARD)
    };
    assert_eq!(transfer(center, 290), Some(others[0]));
    assert_eq!(transfer(others[0], 290), Some(others[0]), "the choice is renewed");
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.leader(SHARD), Some(center));
}

#[test]
fn a_young_leadership_waits_for_a_moment_without_transactions() {
    let (mut cluster, center, others) = gathered();
    // The receiver does not hear that an operator has chosen it, so it hands the shard back.
    cluster.loses =
        Box::new(|_, message| matches!(message, kv_types::wire::PeerMessage::Leaders(_)));
    cluster.ask(
        center,
        ClientRequest::Admin(AdminRequest::TransferLeader { shard: SHARD, to: others[0] }),
    );
    let session = SessionId { opened_ts: Timestamp(1), nonce: 1 };
    let seconds_until_it_moves = (1..100).find(|number| {
        let (txn, age) = (TxnId { session, number: *number }, Age(*number));
        let step = TxnRequest::Lock { key: key_of_shard(), mode: LockMode::Shared };
        cluster.ask(
            others[0],
            ClientRequest::Txn { shard: SHARD, epoch: Epoch(1), txn, age, grant: None, step },
        );
        cluster.run(Duration::from_secs(1));
        cluster.leader(SHARD) == Some(center)
    });
    assert_eq!(seconds_until_it_moves, Some(60));
}
