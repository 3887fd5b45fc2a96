//! The [mutants](kv_types::mutants) of restores, backup histories and patches.

kv_types::declare_mutants! {
    /// A runner builds on the newest file without checking that the cluster has written it.
    RecordNotChecked = "record-not-checked",
    /// A runner takes every file from the recorded one on for part of its own history.
    RecordComparedByOrder = "record-compared-by-order",
    /// The first change file after a rollback has all keys, but does not remove those of the abandoned history.
    ForkWithoutClear = "fork-without-clear",
    /// A restore checks that its keyspaces are empty only before it seals them.
    EmptyBeforeSeal = "empty-before-seal",
    /// A resumed restore keeps the keys that it has loaded from another backup.
    ResumeMergesBackups = "resume-merges-backups",
    /// A bulk read loses the TTLs of hash fields.
    FieldExpiryLost = "field-expiry-lost",
    /// Patches are applied to a snapshot from the middle of their period.
    PatchOnLaterBase = "patch-on-later-base",
    /// A resumed restore applies the patches of its last file again.
    PatchRepeated = "patch-repeated",
    /// After a restore, etcd revisions continue from those of the backup, although the source has used later ones.
    EtcdMarginMissing = "etcd-margin-missing",
    /// Pruning deletes the full backup that the oldest remaining change files need.
    BasePruned = "base-pruned",
    /// A restore continues past a missing change file.
    ChangeFileSkipped = "change-file-skipped",
    /// Continuous backup takes a feed that has lost changes for one without changes.
    FeedGapIgnored = "feed-gap-ignored",
    /// A scheduled backup counts as complete without being read back.
    UnverifiedBackupKept = "unverified-backup-kept",
    /// Undelete replaces a key that was written again after its preview.
    UndeleteOverwrites = "undelete-overwrites",
    /// A key of a chain gets its items from the oldest file.
    OldestFileCounts = "oldest-file-counts",
    /// A damaged block of a backup is read.
    BackupChecksumIgnored = "backup-checksum-ignored",
    /// A backup reads collections as they are, not as they were.
    ElementsReadLate = "elements-read-late",
    /// A backup loses a field between two pages.
    PageSkipsName = "page-skips-name",
    /// A restore sets the default TTL before it writes the keys.
    SettingsBeforeKeys = "settings-before-keys",
    /// A restore takes a keyspace that has keys.
    RestoreOverKeys = "restore-over-keys",
    /// A restore sets the default TTL while participants still have its last writes prepared.
    SettingsBeforeParticipants = "settings-before-participants",
    /// A resumed import pushes elements a second time.
    ListNotTrimmed = "list-not-trimmed",
    /// An import notes a round before it is stored.
    BookmarkBeforeRound = "bookmark-before-round",
    /// A repeated round adds to a key that it has given another type.
    ReplacedRecordsWritten = "replaced-records-written",
    /// Only the last sibling of a round is stored.
    LastSiblingOnly = "last-sibling-only",
    /// An import is not checked against the types in the store.
    StoredKindsIgnored = "stored-kinds-ignored",
    /// A backup contains leased keys, whose copies then never expire.
    BackupKeepsLeasedKeys = "backup-keeps-leased-keys",
    /// A restore rebuilds a unique index as an ordinary one.
    RestoredIndexNotUnique = "restored-index-not-unique",
    /// A restore does not advance cluster time past the source's.
    RestoreDoesNotAdvance = "restore-does-not-advance",
    /// A restore whose files are missing or corrupt silently goes to an earlier restore point.
    OlderPointRestored = "older-point-restored",
    /// Retention counts and deletes manual backups.
    ManualBackupPruned = "manual-backup-pruned",
    /// A backup includes a sticky key that was updated.
    BackupKeepsStickyKeys = "backup-keeps-sticky-keys",
}
