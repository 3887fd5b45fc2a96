//! The [mutants](kv_types::mutants) of watches, leases and locks.

kv_types::declare_mutants! {
    /// A watch gives out changes before all shards have reached them.
    WatchPassesShard = "watch-passes-shard",
    /// A watch resumes one commit too far.
    CursorTooFar = "cursor-too-far",
    /// A renewal brings an ended lease back.
    RenewalAfterEnd = "renewal-after-end",
    /// The reaper ends a lease that was renewed since it looked.
    ReaperIgnoresRenewal = "reaper-ignores-renewal",
    /// The end of a lease removes a key that was written since it was attached.
    ReaperIgnoresVersion = "reaper-ignores-version",
    /// A key is attached to a lease that has ended.
    AttachedAfterEnd = "attached-after-end",
    /// A guard looks at the holder, and does not lock it.
    GuardTakesNoLock = "guard-takes-no-lock",
    /// A waiter holds the lock as soon as the one before it has gone.
    WaiterJumpsLine = "waiter-jumps-line",
    /// Leases expire by cluster time, which runs fast after an outage.
    ReaperTrustsClusterTime = "reaper-trusts-cluster-time",
    /// A lease whose expiry is blocked delays all others.
    ReaperAwaitsAllExpiries = "reaper-awaits-all-expiries",
    /// An undrop brings back the keys of a lease that has ended.
    DroppedKeyOutlivesLease = "dropped-key-outlives-lease",
    /// The end of a lease deletes a key that was rewritten just before it was locked.
    LeaseEndSkipsRecheck = "lease-end-skips-recheck",
}
