//! The uniqueness check of a large transaction takes few round trips, and still claims and looks up every value.

use std::assert_matches;
use std::time::Duration;

use kv_router::{Answer, TxnOp};
use kv_types::codec;
use kv_types::index::{Index, Schema, Selection, Shape, Source};
use kv_types::op::{Key, Page};
use kv_types::read::Fetched;
use kv_types::txn::Grant;
use kv_types::values::{HashOp, Only, Op};
use kv_types::wire::{ClientReply, ClientRequest, TxnReply, TxnRequest};

use crate::harness::*;

const KEY_COUNT: usize = 600;

/// The only shard, with a unique index and no keys.
#[derive(Default)]
struct Leader {
    request_count: usize,
    claim_count: usize,
    probed_count: usize,
}

fn schema() -> Schema {
    let shape = Shape {
        prefix: Key::new(""),
        source: Source::Fields,
        columns: vec!["m:text".parse().unwrap()],
    };
    let index = Index {
        id: 1,
        name: "m".into(),
        shape: shape.into(),
        is_unique: true,
        enforced_at: Some(1),
        is_finished: true,
    };
    schema_with(index)
}

/// Version 1 of a schema, with one index.
pub(super) fn schema_with(index: Index) -> Schema {
    codec::decode(&codec::encode(&(1_u64, 1_u32, vec![(0_u32, index)]))).unwrap()
}

impl Leader {
    fn reply(&mut self, request: &ClientRequest) -> ClientReply {
        self.request_count += 1;
        let (step, is_checking): (&TxnRequest, bool) = match request {
            ClientRequest::OpenSession { .. } => {
                return ClientReply::SessionWith(session(1), schema().into());
            }
            ClientRequest::Timestamp => return ClientReply::Timestamp(session(2).opened_ts),
            ClientRequest::Select { select, .. } => {
                let Selection::Holders { values, .. } = &select.what else { panic!("{select:?}") };
                assert_eq!(self.claim_count, KEY_COUNT, "all claims are locked first");
                self.probed_count += values.len();
                return ClientReply::Page(Page::default());
            }
            ClientRequest::TxnWith(with) => (&with.step, with.checked > 0),
            other => panic!("unexpected request {other:?}"),
        };
        ClientReply::Txn(match step {
            TxnRequest::Fetch(fetch) => {
                self.claim_count += if is_checking { fetch.keys.len() } else { 0 };
                let fetched = Fetched {
                    heads: vec![Default::default(); fetch.keys.len()],
                    rows: Some(Vec::new()),
                };
                TxnReply::Fetched { grant: Grant(5), fetched: fetched.into() }
            }

            TxnRequest::Commit { part, .. } => {
                assert_eq!([part.reads.len(), self.probed_count], [KEY_COUNT; 2]);
                TxnReply::Committed { commit_ts: session(3).opened_ts }
            }
            other => panic!("unexpected step {other:?}"),
        })
    }

    /// Commits a transaction that gives each hash a new value, and returns the number of requests.
    fn update_all(mut self) -> usize {
        let mut harness = Harness::new(&["n1"], 1, Serves::Map);
        let txn = harness.begin();
        let mut run = |op: TxnOp| {
            let call = harness.start(txn, op);
            while let Some(sent) = harness.sent.pop() {
                harness.reply(&sent, self.reply(&sent.body));
            }
            harness.result(call).unwrap()
        };
        let keys: Vec<Key> = (0..KEY_COUNT).map(|number| Key::new(number.to_string())).collect();
        run(TxnOp::Lock { keys: keys.clone(), wall: Duration::ZERO });
        for key in keys {
            let set = HashOp::Set(vec![("m".into(), key.bytes.clone())], Only::Always);
            run(TxnOp::Run { key, ops: vec![Op::Hash(set)] });
        }
        assert_matches!(run(TxnOp::Commit), Answer::Committed { commit_ts: Some(_) });
        self.request_count
    }
}

#[test]
fn many_unique_values_share_their_requests() {
    let request_count: usize = Leader::default().update_all();
    assert!(request_count <= 10, "{request_count} requests");
}
