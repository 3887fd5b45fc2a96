//! The scheduler of the operating system: the policy of this process, and ways to let others run.
//!
//! A node's threads wake each other several times for each write. Under the normal policy of Linux,
//! a woken thread often takes the core from the thread that woke it, which has handed over one
//! piece of work by then, and a moment later would have handed over ten. Under `SCHED_BATCH`
//! (sched(7)) a woken thread waits for its turn, so under load each step, frame and sync carries
//! more. Both policies use an idle core at once, and give the same share of the processor.
//!
//! The default is the normal policy: beside a busy program, every wake-up under `SCHED_BATCH` waits
//! for the end of that program's time slice.

use std::future::poll_fn;
use std::task::Poll;

use clap::ValueEnum;

use crate::runtime::system::choose_batch;

/// A policy of the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scheduling {
    /// `SCHED_BATCH`: a woken thread does not interrupt others.
    Batch,
    /// The policy with which the process was started.
    Normal,
}

/// Chooses the policy of this thread and of the threads that it starts later, the first of which is the log's.
///
/// Without the right to choose, as in some sandboxes, a node works all the same, but slower.
pub(crate) fn choose<T>(scheduling: Scheduling, start_log: impl FnOnce() -> T) -> T {
    let chosen = if scheduling == Scheduling::Normal { Ok(()) } else { choose_batch() };
    let started: T = start_log();
    if let Err(reason) = chosen {
        tracing::warn!(
            "cannot enable batch scheduling, so the node may be slower under load: {reason}"
        );
    }
    started
}

/// Lets the tasks run that are ready, without asking the system for more.
pub(crate) async fn pass() {
    let mut has_passed = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_passed, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Lets other processes run, and then the tasks for which they have sent something.
pub(crate) async fn give_way() {
    std::thread::yield_now();
    tokio::task::yield_now().await;
}
