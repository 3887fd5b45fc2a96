//! One attempt of a transaction, which cannot be forgotten.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key, Value};
use kv_types::values::{Op, Output};

use crate::answer;
use crate::store::{Store, StoreError};

/// The error of a transaction's body.
pub trait MayAbort {
    /// Returns whether the attempt was aborted, so that another one may succeed.
    fn is_aborted(&self) -> bool;
}

impl<E: StoreError> MayAbort for E {
    fn is_aborted(&self) -> bool {
        matches!(self.call_error(), Some(CallError::Aborted(_)))
    }
}

/// An open transaction. It is rolled back when its last clone is dropped.
///
/// A step that fails ends it, except for an operation that does not fit its value.
#[derive(Clone, Debug)]
pub struct Transaction<S: Store>(Arc<Guard<S>>);

#[derive(Debug)]
struct Guard<S: Store> {
    store: S,
    handle: TxnHandle,
    is_open: AtomicBool,
}

impl<S: Store> Drop for Guard<S> {
    fn drop(&mut self) {
        if *self.is_open.get_mut() {
            self.store.abandon(self.handle);
        }
    }
}

impl<S: Store> Transaction<S> {
    /// Takes over a transaction that the store has begun.
    pub fn new(store: S, handle: TxnHandle) -> Self {
        Self(Arc::new(Guard { store, handle, is_open: AtomicBool::new(true) }))
    }

    /// Its name in a [`Call::Txn`].
    pub fn handle(&self) -> TxnHandle {
        self.0.handle
    }

    /// Runs any step but the last one.
    pub async fn step(&self, op: TxnOp) -> Result<Answer, S::Error> {
        self.0.store.call(Call::Txn { txn: self.0.handle, op }).await
    }

    /// Reads a key under a shared lock.
    pub async fn get(&self, key: Key) -> Result<Option<Found>, S::Error> {
        self.step(TxnOp::Get { key }).await.map(answer::found)
    }

    /// Reads a key under an exclusive lock.
    pub async fn get_for_update(&self, key: Key) -> Result<Option<Found>, S::Error> {
        self.step(TxnOp::GetForUpdate { key }).await.map(answer::found)
    }

    /// Sets a key at the commit.
    pub async fn put(&self, key: Key, value: Value) -> Result<(), S::Error> {
        self.step(TxnOp::Put { key, value }).await.map(answer::buffered)
    }

    /// Deletes a key at the commit.
    pub async fn delete(&self, key: Key) -> Result<(), S::Error> {
        self.step(TxnOp::Delete { key }).await.map(answer::buffered)
    }

    /// Runs operations on a key, all or none, and returns the last result.
    pub async fn run(&self, key: Key, ops: Vec<Op>) -> Result<Output, S::Error> {
        let done = answer::done(self.step(TxnOp::Run { key, ops }).await?);
        Ok(done.result?)
    }

    /// Commits. Returns the version of the writes; none if there were none.
    pub async fn commit(&self) -> Result<Option<Timestamp>, S::Error> {
        self.end(TxnOp::Commit).await.map(answer::committed)
    }

    /// Releases the locks now. NB: the reads are then never confirmed, so no result may depend on them.
    pub fn roll_back(&self) {
        if self.0.is_open.swap(false, Ordering::Relaxed) {
            self.0.store.abandon(self.0.handle);
        }
    }

    /// Leaves the transaction open, for its owner to end.
    pub fn detach(&self) {
        self.0.is_open.store(false, Ordering::Relaxed);
    }

    /// Ends the transaction with the result of its body: commits a success, and confirms the reads that have led to an
    /// error. Returns the version of the writes too.
    pub async fn finish<T, E>(&self, result: Result<T, E>) -> Result<(T, Option<Timestamp>), E>
    where
        E: MayAbort + From<S::Error>,
    {
        let is_open = self.0.is_open.load(Ordering::Relaxed);
        match result {
            Ok(value) if is_open => Ok((value, self.commit().await?)),
            Ok(value) => Ok((value, None)),
            Err(error) if is_open && !error.is_aborted() => match self.end(TxnOp::Discard).await {
                // If a failed step has ended the transaction, the router has confirmed the reads.
                Err(failure) if failure.call_error() != Some(&CallError::NoTransaction) => {
                    Err(failure.into())
                }
                Ok(_) | Err(_) => Err(error),
            },
            Err(error) => {
                self.roll_back();
                Err(error)
            }
        }
    }

    async fn end(&self, op: TxnOp) -> Result<Answer, S::Error> {
        let result = self.step(op).await;
        // Any other error did not come from the router, which may then still have the transaction.
        if result.as_ref().err().is_none_or(|error| error.call_error().is_some()) {
            self.detach();
        }
        result
    }
}
