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
    /// A gate carries out `EXEC` although a watched key has changed.
    WatchIgnored = "watch-ignored",
    /// A gate runs a command again whose outcome is unknown.
    UnknownRunsAgain = "unknown-runs-again",
    /// A gate reads the keys of one command, or of a pipeline, each at its own time.
    ReadsApart = "reads-apart",
    /// A gate acknowledges the `SET`s of a batch that has failed.
    FailedBatchAnswered = "failed-batch-answered",
    /// A gate lists a client as blocked before the leader has heard of its line.
    BlockedBeforeHeard = "blocked-before-heard",
    /// `LMOVE` reads, pushes and pops without a transaction.
    MoveApart = "move-apart",
    /// A gate drops the waiting commands of a connection that breaks.
    ArrivedCommandsDropped = "arrived-commands-dropped",
    /// A client whose connection has broken keeps waiting, and pops.
    GoneClientPops = "gone-client-pops",
    /// A blocking command ends shortly before its time limit.
    WaitEndsEarly = "wait-ends-early",
    /// A wake-up for one key counts as a look at all keys of a blocking command.
    UnseenKeyEmpty = "unseen-key-empty",
    /// The message of a transaction leaves at once.
    PublishedBeforeCommit = "published-before-commit",
    /// A gate confirms a subscription before the leader has heard of it.
    SubscribedBeforeHeard = "subscribed-before-heard",
    /// A pattern gets all messages that reach its gate.
    PatternHearsAll = "pattern-hears-all",
    /// A gate commits the writes of several users as the first of them.
    MixedBatch = "mixed-batch",
    /// A gate sends an invalidation before the reply that it concerns.
    InvalidationOvertakes = "invalidation-overtakes",
    /// A member of a group is answered whether the commit succeeds or not.
    AnsweredBeforeGroup = "answered-before-group",
    /// A member of a group runs again alone after the group has committed.
    MemberRunsTwice = "member-runs-twice",
    /// A batch sets keys without their lifetimes.
    BatchDropsLifetime = "batch-drops-lifetime",
    /// The wait for the clients of the last pipelines has no deadline.
    CrowdAwaitedForEver = "crowd-awaited-for-ever",
    /// Pipelined writes share a commit although a change feed would merge or reorder them.
    SharingIgnoresFeed = "sharing-ignores-feed",
    /// A unique index checks only the final state of a pipeline.
    SharingIgnoresUnique = "sharing-ignores-unique",
    /// Pipelined pops from different sets use the same random seed.
    PopsShareSeed = "pops-share-seed",
    /// A TTL starts before its command arrived, because it joins an open transaction.
    LateMemberOldClock = "late-member-old-clock",
    /// The messages of a transaction overtake those of the one before it.
    PublishedUnordered = "published-unordered",
    /// A slow script restarts without rolling back its writes.
    SlowScriptNotUndone = "slow-script-not-undone",
    /// A node without a quorum still names itself to Redis clients as their master.
    IsolatedNodeNamesItself = "isolated-node-names-itself",
    /// `RENAME` and `COPY` give a persistent key the default TTL.
    CopyTakesDefaultTtl = "copy-takes-default-ttl",
    /// Redis `SELECT` creates a keyspace that inherits the tables of a dropped one.
    SelectSkipsVacate = "select-skips-vacate",
}
