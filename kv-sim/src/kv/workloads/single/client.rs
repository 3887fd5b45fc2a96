//! The calls of a client on single keys.
//!
//! Values are unique over a run, so a read identifies the write that it saw. A compare-and-set
//! expects the value or version that the client last saw, so that some succeed and some do not.

use std::collections::{BTreeMap, VecDeque};

use kv_core::client::{Answer, Call, CallError};
use kv_core::codec;
use kv_core::op::{Expect, Found, Key, Value, WriteOp, WriteResult};

use super::history::KeyEvent;
use crate::engine::{Boot, Draw, Kind, Phase, Rng};
use crate::kv::clients::client::{Behaviour, Share, Turn};
use crate::kv::clients::keys::{Hashed, final_key, key};
use crate::scenario::{Mix, Scenario};

/// Keys that all clients together read at the end, at most: every one of a small workload, a sample
/// of a large one.
const FINAL_READS_MAX: u64 = 1_000;

/// The calls of one client.
#[derive(Debug)]
pub(super) struct Calls {
    rng: Rng,
    client: u64,
    keys: u64,
    value_bytes: usize,
    mix: Mix,
    value_count: u64,
    /// The last known state of each key.
    seen: BTreeMap<Hashed, Found>,
    /// Remaining calls of the liveness phase.
    final_calls: VecDeque<Call>,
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
            client: share.client,
            keys: workload.keys,
            value_bytes: workload.value_bytes as usize,
            mix: workload.mix,
            value_count: 0,
            seen: BTreeMap::new(),
            final_calls: writes.chain(reads).collect(),
        }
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
        let mut text: Vec<u8> = format!("c{}-{}", self.client, self.value_count).into_bytes();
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

impl Behaviour for Calls {
    type Open = Call;

    fn begin(&mut self, turn: &mut Turn<'_, Call>) {
        let call = match turn.pace.phase {
            Phase::Safety => self.next_call(),
            Phase::Liveness => self.final_calls[0].clone(),
        };
        turn.out.record(Kind::Call, &encode_call(&call), || format!("{call:?}"));
        turn.note(KeyEvent { process: turn.process(), call: call.clone(), result: None });
        turn.call(call.clone(), turn.deadline(), call);
    }

    fn stream(&mut self) -> Option<&mut Rng> {
        Some(&mut self.rng)
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Call>,
        call: Call,
        result: Result<Answer, CallError>,
    ) {
        match &result {
            Ok(answer) => {
                self.learn(&call, answer);
                if self.final_calls.front() == Some(&call) {
                    self.final_calls.pop_front();
                }
            }
            Err(_) => turn.fail(),
        }
        let is_unknown = matches!(result, Err(CallError::UnknownOutcome { .. }));
        turn.note(KeyEvent { process: turn.process(), call, result: Some(result) });
        if is_unknown {
            turn.lose_track();
        }
        turn.pause();
    }

    fn is_over(&self) -> bool {
        self.final_calls.is_empty()
    }

    fn encode(result: &Result<Answer, CallError>) -> Vec<u8> {
        match result {
            Ok(Answer::Got(found)) => codec::encode(found),
            Ok(Answer::Written(result)) => codec::encode(result),
            Ok(answer) => unreachable!("nobody has asked for {answer:?}"),
            Err(error) => error.to_string().into_bytes(),
        }
    }
}

/// All of a call, for the trace hash.
fn encode_call(call: &Call) -> Vec<u8> {
    match call {
        Call::Get { key } => codec::encode(key),
        Call::Write(op) => codec::encode(op),
        call => unreachable!("{call:?} is about more than a key"),
    }
}
