//! The store as a feature sees it.

use std::any::Any;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOptions};
use kv_types::time::Instant;
use kv_types::txn::Age;
use kv_types::values::{ErrorKind, ValueError};
use kv_types::wire::Refusal;

/// A cluster and a clock. Code that uses nothing else of the outside world can be simulated.
pub trait Store: Clone + Send + Sync {
    /// The failure of a call.
    type Error: StoreError;

    /// Makes a call, with the retries and the time limit of the store. Each key names its own keyspace.
    ///
    /// NB: the call may begin before the future is polled, and goes on if the future is dropped.
    fn call(&self, call: Call) -> impl Future<Output = Result<Answer, Self::Error>> + Send;

    /// Begins a transaction, which the caller must end by a [`Call::Txn`]. No node is asked. Of two
    /// transactions that wait for each other, the one with the higher `age` is aborted.
    ///
    /// Prefer [`transact`](crate::transact), which supplies the age, retries and cleans up.
    fn begin(&self, age: Age) -> impl Future<Output = Result<TxnHandle, Self::Error>> + Send;

    /// The same with options. A store that keeps this default is correct, but slower under contention.
    fn begin_with(
        &self,
        options: TxnOptions,
    ) -> impl Future<Output = Result<TxnHandle, Self::Error>> + Send {
        self.begin(options.age)
    }

    /// The time since 1970, which gives transactions their age. A store that wraps another one must forward this, or
    /// its transactions count as older than those of all other clients.
    fn unix_time(&self) -> Duration {
        self.now().saturating_since(Instant::ZERO)
    }

    /// Rolls a transaction back without waiting, so that a guard can do it when it is dropped.
    fn abandon(&self, txn: TxnHandle);

    /// The monotonic time. Only differences between the times of one store have a meaning.
    fn now(&self) -> Instant;

    /// Waits until [`Store::now`] has advanced by at least `time`.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

/// A store with the settings and means of one program, for work that takes many calls.
pub trait Handle: Store + 'static {
    /// The time limit of a call.
    fn time_limit(&self) -> Duration;

    /// The same store with another time limit.
    #[must_use]
    fn with_time_limit(&self, time_limit: Duration) -> Self;

    /// The number of nodes that replaces W and R of eventual keyspaces.
    fn quorum(&self) -> Option<u32>;

    /// The age of a transaction that begins now.
    fn age(&self) -> Age {
        Age::from_unix_time(self.unix_time())
    }

    /// A number that no other program is likely to draw.
    fn draw(&self) -> u64;

    /// Runs `work` until the result is dropped, even while the caller blocks on a file.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Box<dyn Any + Send + Sync>;
}

/// An error of a [`Store`]. Callers decide by its cause whether they may try again.
pub trait StoreError: std::error::Error + From<ValueError> + Send {
    /// The router's reason; none if the store itself has ended. *The outcome of a write is then unknown.*
    fn call_error(&self) -> Option<&CallError>;

    /// The reason, if an operation does not fit its value, keyspace or index. *Nothing was changed.*
    fn kind(&self) -> Option<ErrorKind> {
        let CallError::Refused(Refusal::Other { code, .. }) = self.call_error()? else {
            return None;
        };
        ErrorKind::from_code(*code)
    }

    /// The error to report when an earlier step of the same repeatable operation has taken effect. An error type that
    /// tells users whether anything was changed must override this.
    #[must_use]
    fn after_change(self) -> Self {
        self
    }

    /// Returns whether the cause is an outage, a conflict or a limit, and so may pass by itself.
    fn may_pass(&self) -> bool {
        match self.call_error() {
            Some(CallError::Refused(refusal)) => refusal.retry_after().is_some(),
            Some(
                CallError::Unavailable { .. }
                | CallError::UnknownOutcome { .. }
                | CallError::Aborted(_),
            ) => true,
            Some(_) | None => false,
        }
    }
}

impl StoreError for CallError {
    fn call_error(&self) -> Option<&CallError> {
        Some(self)
    }
}
