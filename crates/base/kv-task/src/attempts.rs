//! Running a transaction again until it is not aborted.

use std::time::Duration;

use kv_router::TxnOptions;
use kv_types::id::Timestamp;
use kv_types::rng::Rng;
use kv_types::time::Instant;
use kv_types::txn::Age;

use crate::store::Store;
use crate::transaction::{MayAbort, Transaction};

/// The first pause before a retry, which doubles with each further one, and the longest.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs `body` in a transaction and commits it, again after each abort while `attempts` has time. Returns the result of
/// `body`, and the version of the writes.
///
/// Leaders confirm their leadership only at the end, so `body` may read outdated values in an attempt that is then
/// aborted. Neither its result nor its error is returned before its reads are confirmed.
///
/// # Errors
/// The error of `body` unless that is an abort, the last abort, or the error of the commit.
pub async fn transact<S, T, E, F>(
    store: &S,
    mut attempts: Attempts,
    mut body: impl FnMut(Transaction<S>) -> F,
) -> Result<(T, Option<Timestamp>), E>
where
    S: Store,
    E: MayAbort + From<S::Error>,
    F: Future<Output = Result<T, E>>,
{
    loop {
        let txn = attempts.begin(store).await?;
        let result = body(txn.clone()).await;
        let error = match txn.finish(result).await {
            Err(error) if error.is_aborted() => error,
            result => return result,
        };
        if !attempts.pause(store).await {
            return Err(error);
        }
    }
}

/// The attempts of one transaction.
///
/// All of them have the rank of the first one, in deadlocks and in wait queues, so every transaction gets its turn.
/// That is fair between APIs only if all of them measure the age alike, which is why it cannot be set.
#[derive(Debug)]
pub struct Attempts {
    age: Age,
    began_at: Instant,
    deadline: Instant,
    pause: Duration,
    rng: Rng,
}

impl Attempts {
    /// The attempts of a transaction that begins now. None begins after `time_limit`.
    pub fn new(store: &impl Store, time_limit: Duration) -> Self {
        let (unix_time, began_at) = (store.unix_time(), store.now());
        // Two clients with the same seed may collide again, and nothing worse.
        let rng =
            Rng::fork(began_at.as_nanos() ^ u64::from(unix_time.subsec_nanos()) << 32, "transact");
        let age = Age::from_unix_time(unix_time);
        Self { age, began_at, deadline: began_at + time_limit, pause: PAUSE_MIN, rng }
    }

    /// Lets the transaction win its deadlocks against all ordinary ones.
    #[must_use]
    pub fn with_priority(self) -> Self {
        Self { age: Age(0), ..self }
    }

    /// The time that is left.
    pub fn time_left(&self, store: &impl Store) -> Duration {
        self.deadline.saturating_since(store.now())
    }

    /// The options of an attempt that begins now, and defers its confirmations.
    pub fn options(&self, store: &impl Store) -> TxnOptions {
        let mut options = TxnOptions::new(self.age);
        options.elapsed = store.now().saturating_since(self.began_at);
        options.defers_confirmation = true;
        options
    }

    /// Begins an attempt, which must end with [`Transaction::finish`].
    pub async fn begin<S: Store>(&self, store: &S) -> Result<Transaction<S>, S::Error> {
        let handle = store.begin_with(self.options(store)).await?;
        Ok(Transaction::new(store.clone(), handle))
    }

    /// Waits before the next attempt. Returns false at once if there is no time for one.
    pub async fn pause(&mut self, store: &impl Store) -> bool {
        let pause = self.rng.duration(self.pause / 2, self.pause);
        self.pause = PAUSE_MAX.min(2 * self.pause);
        let has_time = pause < self.time_left(store);
        if has_time {
            store.sleep(pause).await;
        }
        has_time
    }
}
