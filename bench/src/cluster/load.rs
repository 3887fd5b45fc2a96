//! Closed-loop clients: each asks, waits for the answer, and asks again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, sleep};

use super::client::Client;
use super::{ours, zipf};
use crate::stats::mix;

/// How many keys there are.
pub const KEY_COUNT: u64 = 10_000;
/// Bytes of each value.
pub const VALUE_BYTES: usize = 256;
/// Bytes that values are cut from, and which no compression makes smaller.
const POOL_BYTES: u64 = 64 * 1024;
/// How long clients run before anything counts.
const WARM_UP: Duration = Duration::from_millis(300);
/// Pause after a failed call.
const PAUSE: Duration = Duration::from_millis(2);

/// What clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes.
    Put,
    /// Linearizable reads.
    Get,
    /// Atomic writes of two keys, which ours has on two shards.
    Pair,
    /// Half gets and half puts, on Zipfian keys.
    YcsbA,
    /// 95% gets and 5% puts, on Zipfian keys.
    YcsbB,
    /// Half gets, and half gets that are followed by a put, on Zipfian keys.
    YcsbF,
}

/// What was measured of some seconds of load.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Operations that succeeded, per second.
    pub rate: f64,
    /// Operations that succeeded.
    pub count: u64,
    /// Time that half of the operations took at most, in milliseconds.
    pub p50_ms: f64,
    /// Time that 99 of 100 operations took at most, in milliseconds.
    pub p99_ms: f64,
}

/// One operation that succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Success {
    /// When it began.
    pub begin: Instant,
    /// When the client knew.
    pub end: Instant,
}

/// Clients that run until this is dropped.
pub struct Load {
    tasks: JoinSet<()>,
    shared: Arc<Shared>,
    successes: Vec<Arc<Mutex<Vec<Success>>>>,
}

#[derive(Default)]
struct Shared {
    is_counting: AtomicBool,
    failures: Mutex<Vec<String>>,
}

/// All keys: 16 bytes each, in no order.
pub fn keys() -> Vec<Bytes> {
    (0..KEY_COUNT).map(key).collect()
}

/// The key with a number.
pub fn key(number: u64) -> Bytes {
    format!("{:016x}", mix(number)).into()
}

/// Bytes to cut values from.
pub fn values() -> Bytes {
    (0..POOL_BYTES / 8).flat_map(|at| mix(at).to_le_bytes()).collect::<Vec<_>>().into()
}

impl Load {
    /// Starts clients, each with the keys that it asks for.
    pub fn start(clients: Vec<(Client, Arc<[Bytes]>)>, operation: Operation) -> Self {
        Self::start_paced(clients, operation, None)
    }

    /// Like [`Load::start`], but each client sends at most one request per `interval`.
    pub fn start_paced(
        clients: Vec<(Client, Arc<[Bytes]>)>,
        operation: Operation,
        interval: Option<Duration>,
    ) -> Self {
        let (mut tasks, shared) = (JoinSet::new(), Arc::new(Shared::default()));
        let (values, mut successes) = (values(), vec![]);
        for (at, (client, keys)) in clients.into_iter().enumerate() {
            let found = Arc::new(Mutex::new(vec![]));
            successes.push(Arc::clone(&found));
            let random = mix(at as u64 + 1);
            let (shared, values) = (Arc::clone(&shared), values.clone());
            let pace: Option<Interval> = interval.map(|interval| {
                let mut pace: Interval = tokio::time::interval(interval);
                // A burst after a stall would hide the lost throughput.
                pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
                pace
            });
            tasks.spawn(run(Task { pace, client, keys, values, operation, random, shared, found }));
        }
        Self { tasks, shared, successes }
    }

    /// Begins to note successes and failures.
    pub fn count(&self) {
        self.shared.is_counting.store(true, Ordering::Relaxed);
    }

    /// What succeeded since, for each client.
    pub fn successes(&self) -> Vec<Vec<Success>> {
        let copy = |found: &Arc<Mutex<Vec<Success>>>| lock(found).clone();
        self.successes.iter().map(copy).collect()
    }

    /// What failed since.
    pub fn failures(&self) -> Vec<String> {
        lock(&self.shared.failures).clone()
    }

    /// Ends all clients.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Task {
    pace: Option<Interval>,
    client: Client,
    keys: Arc<[Bytes]>,
    values: Bytes,
    operation: Operation,
    random: u64,
    shared: Arc<Shared>,
    found: Arc<Mutex<Vec<Success>>>,
}

async fn run(mut task: Task) {
    loop {
        if let Some(pace) = &mut task.pace {
            pace.tick().await;
        }
        task.random = mix(task.random);
        let key: &Bytes = &task.keys[match task.operation {
            Operation::Put | Operation::Get | Operation::Pair => {
                (task.random >> 32) as usize % task.keys.len()
            }
            Operation::YcsbA | Operation::YcsbB | Operation::YcsbF => {
                let random = || {
                    task.random = mix(task.random);
                    task.random
                };
                zipf::draw(task.keys.len() as u64, random) as usize
            }
        }];
        let percent: u64 = mix(!task.random) % 100;
        let from = task.random as usize % (task.values.len() - VALUE_BYTES);
        let begin = Instant::now();
        let value: Bytes = task.values.slice(from..from + VALUE_BYTES);
        let done = match (task.operation, percent) {
            (Operation::Put, _) | (Operation::YcsbA, ..50) | (Operation::YcsbB, ..5) => {
                task.client.put(key, &value).await
            }
            (Operation::YcsbF, ..50) => match check(task.client.get(key).await) {
                Ok(()) => task.client.put(key, &value).await,
                failed => failed,
            },
            (Operation::Pair, _) => {
                let others =
                    task.keys.iter().cycle().skip(mix(!task.random) as usize % task.keys.len());
                let other = { others }.find(|other| ours::part(other) != ours::part(key));
                let keys = [key, other.expect("the keys go round for ever")];
                task.client.put_pair(keys, &value).await
            }
            _ => check(task.client.get(key).await),
        };
        if task.shared.is_counting.load(Ordering::Relaxed) {
            match &done {
                Ok(()) => lock(&task.found).push(Success { begin, end: Instant::now() }),
                Err(error) => lock(&task.shared.failures).push(format!("{error:#}")),
            }
        }
        if done.is_err() {
            sleep(PAUSE).await;
        }
    }
}

fn check(found: Result<Option<usize>>) -> Result<()> {
    let size = found?.context("a key is missing")?;
    ensure!(size == VALUE_BYTES, "a value has the wrong size");
    Ok(())
}

/// Writes every key once.
pub async fn fill(clients: &[Client]) -> Result<()> {
    put_each(clients, &keys()).await
}

/// Writes these keys once.
pub async fn put_each(clients: &[Client], keys: &[Bytes]) -> Result<()> {
    let value = values().slice(..VALUE_BYTES);
    let mut tasks = JoinSet::new();
    for (at, client) in clients.iter().enumerate() {
        let mine: Vec<_> = keys.iter().skip(at).step_by(clients.len()).cloned().collect();
        let (mut client, value) = (client.clone(), value.clone());
        tasks.spawn(async move {
            for key in mine {
                client.put(&key, &value).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

/// Lets clients ask for any key, and measures for `duration` after they have warmed up. `before` is
/// called when the measurement begins. Fails if any call fails, or none succeeds.
pub async fn measure(
    clients: &[Client],
    keys: &Arc<[Bytes]>,
    operation: Operation,
    duration: Duration,
    before: impl FnOnce(),
) -> Result<Measured> {
    let clients = clients.iter().map(|client| (client.clone(), Arc::clone(keys)));
    let load = Load::start(clients.collect(), operation);
    sleep(WARM_UP).await;
    before();
    load.count();
    let begin = Instant::now();
    sleep(duration).await;
    let elapsed = begin.elapsed();
    let (successes, failures) = (load.successes().concat(), load.failures());
    load.stop().await;
    ensure!(
        failures.is_empty(),
        "{} calls failed, the first with: {}",
        failures.len(),
        failures[0]
    );
    ensure!(!successes.is_empty(), "no call completed in {duration:?}");
    Ok(summarize(&successes, elapsed))
}

/// The rate and latency of the operations that succeeded within `elapsed`.
pub fn summarize(successes: &[Success], elapsed: Duration) -> Measured {
    let mut took: Vec<_> = successes.iter().map(|success| success.end - success.begin).collect();
    took.sort();
    let at = |share: f64| {
        let found = took.get((took.len() as f64 * share) as usize);
        found.map_or(0.0, |time| time.as_secs_f64() * 1_000.0)
    };
    Measured {
        rate: took.len() as f64 / elapsed.as_secs_f64(),
        count: took.len() as u64,
        p50_ms: at(0.5),
        p99_ms: at(0.99),
    }
}
