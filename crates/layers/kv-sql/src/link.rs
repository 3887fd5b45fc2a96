//! The store as a statement uses it: its calls can be interrupted, and its transactions cannot be forgotten.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnHandle, TxnOp, TxnOptions};
use kv_task::{Store, answer};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Key, KeyRange, PageLimit};
use kv_types::time::Instant;
use kv_types::txn::Age;
use kv_types::values::{Op, Output, ValueError};

use crate::error::Error;
use crate::executor::{Memory, WriteSet};

/// The result of anything that asks the store `S`.
pub(crate) type Outcome<T, S> = Result<T, Error<<S as Store>::Error>>;

/// A store with the keyspace of a session. Nodes do one page at a time, so a statement that stops asking has ended
/// there.
#[derive(Clone, Debug)]
pub(crate) struct Link<S> {
    pub(crate) store: S,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) is_interrupted: Arc<AtomicBool>,
}

impl<S: Store> Store for Link<S> {
    type Error = Error<S::Error>;

    async fn call(&self, call: Call) -> Outcome<Answer, S> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        self.store.call(call).await.map_err(Error::Store)
    }

    async fn begin(&self, age: Age) -> Outcome<TxnHandle, S> {
        self.store.begin(age).await.map_err(Error::Store)
    }

    async fn begin_with(&self, options: TxnOptions) -> Outcome<TxnHandle, S> {
        self.store.begin_with(options).await.map_err(Error::Store)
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

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send {
        self.store.sleep(time)
    }
}

impl<S: Store> Link<S> {
    pub(crate) fn key(&self, bytes: &Bytes) -> Key {
        Key { keyspace: self.keyspace, bytes: bytes.clone() }
    }

    pub(crate) async fn timestamp(&self) -> Outcome<Timestamp, S> {
        self.call(Call::Timestamp).await.map(answer::timestamp)
    }

    /// Makes a call that is answered with the result of an operation.
    pub(crate) async fn done(&self, call: Call) -> Outcome<Result<Output, ValueError>, S> {
        Ok(answer::done(self.call(call).await?).result)
    }
}

/// A transaction, which is rolled back when it is dropped.
#[derive(Debug)]
pub(crate) struct Transaction<S: Store> {
    pub(crate) link: Link<S>,
    pub(crate) attempt: kv_task::Transaction<Link<S>>,
    pub(crate) written: WriteSet,
    has_drafts: AtomicBool,
}

impl<S: Store> Transaction<S> {
    /// Takes over a transaction that a client drives, and so sees the result of each statement before the commit.
    pub(crate) fn interactive(link: &Link<S>, handle: TxnHandle, memory: &Memory) -> Self {
        Self::new(link, kv_task::Transaction::new(link.clone(), handle), memory)
    }

    pub(crate) fn new(
        link: &Link<S>,
        attempt: kv_task::Transaction<Link<S>>,
        memory: &Memory,
    ) -> Self {
        Self {
            link: link.clone(),
            attempt,
            written: WriteSet::new(memory),
            has_drafts: false.into(),
        }
    }

    /// Locks and fetches keys with one request per shard. Operations on them then run on the router's drafts.
    pub(crate) async fn lock_all(&self, keys: Vec<&Bytes>) -> Outcome<(), S> {
        let wall = Duration::from_millis(self.link.timestamp().await?.millis());
        let keys = keys.into_iter().map(|key| self.link.key(key)).collect();
        self.has_drafts.store(true, Ordering::Relaxed);
        self.step(TxnOp::Lock { keys, wall }).await.map(drop)
    }

    /// Aborts if the draft of a key came from a deposed leader. The commit would notice that, but a statement that
    /// reports a duplicate never commits. A scan is the one read that always goes to the leader.
    pub(crate) async fn confirm_lock(&self, key: &Bytes) -> Outcome<(), S> {
        if self.has_drafts.load(Ordering::Relaxed) {
            let range: KeyRange = KeyRange::prefix(key.clone()).within(self.link.keyspace);
            self.step(TxnOp::Scan { range, limit: PageLimit { rows: 1, ..PageLimit::MAX } })
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn step(&self, op: TxnOp) -> Outcome<Answer, S> {
        self.attempt.step(op).await
    }

    /// Runs operations on a key, and returns the last result.
    pub(crate) async fn run(&self, key: &Bytes, ops: Vec<Op>) -> Outcome<Output, S> {
        self.attempt.run(self.link.key(key), ops).await
    }

    /// Commits after a success. Otherwise it confirms the reads that have led to the error, and rolls back.
    pub(crate) async fn finish<T>(
        self,
        result: Outcome<T, S>,
    ) -> Outcome<(T, Option<Timestamp>), S> {
        if result.is_ok() {
            kv_types::mark!(StatementWritten);
        }
        self.attempt.finish(result).await
    }
}
