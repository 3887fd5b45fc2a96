//! Nodes of madsim.

use std::cell::{Cell, OnceCell};
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, UNIX_EPOCH};

use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;
use madsim::time::{Sleep, TimeHandle};

use super::{Begin, Node, Running};

/// A runtime of madsim, with a seed.
pub(super) struct Madsim {
    runtime: Runtime,
    /// Known once the driver's task runs.
    time: OnceCell<TimeHandle>,
    /// The reading of its clock at the start of the run.
    origin: Cell<Duration>,
}

impl Madsim {
    pub(super) fn new(seed: u64) -> Self {
        let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        Self { runtime, time: OnceCell::new(), origin: Cell::default() }
    }

    fn clock(&self) -> &TimeHandle {
        self.time.get_or_init(TimeHandle::current)
    }

    fn time_until(&self, time: u64) -> Duration {
        (self.origin.get() + Duration::from_nanos(time)).saturating_sub(self.clock().elapsed())
    }
}

impl Running for Madsim {
    fn run(&self, task: Pin<&mut dyn Future<Output = ()>>) {
        self.runtime.block_on(task);
    }

    /// madsim itself moves its clock by some nanoseconds for each task that it runs, so it may be
    /// slightly ahead; the time of an event is the engine's own.
    #[inline]
    fn advance_to(&self, time: u64) {
        let ahead: Duration = self.time_until(time);
        if !ahead.is_zero() {
            self.clock().advance(ahead);
        }
    }

    /// madsim starts its wall clock on a random day of 2022, and can only move it forward.
    fn start_tasks(&self, epoch: Duration) {
        let clock: &TimeHandle = self.clock();
        clock.advance((UNIX_EPOCH + epoch).duration_since(clock.now_time()).unwrap_or_default());
        self.origin.set(clock.elapsed());
    }

    fn now(&self) -> u64 {
        (self.clock().elapsed() - self.origin.get()).as_nanos() as u64
    }

    fn wake_at(&self, time: u64, context: &mut Context<'_>) {
        // A new timer lasts at least a millisecond, but one that is reset is exact.
        let mut sleep: Sleep = self.clock().sleep(Duration::ZERO);
        Pin::new(&mut sleep).reset(self.clock().now_instant() + self.time_until(time));
        assert!(Pin::new(&mut sleep).poll(context).is_pending(), "the time lies ahead");
    }

    fn node(&self, name: String, begin: Begin) -> Box<dyn Node> {
        let handle = Handle::current();
        let id = handle.create_node().name(name).init(begin).build().id();
        Box::new(MadsimNode { handle, id })
    }
}

struct MadsimNode {
    handle: Handle,
    id: NodeId,
}

impl Node for MadsimNode {
    fn restart(&mut self) {
        self.handle.restart(self.id);
    }

    fn kill(&mut self) {
        self.handle.kill(self.id);
    }
}
