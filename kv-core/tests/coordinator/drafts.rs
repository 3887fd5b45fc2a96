//! The limits of what a transaction may conclude from its drafts.

use std::time::Duration;

use bytes::Bytes;
use kv_core::client::{Answer, CallError, TxnHandle, TxnOp};
use kv_core::codec;
use kv_core::id::Timestamp;
use kv_core::machine::Fetched;
use kv_core::txn::{AbortReason, Grant};
use kv_core::values::{Datum, Kind, Op, Output, StringOp};
use kv_core::wire::{TxnReply, TxnRequest};

use super::harness::*;

const EXPIRY_MS: u64 = START_MS + 500;

/// A transaction that has read a string with an expiry from its draft.
fn reader(harness: &mut Harness) -> TxnHandle {
    let txn: TxnHandle = harness.begin();
    let wall = Duration::from_millis(START_MS);
    let call = harness.start(txn, TxnOp::Lock { keys: vec![key(1)], wall });
    let record = (Kind::String, Some(EXPIRY_MS), [None::<u64>; 2], [0_u64; 2], Bytes::from("old"));
    let head = Datum::Record(codec::decode(&codec::encode(&record)).unwrap());
    let fetched = Fetched { heads: vec![(Timestamp(3), Some(head))], rows: Some(Vec::new()) };
    let fetch: Sent = harness.sent();
    harness.reply(&fetch, TxnReply::Fetched { grant: Grant(5), fetched: fetched.into() });
    assert_eq!(harness.result(call), Ok(Answer::Buffered));
    let call = harness.start(txn, TxnOp::Run { key: key(1), ops: vec![Op::String(StringOp::Get)] });
    let Ok(Answer::Done(done)) = harness.result(call) else { panic!("it needs no request") };
    assert_eq!(done.result, Ok(Output::Bytes("old".into())));
    txn
}

#[test]
fn rows_of_a_deposed_leader_do_not_count() {
    let mut harness = Harness::new();
    let txn: TxnHandle = reader(&mut harness);
    let call = harness.start(txn, TxnOp::Commit);
    let question: Sent = harness.sent();
    assert!(matches!(question.step, TxnRequest::Run(_)) && question.grant == Some(Grant(5)));
    harness.reply(&question, TxnReply::Aborted(AbortReason::LocksLost { shard: question.shard }));
    assert_eq!(
        harness.result(call),
        Err(CallError::Aborted(AbortReason::LocksLost { shard: question.shard }))
    );
}

#[test]
fn a_commit_ends_with_the_value_that_was_seen() {
    let mut harness = Harness::new();
    let txn: TxnHandle = reader(&mut harness);
    harness.start(
        txn,
        TxnOp::Run { key: key(1), ops: vec![Op::String(StringOp::Append("er".into()))] },
    );
    harness.start(txn, TxnOp::Commit);
    let commit: Sent = harness.sent();
    assert!(is_commit(&commit) && commit.until == Some(EXPIRY_MS), "{commit:?}");
}
