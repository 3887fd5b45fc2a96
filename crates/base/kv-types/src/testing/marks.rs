//! Named points in the protocols, where the simulator strikes and which it counts.
//!
//! Faults that come by the clock seldom hit a window of a millisecond, and nobody sees which rare branch no run takes.
//! So the code says `mark!` where one step of a protocol is done and the next is not.
//!
//! Only the simulator [listens](listen). A feature would take the marks out of other programs, but then every crate
//! would be built twice. Without a listener a mark is one branch that is never taken.

use once_cell::race::OnceRef;

#[doc(hidden)]
#[macro_export]
macro_rules! mark {
    ($mark:ident) => {
        $crate::marks::reach($crate::marks::Mark::$mark)
    };
}

macro_rules! marks {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal,)*) => {
        /// A point in a protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mark {
            $($(#[doc = $doc])* $variant,)*
        }

        /// The name of each mark, in the order of their numbers.
        pub const NAMES: &[&str] = &[$($name,)*];
    };
}

marks! {
    // Elections and replication.
    /// A replica has voted for itself.
    Campaigned = "campaigned",
    /// A replica has given its vote to another.
    Voted = "voted",
    /// A leader has appended the first entry of its term.
    Elected = "elected",
    /// A leader steps down, because no quorum answers.
    QuorumLost = "quorum-lost",
    /// A leader has told another replica to campaign.
    SuccessorNamed = "successor-named",
    /// A leader goes on, because its successor did not take over.
    TransferGivenUp = "transfer-given-up",
    /// A follower has replaced entries.
    LogTruncated = "log-truncated",
    /// A write became durable after its entries were replaced or released.
    StaleAppendDurable = "stale-append-durable",

    // Storage, snapshots and repair.
    /// A node has been made from what its disk held.
    Started = "started",
    /// Applied state has reached the disk.
    Flushed = "flushed",
    /// The log may forget old entries.
    LogReleased = "log-released",
    /// A leader has begun to send a snapshot.
    SnapshotBegun = "snapshot-begun",
    /// The receiver of a snapshot has not answered.
    SnapshotGivenUp = "snapshot-given-up",
    /// A replica has a whole snapshot, and begins to install it.
    SnapshotStaged = "snapshot-staged",
    /// The state is that of a snapshot, and the log not yet.
    SnapshotInstalled = "snapshot-installed",
    /// A node has found its data damaged.
    DamageFound = "damage-found",
    /// A replica that had lost data may vote again.
    SuspectCleared = "suspect-cleared",
    /// All replicas of a damaged node are whole.
    RepairEnded = "repair-ended",
    /// A replica gives up a state that differs from the others'.
    Quarantined = "quarantined",

    // Members and upgrades.
    /// A founder begins to store the record of its cluster.
    ClusterFormed = "cluster-formed",
    /// The meta group has been asked to change the members.
    MembersProposed = "members-proposed",
    /// A leader has appended a change of its group.
    ConfigurationAppended = "configuration-appended",
    /// A leader goes from the joint configuration to the new one.
    JointLeft = "joint-left",
    /// A shard has moved, and the map does not say so yet.
    PlacementReported = "placement-reported",
    /// A node begins to remove the data of a replica.
    ReplicaGivenUp = "replica-given-up",
    /// A node has learned that it is no member any more.
    Removed = "removed",
    /// A node begins to lock its data against older releases.
    DirectoryLocked = "directory-locked",
    /// A leader has proposed a new level.
    LevelProposed = "level-proposed",
    /// A replica has applied a new level.
    LevelRaised = "level-raised",

    // Timestamps and transactions.
    /// The oracle has asked its log for more timestamps.
    BoundProposed = "bound-proposed",
    /// A leader has proposed to forget old versions.
    WatermarkProposed = "watermark-proposed",
    /// A client has asked the anchor for its decision.
    AllPrepared = "all-prepared",
    /// The anchor has told its decision to the participants.
    DecisionTold = "decision-told",
    /// A participant has proposed the decision that it was told.
    FinishProposed = "finish-proposed",
    /// The anchor has proposed to forget decisions.
    DecisionForgotten = "decision-forgotten",
    /// A prepared shard has heard nothing, and asks.
    AnchorAsked = "anchor-asked",
    /// The anchor aborts a transaction that it does not know.
    AbortPresumed = "abort-presumed",
    /// A leader has taken the locks from a client that is silent, or has waited for too long.
    SilentTransactionDropped = "silent-transaction-dropped",
    /// The detector has chosen a victim.
    DeadlockFound = "deadlock-found",
    /// A client asks how an unanswered write ended.
    OutcomeAsked = "outcome-asked",
    /// A client has learned that its session is gone.
    SessionExpired = "session-expired",

    // Safety nets, which would hide the failure of a first attempt.
    /// A leader takes entries for lost, and probes their follower.
    AppendRepeated = "append-repeated",
    /// A node asks all others for the timestamps that the oracle has not sent.
    OracleAskedAgain = "oracle-asked-again",
    /// The anchor finds a decision that it has not told.
    DecisionFound = "decision-found",
    /// The anchor tells its decision again.
    DecisionRepeated = "decision-repeated",
    /// A client has waited in vain for a node.
    AttemptTimedOut = "attempt-timed-out",

    // Catalogs, sweeps and eventual keyspaces.
    /// A leader has proposed new keyspaces to its shard.
    CatalogProposed = "catalog-proposed",
    /// A leader has proposed new indexes to its shard.
    SchemaProposed = "schema-proposed",
    /// A node has new rights, which it has not stored yet.
    RightsLearned = "rights-learned",
    /// A leader begins to remove what has expired or was dropped.
    SweepBegun = "sweep-begun",
    /// A node begins to tell a peer the writes that it missed.
    HintsHandedOver = "hints-handed-over",
    /// A read has found copies that differ.
    ReadRepaired = "read-repaired",
    /// A node begins to compare its eventual keys with a peer's.
    ComparisonBegun = "comparison-begun",
    /// A participant of a transaction has proposed its prepare entry.
    PrepareProposed = "prepare-proposed",

    // New failpoints go at the end: recorded seeds depend on the numbers of the others.
    /// A leader has begun to transfer its leadership, and accepts no proposals.
    HandoverBegun = "handover-begun",
    /// The receiver of a snapshot has rejected it.
    SnapshotRefused = "snapshot-refused",
    /// A node has told the meta leader that it has stored the newest permissions.
    RightsReported = "rights-reported",
    /// A node has learned that a keyspace was dropped, purged or restored, and its shards have not.
    KeyspaceDropped = "keyspace-dropped",
    /// All shards have built an index, and its client has yet to enforce or finish it.
    IndexBuilt = "index-built",
    /// An SQL transaction has made its writes, and is about to commit.
    StatementWritten = "statement-written",
    /// A watch has commits that its caller has not seen yet.
    ChangesMerged = "changes-merged",
    /// The reaper has found a lease expired, and is about to end it.
    LeaseExpiring = "lease-expiring",
    /// A guarded transaction has found its lock held, and has yet to lock the holder's key.
    LockGuarded = "lock-guarded",
    /// A backup has listed a page of keys, and has yet to read their values.
    BackupListed = "backup-listed",
    /// A follower has begun to ignore a leader that is too slow.
    LeaderIgnored = "leader-ignored",
    /// A flush has written its table, which the manifest does not list yet.
    TableWritten = "table-written",
    /// A compaction has written its tables, and is about to replace their inputs.
    Compacted = "compacted",
    /// A replica has recognized a retried write, and repeats its result.
    RetryRecognized = "retry-recognized",
    /// A Redis command has run in a transaction that it shares with others, and waits for the commit.
    TransactionShared = "transaction-shared",
    /// A Redis frontend that is stopping or has no quorum sends a client elsewhere.
    DiscoveryRefused = "discovery-refused",
    /// An etcd watch has caught up, and is about to say so.
    EtcdProgress = "etcd-progress",
    /// An etcd lock or election has seen a change among the contenders before it.
    EtcdContenderGone = "etcd-contender-gone",
}

static LISTENER: OnceRef<'static, fn(Mark)> = OnceRef::new();

/// Has `listener` called at every mark, on the thread that reaches it. The first listener of a process stays.
pub fn listen(listener: &'static fn(Mark)) {
    LISTENER.get_or_init(|| listener);
}

/// Tells the listener, if there is one.
#[inline]
pub fn reach(mark: Mark) {
    if let Some(listener) = LISTENER.get() {
        listener(mark);
    }
}
