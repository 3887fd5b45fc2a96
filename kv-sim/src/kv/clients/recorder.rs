//! The history of clients that check their own responses. It only counts: a violation ends the run at once.

use std::any::Any;

use kv_core::tables::SortedMap;
use kv_types::op::Key;

use crate::engine::{Check, Completion, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::workload::History;
use crate::scenario::Scenario;

/// The names of checks, each with the things that a run must have shown for it.
type Checks = &'static [(&'static str, &'static [Proof])];

/// Something that a client has done or seen.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A call has ended.
    Ended(Completion),
    Written(Key),
    /// A promise was tested, and has held.
    Held(Proof),
}

/// The things that a run must have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    Build,
    Lookup,
    LookupInTransaction,
    UniqueSnapshot,
    RefusedDuplicate,
    Transfer,
    Sum,
    SumInTransaction,
    Query,
    Restore,
    Import,
    Allowed,
    Denied,
    OwnCommit,
    Copy,
    Resumption,
    Expiry,
    TimedExpiry,
    Undrop,
    Renewal,
    Turn,
    GuardedWrite,
    Deadlock,
    Episode,
    Undelete,
    Delete,
    DeleteInMulti,
    DeleteInScript,
    Flush,
    Overwrite,
    Upsert,
    DroppedIndex,
    Outage,
    SpaceReturned,
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    checks: Checks,
    operations: Operations,
    proofs: SortedMap<Proof, u64>,
}

impl Recorder {
    pub(crate) fn of(checks: Checks) -> Box<dyn History> {
        Box::new(Self { checks, ..Self::default() })
    }

    fn check(&self, name: &'static str, needed: &[Proof], is_complete: bool) -> Check {
        let count = |proof: &Proof| self.proofs.get(proof).copied().unwrap_or(0);
        let counts: Vec<String> =
            needed.iter().map(|proof| format!("{proof:?} {}", count(proof))).collect();
        if !is_complete {
            Check::skipped(name, "the run ended before this check")
        } else if needed.iter().all(|proof| count(proof) > 0) {
            Check::pass(name, counts.join(", "))
        } else {
            let counts: String = counts.join(", ");
            Check::invalid(name, format!("too few: raise `run.safety_seconds`: {counts}"))
        }
    }
}

impl History for Recorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        match event.downcast_ref::<Event>().expect("an event of a client that checks itself") {
            Event::Ended(Completion::Ok) => self.operations.ok += 1,
            Event::Ended(Completion::Failed) => self.operations.failed += 1,
            Event::Ended(_) => self.operations.unknown += 1,
            Event::Written(key) => timeline.on_operation(now, 0, [key], Some(Ok::<(), &str>(()))),
            Event::Held(proof) => *self.proofs.entry(*proof).or_default() += 1,
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        self.checks.iter().map(|(name, needed)| self.check(name, needed, is_complete)).collect()
    }
}
