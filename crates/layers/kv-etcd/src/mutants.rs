//! The [mutants](kv_types::mutants) of the etcd API.

kv_types::declare_mutants! {
    /// A cancelled watch is told that everything up to the present is compacted.
    EtcdCompactedAtPresent = "etcd-compacted-at-present",
    /// A read without a quorum takes each page at the replica's newest revision.
    ReplicaPagesDiffer = "replica-pages-differ",
    /// The keys that were attached to a lease of release 0.4.0 after the upgrade outlive it.
    EtcdLinkOutlivesLease = "etcd-link-outlives-lease",
    /// A write does not wake a watch whose range has a shorter prefix than another one's.
    EtcdWatchNotWoken = "etcd-watch-not-woken",
}
