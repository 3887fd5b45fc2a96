//! Transactions that lock and overwrite one of few keys: kind `hot-keys`.
//!
//! So many at a time take too long to be put into an order. Instead no two may overwrite the same
//! version, and no client may starve.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use kv_types::op::Key;

use crate::engine::Check;
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::txn::{
    Further, Plan, Registers, Transaction, TxnEnd, TxnEvent, TxnHistory, TxnWorkload, overwrite,
};
use crate::scenario::{Scenario, WorkloadKind};

/// Divisor for fairness: the slowest client must commit at least this part of the median client's
/// commits.
const FAIR_SHARE: u64 = 3;
/// Commits of the median client below which nothing can be said.
const MEDIAN_MIN: u64 = 30;

/// The workload `hot-keys`.
#[derive(Debug)]
pub(super) struct HotKeys;

impl TxnWorkload for HotKeys {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &["keys", "abandon_rate"], ..WorkloadKind::new("hot-keys", 3) }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Registers::new(scenario, |registers, source| {
            let key = registers.draw(source);
            Transaction::new(overwrite(key, source.value()).into())
        }))
    }

    fn further(&self, _scenario: &Scenario) -> Box<dyn Further> {
        Box::<Updates>::default()
    }
}

/// Committed transactions.
#[derive(Debug, Default)]
struct Updates {
    /// Their number by process.
    committed: BTreeMap<u64, u64>,
    /// The versions that they have read and overwritten, by key.
    overwritten: BTreeSet<(Key, u64)>,
    /// Some of those versions that two transactions overwrote.
    lost: Vec<String>,
}

impl Further for Updates {
    fn on_event(&mut self, now: u64, event: &dyn Any) {
        let Some(TxnEvent { process, transaction, end }) = event.downcast_ref() else { return };
        let Some(TxnEnd::Committed { found, commit_ts, .. }) = end else { return };
        *self.committed.entry(*process).or_default() += 1;
        let reads = transaction.ops.iter().filter(|op| op.is_read()).zip(found);
        for (op, found) in reads.filter(|_| commit_ts.is_some()) {
            let version = found.as_ref().map_or(0, |found| found.version.0);
            if !self.overwritten.insert((op.key().clone(), version)) {
                let key = String::from_utf8_lossy(&op.key().bytes);
                self.lost
                    .push(dated(now, format!("two transactions overwrote {key:?} at {version}")));
            }
        }
    }

    fn isolation(&self, _history: &TxnHistory) -> Check {
        let reason = "too many concurrent operations to check in reasonable time";
        Check::skipped("strict-serializability", reason)
    }

    fn judge(&self, scenario: &Scenario, _timeline: &Timeline, committed: u64) -> Vec<Check> {
        let name = "no-lost-update";
        let no_lost_update = match self.lost.first() {
            None => Check::pass(name, format!("{committed} transactions")),
            Some(lost) => Check::fail(name, lost.clone()),
        };
        let fairness = match scenario.faults.is_empty() {
            true => fairness(&self.committed, scenario.workload.clients.into()),
            false => Check::skipped(FAIRNESS, "faults delay clients unevenly"),
        };
        vec![no_lost_update, fairness]
    }
}

const FAIRNESS: &str = "fairness";

/// Checks that no client starves: of clients that all want the same keys, the slowest must commit a
/// share of the median.
fn fairness(committed: &BTreeMap<u64, u64>, client_count: u64) -> Check {
    let mut counts = vec![0; client_count as usize];
    for (process, count) in committed {
        counts[(process % client_count) as usize] += count;
    }
    counts.sort_unstable();
    let (slowest, median) = (counts[0], counts[counts.len() / 2]);
    let words = format!("the slowest client committed {slowest}, the median {median}");
    if median < MEDIAN_MIN {
        Check::invalid(
            FAIRNESS,
            format!("{words}, which is inconclusive: raise `run.safety_seconds`"),
        )
    } else if slowest * FAIR_SHARE < median {
        Check::fail(FAIRNESS, words)
    } else {
        Check::pass(FAIRNESS, words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::CheckVerdict;

    #[test]
    fn a_client_that_gets_less_than_a_third_of_the_median_is_found() {
        let judge = |slowest| {
            // The last one goes on under another number after an unknown outcome.
            let counts = [(0, 90), (1, slowest), (2, 60), (5, 30)];
            fairness(&counts.into_iter().collect(), 3).verdict
        };
        assert_eq!(judge(30), CheckVerdict::Pass);
        assert_eq!(judge(29), CheckVerdict::Fail);
        let few = [(0, 5), (1, 5), (2, 5)].into_iter().collect();
        assert_eq!(fairness(&few, 3).verdict, CheckVerdict::Invalid);
    }
}
