//! Transactions of the async handle.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_router::{Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_task::{Handle as _, Store as _, StoreError as _, answer};
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, Value};
use kv_types::txn::VERSION_BUFFERED;
use kv_types::values::KeyOp;

use crate::client::Client;
use crate::driver::{CasResult, Reply};
use crate::error::ClientError;
use crate::leases::Attached;

/// A transaction: reads and writes of any keys that take effect together, or not at all.
///
/// Keys that the transaction reads stay locked until its end, so no other transaction changes them
/// meanwhile. Writes are kept in the client until [`Transaction::commit`]; the transaction's own
/// reads see them before. If a step fails, except with
/// [`CallError::NoTransaction`], the transaction is over
/// and nothing of it took effect. [`Client::transact`] repeats the transaction where that makes
/// sense. A [typed operation](crate::values) that does not fit its value leaves the transaction open.
///
/// A transaction that is dropped, or not used for a minute, is rolled back. If the future of a step
/// is dropped half-way, the next step ends the transaction, because the effect of the interrupted
/// step is unknown.
///
/// ```no_run
/// # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = kv_client::Client::connect(vec!["127.0.0.1:7101".into()])?;
/// let mut txn = client.begin().await?;
/// if let Some(found) = txn.get_for_update("draft").await? {
///     let kv_client::Value::String(text) = found.value;
///     txn.put("published", text).await?;
///     txn.delete("draft").await?;
/// }
/// txn.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Transaction {
    pub(crate) client: Client,
    pub(crate) handle: TxnHandle,
    /// True after a commit or rollback, or an attempt at one.
    is_over: bool,
    /// True if a step reported that the transaction was aborted.
    pub(crate) is_aborted: Arc<AtomicBool>,
    /// The keys that this attempt or an earlier one has written. A retry reads them for update, because all
    /// transactions that share a key and then write it deadlock, and would do so again in every attempt.
    pub(crate) written: BTreeSet<Bytes>,
    /// The keys that typed operations have updated.
    pub(crate) updated: Arc<Mutex<BTreeSet<Bytes>>>,
    /// The keys that it attaches to leases.
    pub(crate) attached: BTreeMap<Key, Attached>,
}

impl Transaction {
    /// A transaction that the router has begun.
    pub(crate) fn new(client: Client, handle: TxnHandle) -> Self {
        Self {
            client,
            handle,
            is_over: false,
            is_aborted: Arc::default(),
            written: BTreeSet::new(),
            updated: Arc::default(),
            attached: BTreeMap::new(),
        }
    }

    /// Lets the following steps name keys in the keyspace of `other`, a client of the same cluster
    /// ([`Client::keyspace`]).
    pub fn use_keyspace_of(&mut self, other: &Client) {
        self.client.keyspace = other.keyspace;
    }

    /// The value of `key`, with its version; none if the key does not exist. A value that the
    /// transaction itself wrote has the version [`VERSION_BUFFERED`].
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn get(&mut self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        let key = Key::new(key);
        let op = match self.written.contains(&key.bytes) {
            true => TxnOp::GetForUpdate { key },
            false => TxnOp::Get { key },
        };
        self.call(op).await.map(answer::found)
    }

    /// Like [`Transaction::get`], for a key that is going to be written: other transactions neither
    /// read nor write the key until the end. Two transactions that only [`get`](Transaction::get) a
    /// key before both write it wait for each other, and one of them is aborted.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn get_for_update(
        &mut self,
        key: impl Into<Bytes>,
    ) -> Result<Option<Found>, ClientError> {
        self.call(TxnOp::GetForUpdate { key: Key::new(key) }).await.map(answer::found)
    }

    /// Like [`Transaction::get_for_update`] for several keys, with one request per shard. Returns their values in the
    /// order of `keys`. Transactions that lock all their keys with this call do not deadlock with each other.
    ///
    /// ```no_run
    /// # async fn demo(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let is_claimed = client
    ///     .transact(async |txn| {
    ///         let seats = txn.get_many_for_update(["seat/14a", "seat/14b"]).await?;
    ///         if seats.iter().any(Option::is_some) {
    ///             return Ok(false);
    ///         }
    ///         txn.put("seat/14a", "ann").await?;
    ///         txn.put("seat/14b", "bo").await?;
    ///         Ok(true)
    ///     })
    ///     .await?;
    /// # let _ = is_claimed;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn get_many_for_update(
        &mut self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<Option<Found>>, ClientError> {
        let keys: Vec<Key> = keys.into_iter().map(Key::new).collect();
        self.call(TxnOp::Prefetch { keys: keys.clone() }).await?;
        let mut found = Vec::with_capacity(keys.len());
        for key in keys {
            found.push(self.get_for_update(key.bytes).await?);
        }
        Ok(found)
    }

    /// Sets `key` to `value` at the commit. No node is asked.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn put(
        &mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.call(put_op(key, value)).await.map(answer::buffered)
    }

    /// Removes `key` at the commit. No node is asked.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn delete(&mut self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        self.call(TxnOp::Delete { key: Key::new(key) }).await.map(answer::buffered)
    }

    /// Sets `key` to `value` at the commit if `expect` holds. The key is locked as by
    /// [`Transaction::get_for_update`], so the expectation still holds at the commit.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.* An expectation that does not hold is no error.
    pub async fn cas(
        &mut self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: impl Into<Bytes>,
    ) -> Result<CasResult, ClientError> {
        let key = key.into();
        let found = self.get_for_update(key.clone()).await?;
        let result = decide(&expect, found.as_ref());
        if result.applied {
            self.put(key, value).await?;
        }
        Ok(result)
    }

    /// Makes all writes take effect at once, exactly once. Returns their version; none if there
    /// were no writes.
    ///
    /// If the future is dropped, the commit goes on in the background.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`]. If the outcome is known, *nothing
    /// was changed*.
    pub async fn commit(mut self) -> Result<Option<Timestamp>, ClientError> {
        self.commit_once().await
    }

    /// Drops all writes and locks.
    ///
    /// # Errors
    /// [`ClientError`], if there was nothing to roll back. *Nothing was changed.*
    pub async fn rollback(mut self) -> Result<(), ClientError> {
        self.is_over = true;
        self.call(TxnOp::Rollback).await.map(answer::rolled_back)
    }

    /// Commits; further steps fail.
    pub(crate) async fn commit_once(&mut self) -> Result<Option<Timestamp>, ClientError> {
        if !self.attached.is_empty() {
            Box::pin(self.mark_attached()).await?;
        }
        self.is_over = true;
        self.call(TxnOp::Commit).await.map(answer::committed)
    }

    /// Ends a transaction whose body has failed. Returns that error only if the reads that led to it were valid.
    async fn discard(&mut self, error: ClientError) -> ClientError {
        if self.is_over || self.is_aborted.load(Ordering::Relaxed) {
            return error;
        }
        let result = self.call(TxnOp::Discard).await;
        self.is_over = true;
        // If a failed step has ended the transaction, the router has confirmed the reads.
        let failure =
            result.err().filter(|failure| failure.call_error() != Some(&CallError::NoTransaction));
        failure.unwrap_or(error)
    }

    /// Reads a key of any type for a condition on its existence or version. The value is empty.
    #[doc(hidden)]
    pub async fn describe(
        &mut self,
        key: Bytes,
        is_for_update: bool,
    ) -> Result<Option<Found>, ClientError> {
        let claim = is_for_update.then_some(KeyOp::Claim);
        let ops = claim.into_iter().chain([KeyOp::Describe]).map(kv_types::values::Op::Key);
        let done =
            answer::done(self.call(TxnOp::Run { key: Key::new(key), ops: ops.collect() }).await?);
        let description = answer::description(&done.result?);
        Ok(description.map(|key| Found { version: key.version, value: Value::string("") }))
    }

    /// Carries out a step.
    pub(crate) async fn call(&mut self, op: TxnOp) -> Reply {
        if let TxnOp::Put { key, .. } | TxnOp::Delete { key } = &op {
            self.written.insert(key.bytes.clone());
            if let Some(attached) = self.attached.get_mut(&self.client.qualified(key.bytes.clone()))
            {
                attached.is_replaced |= matches!(op, TxnOp::Put { .. });
            }
        }
        let reply = self.client.call(Call::Txn { txn: self.handle, op }).await;
        self.is_aborted
            .fetch_or(reply.as_ref().is_err_and(ClientError::is_aborted), Ordering::Relaxed);
        reply
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.is_over {
            self.client.drop_transaction(self.handle);
        }
    }
}

impl Client {
    /// Begins a transaction; no node is asked. Its age counts from this moment: of two transactions
    /// that wait for each other, the younger one is aborted.
    ///
    /// # Errors
    /// [`ClientError::Closed`].
    pub async fn begin(&self) -> Result<Transaction, ClientError> {
        let handle = self.begin_with(TxnOptions::new(self.age())).await?;
        Ok(Transaction::new(self.clone(), handle))
    }

    /// Runs `body` in a transaction, commits it, and returns the result of `body`. An aborted
    /// transaction runs again from the beginning, after a pause. It keeps the age of the first
    /// attempt, so that its turn comes. The client's deadline limits all attempts together.
    ///
    /// `body` may run more than once, so its effects outside of the transaction must allow that. To
    /// leave without writing, let `body` return before its first write.
    ///
    /// Reads are validated when the attempt ends. During a leader change, `body` may therefore read an outdated
    /// value in an attempt that is then aborted. Whatever this function returns, including an error of `body`, rests on
    /// valid reads.
    ///
    /// ```no_run
    /// # async fn demo() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = kv_client::Client::connect(vec!["127.0.0.1:7101".into()])?;
    /// let is_swapped = client
    ///     .transact(async |txn| {
    ///         let left = txn.get_for_update("left").await?;
    ///         let right = txn.get_for_update("right").await?;
    ///         let (Some(left), Some(right)) = (left, right) else {
    ///             return Ok(false);
    ///         };
    ///         let kv_client::Value::String(left) = left.value;
    ///         let kv_client::Value::String(right) = right.value;
    ///         txn.put("left", right).await?;
    ///         txn.put("right", left).await?;
    ///         Ok(true)
    ///     })
    ///     .await?;
    /// # let _ = is_swapped;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// In a task of its own, as for `tokio::spawn`, the closure must own everything it uses: write
    /// `async move`, and clone values that are needed afterwards. For a closure that borrows, the
    /// compiler cannot tell that the task may move between threads, and says that "`Send` is not
    /// general enough". Results leave the closure as its return value.
    ///
    /// ```no_run
    /// # fn demo(client: kv_client::Client) {
    /// tokio::spawn(async move {
    ///     let name = String::from("ann");
    ///     let key = format!("guest/{name}");
    ///     let is_new = client
    ///         .transact(async move |txn| {
    ///             let is_new = txn.get_for_update(key.clone()).await?.is_none();
    ///             txn.put(key.clone(), "invited").await?;
    ///             Ok(is_new)
    ///         })
    ///         .await?;
    ///     println!("{name} is invited, for the first time: {is_new}");
    ///     Ok::<_, kv_client::ClientError>(())
    /// });
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `body` unless that is an abort, the last abort, or the error of the commit. See
    /// [`ClientError::is_outcome_unknown`].
    ///
    /// # Examples
    /// ```no_run
    /// use kv_client::Client;
    ///
    /// fn invite(client: Client, name: String) {
    ///     tokio::spawn(async move {
    ///         let key = format!("guest/{name}");
    ///         let result = client.transact(async move |txn| txn.put(key.clone(), "invited").await);
    ///         match result.await {
    ///             Ok(()) => println!("{name} is invited"),
    ///             Err(error) => println!("{name}: {error}"),
    ///         }
    ///     });
    /// }
    /// ```
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.transact_with_version(body).await.map(|(answer, _)| answer)
    }

    /// Like [`Client::transact`], and also returns the version of the writes; none if there were none.
    ///
    /// # Errors
    /// Those of [`Client::transact`].
    pub async fn transact_with_version<T>(
        &self,
        mut body: impl AsyncFnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<(T, Option<Timestamp>), ClientError> {
        let mut attempts = Attempts::new(self, u32::MAX);
        loop {
            let mut txn = self.attempt(&attempts).await?;
            let result = match body(&mut txn).await {
                Ok(answer) => txn.commit_once().await.map(|version| (answer, version)),
                Err(error) => Err(error),
            };
            if let Some(answer) = attempts.settle(txn, result).await? {
                return Ok(answer);
            }
        }
    }

    /// Begins the next attempt of a transaction, with the time that is left for all attempts as its
    /// limit.
    pub(crate) async fn attempt(&self, attempts: &Attempts) -> Result<Transaction, ClientError> {
        let client = self.with_deadline(attempts.schedule.time_left(self));
        let mut options = attempts.schedule.options(self);
        // The holder of a lock may act on what it reads, and a lost lock is reported without a commit.
        options.defers_confirmation = !self.is_guarded();
        let handle = client.begin_with(options).await?;
        let mut txn = Transaction::new(client, handle);
        txn.written.clone_from(&attempts.written);
        Ok(txn)
    }
}

/// The attempts of one transaction.
#[derive(Debug)]
pub(crate) struct Attempts {
    schedule: kv_task::Attempts,
    /// Number of further attempts that are allowed.
    retries_left: u32,
    /// See [`Transaction::written`].
    written: BTreeSet<Bytes>,
}

impl Attempts {
    /// The first attempt and `retries` more, all within the deadline of `client`.
    pub(crate) fn new(client: &Client, retries: u32) -> Self {
        let schedule = kv_task::Attempts::new(client, client.deadline());
        Self { schedule, retries_left: retries, written: BTreeSet::new() }
    }

    /// Ends an attempt. After an abort, pauses and returns none if there is time for another
    /// attempt.
    pub(crate) async fn settle<T>(
        &mut self,
        mut txn: Transaction,
        result: Result<T, ClientError>,
    ) -> Result<Option<T>, ClientError> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => txn.discard(error).await,
        };
        let may_retry = txn.is_aborted.load(Ordering::Relaxed) && !error.is_outcome_unknown();
        let client = txn.client.clone();
        self.written = mem::take(&mut txn.written);
        // Dropping the transaction rolls it back, so that its locks are free during the pause.
        drop(txn);
        if !may_retry || self.retries_left == 0 || !self.schedule.pause(&client).await {
            return Err(error);
        }
        self.retries_left -= 1;
        Ok(None)
    }
}

/// A put of a transaction.
pub(crate) fn put_op(key: impl Into<Bytes>, value: impl Into<Bytes>) -> TxnOp {
    TxnOp::Put { key: Key::new(key), value: Value::string(value) }
}

/// Result of a compare-and-set on a key with this content.
fn decide(expect: &Expect, found: Option<&Found>) -> CasResult {
    let applied = expect.is_met(found);
    let version = found.map(|found| found.version);
    CasResult { applied, version: if applied { Some(VERSION_BUFFERED) } else { version } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compare_and_set_compares_the_value_the_version_or_the_absence() {
        let found = Found { version: Timestamp(7), value: Value::string("a") };
        let is_applied =
            |expect: &Expect| [decide(expect, Some(&found)).applied, decide(expect, None).applied];
        assert_eq!(is_applied(&Expect::Value(Value::string("a"))), [true, false]);
        assert_eq!(is_applied(&Expect::Value(Value::string("b"))), [false, false]);
        assert_eq!(is_applied(&Expect::Version(Timestamp(7))), [true, false]);
        assert_eq!(is_applied(&Expect::Version(Timestamp(8))), [false, false]);
        assert_eq!(is_applied(&Expect::Absent), [false, true]);
        assert_eq!(decide(&Expect::Absent, Some(&found)).version, Some(Timestamp(7)));
        assert_eq!(decide(&Expect::Absent, None).version, Some(VERSION_BUFFERED));
    }
}

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/transactions.md")]
#[doc = include_str!("../../docs/guide/consistency.md")]
struct Guide;
