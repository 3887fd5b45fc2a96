//! Which backups a schedule deletes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kv_types::id::Timestamp;
use kv_types::planted;

use super::Schedule;
use crate::chain::is_scheduled;
use crate::file::Header;
use crate::mutants::Mutant;

/// The backups to delete, and the oldest scheduled one that stays. Manual backups neither count nor go, and the backups
/// that they build on stay too.
///
/// The newest `keep` full backups stay. Restores and repairs cause extra ones, which must not shorten the time that can
/// be recovered, so the newest `keep` that are a whole period apart stay as well.
pub(super) fn expired(
    backups: &[(PathBuf, Header)],
    schedule: &Schedule,
) -> Option<(Vec<PathBuf>, Timestamp)> {
    let is_own = |backup: &(PathBuf, Header)| {
        planted!(Mutant::ManualBackupPruned, return true);
        is_scheduled(backup)
    };
    let own = backups.iter().filter(|backup| is_own(backup)).map(|(_, header)| header);
    let full: Vec<Timestamp> =
        own.filter(|header| header.base.is_none()).map(|header| header.at).collect();
    let mut recent_from = full[full.len().checked_sub(schedule.keep)?];
    let mut regular = full;
    let period_ms = schedule.every.as_millis() as u64;
    regular.dedup_by(|later, earlier| later.millis() - earlier.millis() < period_ms);
    regular.drain(..regular.len().saturating_sub(schedule.keep));
    let oldest = *regular.first()?;
    planted!(Mutant::BasePruned, (recent_from, regular) = (recent_from.after(1), Vec::new()));
    let (mut paths, mut needed): (Vec<PathBuf>, BTreeSet<Timestamp>) = Default::default();
    let mut bases: Vec<PathBuf> = Vec::new();
    // An interruption must leave no incremental backup without its base, and no gap after a full backup that is left.
    // So the former go newest first, and then the latter oldest first.
    for backup @ (path, header) in backups.iter().rev() {
        let is_old = header.at < recent_from && !regular.contains(&header.at);
        if is_own(backup) && is_old && !needed.contains(&header.at) {
            if header.base.is_some() { &mut paths } else { &mut bases }.push(path.clone());
        } else {
            needed.extend(header.base);
        }
    }
    paths.extend(bases.into_iter().rev());
    Some((paths, oldest))
}
