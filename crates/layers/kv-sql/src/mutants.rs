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
    /// A plan leaves out the upper bound of a range.
    BoundOffByOne = "bound-off-by-one",
    /// A query with a limit examines only so many keys.
    LimitBeforeFilter = "limit-before-filter",
    /// A query takes a new timestamp for each page.
    TimestampPerPage = "timestamp-per-page",
    /// An update searches its rows in a snapshot, without locks.
    PrefixUnlocked = "prefix-unlocked",
    /// A query in a transaction sees the stored rows of keys that this has written.
    QueryIgnoresOwnWrites = "query-ignores-own-writes",
    /// A query in descending order reads its ranges in ascending order.
    SpansAscend = "spans-ascend",
    /// A statement that fails halfway is committed.
    HalfStatementCommits = "half-statement-commits",
    /// A SQL write treats a value that it cannot read as NULL.
    UnreadableIsNull = "unreadable-is-null",
    /// A SQL update of a JSON row clears the TTL of its key.
    UpdateClearsTtl = "update-clears-ttl",
    /// A SQL statement runs again after a commit whose outcome is unknown.
    UnknownCommitRetried = "unknown-commit-retried",
    /// After an error in a SQL transaction, later statements commit on their own.
    FailedTransactionForgotten = "failed-transaction-forgotten",
    /// An undrop under a new name leaves the SQL tables behind.
    RenamedKeyspaceLosesTables = "renamed-keyspace-loses-tables",
}
