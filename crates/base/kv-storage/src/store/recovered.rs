//! The state from which a node starts: the log, compared with the applied state.
//!
//! Only durable log entries are ever applied, and the log is released only up to entries that are
//! durable in the tables. So after any crash:
//!
//! - the log begins at or before the applied entry, and reaches at least as far;
//! - its entry there has the applied entry's *term*. If not, its entries are of another history:
//!   the applied state came from elsewhere and replaced them, and the crash came before the log was
//!   told. They are given up.
//!
//! A log that ends before the applied entry has lost its end, which the log alone cannot always
//! tell. A floor was applied and durable before the log was released up to there. So if a floor is
//! behind the applied entry, or is another entry of the same index, the tree has lost something.
//!
//! # A state that came from elsewhere
//!
//! When a snapshot is installed, the tree is told first, and when that is durable, the log: it is
//! released up to the *installed* entry, which it may not reach or may contradict. The tree
//! remembers which entry that was. A crash between the two leaves a floor before the installed
//! entry, so the floor says whether the log was told:
//!
//! - A floor at or behind the installed entry: the log was told, and everything above holds. If it
//!   ends before what is applied, it has lost its end.
//! - A floor before the installed entry, and the log holds the very entry that was installed:
//!   telling the log would change nothing behind it. Everything above holds as well.
//! - A floor before the installed entry, and the log ends before it or holds another entry there.
//!   Then nothing in the log is needed: it is reset, to begin and end at the installed entry, and
//!   keeps its hard state. Entries behind the installed one come into the log only after the log
//!   was told, and later records are durable later. So nothing behind it can have been applied; if
//!   something was, the log has lost the record of the installation.
//!
//! # A shard that was removed
//!
//! Here too the tree is told first, and remembers the removal until the shard has a state again. If
//! the log of such a shard has a floor, the floor dates from before the removal: a log that begins
//! anew has none until its entries were applied and flushed. It is reset to nothing but the hard
//! state. Without a floor the log holds every entry from the first one on. They may be old, too,
//! but they are the group's, and can be applied again.
//!
//! If the tree has neither a state nor a removal for a shard whose log has a floor, the tree has
//! lost the shard.

use std::collections::BTreeMap;

use kv_types::id::{LogId, LogIndex, ShardId, Term};
use kv_types::storage::{HardState, RecoveredGroup, StorageDamage};

use crate::engine::Held;
use crate::log::LogGroup;
use crate::mutants::Mutants;

/// Result of comparing the log and the applied state.
#[derive(Debug, Default)]
pub(crate) struct Joined {
    pub(crate) groups: BTreeMap<ShardId, RecoveredGroup>,
    /// Groups whose log must be cut to begin and end at the applied entry, which may be none.
    pub(crate) resets: BTreeMap<ShardId, LogId>,
}

/// Joins each group's log with its applied state.
///
/// # Errors
/// [`StorageDamage`] if one of the two has lost something.
pub(crate) fn join(
    mut logs: BTreeMap<ShardId, LogGroup>,
    held: &BTreeMap<ShardId, Held>,
    mutants: Mutants,
) -> Result<Joined, StorageDamage> {
    let mut joined = Joined::default();
    for shard in held.keys() {
        logs.entry(*shard).or_default();
    }
    for (shard, LogGroup { hard_state, floor, entries }) in logs {
        let held = held.get(&shard).copied().unwrap_or_default();
        let applied = held.applied;
        let mut group = RecoveredGroup {
            transactions: Default::default(),
            level: Default::default(),
            hard_state,
            floor,
            entries,
            applied,
            configuration: None,
            is_removed: held.is_removed,
        };
        let is_reset = match () {
            () if held.is_removed => floor.index > LogIndex::default(),
            () if is_unheard(&group, held.installed) => match applied == held.installed {
                true => true,
                false => return Err(lost(shard, applied, floor, last_of(&group))),
            },
            () => {
                check(shard, &group)?;
                let agrees = term_at(&group, applied) == Some(applied.term);
                !agrees && !planted!(mutants, AppliedTermIgnored)
            }
        };
        if is_reset {
            group.floor = applied;
            group.entries.clear();
            joined.resets.insert(shard, applied);
        }
        let commit = group.hard_state.commit.max(applied.index);
        let end = last_of(&group).index;
        group.hard_state = HardState { commit: commit.min(end), ..group.hard_state };
        // A removed shard without any record in the log has nothing left.
        if !(held.is_removed && group == RecoveredGroup::default()) {
            joined.groups.insert(shard, group);
        }
    }
    Ok(joined)
}

/// Returns true if the log has no record of an installed state, and needs one.
fn is_unheard(group: &RecoveredGroup, installed: LogId) -> bool {
    group.floor.index < installed.index && term_at(group, installed) != Some(installed.term)
}

/// Checks that neither the log nor the applied state has lost something.
fn check(shard: ShardId, group: &RecoveredGroup) -> Result<(), StorageDamage> {
    let (applied, floor, last) = (group.applied, group.floor, last_of(group));
    let is_behind = applied.index < floor.index;
    let contradicts = applied.index == floor.index && applied.term != floor.term;
    match is_behind || contradicts || last.index < applied.index {
        true => Err(lost(shard, applied, floor, last)),
        false => Ok(()),
    }
}

fn last_of(group: &RecoveredGroup) -> LogId {
    group.entries.last().map_or(group.floor, |entry| entry.id)
}

/// The term of the entry at the index of `id`, which is at or behind the floor, if the log reaches
/// so far.
fn term_at(group: &RecoveredGroup, id: LogId) -> Option<Term> {
    let count = (id.index.0 - group.floor.index.0) as usize;
    let Some(before) = count.checked_sub(1) else { return Some(group.floor.term) };
    group.entries.get(before).map(|entry| entry.id.term)
}

fn lost(shard: ShardId, applied: LogId, floor: LogId, last: LogId) -> StorageDamage {
    let (file, what) = match applied.index <= floor.index {
        true => (
            crate::engine::TREE_FOLDER,
            format!("{shard} is applied up to {applied}, but the log begins behind {floor}"),
        ),
        false => {
            ("wal-*.log", format!("{shard} is applied up to {applied}, but the log ends at {last}"))
        }
    };
    StorageDamage { file: file.into(), offset: 0, what }
}
