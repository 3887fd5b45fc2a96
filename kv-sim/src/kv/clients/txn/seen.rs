//! Check of reads against the commit times of writes.
//!
//! Versions are timestamps of one oracle, so there is no need to search for an order. A read at a
//! timestamp sees the newest write of each key at or below it, and nothing else. Any other read, of
//! a single key or under a lock, sees at least the writes at or below the highest timestamp that
//! any client knew when the read began, as a version or as the timestamp of a read: every read at
//! that timestamp sees them, too.
//!
//! A single read is enough for this check to find a mistake that would show in a cycle only if
//! several other reads came at the right moments.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::id::Timestamp;
use kv_types::op::{Found, Key};

use super::transaction::{Op, Transaction};
use crate::engine::Check;
use crate::kv::checks::verdicts::dated;

const NAME: &str = "reads-by-timestamp";

/// A read of one key.
#[derive(Debug)]
struct Seen {
    key: Key,
    /// Version that the read saw; zero if the key did not exist.
    version: u64,
    /// The read must not miss writes at or below this.
    bound: u64,
    /// True if it must not see anything above it either.
    is_exact: bool,
    /// The true time at which its transaction committed.
    now: u64,
}

/// Reads and writes of committed transactions.
#[derive(Debug, Default)]
pub(super) struct SeenVersions {
    writes: BTreeMap<Key, BTreeSet<u64>>,
    reads: Vec<Seen>,
}

impl SeenVersions {
    /// Records a committed transaction. `heard` is the highest timestamp that any client knew when
    /// the transaction began, and `at` the timestamp of its reads.
    pub(super) fn on_committed(
        &mut self,
        transaction: &Transaction,
        found: &[Option<Found>],
        (commit_ts, at): (Option<Timestamp>, Option<Timestamp>),
        (heard, now): (u64, u64),
    ) {
        let mut written: BTreeSet<&Key> = BTreeSet::new();
        let mut results = found.iter();
        for op in &transaction.ops {
            let key = op.key();
            if op.is_read() {
                let version = results.next().and_then(Option::as_ref).map_or(0, |it| it.version.0);
                // The transaction's own writes have no version yet.
                if !written.contains(key) {
                    let (bound, is_exact) = (at.map_or(heard, |at| at.0), at.is_some());
                    self.reads.push(Seen { key: key.clone(), version, bound, is_exact, now });
                }
            } else if !matches!(op, Op::Open { read, .. } if matches!(found.get(*read), Some(Some(_))))
            {
                written.insert(key);
            }
        }
        if let Some(commit_ts) = commit_ts {
            for key in written {
                self.writes.entry(key.clone()).or_default().insert(commit_ts.0);
            }
        }
    }

    /// Checks that no read missed a write that it must have seen, or saw one that it cannot have
    /// seen.
    pub(super) fn judge(&self) -> Check {
        match self.reads.iter().find_map(|seen| Some(dated(seen.now, self.broken(seen)?))) {
            Some(broken) => Check::fail(NAME, broken),
            None => {
                let exact = self.reads.iter().filter(|seen| seen.is_exact).count();
                Check::pass(NAME, format!("{} reads, {exact} at a timestamp", self.reads.len()))
            }
        }
    }

    fn broken(&self, seen: &Seen) -> Option<String> {
        let Seen { key, version, bound, is_exact, .. } = seen;
        let name = String::from_utf8_lossy(&key.bytes);
        if *is_exact && version > bound {
            return Some(format!("a read at {bound} saw {name} at {version}"));
        }
        let writes = self.writes.get(key)?;
        let missed = writes.range(version + 1..).next().filter(|missed| *missed <= bound)?;
        let kind = if *is_exact { "at" } else { "after" };
        Some(format!("a read {kind} {bound} saw {name} at {version} and missed {missed}"))
    }
}
