//! Async programs as clients: their tasks, timers, clock and randomness are madsim's.
//!
//! A [`Machine`](crate::Machine) stands for the process on the engine's network. It keeps a [`TaskGroup`], passes its
//! inputs to the tasks through channels, and gives them a [waker](crate::Outbox::waker) with which they ask for a step
//! when they have something to send. The system must declare this in [`System::task_epoch`](crate::System::task_epoch).
//!
//! All tasks share one clock, which shows the true time of the run.

#[cfg_attr(madsim, path = "on_madsim.rs")]
#[cfg_attr(not(madsim), path = "without_madsim.rs")]
mod backend;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

/// True if this build has madsim. Without it, everything else in this module panics with [`MISSING_FLAG`].
pub const IS_AVAILABLE: bool = cfg!(madsim);

/// The explanation for a build without madsim.
pub const MISSING_FLAG: &str = "simulating async code needs madsim, which this build lacks, so nothing was run. \
     Build with RUSTFLAGS=\"--cfg madsim\", or add `rustflags = [\"--cfg\", \"madsim\"]` under `[build]` in \
     .cargo/config.toml. If RUSTFLAGS is set, it replaces that setting";

/// A timer.
pub type Timer = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// The tasks of one process, with all that they spawn. They are killed when this is dropped.
#[derive(Debug)]
pub struct TaskGroup(backend::Node);

impl TaskGroup {
    /// A group without tasks. Call this within a run.
    pub fn new(name: String) -> Self {
        Self(backend::Node::new(name))
    }

    /// Starts a task. It is made inside the group, so it need not be `Send`.
    pub fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) {
        self.0.spawn(make);
    }

    /// Drops all tasks, like a crash: whatever their destructors spawn never runs. New tasks can be started afterwards.
    pub fn kill(&self) {
        self.0.kill();
    }

    /// Stops or continues all tasks, like `SIGSTOP` and `SIGCONT`.
    pub fn set_paused(&self, is_paused: bool) {
        self.0.set_paused(is_paused);
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts a task in the group of the current one. After the run, the task is dropped instead.
pub fn spawn(task: Pin<Box<dyn Future<Output = ()> + Send>>) {
    backend::spawn(task);
}

/// Waits until a simulated time.
pub fn sleep_until(deadline: Instant) -> Timer {
    backend::sleep_until(deadline)
}

/// Waits for a simulated duration.
pub fn sleep(time: Duration) -> Timer {
    sleep_until(now() + time)
}

/// The simulated time, which is also what `Instant::now` returns in a task.
#[expect(clippy::disallowed_methods, reason = "madsim has replaced this clock")]
pub fn now() -> Instant {
    Instant::now()
}

/// A random number that follows from the seed of the run.
pub fn random() -> u64 {
    backend::random()
}

/// The clients that have asked for a step, and the waker of the driver.
#[derive(Debug, Default)]
pub(crate) struct Wakeups(Mutex<(BTreeSet<u16>, Option<Waker>)>);

impl Wakeups {
    pub(crate) fn waker(self: &Arc<Self>, client: u16) -> Waker {
        Arc::new(ClientWaker(Arc::clone(self), client)).into()
    }

    /// Takes a client that has asked, or else has the driver woken when one does.
    pub(crate) fn take(&self, driver: &Waker) -> Option<u16> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let client: Option<u16> = state.0.pop_first();
        state.1 = client.is_none().then(|| driver.clone());
        client
    }
}

struct ClientWaker(Arc<Wakeups>, u16);

impl Wake for ClientWaker {
    fn wake(self: Arc<Self>) {
        let mut state = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.0.insert(self.1);
        state.1.take().into_iter().for_each(Waker::wake);
    }
}
