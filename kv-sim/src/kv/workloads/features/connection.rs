//! The store as the feature libraries see it in this workload.
//!
//! Calls wait out any outage, so the tenant learns the outcome of nearly every write. The libraries would then never
//! see an error, so a connection can fail one call on purpose. That also reaches their error paths in calm runs.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use kv_router::{Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_task::{CallResult, Handle, Host as _, Store, race};
use kv_types::access::{Caller, Login};
use kv_types::id::{RequestId, SessionId, Timestamp};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age};

use super::{PAUSE, tasks};
use crate::engine::{Draw as _, Rng};

/// The time limit of a call, which is longer than any fault.
const TIME_LIMIT: Duration = Duration::from_secs(600);
/// The injected loss of a response. No real request has this id, and the write is known to have been executed.
pub(super) const LOST_RESPONSE: CallError = CallError::UnknownOutcome {
    request: RequestId {
        session: SessionId { opened_ts: Timestamp(0), nonce: 0 },
        sequence: 0,
        acked_below: 0,
    },
    id: None,
};

#[derive(Clone, Copy, PartialEq)]
enum Failure {
    AnyCall,
    Commit,
    CommitResponse,
}

#[derive(Clone)]
pub(super) struct Connection {
    pub(super) store: tasks::Store,
    pub(super) caller: Caller,
    /// The kind of call that fails, and how many of them succeed first.
    failure: Option<(Failure, Arc<AtomicI64>)>,
}

impl Connection {
    /// The cluster stays open, so `anonymous` is an administrator.
    pub(super) fn admin(store: &tasks::Store) -> Self {
        Self::of(store, Caller::Port(Login::ANONYMOUS, 0))
    }

    pub(super) fn of(store: &tasks::Store, caller: Caller) -> Self {
        Self { store: store.clone(), caller, failure: None }
    }

    /// A copy that sometimes fails one of its next `calls_max` calls, or its first commit.
    pub(super) fn unreliable(&self, rng: &mut Rng, calls_max: u64) -> Self {
        let (failure, count): (Failure, u64) = match rng.below(16) {
            0..2 => (Failure::AnyCall, rng.below(calls_max)),
            2 => (Failure::Commit, 0),
            3 => (Failure::CommitResponse, 0),
            _ => return self.clone(),
        };
        Self { failure: Some((failure, Arc::new(count.cast_signed().into()))), ..self.clone() }
    }

    /// All connections of a client share one router, which takes the caller when a call starts.
    pub(super) fn select_caller(&self) {
        self.store.with(|process| process.caller = Some(self.caller));
    }

    fn failure_of(&self, call: &Call) -> Option<Failure> {
        let (failure, countdown) = self.failure.as_ref()?;
        let is_commit: bool = match call {
            Call::Run { op, .. } => op.is_update(),
            Call::Txn { op, .. } => *op == TxnOp::Commit,
            _ => matches!(call, Call::Write(_) | Call::WriteBatch { .. }),
        };
        let counts: bool = is_commit || *failure == Failure::AnyCall;
        (counts && countdown.fetch_sub(1, Relaxed) == 0).then_some(*failure)
    }
}

impl Store for Connection {
    type Error = CallError;

    async fn call(&self, call: Call) -> CallResult {
        let failure: Option<Failure> = self.failure_of(&call);
        if matches!(failure, Some(Failure::AnyCall | Failure::Commit)) {
            let Call::Txn { txn, .. } = call else {
                return Err(CallError::Unavailable { last: None });
            };
            self.abandon(txn);
            return Err(CallError::Aborted(AbortReason::GivenUp));
        }
        self.select_caller();
        let answer = self.store.call_until(call, self.now() + TIME_LIMIT).await?;
        if failure.is_some() { Err(LOST_RESPONSE) } else { Ok(answer) }
    }

    async fn begin(&self, age: Age) -> Result<TxnHandle, CallError> {
        self.store.begin(age).await
    }

    async fn begin_with(&self, options: TxnOptions) -> Result<TxnHandle, CallError> {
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

impl Handle for Connection {
    fn time_limit(&self) -> Duration {
        TIME_LIMIT
    }

    // The libraries only ever shorten the limit, which would bring back unknown outcomes.
    fn with_time_limit(&self, _time_limit: Duration) -> Self {
        self.clone()
    }

    fn quorum(&self) -> Option<u32> {
        None
    }

    fn draw(&self) -> u64 {
        self.now().as_nanos()
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Box<dyn Any + Send + Sync> {
        let (guard, store): (Arc<()>, tasks::Store) = (Arc::new(()), self.store.clone());
        let watched = Arc::downgrade(&guard);
        let until_dropped = async move {
            while watched.strong_count() > 0 {
                store.sleep(PAUSE).await;
            }
        };
        self.store.with(|process| process.runner().spawn(race(until_dropped, work)));
        Box::new(guard)
    }
}
