//! A part of the store that has a thread, and that the executor borrows for quick work.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::error::NodeError;

/// Work that takes so long is a stall, which must not meet the executor again soon.
const STALL: Duration = Duration::from_millis(50);

/// The time after a stall in which all work is left to the thread.
const STALL_MEMORY: Duration = Duration::from_secs(1);

/// The number of slow turns in a row that are no accident of the scheduler.
const SLOW_COUNT_MAX: u32 = 16;

/// What the thread does. Answers leave within a turn, so they keep their order whoever does the work.
pub(super) trait Part: Send + 'static {
    type Work: Send;

    /// Does the work, and whatever else is due. Returns the time until the next turn.
    fn turn(&mut self, work: Vec<Self::Work>) -> Duration;
}

/// The way to a part's thread.
#[derive(Debug)]
struct Inbox<W> {
    sender: Sender<Vec<W>>,
    /// The number of messages that the thread has not taken into a turn yet.
    queued: Arc<AtomicUsize>,
}

impl<W> Inbox<W> {
    fn send(&self, work: Vec<W>) {
        self.queued.fetch_add(1, Ordering::SeqCst);
        // The thread outlives its inbox, unless it ends the process.
        let _ = self.sender.send(work);
    }
}

/// Lets other threads hand work to a part, without keeping its thread alive.
#[derive(Debug)]
pub(super) struct Sink<W>(Weak<Inbox<W>>);

impl<W> Sink<W> {
    pub(super) fn send(&self, work: Vec<W>) {
        if let Some(inbox) = self.0.upgrade() {
            inbox.send(work);
        }
    }
}

impl<W> Clone for Sink<W> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

#[cfg(test)]
impl<W> Default for Sink<W> {
    fn default() -> Self {
        Self(Weak::new())
    }
}

/// A part with its thread.
pub(super) struct Shared<P: Part> {
    part: Arc<Mutex<P>>,
    inbox: Arc<Inbox<P::Work>>,
    thread: JoinHandle<()>,
}

impl<P: Part> Shared<P> {
    pub(super) fn start(
        name: String,
        make: impl FnOnce(Sink<P::Work>) -> P,
    ) -> Result<Self, NodeError> {
        let (sender, waiting) = mpsc::channel();
        let inbox = Arc::new(Inbox { sender, queued: Arc::default() });
        let part = Arc::new(Mutex::new(make(Sink(Arc::downgrade(&inbox)))));
        let (shared, queued) = (Arc::clone(&part), Arc::clone(&inbox.queued));
        let thread =
            thread::Builder::new().name(name).spawn(move || run(&shared, &queued, &waiting));
        let thread =
            thread.map_err(|source| NodeError::System { what: "start a thread", source })?;
        Ok(Self { part, inbox, thread })
    }

    /// The part, if the thread has nothing to do with it.
    pub(super) fn borrow(&self) -> Option<MutexGuard<'_, P>> {
        (self.inbox.queued.load(Ordering::SeqCst) == 0).then(|| self.part.try_lock().ok())?
    }

    pub(super) fn hand_over(&self, work: Vec<P::Work>) {
        self.inbox.send(work);
    }

    /// Lets the thread finish its work.
    pub(super) fn close(self) {
        drop(self.inbox);
        // A panic there has ended the process.
        let _ = self.thread.join();
    }
}

impl<P: Part> std::fmt::Debug for Shared<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.thread.fmt(f)
    }
}

fn run<P: Part>(part: &Mutex<P>, queued: &AtomicUsize, waiting: &Receiver<Vec<P::Work>>) {
    let mut patience = Duration::ZERO;
    loop {
        let first = waiting.recv_timeout(patience);
        if matches!(first, Err(RecvTimeoutError::Disconnected)) {
            return;
        }
        let mut part = part.lock().unwrap_or_else(PoisonError::into_inner);
        let messages = first.into_iter().chain(waiting.try_iter());
        let taken = messages.inspect(|_| _ = queued.fetch_sub(1, Ordering::SeqCst));
        patience = part.turn(taken.flatten().collect());
    }
}

/// The recent times of a part's work.
#[derive(Debug, Default)]
pub(super) struct Gauge {
    slow_count: u32,
    stalled_at: Option<Instant>,
}

impl Gauge {
    /// Notes work that ran `from` and `to`, and that counts as slow beyond `quick`.
    pub(super) fn note(&mut self, from: Instant, to: Instant, quick: Duration) {
        self.slow_count = if to - from > quick { self.slow_count.saturating_add(1) } else { 0 };
        self.stalled_at = (to - from > STALL).then_some(to).or(self.stalled_at);
        self.stalled_at.take_if(|at| to > *at + STALL_MEMORY);
    }

    /// Returns whether the executor can afford to do the next work itself.
    pub(super) fn is_quick(&self) -> bool {
        self.slow_count < SLOW_COUNT_MAX && self.stalled_at.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Part for Vec<u32> {
        type Work = u32;

        fn turn(&mut self, work: Self) -> Duration {
            self.extend(work);
            STALL
        }
    }

    #[test]
    fn work_in_place_never_overtakes_the_thread() {
        let shared = Shared::start("test".into(), |_| Vec::<u32>::new()).unwrap();
        for number in 0..100_000 {
            match shared.borrow().filter(|_| number % 100 > 0) {
                Some(mut part) => part.push(number),
                None => shared.hand_over(vec![number]),
            }
        }
        let state = Arc::clone(&shared.part);
        shared.close();
        assert!(state.lock().unwrap().iter().copied().eq(0..100_000));
    }

    #[test]
    fn slow_work_is_left_to_the_thread_until_it_is_quick_again() {
        let (mut gauge, mut now) = (Gauge::default(), Instant::now());
        let mut is_quick_after = |count: u32, millis: u64| {
            for _ in 0..count {
                let from = now;
                now += Duration::from_millis(millis);
                gauge.note(from, now, Duration::from_millis(1));
            }
            gauge.is_quick()
        };
        assert!(is_quick_after(15, 2) && !is_quick_after(1, 2) && is_quick_after(1, 1));
        assert!(!is_quick_after(1, 60) && !is_quick_after(900, 1) && is_quick_after(200, 1));
    }
}
