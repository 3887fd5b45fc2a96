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
use kv_types::txn::{OutcomeId, TxnOutcome, VERSION_BUFFERED};
use kv_types::values::KeyOp;

use crate::client::Client;
use crate::driver::{CasResult, Reply};
use crate::error::ClientError;
use crate::leases::Attached;

/// An interactive transaction: reads and writes of any keys that take effect atomically, or not at all.
///
/// Usually you get one from [`Client::transact`], which commits it and retries after an abort.
/// Use [`Client::begin`] to do both yourself.
///
/// Reads lock their keys until the transaction ends. Writes are buffered in the client until the commit, and the
/// transaction's own reads see them. An error ends the transaction, except that of a [typed operation](crate::values)
/// or a [JSON conversion](crate::json) that does not fit its value.
///
/// A transaction is rolled back if you drop it, or if it lasts longer than a minute. It is also rolled back if you
/// drop the future of an unfinished operation, whose effect is unknown; all later operations then fail.
#[derive(Debug)]
pub struct Transaction {
    pub(crate) client: Client,
    pub(crate) handle: TxnHandle,
    /// True after a commit or rollback, or an attempt at one.
    is_over: bool,
    /// True once this attempt has put or deleted a key, or run SQL.
    pub(crate) has_written: bool,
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

/// # Reading, writing and committing
impl Transaction {
    /// A transaction that the router has begun.
    pub(crate) fn new(client: Client, handle: TxnHandle) -> Self {
        Self {
            client,
            handle,
            is_over: false,
            has_written: false,
            is_aborted: Arc::default(),
            written: BTreeSet::new(),
            updated: Arc::default(),
            attached: BTreeMap::new(),
        }
    }

    /// Switches the following operations to the keyspace of `other`, so that one transaction can span keyspaces.
    /// `other` must be a client of the same cluster; see [`Client::keyspace`]. If it is [fenced](Client::with_guard),
    /// so is the transaction.
    pub fn use_keyspace_of(&mut self, other: &Client) {
        self.client.keyspace = other.keyspace;
        if let Some(guard) = &other.guard {
            self.client.add_guard(guard);
        }
    }

    /// Reads a key under a shared lock, which blocks writers. Returns `None` if the key does not exist.
    ///
    /// A value that this transaction has written has the version [`VERSION_BUFFERED`].
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn get(&mut self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        let key = Key::new(key);
        let op = match self.written.contains(&key.bytes) {
            true => TxnOp::GetForUpdate { key },
            false => TxnOp::Get { key },
        };
        self.call(op).await.map(answer::found)
    }

    /// Reads a key under an exclusive lock, like `SELECT ... FOR UPDATE` in SQL.
    ///
    /// Use it for keys that you intend to write. Two transactions that both [`get`](Transaction::get) a key and then
    /// write it deadlock, and one of them is aborted.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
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
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let is_booked = client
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
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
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

    /// Writes a value to a key when the transaction commits. This sends no request.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn put(
        &mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.call(put_op(key, value)).await.map(answer::buffered)
    }

    /// Deletes a key when the transaction commits. This sends no request.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
    pub async fn delete(&mut self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        self.call(TxnOp::Delete { key: Key::new(key) }).await.map(answer::buffered)
    }

    /// Locks a key for update, and writes a value to it if it meets the expectation. A mismatch is not an error.
    ///
    /// # Errors
    /// Any error ends the transaction, and none of it takes effect.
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

    /// Applies all writes atomically. Returns their version, or `None` if there were no writes.
    ///
    /// If you drop the future, the commit continues in the background if it was already sent, and is otherwise rolled
    /// back.
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]; in that case, call [`Client::outcome`].
    pub async fn commit(mut self) -> Result<Option<Timestamp>, ClientError> {
        self.commit_once().await
    }

    /// Discards all writes and releases all locks.
    ///
    /// # Errors
    /// Fails if the transaction has already ended.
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
            self.has_written = true;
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

/// # Transactions
impl Client {
    /// Runs `body` in a transaction, commits it, and returns the result of `body`.
    ///
    /// If the transaction is aborted, as after a deadlock or a leader change, `body` runs again after a backoff. A
    /// retry keeps the priority of the first attempt, so it cannot starve. The client's timeout applies to all attempts
    /// together.
    ///
    /// - Side effects of `body` outside of the transaction must be safe to repeat.
    /// - If `body` returns `Ok`, its writes are committed. If it returns an error, they are discarded.
    /// - Reads are validated when the attempt ends, so during a leader change `body` may see an outdated value in an
    ///   attempt that is then retried. Whatever this method returns, including an error of `body`, rests on valid
    ///   reads.
    ///
    /// In a spawned task, the closure must be `async move` and own what it captures. Otherwise the compiler reports
    /// that "`Send` is not general enough".
    ///
    /// ```no_run
    /// # fn example(client: kv_client::Client, name: String) {
    /// tokio::spawn(async move {
    ///     let key = format!("guest/{name}");
    ///     let is_new = client
    ///         .transact(async move |txn| {
    ///             let visits: Option<u32> = txn.get_json_for_update(key.clone()).await?;
    ///             txn.put_json(key.clone(), &(visits.unwrap_or(0) + 1)).await?;
    ///             Ok(visits.is_none())
    ///         })
    ///         .await?;
    ///     println!("{name} is new: {is_new}");
    ///     Ok::<_, kv_client::ClientError>(())
    /// });
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the error of `body` or of the commit, or the last abort once the timeout has passed.
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]; in that case, call [`Client::outcome`].
    #[doc(alias = "transaction")]
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnMut(&mut Transaction) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.transact_with_version(body).await.map(|(answer, _)| answer)
    }

    /// Like [`Client::transact`], and also returns the version of the writes, or `None` if there were none.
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

    /// Begins a transaction that you commit, and retry, yourself. This sends no request.
    ///
    /// In a deadlock, the transaction that began later is aborted.
    ///
    /// ```no_run
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let mut txn = client.begin().await?;
    /// if let Some(draft) = txn.get_for_update("draft").await? {
    ///     txn.put("published", draft.value).await?;
    ///     txn.delete("draft").await?;
    /// }
    /// txn.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Only [`ClientError::Closed`].
    pub async fn begin(&self) -> Result<Transaction, ClientError> {
        let handle = self.begin_with(TxnOptions::new(self.age())).await?;
        Ok(Transaction::new(self.clone(), handle))
    }

    /// Finds out whether a transaction or batch with an unknown outcome was committed. Any client can ask.
    ///
    /// If the transaction is still undecided, this aborts it, so the result is final.
    /// Ask promptly: the cluster may discard the outcome once the client that committed has made 512 more requests.
    ///
    /// ```no_run
    /// use kv_client::{Client, ClientError, TxnOutcome, WriteBatch};
    ///
    /// async fn is_written(client: &Client, batch: WriteBatch) -> Result<bool, ClientError> {
    ///     let Err(error) = client.write_batch(batch).await else { return Ok(true) };
    ///     let Some(id) = error.outcome_id() else { return Err(error) };
    ///     Ok(matches!(client.outcome(&id).await?, TxnOutcome::Committed { .. }))
    /// }
    /// ```
    ///
    /// # Errors
    /// [`CallError::OutcomeForgotten`] if the cluster no longer has the outcome, and [`CallError::WrongOutcomeId`] if
    /// the ID is from another cluster. After a timeout, ask again.
    pub async fn outcome(&self, id: &OutcomeId) -> Result<TxnOutcome, ClientError> {
        self.call(Call::Outcome { id: *id }).await.map(answer::outcome)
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
