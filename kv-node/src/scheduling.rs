//! The scheduler of the operating system: the policy of this process, and its waits for a processor.
//!
//! A node's threads wake each other several times for each write. Under the normal policy of Linux,
//! a woken thread often takes the core from the thread that woke it, which has handed over one
//! piece of work by then, and a moment later would have handed over ten. Under `SCHED_BATCH`
//! (sched(7)) a woken thread waits for its turn, so under load each step, frame and sync carries
//! more. Both policies use an idle core at once, and give the same share of the processor.

use std::fs::File;
use std::future::poll_fn;
use std::os::unix::fs::FileExt as _;
use std::task::Poll;
use std::time::Duration;

use clap::ValueEnum;
use kv_core::time::Instant;
use rustix::process::getpriority_process;
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadPriorityValue, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

const BATCH: ThreadSchedulePolicy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);

/// The least time between two looks at the times of a thread.
const LOOK_INTERVAL: Duration = Duration::from_millis(80);

/// The time of waiting from which a thread is crowded, and below which it ceases to be, as multiples of the
/// time that it runs. Three busy nodes on two cores have 1 to 1.8, and lose throughput if they gather.
const CROWDED: [f64; 2] = [2.3, 1.6];
/// The same in a cluster of more than [`FEW_MEMBERS_MAX`], whose rounds wake more nodes for the same writes. A node
/// that does not gather there runs much and so waits less than the others, which all pay for its small rounds.
const CROWDED_AMONG_MANY: [f64; 2] = [1.0, 0.6];
const FEW_MEMBERS_MAX: usize = 3;

/// The share of all time below which waiting does not count: that of an idle thread says nothing.
const WAITING_SHARE_MIN: f64 = 0.1;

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
        tracing::warn!("cannot choose batch scheduling, the node is slower under load: {reason}");
    }
    started
}

fn choose_batch() -> Result<(), String> {
    let niceness = getpriority_process(None).map_err(|error| error.to_string())?;
    // A policy is set together with a niceness, which must stay the same.
    let priority = (0..=100_u8)
        .filter_map(|value| ThreadPriorityValue::try_from(value).ok())
        .map(ThreadPriority::Crossplatform)
        .find(|priority| priority.to_posix(BATCH) == Ok(niceness))
        .ok_or_else(|| format!("no priority stands for the niceness {niceness}"))?;
    set_thread_priority_and_policy(thread_native_id(), priority, BATCH)
        .map_err(|error| format!("{error:?}"))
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

/// Finds out whether a thread waits long for a processor, beside the time that it runs: see [`CROWDED`].
#[derive(Debug, Default)]
pub(crate) struct Crowding {
    /// The scheduler's account of the thread; none if the system keeps none.
    file: Option<File>,
    /// The time of the last look, and the nanoseconds of running and of waiting until then.
    last: (Instant, [u64; 2]),
    /// The recent shares of running and of waiting.
    shares: [f64; 2],
    is_crowded: bool,
}

impl Crowding {
    /// Watches the calling thread.
    pub(crate) fn new() -> Self {
        Self { file: File::open("/proc/thread-self/schedstat").ok(), ..Self::default() }
    }

    /// Returns whether the thread is crowded.
    pub(crate) fn look(&mut self, now: Instant, member_count: usize) -> bool {
        if now >= self.last.0 + LOOK_INTERVAL
            && let Some(totals) = self.read()
        {
            self.note(now, totals, member_count);
        }
        self.is_crowded
    }

    /// The result of the last look.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    fn read(&self) -> Option<[u64; 2]> {
        let mut bytes = [0; 64];
        let count = self.file.as_ref()?.read_at(&mut bytes, 0).ok()?;
        let mut numbers = str::from_utf8(&bytes[..count]).ok()?.split(' ').map(str::parse);
        Some([numbers.next()?.ok()?, numbers.next()?.ok()?])
    }

    fn note(&mut self, now: Instant, totals: [u64; 2], member_count: usize) {
        let (then, before) = std::mem::replace(&mut self.last, (now, totals));
        let nanos = now.saturating_since(then).as_nanos() as f64;
        for ((share, total), before) in self.shares.iter_mut().zip(totals).zip(before) {
            *share = (*share + total.saturating_sub(before) as f64 / nanos) / 2.0;
        }
        let [running, waiting] = self.shares;
        let [from, until] =
            if member_count > FEW_MEMBERS_MAX { CROWDED_AMONG_MANY } else { CROWDED };
        let factor = if self.is_crowded { until } else { from };
        self.is_crowded = waiting > WAITING_SHARE_MIN.max(running * factor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tells whether a node is crowded after a further second with these milliseconds of running and of waiting in
    /// each tenth.
    fn watch(member_count: usize) -> impl FnMut([u64; 2]) -> bool {
        let mut crowding = Crowding::default();
        move |millis: [u64; 2]| {
            for _ in 0..10 {
                let (then, before) = crowding.last;
                let totals = [0, 1].map(|at| before[at] + millis[at] * 1_000_000);
                crowding.note(then + Duration::from_millis(100), totals, member_count);
            }
            crowding.is_crowded
        }
    }

    #[test]
    fn a_node_among_many_is_crowded_sooner() {
        let mut is_crowded_after = watch(4);
        assert!(!is_crowded_after([1, 8]) && !is_crowded_after([90, 5]));
        assert!(!is_crowded_after([30, 25]) && is_crowded_after([24, 33]));
        assert!(is_crowded_after([30, 25]) && !is_crowded_after([30, 15]));
    }

    #[test]
    fn a_thread_is_crowded_while_it_waits_much_longer_than_it_runs() {
        let mut is_crowded_after = watch(3);
        assert!(!is_crowded_after([1, 8]), "idle");
        assert!(!is_crowded_after([90, 5]), "busy on a core of its own");
        assert!(!is_crowded_after([20, 40]) && is_crowded_after([15, 45]));
        assert!(is_crowded_after([20, 40]) && !is_crowded_after([24, 33]), "as one of three nodes");
    }
}
