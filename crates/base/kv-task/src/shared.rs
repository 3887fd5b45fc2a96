//! The ways in which a task waits, and the loop that polls all tasks.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kv_router::{Call, CallError, CallId, RouterOutput, TxnHandle, TxnOp, TxnOptions};
use kv_types::time::Instant;
use kv_types::txn::Age;

use crate::runner::{CallResult, Host, Runner, Task, TaskId};
use crate::store::Store;

/// The host as its tasks hold it. Only one thread uses it at a time; the lock lets it move between threads.
pub struct Shared<H>(Arc<Mutex<H>>);

impl<H> Clone for Shared<H> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<H: Host> Shared<H> {
    /// The first handle to a host.
    pub fn new(host: H) -> Self {
        Self(Arc::new(Mutex::new(host)))
    }

    /// Works on the host. NB: `work` must not use a handle to the same host, which would deadlock.
    pub fn with<T>(&self, work: impl FnOnce(&mut H) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until `look` finds something. It looks at once, and whenever the task is woken.
    pub fn until<T>(&self, mut look: impl FnMut(&mut H) -> Option<T>) -> impl Future<Output = T> {
        poll_fn(move |_| self.with(&mut look).map_or(Poll::Pending, Poll::Ready))
    }

    /// The same, but only up to a deadline.
    pub fn until_at<T>(
        &self,
        deadline: Option<Instant>,
        mut look: impl FnMut(&mut H) -> Option<T>,
    ) -> impl Future<Output = Option<T>> {
        self.until(move |host| {
            let (found, runner): (Option<T>, &mut Runner) = (look(host), host.runner());
            let Some(deadline) = deadline else { return found.map(Some) };
            if found.is_none() && runner.now < deadline {
                runner.timers.insert((deadline, runner.current));
                return None;
            }
            runner.timers.remove(&(deadline, runner.current));
            Some(found)
        })
    }
}

impl<H: Host> Store for Shared<H> {
    type Error = CallError;

    fn call(&self, call: Call) -> impl Future<Output = CallResult> {
        let id = self.with(|host| host.start(call));
        let mut guard = Unfinished(self, Some(Wait::Call(id)));
        poll_fn(move |_| {
            let result: Option<CallResult> = self.with(|host| host.runner().take(id));
            result.map_or(Poll::Pending, |result| Poll::Ready(guard.finish(result)))
        })
    }

    fn begin(&self, age: Age) -> impl Future<Output = Result<TxnHandle, CallError>> {
        self.begin_with(TxnOptions::new(age))
    }

    fn begin_with(
        &self,
        options: TxnOptions,
    ) -> impl Future<Output = Result<TxnHandle, CallError>> {
        let now: Instant = self.now();
        ready(Ok(self.with(|host| host.runner().router.begin_with(now, options))))
    }

    fn unix_time(&self) -> Duration {
        self.with(H::unix_time)
    }

    fn abandon(&self, txn: TxnHandle) {
        self.with(|host| {
            let call = host.start(Call::Txn { txn, op: TxnOp::Rollback });
            host.runner().abandon(call);
        });
    }

    fn now(&self) -> Instant {
        self.with(|host| host.runner().now)
    }

    async fn sleep(&self, time: Duration) {
        let (deadline, task) = self.with(|host| (host.runner().now + time, host.runner().current));
        let mut guard = Unfinished(self, Some(Wait::Timer(deadline, task)));
        guard.finish(self.until_at(Some(deadline), |_| None::<()>).await);
    }
}

enum Wait {
    Call(CallId),
    Timer(Instant, TaskId),
}

/// Takes a wait out of the runner if its future is dropped before its end.
struct Unfinished<'a, H: Host>(&'a Shared<H>, Option<Wait>);

impl<H: Host> Unfinished<'_, H> {
    fn finish<T>(&mut self, result: T) -> T {
        self.1 = None;
        result
    }
}

impl<H: Host> Drop for Unfinished<'_, H> {
    fn drop(&mut self) {
        match self.1 {
            Some(Wait::Call(call)) => self.0.with(|host| host.runner().abandon(call)),
            Some(Wait::Timer(deadline, task)) => self.0.with(|host| {
                host.runner().timers.remove(&(deadline, task));
                // Another sleep of the task may have had the same timer, and sets it again when it is polled.
                host.runner().wake(task);
            }),
            None => {}
        }
    }
}

/// The futures of all tasks. They lie outside of the host, which each of them locks while it runs.
#[derive(Default)]
pub struct Tasks(BTreeMap<TaskId, Task>);

impl Tasks {
    /// The number of tasks that have begun and not ended.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a task has begun and not ended.
    pub fn contains(&self, task: TaskId) -> bool {
        self.0.contains_key(&task)
    }

    /// Checks that ended tasks have left nothing behind. To be called right after [`Tasks::run`].
    ///
    /// # Panics
    /// If a call or a timer has outlived its task.
    pub fn check_invariants(&self, runner: &Runner) {
        for (task, _) in runner.calls.values() {
            assert!(self.contains(*task), "a task takes or abandons its calls before it ends");
        }
        for (_, task) in &runner.timers {
            assert!(self.contains(*task), "a timer ends with its wait");
        }
    }

    /// Polls tasks until all of them wait.
    pub fn run<H: Host>(&mut self, shared: &Shared<H>) {
        let context = &mut Context::from_waker(Waker::noop());
        while let Some(id) = shared.with(|host| self.next(host)) {
            if self.0.get_mut(&id).is_some_and(|task| task.as_mut().poll(context).is_ready()) {
                self.0.remove(&id);
            }
        }
    }

    /// Takes in the outputs of the router and new tasks, and chooses the task to poll.
    fn next(&mut self, host: &mut impl Host) -> Option<TaskId> {
        while let Some(output) = host.runner().router.poll_output() {
            match output {
                RouterOutput::Send { to, request } => {
                    let time_left = host.runner().router.caller_of(&request).map(|(_, left)| left);
                    host.send(to, request, time_left);
                }
                RouterOutput::Done { call, result } => {
                    // The call may have been abandoned.
                    let Some(&(task, _)) = host.runner().calls.get(&call) else { continue };
                    host.on_done(task, &result);
                    host.runner().calls.insert(call, (task, Some(result.into())));
                    host.runner().wake(task);
                }
            }
        }
        let runner: &mut Runner = host.runner();
        for (id, task) in runner.spawned.drain(..) {
            assert!(self.0.insert(id, task).is_none(), "no two tasks have the same id");
            runner.ready.push_back(id);
        }
        runner.current = runner.ready.pop_front()?;
        Some(runner.current)
    }
}

/// Runs futures of one task side by side, and returns their results in order.
pub async fn join_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut all: Vec<(Pin<Box<F>>, _)> =
        futures.into_iter().map(|future| (Box::pin(future), None)).collect();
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

/// Runs two futures of one task until one ends, and drops the other. If both can, the first one ends.
pub async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready => ready,
    })
    .await
}
