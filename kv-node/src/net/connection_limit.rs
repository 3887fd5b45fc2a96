//! A limit of connections: each needs one of a fixed number of slots.
//!
//! When all slots are taken, the connection that has been quiet longest makes way for a new one,
//! so that idle connections keep nobody out. An *engaged* connection, one that still has an answer
//! or reply to get, is never closed for this.
//!
//! Slots are filed under the time at which they were last known to be quiet, and brought up to date
//! only when a slot is needed: activity on a connection costs only two counters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// Time for which all newcomers are refused after every connection was found to be engaged: a check
/// of all slots takes time.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// Slots for connections of one kind.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    count_max: usize,
    /// Count of activities of all connections: the time by which quiet connections are compared.
    clock: Arc<AtomicU64>,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    /// Taken slots, by the time at which each was last known to be quiet.
    taken: BTreeMap<u64, Arc<Slot>>,
    /// End of the time for which all slots count as engaged.
    full_until: Option<Instant>,
}

/// The slot of a connection.
#[derive(Debug)]
pub(crate) struct Slot {
    clock: Arc<AtomicU64>,
    /// Key under which the slot is filed.
    filed_at: AtomicU64,
    /// Time of the last activity.
    active_at: AtomicU64,
    /// Number of answers and replies that the connection still has to get.
    engaged_count: AtomicUsize,
    wanted: Notify,
}

/// A connection's hold on its slot, which is given back when this is dropped.
#[derive(Debug)]
pub(crate) struct SlotGuard {
    limit: Arc<ConnectionLimit>,
    /// The slot.
    pub(crate) slot: Arc<Slot>,
}

impl ConnectionLimit {
    /// `count_max` free slots.
    pub(crate) fn new(count_max: usize) -> Arc<Self> {
        Arc::new(Self { count_max, clock: Arc::default(), slots: Mutex::default() })
    }

    /// Takes a slot, if need be from the connection that has been quiet longest; none if all are
    /// engaged.
    pub(crate) fn take(self: &Arc<Self>) -> Option<SlotGuard> {
        let mut slots = self.slots();
        if slots.taken.len() >= self.count_max && !slots.make_way(&self.clock) {
            return None;
        }
        let now = tick(&self.clock);
        let slot = Arc::new(Slot {
            clock: Arc::clone(&self.clock),
            filed_at: AtomicU64::new(now),
            active_at: AtomicU64::new(now),
            engaged_count: AtomicUsize::new(0),
            wanted: Notify::new(),
        });
        slots.taken.insert(now, Arc::clone(&slot));
        drop(slots);
        Some(SlotGuard { limit: Arc::clone(self), slot })
    }

    /// Closes the connection that has been quiet longest, if there is a quiet one.
    pub(crate) fn make_way(&self) {
        self.slots().make_way(&self.clock);
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        // Nothing panics while the lock is held.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    /// Closes the connection that has been quiet longest; returns false if none is quiet.
    fn make_way(&mut self, clock: &AtomicU64) -> bool {
        if self.full_until.is_some_and(|until| Instant::now() < until) {
            return false;
        }
        // Each slot is filed anew at most once, and then found again at most once.
        for _ in 0..2 * self.taken.len() {
            let Some((filed_at, slot)) = self.taken.pop_first() else { break };
            let is_engaged = slot.engaged_count.load(Ordering::SeqCst) > 0;
            let active_at = slot.active_at.load(Ordering::SeqCst);
            if !is_engaged && active_at == filed_at {
                slot.send_away();
                return true;
            }
            let file_at = if is_engaged { tick(clock) } else { active_at };
            slot.active_at.store(file_at, Ordering::SeqCst);
            slot.filed_at.store(file_at, Ordering::SeqCst);
            self.taken.insert(file_at, slot);
        }
        self.full_until = Some(Instant::now() + FULL_PAUSE);
        false
    }
}

impl Slot {
    /// Records an activity of the connection.
    pub(crate) fn touch(&self) {
        self.active_at.store(tick(&self.clock), Ordering::SeqCst);
    }

    /// Notes that the connection waits for an answer or replies. It keeps its slot until the
    /// matching [`Slot::release`].
    pub(crate) fn engage(&self) {
        self.engaged_count.fetch_add(1, Ordering::SeqCst);
    }

    /// Ends one [`Slot::engage`].
    pub(crate) fn release(&self) {
        self.touch();
        self.engaged_count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Asks the connection to make way.
    pub(crate) fn send_away(&self) {
        self.wanted.notify_one();
    }

    /// Completes when the connection has to make way.
    pub(crate) async fn wanted(&self) {
        self.wanted.notified().await;
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let mut slots = self.limit.slots();
        let filed_at = self.slot.filed_at.load(Ordering::SeqCst);
        // Another slot may be filed there already.
        if slots.taken.get(&filed_at).is_some_and(|slot| Arc::ptr_eq(slot, &self.slot)) {
            slots.taken.remove(&filed_at);
            slots.full_until = None;
        }
    }
}

fn tick(clock: &AtomicU64) -> u64 {
    clock.fetch_add(1, Ordering::SeqCst)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if the slot is wanted for another connection.
    fn is_wanted(guard: &SlotGuard) -> bool {
        let wanted = std::pin::pin!(guard.slot.wanted());
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        wanted.poll(&mut context).is_ready()
    }

    #[test]
    fn whoever_was_quiet_longest_makes_way() {
        let limit = ConnectionLimit::new(3);
        let taken: Vec<_> = (0..3).map(|_| limit.take().unwrap()).collect();
        taken[0].slot.touch();
        let fourth = limit.take().unwrap();
        assert_eq!(taken.iter().map(is_wanted).collect::<Vec<_>>(), [false, true, false]);
        drop(fourth);
        let _fifth = limit.take().unwrap();
        assert!(!taken.iter().any(is_wanted), "a slot was free");
        let _sixth = limit.take().unwrap();
        assert_eq!(taken.iter().map(is_wanted).collect::<Vec<_>>(), [false, false, true]);
    }

    #[test]
    fn whoever_waits_for_an_answer_stays() {
        let limit = ConnectionLimit::new(2);
        let (first, second) = (limit.take().unwrap(), limit.take().unwrap());
        first.slot.engage();
        let third = limit.take().unwrap();
        assert!(!is_wanted(&first) && is_wanted(&second));
        third.slot.engage();
        assert!(limit.take().is_none(), "all are engaged");
        assert!(!is_wanted(&first) && !is_wanted(&third));
        drop(third);
        assert!(limit.take().is_some(), "a slot is free");
    }
}
