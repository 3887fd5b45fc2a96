//! The limits of what a transaction may conclude from its drafts.

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, CallError, TxnHandle, TxnOp};
use kv_types::codec;
use kv_types::id::Timestamp;
use kv_types::read::Fetched;
use kv_types::txn::{AbortReason, Grant};
use kv_types::values::{Datum, Done, Kind, Lifetime, Moment, Only, Op, Output, StringOp, Trial};
use kv_types::wire::{ClientReply, TxnReply, TxnRequest};

use super::fixtures::*;
use crate::harness::*;

const EXPIRY_MS: u64 = START_MS + 500;

/// A transaction that has the draft of a string with an expiry.
fn locker(harness: &mut Harness) -> TxnHandle {
    let txn: TxnHandle = harness.begin();
    let wall = Duration::from_millis(START_MS);
    let call = harness.start(txn, TxnOp::Lock { keys: vec![key(1)], wall });
    let record = (Kind::String, Some(EXPIRY_MS), [None::<u64>; 2], [0_u64; 2], Bytes::from("old"));
    let head = Datum::Record(codec::decode(&codec::encode(&record)).unwrap());
    let fetched = Fetched { heads: vec![(Timestamp(3), Some(head))], rows: Some(Vec::new()) };
    let fetch: Step = harness.only_step();
    harness.answer(&fetch, TxnReply::Fetched { grant: Grant(5), fetched: fetched.into() });
    assert_eq!(harness.result(call), Ok(Answer::Buffered));
    txn
}

/// One that has also read it.
fn reader(harness: &mut Harness) -> TxnHandle {
    let txn: TxnHandle = locker(harness);
    let call = harness.start(txn, TxnOp::Run { key: key(1), ops: vec![Op::String(StringOp::Get)] });
    let Ok(Answer::Done(done)) = harness.result(call) else { panic!("it needs no request") };
    assert_eq!(done.result, Ok(Output::Bytes("old".into())));
    txn
}

#[test]
fn rows_of_a_deposed_leader_do_not_count() {
    let mut harness = Harness::for_transactions();
    let txn: TxnHandle = reader(&mut harness);
    let call = harness.start(txn, TxnOp::Commit);
    let question: Step = harness.only_step();
    assert!(question.step == TxnRequest::Confirm && question.grant == Some(Grant(5)));
    harness.answer(&question, TxnReply::Aborted(AbortReason::LocksLost { shard: question.shard }));
    assert_eq!(
        harness.result(call),
        Err(CallError::Aborted(AbortReason::LocksLost { shard: question.shard }))
    );
}

#[test]
fn a_commit_ends_with_the_value_that_was_seen() {
    let mut harness = Harness::for_transactions();
    let txn: TxnHandle = reader(&mut harness);
    harness.start(
        txn,
        TxnOp::Run { key: key(1), ops: vec![Op::String(StringOp::Append("er".into()))] },
    );
    harness.start(txn, TxnOp::Commit);
    let commit: Step = harness.only_step();
    assert!(is_commit(&commit) && commit.until == Some(EXPIRY_MS), "{commit:?}");
}

#[test]
fn only_an_unconditional_overwrite_outlasts_the_old_value() {
    for (only, lifetime, until) in [
        (Only::Always, Lifetime::Default, None),
        (Only::Always, Lifetime::Keep, Some(EXPIRY_MS)),
        (Only::Present, Lifetime::Default, Some(EXPIRY_MS)),
    ] {
        let mut harness = Harness::for_transactions();
        let txn: TxnHandle = locker(&mut harness);
        for op in [StringOp::Set("new".into(), only, lifetime), StringOp::Append("er".into())] {
            harness.start(txn, TxnOp::Run { key: key(1), ops: vec![Op::String(op)] });
        }
        harness.start(txn, TxnOp::Commit);
        let commit: Step = harness.only_step();
        assert!(is_commit(&commit) && commit.until == until, "{commit:?}");
    }
}

#[test]
fn a_value_that_was_seen_is_never_shown_as_expired() {
    for (ms, is_aborted) in [(EXPIRY_MS - 1, false), (EXPIRY_MS, true)] {
        let mut harness = Harness::for_transactions();
        let txn: TxnHandle = harness.begin();
        let mut read_at = |ms: u64| {
            let ops: Vec<Op> = vec![Op::String(StringOp::Get)];
            let call = harness.start(txn, TxnOp::Run { key: key(1), ops });
            let moment = Moment { at: Timestamp::at_millis(ms), lag_ms: 0 };
            let done = Done { moment: Some(moment), result: Ok(Output::None) };
            let trial = Trial { done, after: None, work: 0 };
            let tried = TxnReply::Tried { grant: Grant(5), trial: trial.into() };
            let sent: Step = harness.only_step();
            harness.reply(&sent, ClientReply::TxnUntil(tried, EXPIRY_MS));
            harness.result(call).err()
        };
        assert_eq!(read_at(START_MS), None);
        assert_eq!(read_at(ms), is_aborted.then_some(CallError::Aborted(AbortReason::GivenUp)));
    }
}
