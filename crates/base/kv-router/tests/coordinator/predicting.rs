//! Puts under a unique index skip the plain write while their values are new, and return to it when anything else
//! happens.

use kv_router::{Answer, Call};
use kv_types::id::Timestamp;
use kv_types::index::{Index, Schema, Shape, Source};
use kv_types::op::{Found, Key, Page, Row, Value, WriteOp, WriteResult};
use kv_types::wire::{ClientReply, ClientRequest, Refusal, TxnReply, TxnRequest};

use super::fixtures::locked;
use super::unique::schema_with;
use crate::harness::*;

const REJECTED: [&str; 4] = ["write", "claim", "probe", "commit"];
const PREDICTED: [&str; 3] = ["claim", "probe", "commit"];
const DOCUMENT: &str = r#"{"m":"ann"}"#;
const VERSION: Timestamp = Timestamp(9);

fn schema() -> Schema {
    let columns = vec!["$.m:text".parse().unwrap()];
    let shape = Shape { prefix: Key::new(""), source: Source::Paths, columns }.into();
    let (id, name, enforced_at) = (1, "m".into(), Some(1));
    schema_with(Index { id, name, shape, is_unique: true, enforced_at, is_finished: true })
}

fn held_by(key: &'static str) -> ClientReply {
    let found = Found { version: Timestamp(1), value: Value::string("") };
    ClientReply::Page(Page { rows: vec![Row { key: Key::new(key), found }], next: None })
}

/// Completes a put, and returns its requests. The shard accepts a plain write unless the value is new.
fn put(
    harness: &mut Harness,
    text: &'static str,
    is_new: bool,
    probed: ClientReply,
) -> Vec<&'static str> {
    let call =
        harness.call(Call::Write(WriteOp::Put { key: Key::new("k"), value: Value::string(text) }));
    let mut requests = Vec::new();
    while let Some(sent) = harness.sent.pop() {
        let (name, reply) = match &sent.body {
            ClientRequest::Write { .. } if is_new => {
                ("write", ClientReply::Unchecked { schema: schema().into(), index: "m".into() })
            }
            ClientRequest::Write { .. } => {
                ("write", ClientReply::Written(WriteResult::Put { version: VERSION }))
            }
            ClientRequest::Select { .. } => ("probe", probed.clone()),
            ClientRequest::TxnWith(with) => match &with.step {
                TxnRequest::Lock { .. } => ("claim", ClientReply::Txn(locked())),
                TxnRequest::Commit { .. } => {
                    ("commit", ClientReply::Txn(TxnReply::Committed { commit_ts: VERSION }))
                }
                TxnRequest::Confirm => ("confirm", ClientReply::Txn(TxnReply::Alive)),
                TxnRequest::Rollback => ("rollback", ClientReply::Txn(TxnReply::RolledBack)),
                other => panic!("unexpected step {other:?}"),
            },
            other => panic!("unexpected request {other:?}"),
        };
        requests.push(name);
        harness.reply(&sent, reply);
    }
    assert_eq!(harness.result(call), Ok(Answer::Written(WriteResult::Put { version: VERSION })));
    requests
}

fn put_new(harness: &mut Harness) -> Vec<&'static str> {
    put(harness, DOCUMENT, true, ClientReply::Page(Page::default()))
}

fn with_streak() -> Harness {
    let mut harness = Harness::new(&["n1"], 1, Serves::Metadata);
    for _ in 0..3 {
        assert_eq!(put_new(&mut harness), REJECTED);
    }
    harness
}

#[test]
fn a_streak_of_new_values_skips_the_plain_write() {
    let mut harness = with_streak();
    for _ in 0..300 {
        assert_eq!(put_new(&mut harness), PREDICTED);
    }
}

#[test]
fn inserts_that_alternate_with_updates_are_not_predicted() {
    let mut harness = Harness::new(&["n1"], 1, Serves::Metadata);
    for _ in 0..5 {
        assert_eq!(put_new(&mut harness), REJECTED);
        assert_eq!(put(&mut harness, DOCUMENT, false, held_by("k")), ["write"]);
    }
}

#[test]
fn a_put_that_keeps_its_value_succeeds_whatever_the_probe_finds() {
    let replies = [
        held_by("k"),
        // An index that is still being checked for duplicates may have some.
        held_by("other"),
        ClientReply::Refused(Refusal::last(Refusal::DENIED, "no read access")),
        ClientReply::Refused(Refusal::NotReady),
        ClientReply::Refused(Refusal::Overloaded),
    ];
    for probed in replies {
        let mut harness = with_streak();
        let mut requests = put(&mut harness, DOCUMENT, false, probed.clone());
        // A duplicate is an error, and the locks are confirmed before any error is believed.
        requests.retain(|request| *request != "confirm");
        assert_eq!(requests, ["claim", "probe", "write", "rollback"], "{probed:?}");
        assert_eq!(put_new(&mut harness), REJECTED, "the streak has ended");
    }
}

#[test]
fn a_put_without_an_indexed_value_stays_a_plain_write() {
    assert_eq!(put(&mut with_streak(), "{}", false, held_by("k")), ["write"]);
}
