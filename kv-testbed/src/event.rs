//! The event queue.
//!
//! A binary heap of small keys `(time, sequence)`; the events themselves lie in a slab and do not
//! move while the heap is sorted. Two events at one time happen in the order in which they were
//! scheduled, so the order is total and the same in every run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Time, sequence and slot in one number, which the heap compares without a branch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u128);

impl Key {
    const SLOT_BITS: u32 = 24;

    #[inline]
    fn new(time: u64, sequence: u64, slot: u32) -> Self {
        assert!(slot >> Self::SLOT_BITS == 0, "fewer than 2^24 events are waiting");
        assert!(sequence.leading_zeros() >= Self::SLOT_BITS, "a run has fewer than 2^40 events");
        Self(u128::from(time) << 64 | u128::from(sequence << Self::SLOT_BITS | u64::from(slot)))
    }

    fn time(self) -> u64 {
        (self.0 >> 64) as u64
    }

    fn slot(self) -> u32 {
        self.0 as u32 & ((1 << Self::SLOT_BITS) - 1)
    }
}

/// Events by time, then by the order in which they were scheduled.
pub(crate) struct Queue<E> {
    heap: BinaryHeap<Reverse<Key>>,
    slab: Vec<Option<E>>,
    free: Vec<u32>,
    sequence: u64,
}

impl<E> Queue<E> {
    pub(crate) fn new() -> Self {
        Self { heap: BinaryHeap::new(), slab: Vec::new(), free: Vec::new(), sequence: 0 }
    }

    /// Schedules an event at `time`.
    pub(crate) fn push(&mut self, time: u64, event: E) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slab[slot as usize] = Some(event);
                slot
            }
            None => {
                let slot: u32 = self.slab.len() as u32;
                self.slab.push(Some(event));
                slot
            }
        };
        self.heap.push(Reverse(Key::new(time, self.sequence, slot)));
        self.sequence += 1;
    }

    /// Moves the selected events that are due after `limit` forward to that time, and keeps their order.
    pub(crate) fn bring_forward(&mut self, limit: u64, is_selected: &dyn Fn(&E) -> bool) {
        let mut late: BinaryHeap<Reverse<Key>> = BinaryHeap::new();
        self.heap.retain(|&Reverse(key)| {
            let moves: bool = key.time() > limit
                && self.slab[key.slot() as usize].as_ref().is_some_and(is_selected);
            late.extend(moves.then_some(Reverse(key)));
            !moves
        });
        while let Some(Reverse(key)) = late.pop() {
            self.heap.push(Reverse(Key::new(limit, self.sequence, key.slot())));
            self.sequence += 1;
        }
    }

    /// The time of the next event.
    pub(crate) fn next_time(&self) -> Option<u64> {
        Some(self.heap.peek()?.0.time())
    }

    /// Takes the next event, if it is due by `limit`.
    pub(crate) fn pop_until(&mut self, limit: u64) -> Option<(u64, E)> {
        if self.heap.peek()?.0.time() > limit {
            return None;
        }
        let Reverse(key) = self.heap.pop()?;
        let event = self.slab[key.slot() as usize].take().expect("a key has its event");
        self.free.push(key.slot());
        Some((key.time(), event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_then_by_order_of_scheduling() {
        let mut queue = Queue::new();
        for (time, name) in [(5, "c"), (3, "a"), (5, "d"), (3, "b"), (9, "late")] {
            queue.push(time, name);
        }
        let mut seen = Vec::new();
        while let Some((time, name)) = queue.pop_until(5) {
            seen.push(format!("{time}{name}"));
        }
        assert_eq!(seen, ["3a", "3b", "5c", "5d"]);
        // The slots are reused in another order than they were filled in at first; the order of the
        // events is not theirs.
        for name in ["e", "f", "g", "h"] {
            queue.push(6, name);
        }
        let tied: Vec<&str> =
            std::iter::from_fn(|| queue.pop_until(6)).map(|(_, name)| name).collect();
        assert_eq!(tied, ["e", "f", "g", "h"]);
        assert_eq!(queue.slab.len(), 5);
    }
}
