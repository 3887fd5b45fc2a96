//! The [mutants](kv_types::mutants) of the etcd API.

kv_types::declare_mutants! {
    /// A cancelled watch is told that everything up to the present is compacted.
    EtcdCompactedAtPresent = "etcd-compacted-at-present",
    /// A read without a quorum takes each page at the replica's newest timestamp.
    ReplicaPagesDiffer = "replica-pages-differ",
}
