//! All that the tasks of a gate share, and the ways in which they wait.
//!
//! A task waits for a condition on the [`State`], and whoever changes the state wakes the task by its id.
//! A task that is woken in vain only looks at its condition again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, CallId, Router, RouterOutput};
use kv_core::codec;
use kv_core::id::KeyspaceId;
use kv_core::meeting::Serial;
use kv_core::rng::Rng;
use kv_core::time::Instant;
use kv_core::txn::AbortReason;

use crate::batches::Batches;
use crate::blocking::WaitQueues;
use crate::client::Client;
use crate::commands::{Cursors, Scripts, Settings, SlowLog};
use crate::gate::{ClientId, Config, Job, Observer, Output};
use crate::topics::Listeners;

/// The longest time before its deadline at which the router asks how an unanswered write has ended.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A task. That of a client has the number of the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId(pub(crate) u64);

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) type CallResult = Result<Answer, CallError>;

/// The state of a gate.
pub(crate) struct State {
    pub(crate) config: Config,
    pub(crate) now: Instant,
    pub(crate) unix_time: Duration,
    pub(crate) rng: Rng,
    pub(crate) router: Router,
    /// The random number of this life.
    pub(crate) id: u64,
    last_number: u64,
    /// The task that is being polled.
    pub(crate) current: TaskId,
    ready: VecDeque<TaskId>,
    pub(crate) spawned: Vec<(TaskId, Task)>,
    timers: BTreeSet<(Instant, TaskId)>,
    /// The calls that a task waits for, with their results once they have ended.
    calls: BTreeMap<CallId, (TaskId, Option<Box<CallResult>>)>,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) clients: BTreeMap<ClientId, Box<Client>>,
    /// The memory of all clients.
    pub(crate) client_bytes: usize,
    pub(crate) connection_count: u64,
    pub(crate) command_count: u64,
    /// The ids of the keyspaces that were looked up, by their names.
    pub(crate) keyspaces: BTreeMap<String, KeyspaceId>,
    pub(crate) batches: Batches,
    pub(crate) wait_queues: WaitQueues,
    pub(crate) listeners: Listeners,
    pub(crate) cursors: Cursors,
    pub(crate) scripts: Scripts,
    pub(crate) settings: Settings,
    pub(crate) slow_log: SlowLog,
    pub(crate) observer: Option<Observer>,
}

impl State {
    pub(crate) fn new(config: Config, seed: u64) -> Self {
        let mut rng = Rng::fork(seed, "gate");
        Self {
            router: Router::new(config.router.clone(), seed).settling(SETTLE_TIME),
            config,
            now: Instant::ZERO,
            unix_time: Duration::ZERO,
            id: rng.next_u64(),
            rng,
            last_number: 0,
            current: TaskId::default(),
            ready: VecDeque::new(),
            spawned: Vec::new(),
            timers: BTreeSet::new(),
            calls: BTreeMap::new(),
            outputs: VecDeque::new(),
            clients: BTreeMap::new(),
            client_bytes: 0,
            connection_count: 0,
            command_count: 0,
            keyspaces: BTreeMap::new(),
            batches: Batches::default(),
            wait_queues: WaitQueues::default(),
            listeners: Listeners::default(),
            cursors: Cursors::default(),
            scripts: Scripts::default(),
            settings: Settings::default(),
            slow_log: SlowLog::default(),
            observer: None,
        }
    }

    /// A number above all earlier ones.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn next_serial(&mut self) -> Serial {
        Serial { gate: self.id, number: self.next_number() }
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) -> TaskId {
        let id = TaskId(self.next_number());
        self.spawned.push((id, Box::pin(task)));
        id
    }

    pub(crate) fn wake(&mut self, task: TaskId) {
        if self.ready.back() != Some(&task) {
            self.ready.push_back(task);
        }
    }

    pub(crate) fn wake_due(&mut self) {
        while let Some((_, task)) = self.timers.first().copied().filter(|(at, _)| *at <= self.now) {
            self.timers.pop_first();
            self.wake(task);
        }
    }

    pub(crate) fn timeout(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.router.poll_timeout()).min()
    }

    /// Takes in new tasks and the outputs of the router, and chooses the task to poll.
    pub(crate) fn next_task(&mut self, tasks: &mut BTreeMap<TaskId, Task>) -> Option<TaskId> {
        while let Some(output) = self.router.poll_output() {
            match output {
                RouterOutput::Send { to, request } => {
                    let time_left = self.router.caller_of(&request).map(|(_, left)| left);
                    self.outputs.push_back(Output::Send { to, request, time_left });
                }
                RouterOutput::Done { call, result } => self.on_done(call, result),
            }
        }
        for (id, task) in self.spawned.drain(..) {
            tasks.insert(id, task);
            self.ready.push_back(id);
        }
        self.current = self.ready.pop_front()?;
        Some(self.current)
    }

    fn on_done(&mut self, call: CallId, result: CallResult) {
        let Some((task, slot)) = self.calls.get_mut(&call) else { return };
        let bytes = match &result {
            Ok(Answer::Got(Some(found))) => found.value.size(),
            Ok(Answer::Done(done)) => codec::encoded_bytes(done),
            _ => 0,
        };
        let (task, id) = (*task, ClientId(task.0));
        // The commands behind one that was given up must not run either, when a leader is back.
        if matches!(
            result,
            Err(CallError::Unavailable { .. }
                | CallError::UnknownOutcome { .. }
                | CallError::Aborted(AbortReason::GivenUp))
        ) {
            self.clients
                .get_mut(&id)
                .filter(|it| it.has_hung_up)
                .into_iter()
                .for_each(|it| it.quit());
        }
        *slot = Some(result.into());
        if let Some(client) = self.clients.get_mut(&id).filter(|_| bytes > 0) {
            client.fetched_bytes += bytes;
            self.account(id);
        }
        self.wake(task);
    }

    /// Begins a call for the present task, which must take or abandon it.
    pub(crate) fn start(&mut self, call: Call) -> CallId {
        self.start_for(call, self.config.timeout)
    }

    /// The same with another time limit.
    pub(crate) fn start_for(&mut self, call: Call, time: Duration) -> CallId {
        let client = self.clients.get(&ClientId(self.current.0));
        // The question about an outcome follows a call that has had its time. A wait queue has a task of its own, and waits.
        let is_hurried = client.is_some_and(|it| it.has_hung_up)
            || (matches!(call, Call::Outcome { .. }) && self.config.leader_wait < time);
        let patience =
            client.map(|_| if is_hurried { Duration::ZERO } else { self.config.leader_wait });
        let id = self.router.call(self.now, call, self.now + time);
        self.calls.insert(id, (self.current, None));
        if let Some(patience) = patience {
            self.router.limit_leader_wait(self.now, id, patience);
        }
        id
    }

    /// A client has closed its side. It may send its commands again, so none of them waits for a leader any more.
    pub(crate) fn on_hung_up(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.has_hung_up = true;
        for (call, _) in self.calls.iter().filter(|(_, (task, _))| task.0 == id.0) {
            self.router.limit_leader_wait(self.now, *call, Duration::ZERO);
        }
        self.wake(TaskId(id.0));
    }

    /// The result of a call, if it has ended.
    pub(crate) fn take(&mut self, call: CallId) -> Option<CallResult> {
        let result = self.calls.get_mut(&call)?.1.take()?;
        self.calls.remove(&call);
        Some(*result)
    }

    /// Lets a call go on without anybody waiting for it.
    pub(crate) fn abandon(&mut self, call: CallId) {
        self.calls.remove(&call);
    }
}

/// The state as tasks hold it. Only one thread uses it at a time; the lock lets the gate move between
/// threads.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<State>>);

impl Shared {
    pub(crate) fn new(state: State) -> Self {
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn now(&self) -> Instant {
        self.with(|state| state.now)
    }

    /// Waits until `look` finds something.
    pub(crate) fn until<T>(
        &self,
        mut look: impl FnMut(&mut State) -> Option<T>,
    ) -> impl Future<Output = T> {
        poll_fn(move |_| self.with(&mut look).map_or(Poll::Pending, Poll::Ready))
    }

    /// The same, but only up to a deadline.
    pub(crate) fn until_at<T>(
        &self,
        deadline: Option<Instant>,
        mut look: impl FnMut(&mut State) -> Option<T>,
    ) -> impl Future<Output = Option<T>> {
        self.until(move |state| {
            let found = look(state);
            let Some(deadline) = deadline else { return found.map(Some) };
            if found.is_none() && state.now < deadline {
                state.timers.insert((deadline, state.current));
                return None;
            }
            state.timers.remove(&(deadline, state.current));
            Some(found)
        })
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.until_at(Some(self.now() + time), |_| None::<()>).await;
    }

    pub(crate) fn call(&self, call: Call) -> impl Future<Output = CallResult> {
        let id = self.with(|state| state.start(call));
        self.until(move |state| state.take(id))
    }

    /// Has the driver run `work`; none if that has not ended by the deadline.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = std::sync::mpsc::sync_channel::<T>(1);
        // The receiver has gone if the time is over.
        let work = Box::new(move || _ = sender.send(work()));
        self.with(|state| {
            state.outputs.push_back(Output::Compute(Job { task: state.current, work }))
        });
        self.until_at(Some(deadline), move |_| receiver.try_recv().ok()).await
    }
}

/// Runs futures of one task side by side, and returns their results in order.
pub(crate) async fn join_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut all: Vec<(Pin<Box<F>>, _)> =
        futures.into_iter().map(|it| (Box::pin(it), None)).collect();
    poll_fn(|context| {
        for (future, result) in all.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                *result = Some(output);
            }
        }
        if all.iter().all(|(_, result)| result.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    all.into_iter().filter_map(|(_, result)| result).collect()
}
