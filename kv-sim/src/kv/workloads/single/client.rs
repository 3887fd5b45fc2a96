//! The calls of a client on single keys.
//!
//! Values are unique over a run, so a read identifies the write that it saw. A compare-and-set
//! expects the value or version that the client last saw, so that some succeed and some do not.

use std::collections::BTreeMap;

use kv_router::{Answer, Call, CallError};
use kv_task::{CallResult, Store as _};
use kv_types::id::{RequestId, SessionId, Timestamp};
use kv_types::op::{Expect, Found, Key, Value, WriteOp, WriteResult};

use super::history::KeyEvent;
use crate::engine::{Boot, Draw, Rng};
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::keys::{Hashed, final_key, key};
use crate::kv::clients::tasks::{self, Store};
use crate::scenario::{Mix, Scenario};

/// Keys that all clients together read at the end, at most: every one of a small workload, a sample
/// of a large one.
const FINAL_READS_MAX: u64 = 1_000;

/// The calls of one client.
#[derive(Debug)]
pub(super) struct Calls {
    rng: Rng,
    pace: Pace,
    share: Share,
    /// Its number in the history, which changes after an unknown outcome.
    process: u64,
    keys: u64,
    value_bytes: usize,
    mix: Mix,
    value_count: u64,
    /// The last known state of each key.
    seen: BTreeMap<Hashed, Found>,
    /// The calls of the liveness phase.
    final_calls: Vec<Call>,
}

impl Calls {
    pub(super) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let (share, workload) = (Share::new(scenario, boot), &scenario.workload);
        let shard_count = scenario.cluster.shards;
        let writes = share.shards(shard_count).map(|shard| {
            let key = final_key(shard, shard_count);
            Call::Write(WriteOp::Put { key, value: Value::string("final") })
        });
        let reads = (0..workload.keys.min(FINAL_READS_MAX)).filter(|number| share.has(*number));
        let reads = reads.map(|number| Call::Get { key: key(number) });
        Self {
            rng: Rng::fork(boot.seed, "operations", 0),
            pace: Pace::new(scenario, boot, "pace"),
            process: share.client,
            keys: workload.keys,
            value_bytes: workload.value_bytes as usize,
            mix: workload.mix,
            value_count: 0,
            seen: BTreeMap::new(),
            final_calls: writes.chain(reads).collect(),
            share,
        }
    }

    pub(super) async fn run(mut self, store: Store) {
        while store.next_operation(self.pace.pause(), &mut self.rng).await {
            let call: Call = self.next_call();
            self.call(&store, call).await;
        }
        store.until_last_work().await;
        for call in std::mem::take(&mut self.final_calls) {
            while !self.call(&store, call.clone()).await {}
        }
    }

    /// Makes and records a call. Returns true if it has succeeded.
    async fn call(&mut self, store: &Store, call: Call) -> bool {
        let process: u64 = self.process;
        tasks::tell(store, KeyEvent { process, call: call.clone(), result: None });
        let session = SessionId { opened_ts: Timestamp(0), nonce: 0 };
        let request = RequestId { session, sequence: 0, acked_below: 0 };
        let after_crash: CallResult = Err(CallError::UnknownOutcome { request, id: None });
        let result: CallResult =
            store.until_crash(store.call(call.clone())).await.unwrap_or(after_crash);
        if let Err(CallError::UnknownOutcome { .. }) = result {
            self.process += self.share.client_count;
        }
        let is_ok: bool = result.as_ref().map(|answer| self.learn(&call, answer)).is_ok();
        tasks::tell(store, KeyEvent { process, call, result: Some(result) });
        is_ok
    }

    /// The next operation.
    fn next_call(&mut self) -> Call {
        let Mix { get, put, delete, cas } = self.mix;
        let key = key(self.rng.below(self.keys));
        let mut choice =
            self.rng.below(u64::from(get) + u64::from(put) + u64::from(delete) + u64::from(cas));
        for (weight, kind) in [(get, 0), (put, 1), (delete, 2)] {
            if choice < u64::from(weight) {
                return match kind {
                    0 => Call::Get { key },
                    1 => Call::Write(WriteOp::Put { key, value: self.next_value() }),
                    _ => Call::Write(WriteOp::Delete { key }),
                };
            }
            choice -= u64::from(weight);
        }
        let expect = self.expectation(&key);
        Call::Write(WriteOp::Cas { key, expect, value: self.next_value() })
    }

    fn expectation(&mut self, key: &Key) -> Expect {
        match self.seen.get(&Hashed::new(key)) {
            None => Expect::Absent,
            Some(found) if self.rng.chance(500_000) => Expect::Version(found.version),
            Some(found) => Expect::Value(found.value.clone()),
        }
    }

    fn next_value(&mut self) -> Value {
        self.value_count += 1;
        let mut text: Vec<u8> = format!("c{}-{}", self.share.client, self.value_count).into_bytes();
        text.resize(self.value_bytes.max(text.len()), b' ');
        Value::string(text)
    }

    /// Notes the state of a key in the result of a read or a write.
    fn learn(&mut self, call: &Call, answer: &Answer) {
        let (key, found) = match (call, answer) {
            (Call::Get { key }, Answer::Got(found)) => (key, found.clone()),
            (
                Call::Write(WriteOp::Put { key, value }),
                Answer::Written(WriteResult::Put { version }),
            )
            | (
                Call::Write(WriteOp::Cas { key, value, .. }),
                Answer::Written(WriteResult::Cas { applied: true, version: Some(version) }),
            ) => (key, Some(Found { version: *version, value: value.clone() })),
            _ => return,
        };
        match found {
            Some(found) => self.seen.insert(Hashed::new(key), found),
            None => self.seen.remove(&Hashed::new(key)),
        };
    }
}
