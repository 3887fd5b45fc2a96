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
}
