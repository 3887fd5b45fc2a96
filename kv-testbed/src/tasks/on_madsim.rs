//! Task groups as nodes of madsim.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, Waker};
use std::time::Instant;

use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::Sleep;

use super::Timer;

#[derive(Debug)]
pub(super) struct Node(Handle, NodeId);

impl Node {
    pub(super) fn new(name: String) -> Self {
        let handle = Handle::current();
        // Otherwise a panic in a task unwinds through the driver, and takes the trace and the checks with it.
        let id: NodeId = handle.create_node().name(name).restart_on_panic().build().id();
        Self(handle, id)
    }

    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) {
        let node = self.0.get_node(self.1).expect("madsim keeps its nodes");
        node.spawn(async move { drop(madsim::task::spawn_local(make())) });
    }

    pub(super) fn kill(&self) {
        // madsim would drop paused tasks right here, and their destructors would spawn on the driver's node.
        self.0.resume(self.1);
        self.0.kill(self.1);
        self.0.restart(self.1);
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        if is_paused { self.0.pause(self.1) } else { self.0.resume(self.1) }
    }
}

pub(super) fn spawn(task: Pin<Box<dyn Future<Output = ()> + Send>>) {
    if Handle::try_current().is_ok() {
        madsim::task::spawn(task);
    }
}

pub(super) fn sleep_until(deadline: Instant) -> Timer {
    let mut sleep: Sleep = madsim::time::sleep_until(deadline);
    let mut registered: Option<Waker> = None;
    // madsim adds a timer at every poll and never cancels one, which is costly for a long timer in a busy loop.
    Box::pin(poll_fn(move |context| {
        if !sleep.is_elapsed()
            && registered.as_ref().is_some_and(|it| it.will_wake(context.waker()))
        {
            return Poll::Pending;
        }
        registered = Some(context.waker().clone());
        Pin::new(&mut sleep).poll(context)
    }))
}

pub(super) fn random() -> u64 {
    madsim::rand::random()
}
