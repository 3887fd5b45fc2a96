//! Which backups a schedule deletes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kv_types::id::Timestamp;
use kv_types::planted;

use crate::chain::is_scheduled;
use crate::file::Header;

/// The backups beyond the newest `keep` full ones, and the oldest of those that stay. Manual backups neither count nor
/// go, and the backups that they build on stay too.
///
/// Releases before 0.5.0 did not mark scheduled backups, so generated names from before the first marked one count.
pub(super) fn expired(
    backups: &[(PathBuf, Header)],
    keep: usize,
) -> Option<(Vec<PathBuf>, Timestamp)> {
    let first: usize = backups.iter().position(is_scheduled)?;
    let is_own = |(place, backup): &(usize, &(PathBuf, Header))| {
        is_scheduled(backup)
            || *place < first && backup.0.ends_with(backup.1.file_name())
            || planted!(ManualBackupPruned)
    };
    let own = || backups.iter().enumerate().filter(is_own);
    let mut oldest: Timestamp =
        own().filter(|(_, (_, it))| it.base.is_none()).nth_back(keep - 1)?.1.1.at;
    planted!(BasePruned, oldest = oldest.after(1));
    let (mut paths, mut needed): (Vec<PathBuf>, BTreeSet<Timestamp>) = Default::default();
    // Newest first, so that an interruption leaves no incremental backup without its base.
    for entry @ (_, (path, header)) in backups.iter().enumerate().rev() {
        if is_own(&entry) && header.at < oldest && !needed.contains(&header.at) {
            paths.push(path.clone());
        } else {
            needed.extend(header.base);
        }
    }
    Some((paths, oldest))
}
