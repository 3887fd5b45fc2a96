//! The [mutants](kv_types::mutants) of SQL.

kv_types::declare_mutants! {
    /// Writers lock a range without queueing, so any two of them deadlock.
    WritersNotQueued = "writers-not-queued",
    /// A write trusts that the row which it found in a unique index still has the value once it is locked.
    HolderNotRechecked = "holder-not-rechecked",
    /// A write does not lock a unique value that no row has.
    AbsenceNotClaimed = "absence-not-claimed",
    /// A write trusts a lookup that is older than its lock on the unique value.
    LookupOlderThanClaim = "lookup-older-than-claim",
    /// A write relies on a unique index that was dropped while it waited for a lock.
    DroppedIndexTrusted = "dropped-index-trusted",
    /// `DELETE` reports rows that expired before its commit.
    DeleteReportsExpired = "delete-reports-expired",
    /// `DELETE` with a `LIMIT` commits although a row that it chose has expired.
    LimitIgnoresExpiry = "limit-ignores-expiry",
}
