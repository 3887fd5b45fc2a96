//! The [mutants](kv_types::mutants) of the etcd API.

kv_types::declare_mutants! {
    /// A cancelled watch is told that everything up to the present is compacted.
    EtcdCompactedAtPresent = "etcd-compacted-at-present",
    /// A read without a quorum takes each page at the replica's newest revision.
    ReplicaPagesDiffer = "replica-pages-differ",
    /// A key that names an unknown lease is never deleted.
    EtcdLinkOutlivesLease = "etcd-link-outlives-lease",
    /// A native lease deletes its etcd keys after their lease was converted.
    EtcdKeyStaysWithNativeLease = "etcd-key-stays-with-native-lease",
    /// A write does not wake a watch whose range has a shorter prefix than another one's.
    EtcdWatchNotWoken = "etcd-watch-not-woken",
    /// A range in an etcd transaction misses the transaction's earlier writes.
    EtcdOverlayMissing = "etcd-overlay-missing",
    /// An etcd watch reports progress before it has sent all events up to that revision.
    EtcdProgressEarly = "etcd-progress-early",
    /// An etcd lease expires before the TTL that its client was told.
    EtcdLeaseExpiresEarly = "etcd-lease-expires-early",
    /// An etcd lock is granted when the previous waiter leaves, although an earlier one still holds it.
    EtcdLockSkipsHolder = "etcd-lock-skips-holder",
}
