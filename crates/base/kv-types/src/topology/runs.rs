//! Runs: the way to tell a data directory from a copy of it.
//!
//! A copy has the identity of its original, but lacks what the original has promised since. If it took part, two
//! majorities could have no node in common. So each start of a directory begins a *run* with a random number, and the
//! directory lists its last runs, each with the place in the log at which it ended.
//!
//! Each frame names the run of its sender and the durable end of its log: a [`Mark`]. Every member remembers the last
//! mark of every other one, as its *witness*. A new run introduces itself with its list. If that lacks the run which a
//! witness has heard, or ends it earlier, the directory is *stale*: its frames are dropped, it is told so, and it never
//! starts again.
//!
//! A node that starts asks all members first, and takes part once all have agreed, or after an election timeout. So a
//! stale copy cannot form a majority with members that have missed the newer one, as long as one that has not answers.
//!
//! **What this leaves out:** copies of a process with its memory, which share a run; and witnesses that are all away.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{Address, NodeId};

/// The number of runs that a directory lists. A witness that has missed more believes it.
const PAST_MAX: usize = 32;

/// One start of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The number of starts before it.
    pub number: u64,
    /// A random number, by which it differs from the start of a copy.
    pub nonce: u32,
}

/// A run, and a place that its log has reached durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The run.
    pub run: Run,
    /// The bytes that were ever written to the log.
    pub written: u64,
}

/// The runs that a data directory knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// Its earlier runs with their ends, the oldest first.
    #[doc(hidden)]
    pub past: Vec<Mark>,
    /// The end of the log when the list was begun, which may have been after the loss of another one.
    #[doc(hidden)]
    pub unlisted: u64,
    /// Its present run.
    #[doc(hidden)]
    pub own: Run,
    /// The last mark of each other member.
    #[doc(hidden)]
    pub heard: BTreeMap<NodeId, Mark>,
    /// The member that has found this directory stale.
    #[doc(hidden)]
    pub refused_by: Option<NodeId>,
}

impl Runs {
    /// Begins a run behind the stored ones, of which the last has written up to `end`.
    pub fn next(stored: Option<Self>, end: u64, nonce: u32) -> Self {
        let Some(mut runs) = stored else {
            return Self { own: Run { number: 0, nonce }, unlisted: end, ..Self::default() };
        };
        if runs.past.len() >= PAST_MAX {
            runs.past.remove(0);
            runs.unlisted = 0;
        }
        runs.past.push(Mark { run: runs.own, written: end });
        Self { own: Run { number: runs.own.number + 1, nonce }, ..runs }
    }
}

/// The account that a run gives of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The runs before it with their ends, the oldest first.
    pub past: Vec<Mark>,
    /// The place up to which the log is from runs that it does not list.
    pub unlisted: u64,
    /// Its address, which may not be that of the member.
    pub address: Address,
}

impl Introduction {
    /// Returns whether the directory has all that was written up to a mark.
    #[doc(hidden)]
    pub fn covers(&self, heard: Mark) -> bool {
        let is_forgotten: bool =
            self.past.first().is_some_and(|it| heard.run.number < it.run.number);
        let has_it = |end: &Mark| {
            end.run == heard.run && (end.written >= heard.written || planted!(EarlierCopyTrusted))
        };
        is_forgotten || heard.written <= self.unlisted || self.past.iter().any(has_it)
    }
}

/// The judgement of a witness on a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The directory has all that the witness has heard of.
    Fits,
    /// The same, but the run that the witness has heard goes on at another address.
    Wait,
    /// The directory lacks something.
    Stale,
}

/// A message about runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunMessage {
    /// The last message of each frame.
    Stamp {
        /// The sender's mark.
        mark: Mark,
        /// The nonce of the run that the sender takes for the receiver's.
        yours: Option<u32>,
        /// There until the receiver is known to take this run for the sender's.
        introduction: Option<Arc<Introduction>>,
        /// True while the sender only wants a verdict.
        is_asking: bool,
    },
    /// The answer to an introduction.
    Verdict(Run, Verdict),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(runs: &Runs, run: Run, written: u64) -> bool {
        let (past, unlisted) = (runs.past.clone(), runs.unlisted);
        Introduction { past, unlisted, address: Address::default() }.covers(Mark { run, written })
    }

    #[test]
    fn directory_covers_its_own_past_and_not_that_of_a_copy() {
        let first = Runs::next(None, 0, 1);
        let [original, copy] = [2, 3].map(|nonce| Runs::next(Some(first.clone()), 100, nonce));
        assert!(covers(&copy, first.own, 100));
        assert!(!covers(&copy, first.own, 101) && !covers(&copy, original.own, 100));
    }

    #[test]
    fn directory_that_has_lost_its_list_is_judged_by_its_log_at_later_starts_too() {
        let lost = Run { number: 5, nonce: 1 };
        let later = Runs::next(Some(Runs::next(None, 100, 2)), 200, 3);
        assert!(covers(&later, lost, 100) && !covers(&later, lost, 101));
    }
}
