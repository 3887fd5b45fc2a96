//! The order of tasks, their timers, and their calls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, CallId, Router, RouterInput};
use kv_types::access::Caller;
use kv_types::id::Address;
use kv_types::time::Instant;
use kv_types::wire::RequestFrame;

/// The name of a task: a number from [`Runner::next_number`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(pub u64);

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The end of a call.
pub type CallResult = Result<Answer, CallError>;

/// The state that tasks share, with the decisions that a [`Runner`] leaves to its owner.
pub trait Host: Send {
    /// The runner within the state.
    fn runner(&mut self) -> &mut Runner;

    /// Begins a call of [`Store::call`](crate::Store::call) by [`Runner::start`], with the host's time limits.
    fn start(&mut self, call: Call) -> CallId;

    /// Passes a request on to the driver, with the time for which its call still waits. It may be lost.
    fn send(&mut self, to: Address, request: RequestFrame, time_left: Option<Duration>);

    /// The time since 1970, as for [`Store::unix_time`](crate::Store::unix_time).
    fn unix_time(&mut self) -> Duration {
        self.runner().now.saturating_since(Instant::ZERO)
    }

    /// Sees the result of a call before its task is woken.
    fn on_done(&mut self, task: TaskId, result: &CallResult);
}

/// The router that tasks share, and all that they wait for.
///
/// - Tasks run in the order in which they were woken.
/// - A call stays in `calls` until its task takes or abandons it.
pub struct Runner {
    /// The present time. The driver sets it, and never sets it back.
    pub now: Instant,
    /// The way to the cluster. The driver tells it of replies and lost connections.
    pub router: Router,
    last_number: u64,
    pub(crate) current: TaskId,
    pub(crate) ready: VecDeque<TaskId>,
    /// New tasks, until [`Tasks`](crate::Tasks) takes them over.
    pub(crate) spawned: Vec<(TaskId, Task)>,
    pub(crate) timers: BTreeSet<(Instant, TaskId)>,
    /// The calls that a task waits for, with their results once they have ended.
    pub(crate) calls: BTreeMap<CallId, (TaskId, Option<Box<CallResult>>)>,
}

impl Runner {
    /// A runner without tasks, at the time zero.
    pub fn new(router: Router) -> Self {
        let (last_number, current, ready, spawned, timers, calls) = Default::default();
        Self { now: Instant::ZERO, router, last_number, current, ready, spawned, timers, calls }
    }

    /// The task that is being polled.
    pub fn current(&self) -> TaskId {
        self.current
    }

    /// A number above all earlier ones.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Adds a task, which first runs behind all that are ready.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) -> TaskId {
        let id = TaskId(self.next_number());
        self.spawn_as(id, task);
        id
    }

    /// The same under an id that the host has reserved. No running task may have it.
    pub fn spawn_as(&mut self, id: TaskId, task: impl Future<Output = ()> + Send + 'static) {
        self.spawned.push((id, Box::pin(task)));
    }

    /// Lets a task look at its condition again. The task may have ended.
    pub fn wake(&mut self, task: TaskId) {
        // A second poll does no harm, so only the repetition that is cheap to see is left out.
        if self.ready.back() != Some(&task) {
            self.ready.push_back(task);
        }
    }

    /// Returns whether no task waits for a call or a timer.
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.timers.is_empty()
    }

    /// The time of the next call of [`Runner::on_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.router.poll_timeout()).min()
    }

    /// Tells the router of the present time, and wakes the tasks whose time has come.
    pub fn on_timeout(&mut self) {
        self.router.handle(self.now, RouterInput::Timeout);
        while let Some((_, task)) = self.timers.first().copied().filter(|(at, _)| *at <= self.now) {
            self.timers.pop_first();
            self.wake(task);
        }
    }

    /// Begins a call that ends within `time`. The present task must take or abandon it.
    pub fn start(&mut self, call: Call, time: Duration) -> CallId {
        self.start_as(call, time, Caller::Nobody)
    }

    /// The same on behalf of a caller.
    pub fn start_as(&mut self, call: Call, time: Duration, caller: Caller) -> CallId {
        let id: CallId = self.router.call_as(self.now, call, self.now + time, caller);
        self.calls.insert(id, (self.current, None));
        id
    }

    /// The result of a call, if it has ended.
    pub fn take(&mut self, call: CallId) -> Option<CallResult> {
        let result = self.calls.get_mut(&call)?.1.take()?;
        self.calls.remove(&call);
        Some(*result)
    }

    /// Lets a call go on without anybody waiting for it.
    pub fn abandon(&mut self, call: CallId) {
        self.calls.remove(&call);
    }

    /// The task that waits for a request; none for the router's own requests.
    pub fn task_of(&self, request: &RequestFrame) -> Option<TaskId> {
        Some(self.calls.get(&self.router.caller_of(request)?.0)?.0)
    }

    /// Ends the calls of a task as soon as they wait for a leader.
    pub fn stop_waiting_for_leaders(&mut self, task: TaskId) {
        for (call, _) in self.calls.iter().filter(|(_, (owner, _))| *owner == task) {
            self.router.limit_leader_wait(self.now, *call, Duration::ZERO);
        }
    }
}
