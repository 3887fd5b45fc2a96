//! Everything that the client needs of an async runtime: tasks, timers, a clock and randomness.
//!
//! That is tokio, unless a simulator has [installed](simulate) its own on the thread. The choice is made at run time,
//! so the code that an application tests is the code that it ships, and production binaries link no simulator.

use std::cell::RefCell;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::Either;
use kv_types::rng::Rng;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The scheduler of a simulator. It must also replace the clocks of the standard library, as madsim does.
#[derive(Clone, Copy, Debug)]
pub struct Scheduler {
    /// Starts a task in the process of the current one.
    pub spawn: fn(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// Waits until a time.
    pub sleep_until: fn(std::time::Instant) -> Timer,
}

/// A simulated timer.
pub type Timer = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

struct Simulation {
    scheduler: Scheduler,
    began: Instant,
    rng: Rng,
}

thread_local! {
    static SIMULATION: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Makes all clients on this thread use a simulator from now on.
pub fn simulate(scheduler: Scheduler, seed: u64) {
    let rng = Rng::fork(seed, "client library");
    SIMULATION.set(Some(Simulation { scheduler, began: Instant::now(), rng }));
}

/// A destructor may ask while the thread ends.
fn simulated<T>(ask: impl FnOnce(&mut Simulation) -> T) -> Option<T> {
    SIMULATION.try_with(|simulation| simulation.borrow_mut().as_mut().map(ask)).ok().flatten()
}

pub(crate) fn is_simulated() -> bool {
    simulated(|_| ()).is_some()
}

/// Real sockets and threads cannot work in a simulation, and would fail with a misleading message.
pub(crate) fn refuse_simulation() {
    assert!(
        !is_simulated(),
        "a simulated application cannot connect by itself; use the client that the simulator passes to it"
    );
}

/// The place where tasks run. A destructor needs to keep it, since it may run outside of the runtime.
#[derive(Debug)]
pub(crate) enum Spawner {
    Tokio(Handle),
    Simulator(Scheduler),
}

impl Spawner {
    pub(crate) fn current() -> Self {
        simulated(|it| Self::Simulator(it.scheduler))
            .unwrap_or_else(|| Self::Tokio(Handle::current()))
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match self {
            Self::Tokio(handle) => drop(handle.spawn(task)),
            Self::Simulator(scheduler) => (scheduler.spawn)(Box::pin(task)),
        }
    }
}

/// Starts a task, which runs to its end even if nobody waits for the result.
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, result) = oneshot::channel();
    Spawner::current().spawn(async move { drop(sender.send(task.await)) });
    result
}

pub(crate) fn sleep_until(deadline: Instant) -> Either<tokio::time::Sleep, Timer> {
    match simulated(|it| it.scheduler) {
        None => Either::Left(tokio::time::sleep_until(deadline)),
        Some(scheduler) => Either::Right((scheduler.sleep_until)(deadline.into_std())),
    }
}

pub(crate) fn sleep(time: Duration) -> Either<tokio::time::Sleep, Timer> {
    /// Callers pass `Duration::MAX` for "forever", which no `Instant` can hold.
    const TIME_MAX: Duration = Duration::from_hours(30 * 365 * 24);
    sleep_until(Instant::now() + time.min(TIME_MAX))
}

/// The monotonic time since a moment that is the same for all clients.
pub(crate) fn uptime() -> Duration {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    simulated(|it| it.began).unwrap_or_else(|| *ORIGIN).elapsed()
}

/// A random number that is no secret.
pub(crate) fn draw() -> u64 {
    simulated(|it| it.rng.next_u64()).unwrap_or_else(|| RandomState::new().hash_one(()))
}
