//! Counters whose increments count once, even if a client repeats one through another node.
//!
//! Each actor (a store, until it loses or drops anything) sums up its increments of one round in a *run*,
//! of which the latest state wins. An increment stays listed there with its request id, so that a copy in
//! another run is recognized, until its client says that it was sent only once. Runs that all homes have,
//! and whose clients have stopped repeating, are folded into one number.

use alloc::collections::BTreeMap;
use core::cmp::Reverse;
use core::ops::Range;

use serde::{Deserialize, Serialize};

use crate::id::Timestamp;

/// The number of rounds within which a repeated increment is recognized. A round lasts at least
/// `compare_pause` of a node's configuration.
pub const RETRY_ROUNDS: u64 = 32;

/// The identity of a write, and what its client knows. It needs no session, and so no majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// A number that the client has drawn.
    pub client: u64,
    /// The number of the write, equal in every attempt.
    pub sequence: u64,
    /// Earlier writes that have ended, each after a single attempt.
    pub single: Range<u64>,
    /// The newest version that the client has seen.
    pub seen: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    /// The version of the last increment.
    version: Timestamp,
    /// The sum of the increments that exist only here.
    settled: i64,
    /// The others, by client and sequence.
    listed: BTreeMap<(u64, u64), i64>,
}

/// The runs before the horizon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Folded {
    last_round: u64,
    version: Timestamp,
    sum: i64,
}

/// The increments of one key. Sums wrap around, so that their order does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counter {
    folded: Option<Folded>,
    /// The runs, by round and actor.
    runs: BTreeMap<(u64, u64), Run>,
}

impl Counter {
    pub(super) fn sum(&self) -> i64 {
        let listed: BTreeMap<&(u64, u64), &i64> =
            self.runs.values().flat_map(|it| &it.listed).collect();
        let amounts = listed.into_values().chain(self.runs.values().map(|run| &run.settled));
        amounts.fold(self.folded.map_or(0, |it| it.sum), |sum, amount| sum.wrapping_add(*amount))
    }

    pub(super) fn lists(&self, id: (u64, u64)) -> bool {
        self.runs.values().any(|run| run.listed.contains_key(&id))
    }

    pub(super) fn add(
        &mut self,
        run: (u64, u64),
        version: Timestamp,
        origin: &Origin,
        amount: i64,
    ) {
        for Run { settled, listed, .. } in self.runs.values_mut() {
            listed.retain(|(client, sequence), amount| {
                let is_single = origin.single.contains(sequence) || planted!(RetryCountsTwice);
                let settles = *client == origin.client && is_single;
                *settled = settled.wrapping_add(if settles { *amount } else { 0 });
                !settles
            });
        }
        let run = self.runs.entry(run).or_default();
        run.version = version;
        run.listed.insert((origin.client, origin.sequence), amount);
    }

    pub(super) fn merge(&mut self, other: Self) {
        // Two states of one version have the same sum, and differ only in what was settled.
        fn rank(run: &Run) -> impl Ord {
            (run.version, Reverse(run.listed.len()), &run.listed)
        }
        self.folded = self.folded.max(other.folded);
        for (id, run) in other.runs {
            if self.runs.get(&id).is_none_or(|own| rank(own) < rank(&run)) {
                self.runs.insert(id, run);
            }
        }
    }

    /// Drops the runs that a put or a delete has replaced.
    pub(super) fn retain(&mut self, lives: impl Fn(Timestamp) -> bool) {
        self.folded = self.folded.filter(|folded| lives(folded.version));
        self.runs.retain(|_, run| lives(run.version));
    }

    /// The round behind which the horizon must lie for the next fold.
    pub(super) fn due_round(&self) -> Option<u64> {
        self.runs.keys().next().map(|(round, _)| round.saturating_add(RETRY_ROUNDS))
    }

    /// Folds old runs. All homes have them and their repetitions, so all come to the same number.
    pub(super) fn fold(&mut self, horizon: u64) {
        while self.due_round().is_some_and(|round| round < horizon)
            && let Some(((last_round, _), run)) = self.runs.pop_first()
        {
            let (version, sum) = self.folded.map(|it| (it.version, it.sum)).unwrap_or_default();
            let last_copies = run.listed.iter().filter(|(id, _)| !self.lists(**id)).map(|it| *it.1);
            let sum = last_copies.fold(sum.wrapping_add(run.settled), i64::wrapping_add);
            self.folded = Some(Folded { last_round, version: version.max(run.version), sum });
        }
    }

    pub(super) fn newest(&self) -> Option<Timestamp> {
        self.runs.values().map(|run| run.version).chain(self.folded.map(|it| it.version)).max()
    }

    pub(super) fn versions_mut(&mut self) -> impl Iterator<Item = &mut Timestamp> {
        let runs = self.runs.values_mut().map(|run| &mut run.version);
        runs.chain(self.folded.as_mut().map(|folded| &mut folded.version))
    }
}
