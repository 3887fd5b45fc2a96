//! A lock that one holds at a time.

use std::cmp::Reverse;

use super::{Call, Object};
use crate::names::Names;
use crate::sort;

/// An operation of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum MutexAction {
    /// Takes the lock, which must be free.
    Acquire,
    /// Gives the lock back, which must be taken.
    Release,
}

/// A lock, free at first. Its holder does not matter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mutex;

impl Object for Mutex {
    /// True if the lock is taken.
    type State = bool;
    type Action = MutexAction;

    fn initial(&self) -> bool {
        false
    }

    fn step(&self, state: &bool, action: &MutexAction) -> Option<bool> {
        let is_acquire = *action == MutexAction::Acquire;
        (*state != is_acquire).then_some(is_acquire)
    }

    fn is_observation(&self, _: &MutexAction) -> bool {
        false
    }

    fn describe(&self, action: &MutexAction, _: &Names) -> (String, String) {
        let request = match action {
            MutexAction::Acquire => "acquire",
            MutexAction::Release => "release",
        };
        (request.to_owned(), String::new())
    }
}

/// Calls that did the same, more often than it was undone meanwhile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Crowd {
    /// The action of all of them.
    pub(crate) action: MutexAction,
    /// Their places, in increasing order.
    pub(crate) places: Vec<usize>,
    /// Number of calls that may have undone it meanwhile.
    pub(crate) undone: usize,
}

impl Crowd {
    /// The missing opposite action, to follow "these have no order".
    pub(crate) fn missing(&self) -> &'static str {
        match (self.action, self.undone) {
            (MutexAction::Acquire, 0) => "as nobody released it meanwhile",
            (MutexAction::Acquire, _) => "as it was not released often enough meanwhile",
            (MutexAction::Release, 0) => "as nobody acquired it meanwhile",
            (MutexAction::Release, _) => "as it was not acquired often enough meanwhile",
        }
    }

    /// The reason why the calls exclude each other, in one sentence.
    pub(crate) fn reason(&self) -> String {
        let (done, other) = match self.action {
            MutexAction::Acquire => ("acquired", "released"),
            MutexAction::Release => ("released", "acquired"),
        };
        match (self.places.len(), self.undone) {
            (1, _) => format!("The lock was {done}, but nobody had {other} it before."),
            (count, 0) => {
                format!("The lock was {done} {count} times, and nobody {other} it in between.")
            }
            (count, undone) => format!(
                "The lock was {done} {count} times, but meanwhile {other} at most {undone} times."
            ),
        }
    }
}

/// The latest crowd among the calls up to the event at `end`; none if the calls exclude each other
/// for another reason.
///
/// Between two calls that take the lock there is one that gives it back. So of all calls that took
/// it between two moments there is at most one more than of those that gave it back and ran, at
/// least in part, between the same two. The same applies the other way round, except that the first
/// call that gives the lock back also needs one before it.
pub(crate) fn crowd(calls: &[Call<MutexAction>], end: u32) -> Option<Crowd> {
    [MutexAction::Acquire, MutexAction::Release].into_iter().find_map(|action| {
        let is_over =
            |place: &usize| calls[*place].action == action && calls[*place].completed <= end;
        let mut same: Vec<usize> = (0..calls.len()).filter(is_over).collect();
        sort::by_key(&mut same, |place| Reverse(calls[*place].invoked));
        let others = calls.iter().filter(|call| call.action != action && call.invoked < end);
        let mut others: Vec<u32> = others.map(|call| call.completed).collect();
        others.sort_unstable_by_key(|completed| Reverse(*completed));
        let (mut undone, mut size) = (0, None);
        for (count, place) in (1..).zip(&same) {
            let begin = calls[*place].invoked;
            undone += others[undone..].iter().take_while(|completed| **completed > begin).count();
            if count > undone + 1 {
                size = Some(count);
                break;
            }
        }
        let is_first = action == MutexAction::Release && same.len() > others.len();
        let size = size.or_else(|| is_first.then_some(same.len()))?;
        same.truncate(size);
        same.sort_unstable();
        Some(Crowd { action, places: same, undone })
    })
}

#[cfg(test)]
mod tests {
    //! What would go wrong: a lock that was released in time is said to have been acquired too
    //! often.

    use super::super::conflict::beside;
    use super::super::tests::{Draw, brute_force, intervals};
    use super::super::{Call, PENDING};
    use super::*;

    /// The calls as they were after the event at `end`.
    fn until(calls: &[Call<MutexAction>], end: u32) -> Vec<Call<MutexAction>> {
        let begun = calls.iter().filter(|call| call.invoked < end).cloned();
        let cut = |call: Call<MutexAction>| match call.completed > end {
            true => Call::new(call.invoked, PENDING, call.action),
            false => call,
        };
        begun.map(cut).collect()
    }

    #[test]
    fn crowds_have_no_order_but_without_any_one_of_them() {
        let (mut draw, mut violated, mut crowds, mut larger) = (Draw(7), 0, 0, 0);
        for round in 0..4_000 {
            let count = 2 + draw.below(6);
            let calls: Vec<_> = intervals(&mut draw, count)
                .into_iter()
                .map(|(invoked, completed)| {
                    let action =
                        [MutexAction::Acquire, MutexAction::Release][draw.below(2) as usize];
                    Call::new(invoked, completed, action)
                })
                .collect();
            let mut ends: Vec<_> = calls.iter().map(|call| call.completed).collect();
            ends.retain(|end| *end != PENDING);
            ends.sort_unstable();
            let is_bad = |end: &u32| !brute_force(&Mutex, &until(&calls, *end));
            let Some(end) = ends.into_iter().find(is_bad) else { continue };
            violated += 1;
            let Some(Crowd { action, places, undone }) = crowd(&calls, end) else { continue };
            crowds += 1;
            larger += u32::from(places.len() > 2);
            let seen = until(&calls, end);
            let is_in = |place: &usize| places.contains(place) || seen[*place].action != action;
            let part: Vec<_> = (0..seen.len()).filter(is_in).map(|at| seen[at].clone()).collect();
            assert!(!brute_force(&Mutex, &part), "round {round}: {places:?} of {calls:?}");
            assert!(places.len() > undone, "round {round}: {places:?} of {calls:?}");
            for left_out in &places {
                let others: Vec<_> = (0..seen.len()).filter(|place| place != left_out).collect();
                let free = beside(&seen, &others, [*left_out]);
                assert!(brute_force(&Mutex, &free), "round {round}: {left_out} of {calls:?}");
            }
        }
        assert!(
            violated > 1_000 && crowds > violated * 9 / 10 && larger > 100,
            "{crowds} {larger}"
        );
    }
}
