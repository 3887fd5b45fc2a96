//! Lets [async tasks](crate::tasks) run between events.
//!
//! madsim does not tell when its next timer is due. So the driver sleeps in madsim until its own next event, and a task
//! that has something to send wakes it earlier.

use std::future::poll_fn;
use std::task::Poll;

use super::Driver;
use crate::machine::Input;
use crate::panic::take_uncaught;
use crate::system::{System, Violation};

impl<S: System> Driver<'_, S> {
    /// Runs tasks until the next event or `limit`. Returns true if they have changed something before then.
    pub(super) async fn run_tasks(&mut self, limit: u64) -> bool {
        let until: u64 = self.queue.next_time().map_or(limit, |time| time.min(limit));
        let woken: Option<(u16, u64)> = poll_fn(|context| {
            let now: u64 = self.host.now();
            if now >= until {
                return Poll::Ready(None);
            }
            let Some(client) = self.outbox.wakeups.take(context.waker()) else {
                self.host.wake_at(until, context);
                return Poll::Pending;
            };
            Poll::Ready(Some((client, now)))
        })
        .await;
        if let Some(detail) = take_uncaught() {
            self.violation.get_or_insert(Violation { check: "panic", detail });
            return true;
        }
        let Some((client, now)) = woken else { return false };
        self.now = self.now.max(now);
        self.step_client(client, Input::Timer);
        true
    }
}
