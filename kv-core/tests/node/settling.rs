//! Writes that wait for a lock until their time is over.
//!
//! What would go wrong: the client hears that nobody knows, or that nothing was changed, and the write
//! takes effect when the lock is free.

use std::assert_matches;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, Router, RouterConfig, TxnOp};
use kv_types::id::NodeId;
use kv_types::op::{Expect, Key, WriteOp};
use kv_types::txn::{AbortReason, Age, TxnWrite};

use super::support::{Cluster, address};
use super::transactions::{Transactions as _, keys, value, write};

const TIME_LIMIT: Duration = Duration::from_secs(5);

/// A cluster whose client settles writes, and a key of each shard.
fn cluster() -> (Cluster, Vec<Key>) {
    let mut cluster = Cluster::formed(3);
    let endpoints = (1..=3).map(|id| address(NodeId(id))).collect();
    let router = Router::new(RouterConfig::new(endpoints), 9);
    cluster.router = router.settling(Duration::from_secs(1));
    (cluster, keys())
}

/// Makes a call while a transaction has a lock on the first key, and answers how it ended. Nothing
/// comes of it later.
#[track_caller]
fn check_aborted(call: impl FnOnce(&mut Cluster, &[Key]) -> Call) {
    let (mut cluster, keys) = cluster();
    let holder = cluster.begin(1);
    cluster.lock(holder, &keys[0]).expect("nobody has it");
    let call = call(&mut cluster, &keys);
    let deadline = cluster.now + TIME_LIMIT;
    let id = cluster.router.call(cluster.now, call, deadline);
    cluster.run(TIME_LIMIT);
    let result = cluster.done.remove(&id);
    assert_eq!(result, Some(Err(CallError::Aborted(AbortReason::LockTimeout))));
    assert_eq!(cluster.step(holder, TxnOp::Rollback), Ok(Answer::RolledBack));
    cluster.run(Duration::from_secs(5));
    for key in &keys {
        assert_eq!(cluster.get(key), None);
    }
    assert!(cluster.is_quiet());
    assert!(cluster.call(write(&keys[0], "later")).is_ok(), "nothing is locked");
    assert_eq!(cluster.get(&keys[0]).as_deref(), Some("later"));
}

#[test]
fn write_that_never_got_its_lock_changed_nothing_and_never_will() {
    check_aborted(|_, keys| write(&keys[0], "late"));
    check_aborted(|_, keys| {
        let (key, expect) = (keys[0].clone(), Expect::Absent);
        Call::Write(WriteOp::Cas { key, expect, value: value("late") })
    });
}

#[test]
fn batch_and_commit_that_never_got_their_locks_changed_nothing_and_never_will() {
    let written = |key: &Key| TxnWrite { key: key.clone(), value: Some(value("late")) };
    check_aborted(|_, keys| Call::WriteBatch { age: Age(2), writes: vec![written(&keys[0])] });
    check_aborted(|cluster, keys| {
        let txn = cluster.begin(2);
        cluster.put(txn, &keys[0], "late");
        Call::Txn { txn, op: TxnOp::Commit }
    });
}

#[test]
fn write_that_gets_its_lock_in_time_is_done() {
    let (mut cluster, keys) = cluster();
    let holder = cluster.begin(1);
    cluster.lock(holder, &keys[0]).expect("nobody has it");
    let deadline = cluster.now + TIME_LIMIT;
    let id = cluster.router.call(cluster.now, write(&keys[0], "next"), deadline);
    cluster.run(Duration::from_millis(2_500));
    assert!(cluster.done.is_empty());
    assert_eq!(cluster.step(holder, TxnOp::Rollback), Ok(Answer::RolledBack));
    cluster.run(Duration::from_millis(1_200));
    assert_matches!(cluster.done.remove(&id), Some(Ok(Answer::Written(_))));
    assert_eq!(cluster.get(&keys[0]).as_deref(), Some("next"));
}
