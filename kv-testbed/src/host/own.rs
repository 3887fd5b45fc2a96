//! Plain tasks, which begin and die at once.

use std::pin::Pin;
use std::task::{Context, Waker};

use super::{Begin, Life, Node, Running};

/// A host without a clock, without randomness and without a choice of the next task.
pub(super) struct Own;

impl Running for Own {
    fn run(&self, mut task: Pin<&mut dyn Future<Output = ()>>) {
        let mut context = Context::from_waker(Waker::noop());
        while task.as_mut().poll(&mut context).is_pending() {}
    }

    fn advance_to(&self, _time: u64) {}

    fn node(&self, _name: String, begin: Begin) -> Box<dyn Node> {
        let mut node = OwnNode { begin, life: None };
        node.restart();
        Box::new(node)
    }
}

struct OwnNode {
    begin: Begin,
    /// None after a kill.
    life: Option<Life>,
}

impl Node for OwnNode {
    /// A server does its own work before its task first waits.
    fn restart(&mut self) {
        self.kill();
        let mut life = (self.begin)();
        let is_over = life.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        self.life = (!is_over).then_some(life);
    }

    fn kill(&mut self) {
        self.life = None;
    }
}
