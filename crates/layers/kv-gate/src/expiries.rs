//! Invalidates cached keys when their TTL ends.
//!
//! The change feed reports an expiry only when garbage collection removes the key, a second or more later. So a
//! background task looks up the TTL of each newly [tracked](crate::tracking) key. If that fails, the feed follows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_router::{Call, CallId};
use kv_task::{Runner, TaskId};
use kv_types::access::Caller;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::values::{KeyOp, Op, Output};

use crate::results::output_of;
use crate::state::{Shared, State};

/// The most lookups in flight.
const LOOKUPS_MAX: usize = 256;
/// The timeout of a lookup, and the longest time for which the task outlives the last tracked key.
const PAUSE: Duration = Duration::from_secs(1);

/// The TTLs of the tracked keys.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    unchecked: BTreeSet<Key>,
    /// The expiry time of each key that has one; `None` during its lookup.
    times: BTreeMap<Key, Option<Instant>>,
    queue: BTreeSet<(Instant, Key)>,
    task: Option<TaskId>,
}

impl Expiries {
    pub(crate) fn add(&mut self, key: Key, shared: &Shared, runner: &mut Runner) {
        self.unchecked.insert(key);
        match self.task {
            Some(task) => runner.wake(task),
            None => self.task = Some(runner.spawn(run(shared.clone()))),
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        self.unchecked.remove(key);
        if let Some(Some(at)) = self.times.remove(key) {
            self.queue.remove(&(at, key.clone()));
        }
    }
}

async fn run(shared: Shared) {
    while let Some(wake_at) = shared.with(invalidate_due) {
        let lookups: Option<Vec<(Key, CallId)>> =
            shared.until_at(Some(wake_at), start_lookups).await;
        for (key, call) in lookups.into_iter().flatten() {
            let answer = shared.until(|state| state.runner.take(call)).await;
            shared.with(|state| {
                let Expiries { times, queue, .. } = &mut state.tracking.expiries;
                // The key may have been invalidated meanwhile.
                if times.get(&key) != Some(&None) {
                    return;
                }
                times.remove(&key);
                // A TTL of more than 49 days is left to the feed, which keeps the sum in range.
                if let Ok(Ok(Output::Int(ms))) = answer.map(output_of)
                    && let Ok(ms) = u32::try_from(ms)
                {
                    let at: Instant = state.runner.now + Duration::from_millis(ms.into());
                    times.insert(key.clone(), Some(at));
                    queue.insert((at, key));
                }
            });
        }
    }
}

/// Invalidates the expired keys. Returns the time to look again, or `None` if the task ends.
fn invalidate_due(state: &mut State) -> Option<Instant> {
    let now: Instant = state.runner.now;
    while let Some((_, key)) =
        state.tracking.expiries.queue.first().filter(|(at, _)| *at <= now).cloned()
    {
        state.invalidate(&key);
    }
    // The last tracking client takes the state with it.
    let Expiries { queue, task, .. } = &state.tracking.expiries;
    let next: Instant = queue.first().map_or(now + PAUSE, |(at, _)| (now + PAUSE).min(*at));
    (*task == Some(state.runner.current())).then_some(next)
}

fn start_lookups(state: &mut State) -> Option<Vec<(Key, CallId)>> {
    let Expiries { unchecked, times, .. } = &mut state.tracking.expiries;
    let start = |key: Key| {
        times.insert(key.clone(), None);
        let call = Call::Run { key: key.clone(), op: Op::Key(KeyOp::Ttl).into(), at: None };
        (key, state.runner.start_as(call, PAUSE, Caller::Upkeep))
    };
    let lookups: Vec<(Key, CallId)> =
        std::iter::from_fn(|| unchecked.pop_first()).take(LOOKUPS_MAX).map(start).collect();
    (!lookups.is_empty()).then_some(lookups)
}
