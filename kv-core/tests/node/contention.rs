//! Transactions that want the same keys: the order of waiters, and how soon a deadlock ends.

use std::time::Duration;

use kv_router::{Answer, Call, CallError, CallId, TxnHandle, TxnOp, TxnOptions};
use kv_types::id::{NodeId, ShardId};
use kv_types::op::Key;
use kv_types::txn::{AbortReason, Age, TxnWrite};
use kv_types::wire::{PeerMessage, TxnMessage};

use super::support::Cluster;
use super::transactions::{Transactions as _, keys, lead, value};

/// A cluster in which these nodes lead the four shards.
fn led_by(leaders: [u64; 4]) -> Cluster {
    let mut cluster = Cluster::formed(3);
    for (shard, node) in (1..).zip(leaders) {
        lead(&mut cluster, ShardId(shard), NodeId(node));
    }
    // The router learns the leaders.
    keys().iter().for_each(|key| assert_eq!(cluster.get(key), None));
    cluster
}

fn start_lock(cluster: &mut Cluster, txn: TxnHandle, key: &Key) -> CallId {
    cluster.start_step(txn, TxnOp::GetForUpdate { key: key.clone() })
}

/// Closes a cycle over the first two shards. Returns the waiting call of the younger transaction.
fn close_cycle(cluster: &mut Cluster) -> CallId {
    let (keys, older, younger) = (keys(), cluster.begin(1), cluster.begin(2));
    cluster.lock(older, &keys[0]).unwrap();
    cluster.lock(younger, &keys[1]).unwrap();
    let call = start_lock(cluster, younger, &keys[0]);
    start_lock(cluster, older, &keys[1]);
    call
}

#[track_caller]
fn assert_victim(cluster: &mut Cluster, call: CallId) {
    let result = cluster.done.remove(&call);
    assert!(
        matches!(result, Some(Err(CallError::Aborted(AbortReason::Deadlock { .. })))),
        "{result:?}"
    );
}

#[test]
fn a_deadlock_on_one_node_is_broken_without_the_detector() {
    let mut cluster = led_by([1, 1, 1, 1]);
    lead(&mut cluster, ShardId::META, NodeId(2));
    cluster.loses =
        Box::new(|_, message| matches!(message, PeerMessage::Txn(TxnMessage::Waits { .. })));
    let call = close_cycle(&mut cluster);
    assert_victim(&mut cluster, call);
}

#[test]
fn a_deadlock_across_nodes_is_broken_before_the_next_tick() {
    let mut cluster = led_by([1, 2, 3, 3]);
    let call = close_cycle(&mut cluster);
    cluster.run(Duration::from_millis(15));
    assert_victim(&mut cluster, call);
}

#[test]
fn waits_that_do_not_change_are_polled_once_per_tick() {
    let (mut cluster, keys) = (led_by([1, 2, 3, 3]), keys());
    let holder = cluster.begin(1);
    for key in &keys {
        cluster.lock(holder, key).unwrap();
        let waiter = cluster.begin(2);
        start_lock(&mut cluster, waiter, key);
    }
    cluster.run(Duration::from_millis(50));
    let skipped = cluster.sent.len();
    cluster.run(Duration::from_millis(500));
    let messages = cluster.sent[skipped..].iter().flat_map(|frame| &frame.messages);
    let polls =
        messages.filter(|message| matches!(message, PeerMessage::Txn(TxnMessage::Poll { .. })));
    assert_eq!(polls.count(), 5 * 2, "five ticks, and two other nodes");
}

/// The order in which transactions get a lock, if they ask in turn after having run for so many milliseconds,
/// and with these ages.
fn turns(elapsed_ms: &[u64], ages: &[u64]) -> Vec<usize> {
    let (mut cluster, keys) = (led_by([1, 1, 1, 1]), keys());
    cluster.run(Duration::from_secs(10));
    let mut holder = cluster.begin(1);
    cluster.lock(holder, &keys[0]).unwrap();
    let mut waiters = Vec::new();
    for (elapsed, age) in elapsed_ms.iter().zip(ages) {
        let mut options = TxnOptions::new(Age(*age));
        options.elapsed = Duration::from_millis(*elapsed);
        let txn = cluster.router.begin_with(cluster.now, options);
        waiters.push((txn, start_lock(&mut cluster, txn, &keys[0])));
    }
    let mut turns = Vec::new();
    for _ in elapsed_ms {
        cluster.step(holder, TxnOp::Rollback).unwrap();
        cluster.run(Duration::from_millis(5));
        let next = waiters.iter().position(|(_, call)| cluster.done.remove(call).is_some());
        turns.push(next.unwrap());
        holder = waiters[next.unwrap()].0;
    }
    turns
}

#[test]
fn the_waiter_that_began_first_gets_the_lock() {
    assert_eq!(turns(&[0, 0, 0], &[1, 2, 3]), [0, 1, 2]);
    assert_eq!(turns(&[0, 2_000, 100, 0], &[3, 1, 2, 4]), [1, 2, 0, 3]);
}

#[test]
fn a_clock_that_is_behind_gains_no_place() {
    assert_eq!(turns(&[100, 100, 100], &[9, 9, 1]), [0, 1, 2]);
}

/// The first one is like the retry of an old client. Its victims must not return ahead of it.
#[test]
fn no_waiter_overtakes_one_to_which_it_would_lose_a_deadlock() {
    assert_eq!(turns(&[0, 100, 200], &[1, 3, 2]), [0, 2, 1]);
    assert_eq!(turns(&[0, 100], &[1, 1]), [0, 1], "the ids decide between equal ages");
}

#[test]
fn no_waiter_gets_credit_for_more_than_five_seconds() {
    assert_eq!(turns(&[5_000, 9_000], &[2, 1]), [0, 1]);
}

#[test]
fn batches_over_two_shards_lock_them_in_the_same_order() {
    let (mut cluster, keys) = (led_by([1, 2, 3, 3]), keys());
    let deadline = cluster.now + Duration::from_secs(5);
    let calls = [[0, 1], [1, 0]].map(|order| {
        let writes = order.map(|at| TxnWrite { key: keys[at].clone(), value: Some(value("new")) });
        cluster.router.call(
            cluster.now,
            Call::WriteBatch { age: Age(1), writes: writes.into() },
            deadline,
        )
    });
    // A deadlock would cost one of them a pause of at least 10 ms.
    cluster.run(Duration::from_millis(9));
    for call in calls {
        let result = cluster.done.remove(&call);
        assert!(matches!(result, Some(Ok(Answer::Committed { .. }))), "{result:?}");
    }
}

#[test]
fn a_rollback_that_meets_its_prepare_releases_the_locks_without_a_timeout() {
    let (mut cluster, keys) = (led_by([1, 2, 3, 3]), keys());
    let txn = cluster.begin(1);
    cluster.lock(txn, &keys[0]).unwrap();
    cluster.put(txn, &keys[0], "new");
    cluster.put(txn, &keys[1], "new");
    cluster.stalled.insert(NodeId(2));
    cluster.start_step(txn, TxnOp::Commit);
    cluster.start_step(txn, TxnOp::Rollback);
    cluster.resume(NodeId(2));
    let next = cluster.begin(2);
    let call = start_lock(&mut cluster, next, &keys[1]);
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.done.remove(&call), Some(Ok(Answer::Got(None))));
}

#[test]
fn a_rollback_that_reaches_a_prepared_part_before_the_anchor_releases_it_without_a_timeout() {
    // One node leads both shards, and gets the rollbacks in the order of their numbers.
    let (mut cluster, keys) = (led_by([1, 1, 1, 1]), keys());
    let (txn, other) = (cluster.begin(2), cluster.begin(1));
    cluster.lock(other, &keys[1]).unwrap();
    cluster.lock(txn, &keys[2]).unwrap();
    for at in [2, 0, 1] {
        cluster.put(txn, &keys[at], "new");
    }
    cluster.start_step(txn, TxnOp::Commit);
    cluster.run(Duration::from_millis(50));
    // This closes a cycle through the prepared part.
    let call = start_lock(&mut cluster, other, &keys[0]);
    cluster.run(Duration::from_millis(50));
    assert_eq!(cluster.done.remove(&call), Some(Ok(Answer::Got(None))));
}
