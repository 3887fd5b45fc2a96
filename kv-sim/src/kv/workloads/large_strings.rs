//! Clients that change parts of large strings, which the servers store in chunks.
//!
//! Each client has one key at a time, and a plain vector as its model. Every way to read the string must show that
//! vector: alone, in a transaction, and at an earlier timestamp.

use std::fmt::Debug;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError, TxnOp};
use kv_task::{Store as _, answer};
use kv_types::id::Timestamp;
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Value};
use kv_types::txn::Age;
use kv_types::values::{Expiry, Head, KeyOp, Lifetime, Only, Op, Output, StringOp, When};

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "large-strings";
/// Strings begin on both sides of the size from which they are split, and are replaced when they outgrow the limit.
const FIRST_BYTES: u64 = 28_000;
const BYTES_MAX: usize = 64_000;
/// The most bytes of a write or a gap: enough to skip a whole chunk.
const PART_BYTES_MAX: u64 = 10_000;

type Model = Option<Vec<u8>>;
type Result<T = ()> = std::result::Result<T, CallError>;

#[derive(Clone, Copy, Debug)]
pub(super) struct LargeStrings;

impl Workload for LargeStrings {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, mut share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            let mut new_key = || Key::new(format!("string/{}/", share.value()));
            let mut owner =
                Owner { store: &store, rng, key: new_key(), model: None, mistake: None };
            while store.next_operation(owner.rng.below(300_000_000), &mut owner.rng).await {
                match owner.operate().await {
                    Ok(proof) => tasks::judge(&store, NAME, Some(proof), owner.mistake.take()),
                    // The write may still take effect, and the reads of an aborted transaction prove nothing.
                    Err(_) => (owner.key, owner.model, owner.mistake) = (new_key(), None, None),
                }
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Lookup, Proof::LookupInTransaction])])
    }
}

struct Owner<'a> {
    store: &'a Store,
    rng: Rng,
    key: Key,
    model: Model,
    mistake: Option<String>,
}

impl Owner<'_> {
    async fn operate(&mut self) -> Result<Proof> {
        if self.rng.chance(400_000) {
            return self.transact().await.map(|()| Proof::LookupInTransaction);
        }
        let (at, earlier): (Timestamp, Model) =
            (tasks::timestamp(self.store).await?, self.model.clone());
        for _ in 0..=self.rng.below(4) {
            let (key, op): (Key, Op) = (self.key.clone(), self.draw());
            let answer: Answer =
                self.store.call(Call::Run { key, op: op.clone().into(), at: None }).await?;
            self.follow(&op, answer);
        }
        let (key, range, limit) = (self.key.clone(), self.range(), PageLimit::MAX);
        let (string_bytes_max, direction) = (u32::MAX, Direction::Forward);
        let (call, expected): (Call, Model) = match self.rng.below(5) {
            0 => (Call::Get { key }, self.model.clone()),
            1 => (Call::GetAt { key, at }, earlier),
            2 => (Call::ScanAt { range, at, limit }, earlier),
            3 => (Call::ListAt { range, at, limit, string_bytes_max, direction }, earlier),
            _ => (Call::Run { key, op: Op::String(StringOp::Get).into(), at: Some(at) }, earlier),
        };
        self.read(call, &expected).await.map(|()| Proof::Lookup)
    }

    /// Updates the string at its leader or on a draft, and reads it between the updates.
    async fn transact(&mut self) -> Result {
        let txn = self.store.begin(Age(self.rng.below(1 << 32))).await?;
        let step = |op: TxnOp| Call::Txn { txn, op };
        let steps = async {
            if self.rng.chance(600_000) {
                let (keys, wall) = (vec![self.key.clone()], tasks::true_time(self.store));
                self.store.call(step(TxnOp::Lock { keys, wall })).await?;
            }
            for _ in 0..=self.rng.below(4) {
                let (key, op): (Key, Op) = (self.key.clone(), self.draw());
                let run = TxnOp::Run { key: key.clone(), ops: vec![op.clone()] };
                let answer: Answer = self.store.call(step(run)).await?;
                self.follow(&op, answer);
                let read: TxnOp = match self.rng.below(6) {
                    0 => TxnOp::Get { key },
                    1 => TxnOp::Scan { range: self.range(), limit: PageLimit::MAX },
                    _ => continue,
                };
                self.read(step(read), &self.model.clone()).await?;
            }
            self.store.call(step(TxnOp::Commit)).await.map(drop)
        };
        steps.await.inspect_err(|_| self.store.abandon(txn))
    }

    fn range(&self) -> KeyRange {
        KeyRange::prefix(self.key.bytes.clone())
    }

    fn draw(&mut self) -> Op {
        let len: usize = self.model.as_ref().map_or(0, Vec::len);
        let place: u64 = self.rng.below(len as u64 + PART_BYTES_MAX);
        let (size, first): (u64, u64) = (self.rng.below(PART_BYTES_MAX), self.rng.below(251));
        // The period is no divisor of a chunk, so misplaced bytes show.
        let bytes = |size: u64| Bytes::from_iter((first..first + size).map(|it| (it % 251) as u8));
        let kind: u64 = if (1..BYTES_MAX).contains(&len) { self.rng.below(20) } else { 0 };
        Op::String(match kind {
            0 => StringOp::Set(bytes(FIRST_BYTES + size), Only::Always, Lifetime::Default),
            1 if size.is_multiple_of(2) => return Op::Key(KeyOp::Delete),
            1 => StringOp::Take,
            2 => return Op::Key(KeyOp::Expire(Expiry::After(1 << 32), When::Always)),
            3..6 => StringOp::Append(bytes(1 + size / 4)),
            6..10 => StringOp::SetRange(place, bytes(1 + size)),
            10..14 => StringOp::SetBit(8 * place + size % 8, first.is_multiple_of(2)),
            14..17 => StringOp::Range(place as i64, (place + size) as i64),
            17 => StringOp::CountBits(place as i64, -1),
            _ => StringOp::Len,
        })
    }

    /// Applies an operation to the model, and compares the results.
    fn follow(&mut self, op: &Op, answer: Answer) {
        let result = answer::done(answer).result;
        let expected: Option<Output> = apply(&mut self.model, op);
        if !result.as_ref().is_ok_and(|output| expected.as_ref().is_none_or(|it| it == output)) {
            let [op, result, expected] = [op as &dyn Debug, &result, &expected]
                .map(|it| format!("{:.60}", format!("{it:?}")));
            self.mistake.get_or_insert_with(|| format!("got {result}, not {expected}, from {op}"));
        }
    }

    async fn read(&mut self, call: Call, expected: &Model) -> Result {
        let (text, is_listing) = (format!("{call:?}"), matches!(call, Call::ListAt { .. }));
        let value: Option<Value> = match self.store.call(call).await? {
            Answer::Got(found) => found.map(|found| found.value),
            Answer::Page(mut page) => page.rows.pop().map(|row| row.found.value),
            other => match answer::done(other).result? {
                Output::Bytes(bytes) => Some(Value::String(bytes)),
                _ => None,
            },
        };
        let bytes: Option<Bytes> = value.and_then(|value| match (is_listing, value) {
            (true, head) => Head::from_value(&head).ok()?.string,
            (false, Value::String(bytes)) => Some(bytes),
        });
        if bytes.as_deref() != expected.as_deref() {
            let lens = (bytes.map(|it| it.len()), expected.as_ref().map(Vec::len));
            self.mistake.get_or_insert_with(|| {
                format!("a read differs from the model, with the lengths {lens:?}: {text}")
            });
        }
        Ok(())
    }
}

/// The output of an operation, if it depends on the string.
fn apply(model: &mut Model, op: &Op) -> Option<Output> {
    let old: &[u8] = model.as_deref().unwrap_or_default();
    let from = |start: i64| old.iter().copied().skip(start as usize);
    let (start, part): (usize, &[u8]) = match op {
        Op::String(StringOp::Set(bytes, ..)) => {
            *model = Some(bytes.to_vec());
            return None;
        }
        Op::Key(KeyOp::Delete) => return Some(model.take().is_some().into()),
        Op::String(StringOp::Take) => return Some(model.take().map(Bytes::from).into()),
        Op::String(StringOp::Len) => return Some((old.len() as u64).into()),
        Op::String(StringOp::Range(first, last)) => {
            return Some(Output::Bytes(from(*first).take((last - first + 1) as usize).collect()));
        }
        Op::String(StringOp::CountBits(first, _)) => {
            return Some(from(*first).map(|byte| u64::from(byte.count_ones())).sum::<u64>().into());
        }
        Op::String(StringOp::SetBit(offset, bit)) => {
            let (at, mask): (usize, u8) = (*offset as usize / 8, 0x80 >> (offset % 8));
            let byte: u8 = old.get(at).copied().unwrap_or(0);
            write(model, at, &[if *bit { byte | mask } else { byte & !mask }]);
            return Some((byte & mask != 0).into());
        }
        Op::String(StringOp::Append(more)) => (old.len(), more),
        Op::String(StringOp::SetRange(offset, part)) => (*offset as usize, part),
        _ => return None,
    };
    Some(write(model, start, part).into())
}

/// Returns the new length.
fn write(model: &mut Model, start: usize, part: &[u8]) -> u64 {
    let bytes: &mut Vec<u8> = model.get_or_insert_default();
    bytes.resize(bytes.len().max(start + part.len()), 0);
    bytes[start..start + part.len()].copy_from_slice(part);
    bytes.len() as u64
}
