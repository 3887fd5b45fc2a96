//! Nodes of madsim.

use std::cell::OnceCell;
use std::pin::Pin;
use std::time::Duration;

use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;
use madsim::time::TimeHandle;

use super::{Begin, Node, Running};

/// A runtime of madsim, with a seed.
pub(super) struct Madsim {
    runtime: Runtime,
    /// Known once the driver's task runs.
    time: OnceCell<TimeHandle>,
}

impl Madsim {
    pub(super) fn new(seed: u64) -> Self {
        let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        Self { runtime, time: OnceCell::new() }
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
        let clock = self.time.get_or_init(TimeHandle::current);
        let ahead = Duration::from_nanos(time).saturating_sub(clock.elapsed());
        if !ahead.is_zero() {
            clock.advance(ahead);
        }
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
