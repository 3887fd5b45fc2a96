//! The API for the program of a client.
//!
//! ```text
//! while store.until_crash(async {
//!     while store.next_operation(pause, &mut rng).await {
//!         // Draw the operation from `rng`, make its calls, and check the responses.
//!     }
//! }).await.is_none() {}
//! tasks::finish(&store, &scenario, share).await;
//! ```
//!
//! The shrinker removes single operations, so an operation must not rely on earlier ones having run. A workload that
//! lists `abandon_rate` in its [kind](crate::scenario::WorkloadKind::uses) must make all calls of the safety phase
//! within [`Store::until_crash`], or else before its first operation.

use std::any::Any;
use std::ops::Deref;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOptions};
use kv_task::{CallResult, Host as _, Shared, Store as _, answer, race};
use kv_types::id::Timestamp;
use kv_types::op::{Value, WriteOp};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age};
use kv_types::wire::{ClientReply, ClientRequest};

use crate::engine::{Boot, Completion, ProcessId, Rng, Violation};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Share, quiet};
use crate::kv::clients::completion;
use crate::kv::clients::keys::final_key;
use crate::kv::clients::process::{Process, Setup};
pub(crate) use crate::kv::clients::recorder::{Event, Proof, Recorder};
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// The cluster as a client's program sees it.
#[derive(Clone)]
pub(crate) struct Store(Shared<Process>);

impl Deref for Store {
    type Target = Shared<Process>;

    fn deref(&self) -> &Shared<Process> {
        &self.0
    }
}

impl Store {
    pub(super) fn new(process: Shared<Process>) -> Self {
        Self(process)
    }

    /// Returns true in the liveness phase.
    pub(crate) fn is_final(&self) -> bool {
        self.with(|process| process.is_final())
    }

    /// The deadline of a call that starts now. The final requests must succeed, however short the scenario's timeout
    /// is: on a slow network, a transaction that reads all keys takes minutes. So each retry gets twice the time.
    pub(crate) fn deadline(&self) -> Instant {
        const FINAL_TIMEOUT_MIN: Duration = Duration::from_secs(5);
        self.with(|process| {
            let now: Instant = process.runner().now;
            let began: Option<Instant> = process.quiet_until.filter(|end| *end <= now);
            let least =
                began.map_or(Duration::ZERO, |at| FINAL_TIMEOUT_MIN.max(now.saturating_since(at)));
            process.runner().now + process.setup.timeout.max(least)
        })
    }

    /// Makes a call with a deadline of its own.
    pub(crate) fn call_until(
        &self,
        call: Call,
        deadline: Instant,
    ) -> impl Future<Output = CallResult> + Send {
        let (id, start): (u64, u64) = self.with(|process| {
            process.call_timeout = Some(deadline.saturating_since(process.runner().now));
            let tracks_keys: bool = process.setup.counts_calls;
            (process.log.begin(&mut process.out, &call, tracks_keys), process.out.true_time())
        });
        let is_write: bool = completion::is_write(&call);
        let (pending, mut open) = (self.0.call(call), OpenCall(self, Some(id)));
        async move {
            let result: CallResult = pending.await;
            open.end((start, is_write), &result);
            result
        }
    }

    /// Waits `pause` nanoseconds, or for the time that a script gives, and begins an operation that is drawn from
    /// `stream`. Returns false instead if the liveness phase has begun.
    pub(crate) async fn next_operation(&self, pause: u64, stream: &mut Rng) -> bool {
        self.next_operation_on(0, pause, stream).await
    }

    /// The same for one of several activities of a client that run concurrently.
    pub(crate) async fn next_operation_on(&self, lane: u16, pause: u64, stream: &mut Rng) -> bool {
        let due_at: Option<Instant> = self.with(|process| {
            let scripted: Option<u64> = process.out.next_operation_on(lane);
            process.uncounted = process.uncounted.or_else(|| scripted.map(|_| 0));
            process.cancel_crash();
            match scripted {
                Some(at) => (at < u64::MAX).then(|| Instant::from_nanos(at)),
                None => Some(process.runner().now + Duration::from_nanos(pause)),
            }
        });
        if self.until_at(due_at, healed).await.is_some() {
            return false;
        }
        self.with(|process| {
            process.out.begin_operation_on(lane, stream);
            process.uncounted = process.uncounted.map(|count| count + 1);
            process.log.begin_operation();
            process.plan_crash(stream);
        });
        true
    }

    /// Runs `work`, or drops it if the client crashes first. It then returns none, after the restart.
    pub(crate) async fn until_crash<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let becomes = |is_down: bool| {
            self.until(move |process| {
                process.subscribe();
                (process.line.is_down() == is_down).then_some(None)
            })
        };
        let result: Option<T> = race(becomes(true), async { Some(work.await) }).await;
        // Later calls are not protected, and `work` may have ended just as its last request used up the client's life.
        self.cancel_crash();
        becomes(false).await;
        result
    }

    /// Keeps the client from crashing in the rest of this operation, for a model that cannot do without its outcome.
    pub(crate) fn cancel_crash(&self) {
        self.with(Process::cancel_crash);
    }

    /// Waits for the liveness phase.
    pub(crate) async fn until_final(&self) {
        self.until(healed).await;
    }

    /// Waits for the end of the idle period in the liveness phase.
    pub(crate) async fn until_last_work(&self) {
        let end: Instant = self.until(healed).await;
        self.sleep(end.saturating_since(self.now())).await;
    }

    /// Adds an operation of several calls to the service metrics. It began at this [`true_time`].
    pub(crate) fn measure(&self, start: Duration, completion: Completion, is_write: bool) {
        self.with(|process| process.out.measure(start.as_nanos() as u64, completion, is_write));
    }
}

/// The end of the idle period, once the liveness phase has begun.
fn healed(process: &mut Process) -> Option<Instant> {
    process.subscribe();
    process.quiet_until
}

impl kv_task::Store for Store {
    type Error = CallError;

    fn call(&self, call: Call) -> impl Future<Output = CallResult> {
        self.call_until(call, self.deadline())
    }

    fn begin(&self, age: Age) -> impl Future<Output = Result<TxnHandle, CallError>> {
        self.0.begin(age)
    }

    fn begin_with(
        &self,
        options: TxnOptions,
    ) -> impl Future<Output = Result<TxnHandle, CallError>> {
        self.0.begin_with(options)
    }

    fn unix_time(&self) -> Duration {
        self.0.unix_time()
    }

    fn abandon(&self, txn: TxnHandle) {
        self.0.abandon(txn);
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        self.0.sleep(time)
    }
}

/// Logs the end of a call, also if its future is dropped.
struct OpenCall<'a>(&'a Store, Option<u64>);

impl OpenCall<'_> {
    fn end(&mut self, (start, is_write): (u64, bool), result: &CallResult) {
        let (id, completion) = (self.1.take().expect("a call ends once"), completion::of(result));
        self.0.with(|process| {
            match result {
                Ok(answer) => process.log.end(&mut process.out, id, completion, answer),
                Err(error) => {
                    process.log.end(&mut process.out, id, completion, &format_args!("{error}"));
                }
            }
            let is_victim = matches!(result, Err(CallError::Aborted(AbortReason::Deadlock { .. })));
            process.deadlock_count += u64::from(is_victim);
            let has_only_read = matches!(result, Ok(Answer::Committed { commit_ts: None }));
            process.on_completion(start, completion, is_write && !has_only_read);
        });
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let Some(id) = self.1 else { return };
        self.0.with(|process| {
            let why: &str = if process.line.is_down() { "the client crashes" } else { "cancelled" };
            process.log.end(&mut process.out, id, Completion::Unknown, &format_args!("{why}"));
        });
    }
}

/// A client with the [default setup](Setup::new).
pub(crate) fn client<F>(
    scenario: &Scenario,
    boot: &Boot,
    program: impl FnOnce(Store) -> F,
) -> Box<dyn Caller>
where
    F: Future<Output = ()> + Send + 'static,
{
    Setup::new(scenario).spawn(scenario, boot, program)
}

/// Passes an event to the [`Recorder`].
pub(crate) fn note(store: &Store, event: Event) {
    tell(store, event);
}

/// The same for a workload with a history of its own.
pub(crate) fn tell(store: &Store, event: impl Any + Send) {
    store.with(|process| process.out.note(Note::Client(Box::new(event))));
}

/// Ends the run if there is a mistake, and else notes that a guarantee has held. A mistake that names no key is given
/// those of the current operation.
pub(crate) fn judge(
    store: &Store,
    check: &'static str,
    proof: Option<Proof>,
    mistake: Option<String>,
) {
    if let Some(mistake) = mistake {
        let detail: String = store.with(|process| process.log.with_keys(mistake));
        tell(store, Violation { check, detail });
    } else if let Some(proof) = proof {
        note(store, Event::Held(proof));
    }
}

pub(crate) async fn timestamp(store: &Store) -> Result<Timestamp, CallError> {
    store.call(Call::Timestamp).await.map(answer::timestamp)
}

/// The time of the simulation, which no clock fault affects.
pub(crate) fn true_time(store: &Store) -> Duration {
    Duration::from_nanos(store.with(|process| process.out.true_time()))
}

/// Sends a request past the router, once. Returns its number.
pub(crate) fn send(store: &Store, to: ProcessId, body: ClientRequest) -> u64 {
    store.with(|process| process.send_raw(to, body))
}

/// The reply to such a request, if it has come.
pub(crate) fn reply(store: &Store, number: u64) -> Option<ClientReply> {
    store.with(|process| process.raw_replies.remove(&number))
}

/// The end of a program: an idle period, and a last write to each of its shards.
pub(crate) async fn finish(store: &Store, scenario: &Scenario, share: Share) {
    store.until_final().await;
    store.sleep(quiet(scenario)).await;
    let shard_count: u32 = scenario.cluster.shards;
    for shard in Vec::from_iter(share.shards(shard_count)) {
        let last =
            WriteOp::Put { key: final_key(shard, shard_count), value: Value::string("last") };
        while store.call(Call::Write(last.clone())).await.is_err() {
            store.sleep(Duration::from_millis(100)).await;
        }
    }
}
