//! Transactions that confirm the leaderships once, at their end.
//!
//! What would go wrong: a caller acts on what a deposed leader has told it, through a commit without writes or
//! through an error.

use std::assert_matches;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_types::id::{NodeId, ShardId};
use kv_types::op::{KEY_BYTES_MAX, Key};
use kv_types::txn::{AbortReason, Age};
use kv_types::wire::{PeerMessage, Refusal};

use super::support::Cluster;
use super::transactions::{Transactions as _, keys, lead, write};

fn begin_deferring(cluster: &mut Cluster) -> TxnHandle {
    let mut options = TxnOptions::new(Age(1));
    options.defers_confirmation = true;
    cluster.router.begin_with(cluster.now, options)
}

fn too_long_get() -> TxnOp {
    TxnOp::Get { key: Key::new(vec![0; KEY_BYTES_MAX + 1]) }
}

/// A cluster, and a transaction that has read the keys of all shards.
fn after_reads() -> (Cluster, TxnHandle) {
    let mut cluster = Cluster::formed(3);
    let txn = begin_deferring(&mut cluster);
    for key in keys() {
        assert_eq!(cluster.lock(txn, &key), Ok(None));
    }
    (cluster, txn)
}

#[test]
fn reads_need_no_other_node_but_each_kind_of_end_does() {
    for end in [TxnOp::Commit, TxnOp::Discard, too_long_get()] {
        let (mut cluster, keys) = (Cluster::formed(3), keys());
        cluster.call(write(&keys[0], "old")).unwrap();
        cluster.loses = Box::new(|_, message| matches!(message, PeerMessage::Confirmed(_)));
        let txn = begin_deferring(&mut cluster);
        let read = cluster.start_step(txn, TxnOp::Get { key: keys[0].clone() });
        assert_matches!(cluster.done.remove(&read), Some(Ok(Answer::Got(Some(_)))));
        let call = cluster.start_step(txn, end.clone());
        cluster.run(Duration::from_millis(50));
        assert_eq!(cluster.done.get(&call), None, "{end:?}");
        cluster.loses = Box::new(|_, _| false);
        cluster.run(Duration::from_millis(500));
        match (cluster.done.remove(&call), &end) {
            (Some(Ok(Answer::Committed { commit_ts: None })), TxnOp::Commit)
            | (Some(Ok(Answer::RolledBack)), TxnOp::Discard)
            | (Some(Err(CallError::Refused(Refusal::TooLarge { .. }))), TxnOp::Get { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn each_kind_of_end_is_aborted_if_any_shard_has_lost_the_locks() {
    for end in [TxnOp::Commit, TxnOp::Discard, too_long_get()] {
        for shard in [ShardId(1), ShardId(4)] {
            let (mut cluster, txn) = after_reads();
            let other = (1..=3).map(NodeId).find(|id| Some(*id) != cluster.leader(shard));
            lead(&mut cluster, shard, other.unwrap());
            let aborted = CallError::Aborted(AbortReason::LeaderChanged { shard });
            assert_eq!(cluster.step(txn, end.clone()), Err(aborted), "{end:?}");
        }
    }
}

#[test]
fn an_end_without_writes_logs_nothing_and_releases_the_locks() {
    for end in [TxnOp::Commit, TxnOp::Discard] {
        let (mut cluster, txn) = after_reads();
        if end == TxnOp::Discard {
            cluster.put(txn, &keys()[0], "discarded");
        }
        let logs = |cluster: &Cluster| {
            [1, 2, 3, 4].map(|shard| cluster.stored_log(NodeId(1), ShardId(shard)))
        };
        let before = logs(&cluster);
        cluster.step(txn, end).unwrap();
        cluster.run(Duration::from_millis(200));
        assert_eq!(logs(&cluster), before);
        let next = cluster.begin(2);
        let call = cluster.start_step(next, TxnOp::GetForUpdate { key: keys()[0].clone() });
        assert_eq!(cluster.done.remove(&call), Some(Ok(Answer::Got(None))));
    }
}

#[test]
fn a_prefetch_takes_one_request_per_shard_and_its_gets_none() {
    let (mut cluster, keys) =
        (Cluster::formed(3), Vec::from_iter((0..20).map(|at| Key::new(format!("k{at}")))));
    keys.iter().skip(1).for_each(|key| _ = cluster.call(write(key, "old")).unwrap());
    let expected: Vec<_> =
        keys.iter().map(|key| cluster.call(Call::Get { key: key.clone() })).collect();
    let (txn, skipped) = (begin_deferring(&mut cluster), cluster.requested.len());
    cluster.step(txn, TxnOp::Prefetch { keys: keys.clone() }).unwrap();
    let found: Vec<_> = keys
        .iter()
        .map(|key| cluster.step(txn, TxnOp::GetForUpdate { key: key.clone() }))
        .collect();
    assert_eq!(found, expected);
    assert_eq!(cluster.requested.len() - skipped, 4);
    let put = cluster.router.call(
        cluster.now,
        write(&keys[0], "new"),
        cluster.now + Duration::from_secs(5),
    );
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.done.get(&put), None, "a missing key is locked too");
}

#[test]
fn a_prefetch_is_confirmed_unless_its_transaction_defers_that() {
    let (mut cluster, keys) = (Cluster::formed(3), keys());
    keys.iter().for_each(|key| _ = cluster.call(write(key, "old")).unwrap());
    cluster.loses = Box::new(|_, message| matches!(message, PeerMessage::Confirmed(_)));
    let txn = cluster.begin(1);
    let call = cluster.start_step(txn, TxnOp::Prefetch { keys });
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.done.get(&call), None);
    cluster.loses = Box::new(|_, _| false);
    cluster.run(Duration::from_millis(500));
    assert_eq!(cluster.done.remove(&call), Some(Ok(Answer::Buffered)));
}

/// It has locked its other keys out of order, so it must not come to wait for a transaction that may want those.
#[test]
fn nobody_overtakes_a_prefetch_that_waits_for_a_commit() {
    let (mut cluster, keys) = (Cluster::formed(3), keys());
    cluster.run(Duration::from_secs(5));
    let ending = cluster.begin(1);
    cluster.lock(ending, &keys[0]).unwrap();
    cluster.put(ending, &keys[0], "new");
    cluster.stalled.extend([1, 2, 3].map(NodeId));
    cluster.start_step(ending, TxnOp::Commit);
    let young = cluster.begin(3);
    let call = cluster.start_step(young, TxnOp::Prefetch { keys: keys[..2].to_vec() });
    let mut options = TxnOptions::new(Age(2));
    options.elapsed = Duration::from_secs(2);
    let old = cluster.router.begin_with(cluster.now, options);
    cluster.start_step(old, TxnOp::GetForUpdate { key: keys[0].clone() });
    assert_eq!(cluster.done.get(&call), None);
    (1..=3).for_each(|node| cluster.resume(NodeId(node)));
    cluster.run(Duration::from_millis(20));
    assert_eq!(cluster.done.remove(&call), Some(Ok(Answer::Buffered)));
}
