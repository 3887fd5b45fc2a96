//! One run of `kv`, as the store of a transfer.

use std::any::Any;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOptions};
use kv_task::{Handle, Host as _, Store, TaskId};
use kv_transfer::{Cluster, Sizes};
use kv_types::feed::Position;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::read::Inspection;
use kv_types::time::Instant;
use kv_types::txn::Age;
use kv_types::values::{ErrorKind, Output};

use super::{Program, Result, tasks};
use crate::engine::Draw as _;

/// A store that dies after some calls, and at the latest with the safety phase.
#[derive(Clone)]
pub(super) struct Tool {
    store: tasks::Store,
    time_limit: Duration,
    quorum: Option<u32>,
    calls_left: Arc<AtomicI64>,
    /// A longer result is refused as too large, as if its items had megabytes.
    items_max: usize,
    /// A key that is written just before a seal is set, as if by another client.
    pub(super) stray: Option<Key>,
    /// A period in which the feed of a keyspace shows nothing, because a rollback has undone it.
    pub(super) undone: Option<(KeyspaceId, Range<Timestamp>)>,
}

impl Program {
    /// A tool with small sizes. Every second one dies within `calls_max`, if that is given.
    pub(super) fn tool(&mut self, calls_max: Option<u64>) -> Cluster<Tool> {
        let rng = &mut self.rng;
        let life: Option<u64> = calls_max.filter(|_| rng.chance(500_000));
        let calls_left: i64 = life.map_or(i64::MAX, |max| rng.below(max).cast_signed());
        let store = Tool {
            store: self.store.clone(),
            time_limit: Duration::from_nanos(self.scenario.workload.operation_timeout),
            quorum: self.reader.quorum,
            calls_left: Arc::new(calls_left.into()),
            items_max: 4 + rng.index(12),
            stray: None,
            undone: None,
        };
        let sizes = Sizes {
            page_keys: rng.between(3, 16) as u32,
            string_bytes: rng.below(200) as u32,
            page_elements: rng.between(2, 12),
            block_bytes: 1 + rng.index(2_000),
            chain_files: 2 + rng.index(6),
            round_records: 3 + rng.index(40),
            round_bytes: 500 + rng.index(4_000),
            write_elements: 2 + rng.index(10),
        };
        Cluster { store, sizes }
    }
}

impl Tool {
    /// A new run that dies after so many calls.
    pub(super) fn restarted(&self, call_count: u64) -> Self {
        Self { calls_left: Arc::new(call_count.cast_signed().into()), ..self.clone() }
    }

    /// Returns when the run has died, and its open transactions have had time to fail.
    pub(super) async fn death(&self) {
        while !self.is_dead() {
            self.sleep(super::PAUSE).await;
        }
        self.sleep(self.time_limit).await;
    }

    fn is_dead(&self) -> bool {
        self.calls_left.load(Relaxed) < 0 || self.store.is_final()
    }
}

impl Store for Tool {
    type Error = CallError;

    async fn call(&self, mut call: Call) -> Result<Answer> {
        self.calls_left.fetch_sub(1, Relaxed);
        // Holds and locks end with the tool. The router lives on, and would keep the locks for good.
        if self.is_dead() && !matches!(call, Call::ChangeKeyspace(KeyspaceChange::Release(_))) {
            if let Call::Txn { txn, .. } = call {
                self.abandon(txn);
            }
            return Err(CallError::Unavailable { last: None });
        }
        if let (Call::ChangeKeyspace(change), Some(key)) = (&mut call, self.stray.clone())
            && change.seal_owners().count() > 0
        {
            self.store
                .call(Call::Write(WriteOp::Put { key, value: Value::string("stray") }))
                .await?;
        }
        if let (Call::Inspect(_, _, inspection), Some((undone, period))) = (&mut call, &self.undone)
            && let Inspection::ChangedKeys(keyspace, from) = &mut **inspection
            && keyspace == undone
            && from.key.is_empty()
            && period.contains(&from.mark())
        {
            *from = Position::behind(period.end);
        }
        let answer: Answer = self.store.call_until(call, self.now() + self.time_limit).await?;
        if let Answer::Done(done) = &answer
            && let Ok(Output::Items(items)) = &done.result
            && items.len() > self.items_max
        {
            return Err(ErrorKind::TooLarge.because("the result is too large").into());
        }
        Ok(answer)
    }

    async fn begin(&self, age: Age) -> Result<TxnHandle> {
        self.store.begin(age).await
    }

    async fn begin_with(&self, options: TxnOptions) -> Result<TxnHandle> {
        self.store.begin_with(options).await
    }

    fn unix_time(&self) -> Duration {
        self.store.unix_time()
    }

    fn abandon(&self, txn: TxnHandle) {
        self.store.abandon(txn);
    }

    fn now(&self) -> Instant {
        self.store.now()
    }

    async fn sleep(&self, time: Duration) {
        self.store.sleep(time).await;
    }
}

impl Handle for Tool {
    fn time_limit(&self) -> Duration {
        if self.is_dead() { Duration::ZERO } else { self.time_limit }
    }

    fn with_time_limit(&self, time_limit: Duration) -> Self {
        Self { time_limit, ..self.clone() }
    }

    fn quorum(&self) -> Option<u32> {
        self.quorum
    }

    fn draw(&self) -> u64 {
        self.now().as_nanos()
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Box<dyn Any + Send + Sync> {
        let is_dropped: Arc<AtomicBool> = Arc::default();
        let is_over: Arc<AtomicBool> = Arc::clone(&is_dropped);
        let task = async move {
            let mut work = pin!(work);
            poll_fn(|context| {
                if is_over.load(Relaxed) { Poll::Ready(()) } else { work.as_mut().poll(context) }
            })
            .await;
        };
        let task: TaskId = self.store.with(|process| process.runner().spawn(task));
        Box::new(Spawned { store: self.store.clone(), task, is_dropped })
    }
}

/// A task that ends when this is dropped.
struct Spawned {
    store: tasks::Store,
    task: TaskId,
    is_dropped: Arc<AtomicBool>,
}

impl Drop for Spawned {
    fn drop(&mut self) {
        self.is_dropped.store(true, Relaxed);
        self.store.with(|process| process.runner().wake(self.task));
    }
}
