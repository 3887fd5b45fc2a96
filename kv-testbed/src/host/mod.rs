//! Hosts of the servers: runtimes whose nodes can be killed and restarted.
//!
//! The engine has a queue of events, a network, disks and clocks of its own, so it needs little of
//! a runtime: a task for the driver, and one for each server. A kill drops that task with
//! everything that the server had in memory. There are two hosts, and a run is the same on both.
//!
//! [`Host::Madsim`] is the host of builds with the switch `--cfg madsim`, which this repository's
//! `.cargo/config.toml` sets. It also gives libraries a clock that runs in simulated time, and
//! random numbers from the seed. madsim is a simulator under that switch alone, which no manifest
//! can set for a dependency. [`Host::Own`] needs only the standard library, so a simulator that is
//! installed from elsewhere behaves in the same way.
//!
//! A server is stepped by the driver, and its task only owns it. Only clients can have [tasks](crate::tasks) that wait
//! for each other or for time, and those need madsim.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

#[cfg(madsim)]
mod madsim;
mod own;

/// The host of a run's servers. The choice makes no difference to the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Host {
    /// Nodes of madsim.
    #[cfg(madsim)]
    #[default]
    Madsim,
    /// Plain tasks.
    #[cfg_attr(not(madsim), default)]
    Own,
}

/// The only task of a node.
pub(crate) type Life = Pin<Box<dyn Future<Output = ()>>>;

/// Begins lives of a node.
pub(crate) type Begin = Box<dyn Fn() -> Life + Send + Sync>;

/// A host that runs.
pub(crate) trait Running {
    /// Runs the driver's task to its end.
    fn run(&self, task: Pin<&mut dyn Future<Output = ()>>);

    /// Moves the clock that libraries see to this time of the run, in nanoseconds. Only the
    /// driver's task may do so.
    fn advance_to(&self, time: u64);

    /// Prepares for [tasks](crate::tasks), whose wall clock starts at this time since 1970.
    fn start_tasks(&self, _epoch: Duration) {
        panic!("{}", crate::tasks::MISSING_FLAG);
    }

    /// With tasks: the time of the run by their clock.
    fn now(&self) -> u64 {
        unreachable!("there are no tasks")
    }

    /// With tasks: wakes the driver at this time of the run.
    fn wake_at(&self, _time: u64, _context: &mut Context<'_>) {
        unreachable!("there are no tasks")
    }

    /// Makes a node and lets its first life begin, now or when the driver waits for a [`turn`].
    /// Only the driver's task may do so.
    fn node(&self, name: String, begin: Begin) -> Box<dyn Node>;
}

/// A server's place on the host.
pub(crate) trait Node {
    /// Lets another life begin, now or when the driver waits for a [`turn`].
    fn restart(&mut self);

    /// Drops the task, now or when the driver waits for a [`turn`].
    fn kill(&mut self);
}

impl Host {
    /// Starts the host of one run.
    pub(crate) fn start(self, seed: u64) -> Box<dyn Running> {
        match self {
            #[cfg(madsim)]
            Self::Madsim => Box::new(madsim::Madsim::new(seed)),
            Self::Own => {
                // Nothing is drawn where nothing can be chosen.
                let _ = seed;
                Box::new(own::Own)
            }
        }
    }
}

/// Runs a task of the driver and returns its result.
pub(crate) fn block_on<T>(host: &dyn Running, task: impl Future<Output = T>) -> T {
    let mut output = None;
    host.run(pin!(async { output = Some(task.await) }));
    output.expect("a host runs a task to its end")
}

/// Lets the host run other tasks.
pub(crate) async fn turn() {
    let mut is_over = false;
    let wait = poll_fn(|context| match std::mem::replace(&mut is_over, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    });
    wait.await;
}
