//! The [mutants](kv_types::mutants) of the Redis frontend.

kv_types::declare_mutants! {
    /// `WATCH` compares only versions, and misses a hash field that has expired.
    WatchIgnoresLength = "watch-ignores-length",
    /// `DEL` counts the keys that existed when it locked them, not at its commit.
    CountAtLockTime = "count-at-lock-time",
    /// A script's `DEL` commits although a key that it counted has expired.
    ScriptDeleteIgnoresExpiry = "script-delete-ignores-expiry",
    /// A hash field that expires while it is being copied arrives without a TTL.
    CopyKeepsExpiredField = "copy-keeps-expired-field",
}
