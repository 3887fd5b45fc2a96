//! Five times the puts that the cluster can carry: kind `overload`.
//!
//! Clients of this kind do not wait for their answers. Each one measures what it gets through with
//! many puts under way, then starts five times as many, and then half as many. Their requests share
//! frames and carry their deadlines, as those of the library do.
//!
//! The kind `admission` has the same clients, but every second one works in the background. The run
//! is then judged by the check of [admission](crate::kv::checks::admission) instead of its rates.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kv_router::{Answer, Call, CallError};
use kv_task::{Host as _, Store as _};
use kv_types::op::{Found, Key, Value, WriteOp, WriteResult};
use kv_types::time::Instant;
use kv_types::wire::Priority;

use crate::engine::{Boot, Check, Draw, Operations, Rng};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::{final_key, key, text_of};
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// The seconds at which the measurement of the best rate, the overload and the calm begin.
const MEASURED_FROM: u64 = 8;
const OVERLOAD_FROM: u64 = 18;
const CALM_FROM: u64 = 38;
/// The seconds that the cluster has to recover.
const RECOVERY_MAX: u64 = 10;
/// Puts that a client has under way while it measures.
const OPEN_COUNT: u16 = 64;
const OVERLOAD_FACTOR: u64 = 5;
const SECOND: u64 = 1_000_000_000;

/// The workloads whose clients wait for no answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// The kind `overload`.
    Rates,
    /// The kind `admission`.
    Admission,
}

impl Workload for Overload {
    fn kind(&self) -> WorkloadKind {
        let name = if self.tests_admission() { "admission" } else { "overload" };
        WorkloadKind { uses: &["keys", "value_bytes"], ..WorkloadKind::new(name, 100) }
    }

    fn tests_admission(&self) -> bool {
        *self == Self::Admission
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, shard_count) = (Share::new(scenario, &boot), scenario.cluster.shards);
        let is_background: bool = self.tests_admission() && !share.client.is_multiple_of(2);
        let setup = Setup {
            settles: false,

            priority: if is_background { Priority::Background } else { Priority::Normal },
            counts_calls: false,
            ..Setup::new(scenario)
        };
        let last_keys: Vec<Key> =
            share.shards(shard_count).map(|shard| final_key(shard, shard_count)).collect();
        setup.spawn(scenario, &boot, |store| {
            let flood = Flood {
                store,
                share: Mutex::new(share),
                key_count: scenario.workload.keys,
                value_bytes: scenario.workload.value_bytes as usize,
                origin: Instant::from_nanos(boot.now),
                measured_count: AtomicU64::new(0),
            };
            Arc::new(flood).run(boot.seed, last_keys)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(Rates { is_judged: *self == Self::Rates, ..Rates::default() })
    }
}

/// A put that has ended.
#[derive(Debug)]
struct Ended {
    key: Key,
    value: u64,
    began_at: u64,
    result: Result<Answer, CallError>,
}

/// One client.
struct Flood {
    store: Store,
    share: Mutex<Share>,
    key_count: u64,
    value_bytes: usize,
    /// The time of its start, from which all its other times count.
    origin: Instant,
    /// Puts that succeeded during the measurement.
    measured_count: AtomicU64,
}

impl Flood {
    async fn run(self: Arc<Self>, seed: u64, last_keys: Vec<Key>) {
        for lane in 1..=OPEN_COUNT {
            self.spawn(Arc::clone(&self).measure(lane, Rng::fork(seed, "operations", lane.into())));
        }
        let (mut rng, mut pause) = (Rng::fork(seed, "operations", 0), OVERLOAD_FROM * SECOND);
        while self.store.next_operation(pause, &mut rng).await {
            let (flood, key) = (Arc::clone(&self), key(rng.below(self.key_count)));
            self.spawn(async move { _ = flood.put(key).await });
            let measured_count: u64 = self.measured_count.load(Ordering::Relaxed).max(1);
            let best: u64 = (OVERLOAD_FROM - MEASURED_FROM) * SECOND / measured_count;
            let is_calm: bool = self.elapsed() >= CALM_FROM * SECOND;
            pause = rng.around(if is_calm { 2 * best } else { best / OVERLOAD_FACTOR });
        }
        self.store.until_last_work().await;
        for key in last_keys {
            while !self.put(key.clone()).await {}
        }
    }

    /// Keeps one put under way until the overload begins.
    async fn measure(self: Arc<Self>, lane: u16, mut rng: Rng) {
        while self.elapsed() < OVERLOAD_FROM * SECOND
            && self.store.next_operation_on(lane, 0, &mut rng).await
        {
            let is_ok: bool = self.put(key(rng.below(self.key_count))).await;
            let counts: bool = (MEASURED_FROM..OVERLOAD_FROM).contains(&(self.elapsed() / SECOND));
            self.measured_count.fetch_add(u64::from(is_ok && counts), Ordering::Relaxed);
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.store.with(|process| process.runner().spawn(task));
    }

    fn elapsed(&self) -> u64 {
        self.store.now().saturating_since(self.origin).as_nanos() as u64
    }

    /// Returns true if it has succeeded.
    async fn put(&self, key: Key) -> bool {
        let (number, began_at): (u64, u64) =
            (self.share.lock().expect("no panic").value(), self.elapsed());
        let value = Value::string(format!("{number:<width$}", width = self.value_bytes));
        let result = self.store.call(Call::Write(WriteOp::Put { key: key.clone(), value })).await;
        let is_ok: bool = result.is_ok();
        tasks::tell(&self.store, Ended { key, value: number, began_at, result });
        is_ok
    }
}

/// The puts of all clients.
#[derive(Debug, Default)]
struct Rates {
    /// False if some clients are meant to be refused.
    is_judged: bool,
    operations: Operations,
    /// Puts that succeeded, by the second of their end.
    carried: BTreeMap<u64, u64>,
    /// All puts, and those that did not succeed, by the second of their beginning.
    begun: BTreeMap<u64, [u64; 2]>,
    /// The highest acknowledged version of each key.
    versions: BTreeMap<Key, u64>,
    /// Values of which a client was told that they were not written.
    refused: BTreeSet<u64>,
}

impl Rates {
    fn rate(&self, from: u64, to: u64) -> u64 {
        self.carried.range(from..to).map(|(_, count)| count).sum::<u64>() / (to - from)
    }

    fn overload(&self) -> Check {
        let (best, carried) =
            (self.rate(MEASURED_FROM, OVERLOAD_FROM), self.rate(OVERLOAD_FROM, CALM_FROM));
        let offered: u64 =
            self.begun.range(OVERLOAD_FROM..CALM_FROM).map(|(_, [all, _])| all).sum();
        let offered = offered / (CALM_FROM - OVERLOAD_FROM);
        let words =
            format!("of {offered} puts per second, {carried} succeeded; peak throughput is {best}");
        if offered * 10 < best * OVERLOAD_FACTOR * 9 || best == 0 {
            Check::invalid("overload", words)
        } else if carried * 5 < best * 4 {
            Check::fail("overload", words)
        } else {
            Check::pass("overload", words)
        }
    }

    fn recovery(&self) -> Check {
        let last_bad = self.begun.range(CALM_FROM..).rfind(|(_, [_, failed])| *failed > 0);
        let seconds = last_bad.map_or(0, |(second, _)| second + 1 - CALM_FROM);
        let words = format!("all puts succeed from {seconds} s after the overload on");
        match seconds <= RECOVERY_MAX {
            true => Check::pass("overload-ends", words),
            false => Check::fail("overload-ends", words),
        }
    }
}

impl History for Rates {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        let Ended { key, value, began_at, result } =
            event.downcast_ref().expect("clients that flood");
        let [all, failed] = self.begun.entry(began_at / SECOND).or_default();
        *all += 1;
        *failed += u64::from(result.is_err());
        match result {
            Ok(Answer::Written(WriteResult::Put { version })) => {
                self.operations.ok += 1;
                *self.carried.entry(now / SECOND).or_default() += 1;
                let highest = self.versions.entry(key.clone()).or_default();
                *highest = version.0.max(*highest);
            }
            Ok(answer) => unreachable!("nobody has asked for {answer:?}"),
            Err(CallError::UnknownOutcome { .. }) => self.operations.unknown += 1,
            Err(_) => {
                self.operations.failed += 1;
                self.refused.insert(*value);
            }
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn promised_keys(&self) -> Vec<&Key> {
        self.versions.keys().collect()
    }

    fn broken_promise(&self, key: &Key, held: Option<&Found>) -> Option<String> {
        let (version, held_version) = (self.versions[key], held.map(|found| found.version.0));
        let value: Option<u64> =
            held.and_then(text_of).and_then(|text| text.trim_end().parse().ok());
        if held_version < Some(version) {
            return Some(format!("was acknowledged at version {version}, is at {held_version:?}"));
        }
        value.filter(|it| self.refused.contains(it)).map(|it| format!("has the refused value {it}"))
    }

    fn judge(&self, scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        match is_complete && scenario.faults.is_empty() {
            _ if !self.is_judged => vec![],
            true => vec![self.overload(), self.recovery()],
            false => vec![Check::skipped("overload", "faults change the cluster's capacity")],
        }
    }
}
