//! The calls of a transfer, in strict and eventual keyspaces alike.

use std::sync::{Mutex, PoisonError};
use std::vec;

use kv_router::{Answer, Call, CallError};
use kv_task::{
    Attempts, Handle, StoreError, Transaction, answer, catalog, join_all, mismatch, transact,
};
use kv_types::codec;
use kv_types::eventual::{Action, Reply, Subject};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::index::SchemaView;
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Row};
use kv_types::read::Inspection;
use kv_types::values::{KeyOp, Op, Output};
use kv_types::wire::Refusal;
use serde::de::DeserializeOwned;

/// The sizes of the steps of a transfer, each at least 1. The simulator makes them small, so that few keys cross all
/// borders.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The most keys that are listed at a time.
    pub page_keys: u32,
    /// The largest string that comes with the listing. The client holds one of them for each shard, so
    /// larger ones are read one by one.
    pub string_bytes: u32,
    /// The most elements that are read at a time.
    pub page_elements: u64,
    /// The size at which a block of a file ends.
    pub block_bytes: usize,
    /// The most files of a chain. All of them are open at a time, and a flaw of any spoils the last one.
    pub chain_files: usize,
    /// The most records of a round.
    pub round_records: usize,
    /// The bytes at which a round ends. With the largest value on top, it still fits into one write.
    pub round_bytes: usize,
    /// The most elements of a write, far below the work that an operation may take.
    pub write_elements: usize,
}

impl Sizes {
    /// The sizes of `kv`.
    pub const USUAL: Self = Self {
        page_keys: PageLimit::MAX.rows,
        string_bytes: 16 * 1024,
        page_elements: 1_024,
        block_bytes: 64 * 1024,
        chain_files: 32,
        round_records: 4_000,
        round_bytes: 1024 * 1024,
        write_elements: 500,
    };
}

/// The cluster that keys come from or go to.
pub struct Cluster<S> {
    /// The way to the cluster.
    pub store: S,
    /// The sizes of the steps.
    pub sizes: Sizes,
}

impl<S: Handle> Cluster<S> {
    /// Takes the first keys off the `rest` of a listing; none at its end.
    pub async fn list(
        &self,
        rest: &mut Option<KeyRange>,
        at: Timestamp,
        rows: u32,
    ) -> Result<Option<Vec<Row>>, S::Error> {
        let Some(range) = rest.take() else { return Ok(None) };
        let limit = PageLimit { rows, ..PageLimit::MAX };
        let (string_bytes_max, direction) = (self.sizes.string_bytes, Direction::Forward);
        let call = Call::ListAt { range: range.clone(), at, limit, string_bytes_max, direction };
        let page = answer::page(self.store.call(call).await?);
        *rest = page.next.map(|cut| direction.rest(&range, cut));
        Ok(Some(page.rows))
    }

    /// The id of `kv.system`, which is created if it does not exist.
    pub(crate) async fn system_keyspace(&self) -> Result<KeyspaceId, S::Error> {
        match catalog::keyspaces(&self.store).await?.catalog.named(kv_types::lease::KEYSPACE) {
            Ok(system) => Ok(system.id),
            Err(_) => kv_sql::keyspaces::create_system(&self.store).await,
        }
    }

    pub(crate) async fn schema(&self) -> Result<SchemaView, S::Error> {
        kv_index::schema(&self.store).await
    }

    /// Runs an operation. An eventual keyspace has only the present, whatever `at` says.
    pub async fn run(&self, key: &Key, op: Op, at: Option<Timestamp>) -> Result<Output, S::Error> {
        if key.keyspace.is_eventual() {
            return self.act(key, Action::Run(op)).await;
        }
        self.store.call(Call::Run { key: key.clone(), op: op.into(), at }).await.and_then(output)
    }

    /// Reads what an import adds to. An eventual keyspace takes writes while all replicas of a key are down, so the key
    /// counts as new then.
    pub(crate) async fn peek(&self, key: &Key, op: KeyOp) -> Result<Output, S::Error> {
        let result = self.run(key, Op::Key(op), None).await;
        match result.as_ref().err().and_then(StoreError::call_error) {
            Some(CallError::Unavailable {
                last: Some(Refusal::Other { code: Refusal::NO_REPLICA, .. }),
            }) => Ok(Output::None),
            _ => result,
        }
    }

    /// Asks one shard about a snapshot.
    pub(crate) async fn inspect(
        &self,
        shard: ShardId,
        at: Timestamp,
        inspection: Inspection,
    ) -> Result<Output, S::Error> {
        self.store.call(Call::Inspect(shard, at, inspection.into())).await.and_then(output)
    }

    /// The same for an answer that is encoded, which is none if the shard has no such answer.
    pub(crate) async fn inspect_as<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        at: Timestamp,
        inspection: Inspection,
    ) -> Result<Option<T>, S::Error> {
        let Output::Bytes(encoded) = self.inspect(shard, at, inspection).await? else {
            return Ok(None);
        };
        Ok(codec::decode(&encoded).ok())
    }

    pub(crate) async fn act(&self, key: &Key, action: Action) -> Result<Output, S::Error> {
        let subject = Subject::Key { key: key.clone(), action, quorum: self.store.quorum() };
        let call = Call::Eventual(subject.into(), None);
        let reply = answer::eventual(self.store.call(call).await?);
        let Reply::Served(served) = reply else { mismatch() };
        Ok(served.effect.output)
    }

    /// Runs updates in their order: in a strict keyspace at one moment, and again after an abort.
    pub(crate) async fn update(&self, key: &Key, ops: Vec<Op>) -> Result<(), S::Error> {
        if ops.len() == 1 || key.keyspace.is_eventual() {
            for op in ops {
                self.run(key, op, None).await?;
            }
            return Ok(());
        }
        let attempts = Attempts::new(&self.store, self.store.time_limit());
        let update = |txn: Transaction<S>| {
            let (key, ops) = (key.clone(), ops.clone());
            async move { txn.run(key, ops).await }
        };
        transact(&self.store, attempts, update).await.map(drop)
    }
}

pub(crate) fn output<E: StoreError>(answer: Answer) -> Result<Output, E> {
    Ok(answer::done(answer).result?)
}

/// Works on up to `count` items at a time, and begins no further one after a failure.
pub(crate) async fn side_by_side<T, E, F: Future<Output = Result<(), E>>>(
    items: Vec<T>,
    count: usize,
    work: impl Fn(T) -> F,
) -> Result<(), E> {
    let count: usize = count.min(items.len());
    let queue: Mutex<vec::IntoIter<T>> = Mutex::new(items.into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let worker = |_| async {
        while let Some(item) = next() {
            work(item).await.inspect_err(|_| while next().is_some() {})?;
        }
        Ok(())
    };
    join_all((0..count).map(worker).collect()).await.into_iter().collect()
}
