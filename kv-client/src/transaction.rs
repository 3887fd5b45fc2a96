//! Transactions of the async handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, Value};
use kv_types::rng::Rng;
use kv_types::txn::{Age, VERSION_BUFFERED};
use tokio::time::Instant;

use crate::client::Client;
use crate::driver::{CasResult, Reply};
use crate::error::ClientError;
use crate::{random, runtime};

/// Longest time for all attempts together, even if the caller allows more: a year.
const LIMIT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// The first pause before an aborted transaction is run again; doubled with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A transaction: reads and writes of any keys that take effect together, or not at all.
///
/// Keys that the transaction reads stay locked until its end, so no other transaction changes them
/// meanwhile. Writes are kept in the client until [`Transaction::commit`]; the transaction's own
/// reads see them before. If a step fails, except with
/// [`CallError::NoTransaction`](kv_router::CallError::NoTransaction), the transaction is over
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
}

impl Transaction {
    /// A transaction that the router has begun.
    pub(crate) fn new(client: Client, handle: TxnHandle) -> Self {
        Self { client, handle, is_over: false, is_aborted: Arc::default() }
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
        self.call(TxnOp::Get { key: Key::new(key) }).await.map(answer::found)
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
        self.is_over = true;
        self.call(TxnOp::Commit).await.map(answer::committed)
    }

    /// Carries out a step.
    pub(crate) async fn call(&mut self, op: TxnOp) -> Reply {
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
        self.begin_aged(age_now()).await
    }

    /// Runs `body` in a transaction, commits it, and returns the result of `body`. An aborted
    /// transaction runs again from the beginning, after a pause. It keeps the age of the first
    /// attempt, so that its turn comes. The client's deadline limits all attempts together.
    ///
    /// `body` may run more than once, so its effects outside of the transaction must allow that. To
    /// leave without writing, let `body` return before its first write.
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
        let mut attempts = Attempts::new(self.deadline(), u32::MAX);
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
        self.with_deadline(attempts.left()).begin_aged(attempts.age).await
    }
}

/// The attempts of one transaction.
#[derive(Debug)]
pub(crate) struct Attempts {
    /// Age of the transaction, the same in all attempts.
    age: Age,
    ends_at: Instant,
    pause: Duration,
    /// Number of further attempts that are allowed.
    retries_left: u32,
    rng: Rng,
}

impl Attempts {
    /// The first attempt and `retries` more, all within `limit`.
    pub(crate) fn new(limit: Duration, retries: u32) -> Self {
        let age = age_now();
        // Without randomness two clients that start at the same moment may collide again, and
        // nothing worse.
        let rng = Rng::fork(random::seed().unwrap_or(age.0), "transact");
        let now = Instant::now();
        let ends_at = now.checked_add(limit).unwrap_or_else(|| now + LIMIT_MAX);
        Self { age, ends_at, pause: PAUSE_MIN, retries_left: retries, rng }
    }

    /// The time that is left.
    fn left(&self) -> Duration {
        self.ends_at.saturating_duration_since(Instant::now())
    }

    /// Ends an attempt. After an abort, pauses and returns none if there is time for another
    /// attempt.
    pub(crate) async fn settle<T>(
        &mut self,
        txn: Transaction,
        result: Result<T, ClientError>,
    ) -> Result<Option<T>, ClientError> {
        let is_aborted = txn.is_aborted.load(Ordering::Relaxed);
        // Dropping the transaction rolls it back, so that its locks are free during the pause.
        drop(txn);
        match result {
            Err(error) if is_aborted && !error.is_outcome_unknown() => {
                let pause = self.next_pause().ok_or(error)?;
                runtime::sleep(pause).await;
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Pause before the next attempt; none if no further attempt is allowed or the time is up.
    fn next_pause(&mut self) -> Option<Duration> {
        self.retries_left = self.retries_left.checked_sub(1)?;
        let pause = self.rng.duration(self.pause / 2, self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        (pause < self.left()).then_some(pause)
    }
}

/// The age of a transaction that begins: milliseconds since 1970.
pub(crate) fn age_now() -> Age {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Age::from_unix_time(since)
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

    #[test]
    fn pauses_double_up_to_a_limit_and_end_with_the_time_or_the_retries() {
        let mut attempts = Attempts::new(Duration::from_secs(3_600), 12);
        for at in 0..12 {
            let pause = attempts.next_pause().expect("there is time");
            let longest = (PAUSE_MIN * (1 << at)).min(PAUSE_MAX);
            assert!((longest / 2..=longest).contains(&pause), "{at}: {pause:?}");
        }
        assert_eq!(attempts.next_pause(), None);
        assert_eq!(Attempts::new(Duration::ZERO, 1).next_pause(), None);
    }
}

/// Compiles the examples of the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/transactions.md")]
#[doc = include_str!("../../docs/guide/consistency.md")]
struct Guide;
