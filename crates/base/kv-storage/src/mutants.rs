//! Known bugs, planted on purpose, that the tests must find.
//!
//! A check that finds nothing proves nothing until it is shown that it *would* have found
//! something. Each mutant is one classic mistake of a storage engine. It is chosen where the engine
//! is opened, so two engines of one process can have different ones. Compiled in only for tests and
//! with feature `mutants`; in any other build [`Mutants`] is empty and [`Mutants::has`] a constant.
//!
//! The word `planted!` marks the place of each bug. A reader of the storage can take the condition
//! for `false` and skip the step.

/// The place of a planted bug: `planted!(mutants, Bug)` is a condition, true if `mutants` has that
/// [`Mutant`]. `planted!(mutants, Bug, step)` is a step that only the bug takes.
macro_rules! planted {
    ($mutants:expr, $bug:ident) => {
        $mutants.has($crate::mutants::Mutant::$bug)
    };
    ($mutants:expr, $bug:ident, $step:expr) => {
        if planted!($mutants, $bug) {
            $step;
        }
    };
}

/// Declares [`Mutant`] with the id of each variant. The doc comment is also its summary.
macro_rules! mutants {
    ($($(#[doc = $doc:literal])+ $variant:ident $(= $number:literal)?: $id:literal,)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Mutant {
            $($(#[doc = $doc])+ $variant $(= $number)?,)*
        }

        impl Mutant {
            /// All of them.
            pub const ALL: [Self; [$($id),*].len()] = [$(Self::$variant),*];

            /// The name by which it is chosen on the command line.
            pub const fn id(self) -> &'static str {
                match self {
                    $(Self::$variant => $id,)*
                }
            }

            /// What the bug does, on one line.
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii(),)*
                }
            }
        }
    };
}

mutants! {
    /// The tree does not sync its folder before the manifest lists new tables: a crash may lose
    /// their names.
    DirectorySyncSkipped = 1: "directory-sync-skipped",
    /// A flush leaves the caller's metadata out of its edit: after a crash the tables hold more
    /// entries than the metadata record as applied.
    FlushWithoutApplied: "flush-without-applied",
    /// A compaction drops tombstones though levels below may hold older versions, which come back.
    TombstoneDroppedEarly: "tombstone-dropped-early",
    /// The last key of a table is missing from its bloom filter, so that a get does not find it.
    BloomFalseNegative: "bloom-false-negative",
    /// A compaction does not verify the blocks that it reads, and gives damage a valid checksum.
    ChecksumIgnoredInCompaction: "checksum-ignored-in-compaction",
    /// A table is removed although a view may still read it.
    TableDeletedUnderView: "table-deleted-under-view",
    /// The log is cut at damage, even below the offset that it states to be durable.
    MiddleDamageCut: "middle-damage-cut",
    /// The terms of the log and the applied state at the applied index are not compared when a
    /// store is opened.
    AppliedTermIgnored: "applied-term-ignored",
    /// A snapshot leaves the results of sessions out, so that a retry runs again on the receiver.
    SnapshotWithoutSessions: "snapshot-without-sessions",
    /// A snapshot's installation forgets the old state in an edit of its own.
    InstallInTwoEdits: "install-in-two-edits",
    /// Flushes and compactions keep only the newest version of each key, whatever can still be
    /// read.
    VersionCollectedUnderAReader: "version-collected-under-a-reader",
    /// Looking for damage leaves out the last level, where most of the data are.
    ScrubSkipsLastLevel: "scrub-skips-last-level",
    /// An opened log is synced, but not written again: after a failed sync only the page cache may
    /// have its end.
    SecondSyncTrusted: "second-sync-trusted",
    /// A merge removes a table that it has passed, although an older one with some of its keys stays.
    NewerTableRemovedFirst: "newer-table-removed-first",
    /// The estimate of a table's garbage leaves out versions that newer ones have replaced.
    ReplacedVersionsNotCounted: "replaced-versions-not-counted",
    /// A corrupt block is rebuilt from a replica that has not applied all of its rows yet.
    RepairFromOlderCopy: "repair-from-older-copy",
    /// A merge that has passed a corrupt block does not go back for the rows that replace it.
    MergeSkipsRepairedRows: "merge-skips-repaired-rows",
    /// A rebuilt block lacks the tombstones that the other replica has dropped, so that deleted keys come back.
    RepairWithoutTombstones: "repair-without-tombstones",
    /// Any corrupt block makes a node give up its whole store.
    CorruptBlockEndsStore: "corrupt-block-ends-store",
    /// A corrupt block without a copy is simply dropped, so that the older versions below it come back.
    LossUncoversOldVersions: "loss-uncovers-old-versions",
    /// A corrupt block that is still cached is given up as if it hid no older version.
    LossTrustsCache: "loss-trusts-cache",
    /// A copy with a hole has the older versions that a corrupt block may hide.
    HoleShowsOldVersions: "hole-shows-old-versions",
    /// A copy with a hole has no key in it, not even those that its replica can read.
    HoleOmitsIntactKeys: "hole-omits-intact-keys",
    /// One of several replicas gives up rows and goes on applying entries.
    LossWithoutFreezing: "loss-without-freezing",
    /// After a restart, each table counts as being as new as the last flush, so intact copies seem too old.
    TableAgesForgotten: "table-ages-forgotten",
    /// A copy has the tombstones that stand for lost versions, so they hide the intact ones of other replicas.
    LossSpreadsToCopies: "loss-spreads-to-copies",
    /// The copy of a stalled replica counts as current, even for the keys that its unapplied entries write.
    BacklogIgnored: "backlog-ignored",
    /// The same for the elements of those keys.
    BacklogIgnoresElements: "backlog-ignores-elements",
    /// The same for the elements of hashes whose fields have expired since.
    BacklogIgnoresSweeps: "backlog-ignores-sweeps",
    /// A repair restores the version that the tombstone of an earlier repair has hidden.
    RepairBehindTombstone: "repair-behind-tombstone",
    /// A repair hides only the first older version that it finds, although another run has a newer one.
    RepairHidesOneRun: "repair-hides-one-run",
    /// A repair puts a version below the tombstone that stands for it, so that reads and snapshots disagree.
    RepairBelowLoss: "repair-below-loss",
    /// A key in a lost range reads as one that does not exist.
    LostKeyReadsAsAbsent: "lost-key-reads-as-absent",
    /// A compaction begins only if the disk has room for a second copy of all tables.
    CompactionNeedsSecondCopy: "compaction-needs-second-copy",
    /// A replica that is behind on a full disk keeps its rows, so it never gets the deletes that would free them.
    FullReplicaKeepsOldRows: "full-replica-keeps-old-rows",
    /// Corruption in the last batch of the log is taken for a torn write.
    CorruptTailCalledTorn: "corrupt-tail-called-torn",
}

impl Mutant {
    /// The mutant named `id`.
    pub fn from_id(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mutant| mutant.id() == id)
    }
}

/// The planted bugs of an engine: none by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mutants {
    #[cfg(any(test, feature = "mutants"))]
    bits: u64,
}

impl Mutants {
    /// No planted bugs.
    pub const NONE: Self = Self {
        #[cfg(any(test, feature = "mutants"))]
        bits: 0,
    };

    /// One planted bug.
    #[cfg(any(test, feature = "mutants"))]
    pub const fn only(mutant: Mutant) -> Self {
        Self { bits: 1 << mutant as u8 }
    }

    /// Returns true if `mutant` was chosen.
    #[cfg(any(test, feature = "mutants"))]
    pub const fn has(self, mutant: Mutant) -> bool {
        self.bits & (1 << mutant as u8) != 0
    }

    /// Returns true if `mutant` was chosen: never, in a build without mutants.
    #[cfg(not(any(test, feature = "mutants")))]
    #[inline(always)]
    pub const fn has(self, _mutant: Mutant) -> bool {
        false
    }
}

/// Asserts that a check passes, and that it fails with a planted bug.
#[cfg(test)]
#[track_caller]
pub(crate) fn finds(mutant: Mutant, check: impl Fn(Mutants)) {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    check(Mutants::NONE);
    let result = catch_unwind(AssertUnwindSafe(|| check(Mutants::only(mutant))));
    assert!(result.is_err(), "{} was not found", mutant.id());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_has_a_name_and_a_bit_of_its_own() {
        for mutant in Mutant::ALL {
            assert_eq!(Mutant::from_id(mutant.id()), Some(mutant));
            assert!(!Mutants::NONE.has(mutant));
            let chosen = Mutant::ALL.into_iter().filter(|other| Mutants::only(mutant).has(*other));
            assert_eq!(chosen.collect::<Vec<_>>(), [mutant]);
        }
    }
}
