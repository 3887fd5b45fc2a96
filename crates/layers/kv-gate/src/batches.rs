//! Runs of plain `SET`s in pipelines, which all clients of one user at a gate commit together. A `SET` is *plain* if it
//! depends on no old value: it has no option, or only a lifetime that is much longer than a batch.
//!
//! A batch costs two entries on each of its shards however many keys it has, and batches that are under way at
//! once wait for each other's locks. So a gate has one at a time, and the runs that come meanwhile are the next.
//!
//! One locked key or one shard without a leader holds up a whole batch, and those of several gates deadlock if
//! they share keys. So a batch has little time, and after one that was held up the clients write key by key for
//! a while.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::{CallResult, Store as _, TaskId, answer};
use kv_types::access::Caller;
use kv_types::index::Schema;
use kv_types::op::{Key, Value};
use kv_types::planted;
use kv_types::time::Instant;
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{Expiry, Lifetime, Moment, Only, Op, Script, StringOp};

use crate::crowd::{self, Crowd};
use crate::mutants::Mutant;
use crate::sharing::{self, SchemaCheck};
use crate::state::{Shared, State};

/// The writes, and their bytes, from which on a batch takes no further run.
const WRITES_MAX: usize = 2_048;
const BYTES_MAX: usize = 1024 * 1024;
/// The time that a batch has.
const TIME_MAX: Duration = Duration::from_secs(1);
/// The delay of a batch that has waited for locks: about that of a deadlock.
const HELD_UP: Duration = Duration::from_millis(120);
/// The number of clients that write key by key no more slowly than in batches that are held up.
const MANY: usize = 8;
/// The time without batches after one has failed, or was held up with many clients.
const PAUSE: Duration = Duration::from_secs(3);

/// The lifetimes of plain `SET`s, in milliseconds. They begin before the batch has its locks, so the shortest is far
/// above its time; and no clock makes the longest end too late.
pub(crate) const LIFETIMES: std::ops::RangeInclusive<u64> = 10_000..=1 << 40;

/// A plain `SET`.
#[derive(Clone, Debug)]
pub(crate) struct Set {
    pub(crate) key: Key,
    pub(crate) value: Bytes,
    pub(crate) lifetime_ms: Option<u64>,
}

impl Set {
    fn into_write(self, moment: Moment) -> TxnWrite {
        let Some(ms) = self.lifetime_ms.filter(|_| !planted!(Mutant::BatchDropsLifetime)) else {
            return TxnWrite { key: self.key, value: Some(Value::String(self.value)) };
        };
        let set = StringOp::Set(self.value, Only::Always, Lifetime::Until(Expiry::After(ms)));
        TxnWrite::of_script(&self.key, &Script { steps: vec![(moment, Op::String(set))] })
    }
}

/// The runs of a gate.
///
/// - The task of a run takes its end, also if its client has gone.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    waiting: VecDeque<(TaskId, Caller, Vec<Set>)>,
    ends: BTreeMap<TaskId, Option<CallResult>>,
    has_task: bool,
    crowd: Crowd,
    paused_until: Instant,
    /// The shortest time of a batch: what it takes without waiting.
    quickest: Option<Duration>,
}

impl Batches {
    /// Notes the end of a batch of so many clients; `taken` is none if it has failed.
    fn note(&mut self, now: Instant, taken: Option<Duration>, client_count: usize) {
        self.quickest = self.quickest.into_iter().chain(taken).min();
        let is_slow = taken > self.quickest.map(|quickest| quickest * 3 + HELD_UP);
        if taken.is_none() || (is_slow && client_count >= MANY) {
            self.paused_until = now + PAUSE;
        }
    }
}

/// Makes writes part of a batch. Returns the result of its call; none if they were never sent.
pub(crate) async fn write(shared: &Shared, writes: Vec<Set>) -> Option<CallResult> {
    let task: TaskId = shared.with(|state| {
        state.batches.waiting.push_back((state.runner.current(), state.caller(), writes));
        state.batches.crowd.count_arrival(&mut state.runner);
        if !std::mem::replace(&mut state.batches.has_task, true) {
            state.runner.spawn(commit_all(shared.clone()));
        }
        state.runner.current()
    });
    shared.until(|state| state.batches.ends.remove(&task)).await
}

async fn commit_all(shared: Shared) {
    while let Some((tasks, caller, batch)) = shared.with(next_batch) {
        let began_at: Instant = shared.now();
        let Some(result) = commit(&shared, caller, batch).await.transpose() else {
            shared.with(|state| tasks.into_iter().for_each(|task| end(state, task, None)));
            continue;
        };
        shared.with(|state| {
            let taken = result.is_ok().then(|| state.runner.now.saturating_since(began_at));
            // One user's refusals must not slow the others.
            if !matches!(&result, Err(CallError::Refused(refusal)) if refusal.is_denial()) {
                state.batches.note(state.runner.now, taken, tasks.len());
            }
            let waiting: usize = state.batches.waiting.len();
            state.batches.crowd = Crowd::after(tasks.len(), waiting, began_at, state.runner.now);
            tasks.into_iter().for_each(|task| end(state, task, Some(result.clone())));
        });
        crowd::gather(&shared, |state| &mut state.batches.crowd).await;
    }
}

/// Returns `None`, and sends nothing, if a new feed or unique index forbids the batch.
async fn commit(
    shared: &Shared,
    caller: Caller,
    sets: Vec<Set>,
) -> Result<Option<Answer>, CallError> {
    let call = async |call: Call| {
        let call = shared
            .with(|state| state.runner.start_as(call, TIME_MAX.min(state.config.timeout), caller));
        shared.until(|state| state.runner.take(call)).await
    };
    let check: SchemaCheck = shared.with(SchemaCheck::start);
    let has_ttl: bool = sets.iter().any(|set| set.lifetime_ms.is_some());
    let timestamp: Option<CallResult> =
        if has_ttl { Some(call(Call::Timestamp).await) } else { None };
    let schema: Arc<Schema> = check.finish(shared).await?;
    if !sharing::is_unrestricted(&schema, sets.iter().map(|set| &set.key)) {
        return Ok(None);
    }
    let mut moment = Moment::default();
    if let Some(timestamp) = timestamp {
        let at = answer::timestamp(timestamp?);
        moment = Moment::new(at, shared.with(|state| state.unix_time));
    }
    let age = Age::from_unix_time(shared.with(|state| state.unix_time));
    let writes: Vec<TxnWrite> = sets.into_iter().map(|set| set.into_write(moment)).collect();
    call(Call::WriteBatch { age, writes }).await.map(Some)
}

fn next_batch(state: &mut State) -> Option<(Vec<TaskId>, Caller, Vec<Set>)> {
    let (mut tasks, mut writes, mut bytes): (Vec<TaskId>, Vec<Set>, usize) = Default::default();
    // The nodes judge a batch by one caller.
    let caller: Caller =
        state.batches.waiting.front().map_or(Caller::Nobody, |(_, caller, _)| *caller);
    for (task, own, run) in std::mem::take(&mut state.batches.waiting) {
        let is_full: bool = writes.len() >= WRITES_MAX || bytes >= BYTES_MAX;
        if state.runner.now < state.batches.paused_until {
            end(state, task, None);
            continue;
        } else if is_full || (own != caller && !planted!(Mutant::MixedBatch)) {
            state.batches.waiting.push_back((task, own, run));
            continue;
        }
        bytes += run.iter().map(|set| set.key.bytes.len() + set.value.len()).sum::<usize>();
        writes.extend(run);
        tasks.push(task);
    }
    state.batches.has_task = !tasks.is_empty();
    state.batches.has_task.then_some((tasks, caller, writes))
}

fn end(state: &mut State, task: TaskId, result: Option<CallResult>) {
    assert!(state.batches.ends.insert(task, result).is_none(), "a task has one run at a time");
    state.runner.wake(task);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_and_delays_of_many_pause_the_batches() {
        let pauses = |usual: u64, last: Option<u64>, client_count: usize| {
            let mut batches = Batches::default();
            batches.note(Instant::ZERO, Some(Duration::from_millis(usual)), client_count);
            batches.note(Instant::ZERO, last.map(Duration::from_millis), client_count);
            batches.paused_until > Instant::ZERO
        };
        assert!(pauses(5, None, 1) && pauses(5, Some(300), 64));
        // A few clients would be slower key by key, and a far cluster is always slow.
        assert!(
            !pauses(5, Some(60), 64) && !pauses(5, Some(300), 2) && !pauses(250, Some(400), 64)
        );
    }
}
