//! All mutants of the protocol, the state machine and the layers above them.

declare_mutants! {
    // Elections, terms, votes.
    /// A vote is answered before it is durable: after a crash the voter may vote again in the same
    /// term (Raft paper, figure 2).
    VoteNotPersisted = "vote-not-persisted",
    /// A voter forgets its vote when the next request of the term comes (paper 5.2).
    TwoVotesInATerm = "two-votes-in-a-term",
    /// A candidate counts votes that were given to it in an earlier term.
    StaleVoteCounted = "stale-vote-counted",
    /// A pre-candidate that becomes a candidate keeps the pre-votes as votes (thesis 9.6).
    PreVotesKept = "pre-votes-kept",
    /// The longer of two logs counts as more up to date, whatever their terms are (paper 5.4.1).
    VoteByLength = "vote-by-length",
    /// An append of an older term is obeyed.
    TermLowered = "term-lowered",
    /// Candidates begin a term without pre-votes (thesis 9.6).
    PreVoteSkipped = "pre-vote-skipped",
    /// Voters help to depose a leader that they hear (thesis 4.2.3).
    LeaderNotStuckTo = "leader-not-stuck-to",
    /// All replicas wait equally long for a leader, so that all campaign at once (paper 5.2).
    ElectionTimeoutFixed = "election-timeout-fixed",
    /// A leader that reaches no majority goes on (CheckQuorum: thesis 6.2).
    QuorumNotChecked = "quorum-not-checked",
    /// A learner or a removed replica campaigns (thesis 4.2.3).
    AnyoneCampaigns = "anyone-campaigns",

    /// A leader whose successor does not take over waits for it forever, and accepts no proposals.
    TransferNeverGivenUp = "transfer-never-given-up",
    /// Leader balancing moves a leadership without waiting for the pause.
    MovedBeforePause = "moved-before-pause",
    /// Leader balancing moves a leadership to a node that has just failed.
    MovedToFailedNode = "moved-to-failed-node",
    /// Leader balancing takes a leadership away from the node that an operator has chosen.
    OperatorChoiceIgnored = "operator-choice-ignored",
    /// A leader keeps no log for a follower that is briefly absent.
    NoLogForAbsent = "no-log-for-absent",
    /// A learner becomes a voter before it has caught up.
    LearnerPromotedEarly = "learner-promoted-early",
    /// A member is removed without `force`, although the others could not form a quorum.
    QuorumRiskIgnored = "quorum-risk-ignored",

    /// A node whose disk is full keeps its leaderships, and campaigns like others.
    FullDiskLeads = "full-disk-leads",

    // Connections.
    /// A connection that delivers nothing is kept. After a cut of the network, TCP then stays
    /// silent for about as long again.
    SilentConnectionKept = "silent-connection-kept",

    // Replication and commit.
    /// An append is acknowledged before it is durable.
    AcknowledgedBeforeSync = "acknowledged-before-sync",
    /// A leader counts itself before its own log is durable.
    LeaderCountsUnsynced = "leader-counts-unsynced",
    /// An entry of an older term is committed by counting replicas (paper 5.4.2 and figure 8).
    OldTermCommitted = "old-term-committed",
    /// A leader stops committing at an entry of an older term instead of looking beyond it.
    CommitStopsAtOldTerm = "commit-stops-at-old-term",
    /// A follower takes the commit index for its own log though it may differ from the leader's
    /// (paper, figure 2: "index of last new entry").
    CommitBeyondMatch = "commit-beyond-match",
    /// An append is accepted wherever there is an entry before it, whatever its term (paper 5.3).
    PreviousTermIgnored = "previous-term-ignored",
    /// An entry that conflicts with the leader's stays (paper 5.3).
    ConflictKept = "conflict-kept",
    /// An append truncates what follows it, though it may be an old, short one.
    ShortAppendTruncates = "short-append-truncates",
    /// An old append that reaches below what was released is appended again.
    ReleasedAppendedAgain = "released-appended-again",
    /// An acknowledgement raises `matched` of a follower, but not `next`.
    NextNotRaised = "next-not-raised",
    /// A probe that was lost is not repeated.
    ProbeNotRepeated = "probe-not-repeated",

    // Snapshots.
    /// The offer of a snapshot from an older term is obeyed.
    SnapshotTermUnguarded = "snapshot-term-unguarded",
    /// Entries behind an installed snapshot stay though they belong to another history.
    DivergentSuffixKept = "divergent-suffix-kept",

    // Members.
    /// The voters change at once instead of by a joint configuration (thesis 4.3).
    JointSkipped = "joint-skipped",
    /// A joint configuration is left before it is committed (thesis 4.3).
    JointLeftEarly = "joint-left-early",
    /// While a configuration is joint, the new voters alone elect (thesis 4.3).
    JointElectionByNew = "joint-election-by-new",
    /// While a configuration is joint, the new voters alone commit (thesis 4.3).
    JointCommitByNew = "joint-commit-by-new",
    /// A configuration stays in force though its entry was truncated (thesis 4.1).
    TruncatedConfigurationKept = "truncated-configuration-kept",
    /// A leader that is no voter any more goes on, and keeps its replica (thesis 4.2.2).
    RemovedLeaderStays = "removed-leader-stays",
    /// A replica that is given up stores a commit index for entries that it has not stored.
    CommitWithoutEntries = "commit-without-entries",
    /// A member that gossip calls down is removed from the voters, without an entry in any log.
    GossipDecidesPlacement = "gossip-decides-placement",
    /// A replica that lost its data counts for majorities as soon as it is back.
    RepairFromStalePeer = "repair-from-stale-peer",
    /// A replica goes on although its state differs from that of the majority.
    DivergenceIgnored = "divergence-ignored",

    // Requests.
    /// A retried request runs again (thesis 6.3).
    SessionTableIgnored = "session-table-ignored",
    /// A forgotten session is taken for a new one, and its requests run again (thesis 6.3). Only a
    /// few sessions are remembered, so that this happens in short runs.
    ForgottenSessionRunsAgain = "forgotten-session-runs-again",
    /// A linearizable read is served without confirming leadership (thesis 6.4).
    UnconfirmedRead = "unconfirmed-read",
    /// A read waits for a round of confirmation that began before it arrived.
    RoundBegunBefore = "round-begun-before",
    /// A confirmation counts for shards that it excepts.
    ExceptionIgnored = "exception-ignored",
    /// A new leader reads at the commit index that it knows, which may be too low (thesis 6.4, step
    /// 1).
    ReadBeforeOwnTerm = "read-before-own-term",
    /// A read does not wait until the entries that it must see are applied (thesis 6.4, step 4).
    ReadBeforeApplied = "read-before-applied",

    // Timestamps.
    /// A timestamp is issued without a confirmation of the leadership.
    OracleUnconfirmed = "oracle-unconfirmed",
    /// A new leader's timestamps start at its clock, not above those of earlier leaders.
    OracleStartsBelow = "oracle-starts-below",
    /// The clock part of timestamps stands still while the bound lags behind the wall clock.
    ClockPartStands = "clock-part-stands",
    /// A late answer to a request that was given up is used for work that came after it.
    AbandonedAnswerUsed = "abandoned-answer-used",

    // Transactions.
    /// A participant that asks about a transaction which is not decided is told that it was
    /// aborted, and no entry of the anchor makes that true.
    FenceSkipped = "fence-skipped",
    /// A question about the outcome of a transaction is answered with an abort if the leader of its
    /// anchor knows no decision, and no entry makes that true.
    OutcomeWithoutFence = "outcome-without-fence",
    /// A key is locked though a write of it is on its way.
    LockOverInFlightPut = "lock-over-in-flight-put",
    /// A new leader does not lock the keys of prepared transactions.
    PreparedLocksForgotten = "prepared-locks-forgotten",
    /// A read does not wait for the decision about the key that it reads.
    ReaderPassesPrepared = "reader-passes-prepared",
    /// A read at a timestamp does not wait for timestamps that may be on their way to earlier work.
    ReadAheadOfStamps = "read-ahead-of-stamps",
    /// A read at a timestamp does not wait for proposed writes.
    ReadPassesProposed = "read-passes-proposed",
    /// A linearizable read does not wait for writes of its key that are on their way.
    ReadPassesInFlight = "read-passes-in-flight",
    /// A batched read relies on a confirmation of the leadership that began before it arrived.
    BatchUnconfirmed = "batch-unconfirmed",
    /// A batched read does not skip a key that a prepared transaction writes.
    BatchPassesPrepared = "batch-passes-prepared",
    /// A client takes a key that a batched read has skipped for a missing one.
    SkippedKeyMissing = "skipped-key-missing",
    /// Reads of different users share a batch, and so the permissions of the first.
    BatchMixesCallers = "batch-mixes-callers",
    /// The meta group keeps its voters, whatever their zones.
    MetaIgnoresZones = "meta-ignores-zones",
    /// A new member gets replicas before it has a zone.
    NewcomerPlacedWithoutZone = "newcomer-placed-without-zone",
    /// The meta leader stays outside the preferred zone.
    PreferredZoneIgnored = "preferred-zone-ignored",
    /// Sequential and stale reads go to a random replica, however far it is.
    ReadsIgnoreDistance = "reads-ignore-distance",
    /// The anchor forgets a decision as soon as it has sent it once.
    DecisionForgottenEarly = "decision-forgotten-early",
    /// A participant that only reads drops its locks as soon as it has prepared.
    ReadLocksDroppedAtPrepare = "read-locks-dropped-at-prepare",
    /// A scan locks the keys that it finds, and not those between them.
    ScanLocksRowsOnly = "scan-locks-rows-only",
    /// A new leader does not lock the ranges of prepared transactions.
    PreparedRangesForgotten = "prepared-ranges-forgotten",
    /// A commit does not check that the keys that were read are still locked, under the same term.
    CommitWithoutReadLocks = "commit-without-read-locks",
    /// A coordinator has the anchor commit before the participants have prepared.
    AnchorBeforeParticipants = "anchor-before-participants",
    /// A participant says that it has prepared before that is committed.
    PreparedBeforeApplied = "prepared-before-applied",
    /// A client is told that its transaction is committed before that is in the log.
    DecisionBeforeApplied = "decision-before-applied",
    /// A participant that hears nothing aborts its prepared part without a question to the anchor.
    AbortsAlone = "aborts-alone",
    /// A participant that hears nothing waits for ever.
    NeverAsks = "never-asks",
    /// The locks of a silent coordinator never expire.
    LocksOutliveCoordinator = "locks-outlive-coordinator",
    /// Waits that were reported once count for a deadlock although they are over.
    StaleWaitCounts = "stale-wait-counts",
    /// A node that was polled once waits to be polled again, even if the detector is no longer in
    /// office.
    DeposedDetectorTrusted = "deposed-detector-trusted",
    /// All transactions in a deadlock give way, not only one of them.
    EverybodyGivesWay = "everybody-gives-way",

    // Reads at replicas.
    /// A replica answers a session with less than the session has seen.
    SessionTokenIgnored = "session-token-ignored",
    /// A safe time is given out above the timestamp at which a prepared transaction may commit.
    SafeTimePassesPrepared = "safe-time-passes-prepared",
    /// A safe time is given out with too low an index, while proposed writes are not applied.
    SafeTimeBeforeProposed = "safe-time-before-proposed",
    /// A replica is read at a safe time before it has applied the entries that belong to it.
    ReplicaServesBeforeApplied = "replica-serves-before-applied",

    /// A leader opens its term with a no-op, so that a new group stays at format version 0.
    TermKeepsOldLevel = "term-keeps-old-level",
    /// A new cluster starts at the oldest format version, although all its founders know the newest.
    NewClusterStartsOld = "new-cluster-starts-old",
    /// A leader opens its term with the newest format version that it knows, which other members may not.
    TermRaisesTooFar = "term-raises-too-far",

    // Typed values and expiry.
    /// An update whose result is too large for the session table runs again when it is repeated.
    UpdateRunsTwice = "update-runs-twice",
    /// A hash that is removed keeps its fields for the next one under its key.
    RemovedHashKeepsFields = "removed-hash-keeps-fields",
    /// A read judges expiry by the wall clock of the node that serves it.
    ExpiryByReadersClock = "expiry-by-readers-clock",
    /// A key that has expired exists until its row is removed.
    ExpiryWaitsForSweep = "expiry-waits-for-sweep",
    /// A listing shows keys that have expired.
    ListingShowsExpired = "listing-shows-expired",
    /// A transaction commits after a value that it has seen has expired.
    CommitAfterExpiry = "commit-after-expiry",
    /// Rounds end without a node that is away, whose hints then bring deleted keys back.
    TombstoneGoesBeforeHint = "tombstone-goes-before-hint",
    /// A read writes the older value back as a new one.
    RepairWithOlder = "repair-with-older",
    /// A version is the wall clock of one node.
    WallClockAsVersion = "wall-clock-as-version",
    /// A version from far in the future spreads.
    FutureVersionTaken = "future-version-taken",
    /// A hint goes although it came after the pass with its home.
    HintDroppedUnsent = "hint-dropped-unsent",
    /// An increment that is repeated through another node counts twice.
    RetryCountsTwice = "retry-counts-twice",
    /// A store that has lost its writes goes on under its old identity.
    ActorOutlivesItsWrites = "actor-outlives-its-writes",
    /// A write replaces siblings that its client has not seen.
    TokenCoversUnseen = "token-covers-unseen",
    /// A member leaves before it has handed over its cells.
    LeavesWithCells = "leaves-with-cells",
    /// A late push is taken after the tombstone has gone.
    StalePushTaken = "stale-push-taken",
    /// A pass leaves out a branch of the tree of hashes.
    PassSkipsBranch = "pass-skips-branch",
    /// A node that has refused a write counts towards its quorum.
    RefusedPushCounts = "refused-push-counts",
    /// A node that is no home reads its own cell in place of a home's.
    StandInBeforeHome = "stand-in-before-home",
    /// A read answers with the first cell that it got, not with the merged ones.
    ReadAnswersFirstCell = "read-answers-first-cell",
    /// The removal of a field leaves no tombstone on a node that lacks the hash.
    UnseenFieldStays = "unseen-field-stays",
    /// A listing of an eventual keyspace shows keys that have expired.
    PageShowsExpiredCell = "page-shows-expired-cell",
    /// A push that is refused or given up leaves no hint.
    LostPushLeavesNoHint = "lost-push-leaves-no-hint",
    /// A read repairs no other node.
    ReadRepairsOnlyItself = "read-repairs-only-itself",
    /// A pass of an earlier round counts for this one.
    OldPassEndsRound = "old-pass-ends-round",
    /// A change of a keyspace is done when the first shard follows it.
    FollowedByOneShard = "followed-by-one-shard",
    /// Of two keyspaces that were dropped under one name, the earlier one comes back.
    UndropTakesOldest = "undrop-takes-oldest",
    /// A keyspace that is replaced loses its grants.
    ReplaceDropsGrants = "replace-drops-grants",
    /// The key of a string that has expired counts towards the size limit for good.
    SweptKeyStillCounts = "swept-key-still-counts",
    /// The sweep of a dropped keyspace removes only what has expired.
    DroppedKeysStay = "dropped-keys-stay",
    /// A hold keeps nothing.
    HoldIgnored = "hold-ignored",
    /// Reads are allowed at a held timestamp whose versions the store drops.
    HeldVersionsCollected = "held-versions-collected",
    /// The next page of a backward listing begins one key too far.
    BackwardPageSkipsKey = "backward-page-skips-key",
    /// The renewal of a hold keeps its old time.
    HoldNotRenewed = "hold-not-renewed",
    /// The wait for a timestamp counts for no stage.
    StageLeftOut = "stage-left-out",
    /// The wait for the own disk is put down to the other replicas.
    SyncCountsAsMajority = "sync-counts-as-majority",
    /// A string that replaces a value keeps the expiry of that value.
    PutKeepsExpiry = "put-keeps-expiry",
    /// The sweep writes a key that a prepared transaction is going to write.
    SweepPassesPrepared = "sweep-passes-prepared",
    /// The sweep removes a branch, and forgets the nodes below it.
    SweepLeavesNodes = "sweep-leaves-nodes",
    /// A write beyond the end of a chunked string leaves out the chunks before it.
    ChunkGapUnfilled = "chunk-gap-unfilled",
    /// A chunked string that is removed or replaced leaves its chunks behind.
    ReplacedStringKeepsChunks = "replaced-string-keeps-chunks",
    /// A read at a timestamp joins the newest chunks of a string.
    ChunksReadAtNewest = "chunks-read-at-newest",
    /// A transaction takes a chunked string that it has updated on a draft for a missing key.
    OwnChunksUnread = "own-chunks-unread",
    /// The number of keys at a timestamp includes later writes.
    CountShowsLaterWrites = "count-shows-later-writes",
    /// The number of keys includes those that have expired and are not swept.
    CountIncludesExpired = "count-includes-expired",
    /// Two collections get the same generation.
    GenerationUsedAgain = "generation-used-again",
    /// Elements change their order when they move between an end of a list and its middle.
    ListEndsTurned = "list-ends-turned",
    /// A member with a new score stays in the order under its old one, too.
    OldScoreStays = "old-score-stays",
    /// The updates of a transaction are stored at another moment than they were tried at.
    ScriptAtCommitTime = "script-at-commit-time",

    // Overload.
    /// A client sends all its calls at once, however many are unanswered.
    WindowIgnored = "window-ignored",
    /// The calls that have waited longest in a client go first, however little time they have left.
    StaleCallsFirst = "stale-calls-first",
    /// A node runs a request whose deadline has passed in its queue.
    LateRequestRun = "late-request-run",

    // Indexes.
    /// A write leaves the old row of its key in an index.
    IndexKeepsOldRow = "index-keeps-old-row",
    /// A lookup shows rows that have expired.
    IndexShowsExpired = "index-shows-expired",
    /// An index keeps the value of a field that has expired.
    IndexKeepsExpiredField = "index-keeps-expired-field",
    /// The sweep removes an expired string, and not its row in an index.
    SweepLeavesIndexRow = "sweep-leaves-index-row",
    /// The build of an index passes the key of a prepared transaction.
    BuildPassesPrepared = "build-passes-prepared",
    /// A write leaves an index alone until it is built.
    WritePassesBuild = "write-passes-build",
    /// A shard answers lookups before it has built the index.
    IndexReadBeforeBuilt = "index-read-before-built",
    /// A lookup does not wait for prepared transactions.
    IndexReadPassesPrepared = "index-read-passes-prepared",
    /// A lookup does not wait for writes that have asked for their timestamps.
    IssuedReadPassesUnstamped = "issued-read-passes-unstamped",
    /// The rows of a dropped index stay.
    DroppedIndexKeepsRows = "dropped-index-keeps-rows",
    /// A write of one key brings a new value into a unique index.
    WriteUnchecked = "write-unchecked",
    /// A leader takes a transaction that has not checked a unique index.
    CommitUnchecked = "commit-unchecked",
    /// A transaction looks a unique value up without locking it.
    ValueNotClaimed = "value-not-claimed",
    /// A transaction looks a unique value up before it locks it.
    ProbeBeforeClaim = "probe-before-claim",
    /// A client takes a shard that a batched index read has skipped for empty.
    SkippedShardEmpty = "skipped-shard-empty",
    /// A batched index read does not skip a shard with a prepared write under the index.
    IndexBatchPassesPrepared = "index-batch-passes-prepared",
    /// A transaction gives two of its keys the same unique value.
    OwnDuplicateIgnored = "own-duplicate-ignored",
    /// A lookup in a transaction does not show the writes of that transaction.
    LookupIgnoresOwnWrites = "lookup-ignores-own-writes",

    // Meetings.
    /// The client that has waited for the shortest time gets the turn.
    LineOutOfOrder = "line-out-of-order",
    /// A new leader gives turns before all gates are back.
    LineWithoutGrace = "line-without-grace",
    /// The writes of a prepared transaction give no turns.
    PrepareWakesNobody = "prepare-wakes-nobody",
    /// The turn for a write is given only at the next tick.
    TurnWaitsForTick = "turn-waits-for-tick",
    /// A gate delivers a message that it has delivered before.
    MessageCopyDelivered = "message-copy-delivered",
    /// Messages that have waited for a gate leave in the reverse order.
    MessagesReversed = "messages-reversed",

    // Mistakes of operators.
    /// A dropped keyspace loses its keys at once, although it can be brought back.
    RetiredSwept = "retired-swept",
    /// A node goes by its own wall clock, whatever the others show.
    OwnClockFollowed = "own-clock-followed",
    /// A copy of a data directory is taken for the original if it knows the last run of that.
    EarlierCopyTrusted = "earlier-copy-trusted",
    /// A node that starts takes part before the others have judged its data directory.
    VerdictsNotAwaited = "verdicts-not-awaited",

    // Leases.
    /// A lease is as long as the time for which voters refuse others, as if all clocks ran equally
    /// fast.
    LeaseIgnoresDrift = "lease-ignores-drift",

    // Queries.
    /// `NOT NULL` is true.
    NullIsFalseUnderNot = "null-is-false-under-not",
    /// The sum of a page replaces that of the pages before.
    PartialSumReplaces = "partial-sum-replaces",
    /// A query shows keys that have expired.
    QueryShowsExpired = "query-shows-expired",

    // Rules whose breach seldom has a consequence, or none that lasts.
    /// A log releases entries whose effect is only in memory.
    ReleasedBeforeFlush = "released-before-flush",
    /// A member reports a lock that it has not stored.
    LockToldEarly = "lock-told-early",
    /// A cluster is raised when one other member is locked.
    RaisedBeforeAllLocked = "raised-before-all-locked",
    /// A new leader changes the voters before it has committed anything.
    ChangeBeforeOwnTerm = "change-before-own-term",
    /// A voter that restarts forgets the lease that it has confirmed.
    LeaseEndsWithRestart = "lease-ends-with-restart",
    /// A snapshot keeps its tables after it was sent.
    SnapshotLeftOpen = "snapshot-left-open",
    /// The oldest transaction of a deadlock gives way.
    OldestGivesWay = "oldest-gives-way",
    /// A wait behind a single write is not reported.
    WaitBehindWriteHidden = "wait-behind-write-hidden",
    /// A rollback leaves its locks to the time limit.
    RollbackKeepsLocks = "rollback-keeps-locks",
    /// A leader goes on although the majority has another state.
    LeaderTrustsOwnState = "leader-trusts-own-state",
    /// A member that is to replace itself leaves.
    ReplacedByItself = "replaced-by-itself",

    // Rights.
    /// The kept rows of one user's scan serve another's.
    KeptRowsShared = "kept-rows-shared",
    /// A range needs a right on its first key only.
    RangeEndUnchecked = "range-end-unchecked",
    /// The typed updates of a transaction need no right.
    ScriptMarkUnchecked = "script-mark-unchecked",
    /// A node starts without its copy of the rights.
    OpenAfterRestart = "open-after-restart",
    /// A cluster that was born closed is taken for an open one.
    BornOpen = "born-open",
    /// A revocation counts as done when the leader of the meta group has it.
    DoneAtTheLeader = "done-at-the-leader",
    /// A member reports rights that it has not stored.
    DoneBeforeStored = "done-before-stored",
    /// A write whose repetition is denied counts as refused.
    RepetitionDenied = "repetition-denied",
    /// A login lasts when its password is replaced.
    LoginOutlivesPassword = "login-outlives-password",
    /// The audit has no line for a denied read or write.
    DenialNotAudited = "denial-not-audited",
    /// A node that receives the users from another node loses the expiry times of tokens.
    TokenExpiryNotCopied = "token-expiry-not-copied",
    /// The backup permission also allows writes.
    BackupRoleWrites = "backup-role-writes",
    /// The token of a login stays valid after its password has changed.
    LoginTokenKept = "login-token-kept",
    /// A lookup includes a lower bound that it should exclude.
    ExcludedBoundIncluded = "excluded-bound-included",
    /// An index outlives its keyspace.
    OrphanIndexStays = "orphan-index-stays",
    /// An append has all entries that a follower lacks.
    AppendUnbounded = "append-unbounded",
    /// A node's own log is never released.
    OwnLogKept = "own-log-kept",

    // Feeds, leases and locks.
    /// The mark of a shard passes a prepared transaction.
    MarkPassesPrepared = "mark-passes-prepared",
    /// A question for a mark does not wait for the writes below it.
    MarkNotAwaited = "mark-not-awaited",
    /// A page of a feed skips the change at which the last one has ended.
    PageSkipsChange = "page-skips-change",
    /// The sweep removes an expired string without a change.
    SweepWithoutChange = "sweep-without-change",
    /// A write over an expired key does not tell its expiry.
    WriteHidesExpiry = "write-hides-expiry",
    /// A shard reads its feed from below the floor.
    FloorUnchecked = "floor-unchecked",
    /// A new feed claims to have the writes before it.
    FeedFromTheBeginning = "feed-from-the-beginning",

    // Drafts and groups.
    /// A draft forgets the second update of its key.
    DraftForgetsUpdate = "draft-forgets-update",
    /// Drafts outlast the locks that are given back for a busy key.
    DraftsKeptOverRetry = "drafts-kept-over-retry",
    /// The commit frees the shards whose keys were only read.
    UsedKeyFreed = "used-key-freed",
    /// A fetch locks only its first key.
    FetchLocksFirstKey = "fetch-locks-first-key",
    /// A transaction that has only read its drafts ends without asking their leaders.
    DraftsUnconfirmed = "drafts-unconfirmed",
    /// The leaders gather as soon as the meta leader alone has little to do.
    SpreadJudgedAlone = "spread-judged-alone",
    /// Only the meta leader knows that the leaders are spread.
    SpreadNotTold = "spread-not-told",

    // Waste, delays and order, which change no result.
    /// A read at a replica waits for a heartbeat if entries are on their way.
    CommitToldOnlyWhenIdle = "commit-told-only-when-idle",
    /// A read whose keyspace is dropped under it is refused as too old.
    DroppedCalledTooOld = "dropped-called-too-old",
    /// An idle shard sweeps in vain for as long as a hold lasts.
    SweepsUnderHold = "sweeps-under-hold",
    /// Removed values set off no compaction.
    FreedBytesForgotten = "freed-bytes-forgotten",
    /// One entry removes all strings that have expired.
    SweepUnbounded = "sweep-unbounded",
    /// One entry removes all indexed keys that have expired.
    PurgeUnbounded = "purge-unbounded",
    /// A shard sweeps in vain while a keyspace keeps its removed values.
    SweepsInRetention = "sweeps-in-retention",
    /// A shared lock goes ahead of a writer that waits.
    ReaderOvertakes = "reader-overtakes",
    /// The first cycle that is found costs a victim, not the shortest.
    FirstCycleBroken = "first-cycle-broken",
    /// A follower waits for its timeout although its leader has closed the connection.
    EndOfLeaderIgnored = "end-of-leader-ignored",
    /// A leader releases the entries behind a snapshot that it sends.
    SnapshotUnpinned = "snapshot-unpinned",
    /// The new address of a member is kept only in memory.
    AddressNotStored = "address-not-stored",
    /// An index that is built and was never finished is asked about with each heartbeat.
    UnfinishedIndexPolled = "unfinished-index-polled",
    /// A node that an old map has sent to a member's earlier address tries that one first for good.
    OldAddressDialled = "old-address-dialled",
    /// A member that knows none of the present ones ignores them for good.
    StrangerNotAsked = "stranger-not-asked",
    /// A transaction that has seen a value is told later that it has expired.
    ExpiryShownMidway = "expiry-shown-midway",
    /// Only the coordinator checks for that, so it misses a value that garbage collection has removed.
    LeaderIgnoresReadExpiry = "leader-ignores-read-expiry",
    /// A new leader whose wall clock was corrected takes the clock part far beyond the bound.
    ClockPartOutrunsBound = "clock-part-outruns-bound",
    /// A listing of an eventual keyspace that meets damage is refused as overloaded.
    DamageCalledOverload = "damage-called-overload",

    // Bounds that are missed by a little.
    /// A lease allows for a slow leader, and not for fast voters.
    LeaseAllowsForOneClock = "lease-allows-for-one-clock",
    /// A read at a replica leaves the token of its session as it is.
    ReadNotInSession = "read-not-in-session",
    /// A stale read may be twice as old as its client allows.
    StaleAgeDoubled = "stale-age-doubled",
    /// A write of an eventual keyspace is answered one node short of W.
    WriteQuorumShort = "write-quorum-short",
    /// A read of an eventual keyspace asks one node less than R.
    ReadQuorumShort = "read-quorum-short",
    /// The quorum of a single request gives way to that of its keyspace.
    OwnQuorumIgnored = "own-quorum-ignored",
    /// A raise begins when one other member knows the level.
    RaiseBegunTooEarly = "raise-begun-too-early",
    /// The word of a member about its level counts for only a millisecond.
    ReadyRaiseRefused = "ready-raise-refused",
    /// A wait that one poll has named counts as lasting.
    OnePollSuffices = "one-poll-suffices",
    /// The detector begins a poll without the answers to the last one.
    PollNotAwaited = "poll-not-awaited",
    /// The build of an index reports no more keys than it has done.
    BuildNotCounted = "build-not-counted",
    /// A lookup of a range skips the tables that lack its first value.
    RangeFilteredByStart = "range-filtered-by-start",
    /// A client sends its requests to whichever cluster answers at a member's address.
    ClusterIdUnchecked = "cluster-id-unchecked",

    // Gray failures.
    /// A leader keeps its shards although another node responds much faster.
    SlowLeaderStays = "slow-leader-stays",
    /// Followers keep a leader that takes seconds to respond, as long as it sends heartbeats.
    CrawlingLeaderFollowed = "crawling-leader-followed",
    /// A node that keeps stalling is judged only by what it does between its stalls.
    StallsForgotten = "stalls-forgotten",
    /// A leader compares its response time under load with that of idle followers.
    BusyTakenForSlow = "busy-taken-for-slow",
    /// A node that is still slow gets its leaderships back.
    SlowNodeForgiven = "slow-node-forgiven",
    /// A leader releases the entries that a follower needs right after its snapshot.
    CatchUpLogReleased = "catch-up-log-released",
    /// A follower releases the entries that a slower one still needs, and then becomes the leader.
    NextLeaderReleasesLog = "next-leader-releases-log",
    /// A leader waits for each snapshot chunk to be acknowledged before it sends the next.
    SnapshotNotPipelined = "snapshot-not-pipelined",
    /// A client that cannot reach a leader never uses a relay.
    RelayUnused = "relay-unused",
    /// A node shuts down without transferring its leaderships.
    StopsWithoutHandover = "stops-without-handover",
    /// An index serves lookups with other column types.
    OtherRulesServe = "other-rules-serve",
    /// Removing a TTL that a key does not have counts as a write.
    PersistAlwaysWrites = "persist-always-writes",
    /// A write that a unique index turns into a transaction counts twice toward the quota.
    RejectedWriteCounts = "rejected-write-counts",
    /// A feed that was enabled with `--keys-only` stores values.
    KeysOnlyFeedHasValues = "keys-only-feed-has-values",
    /// A grant on any prefix of a keyspace gives access to all of its indexes.
    AnyGrantCoversIndex = "any-grant-covers-index",

    // The etcd API.
    /// The oracle issues more timestamps in a millisecond than etcd revisions can tell apart.
    RevisionCounterOverflows = "revision-counter-overflows",
    /// The first update of an etcd key forgets its create revision.
    CreateRevisionLost = "create-revision-lost",
    /// An etcd transaction does not wait for transactions that have locked or prepared its keys.
    EtcdWritePassesLocks = "etcd-write-passes-locks",
    /// A native write of an etcd key is missing from watches.
    DirectWriteWithoutEvent = "direct-write-without-event",
    /// A retried etcd transaction runs again, and takes a second revision.
    EtcdRetryRunsAgain = "etcd-retry-runs-again",
    /// An etcd transaction that fails keeps the writes before the error.
    EtcdFailedTxnKeepsPut = "etcd-failed-txn-keeps-put",
    /// Compaction removes the version that a key has at the compaction point.
    EtcdSweepRemovesKeptVersion = "etcd-sweep-removes-kept-version",
    /// An etcd lease expires at its old deadline although it was renewed.
    EtcdRenewalIgnored = "etcd-renewal-ignored",
    /// An entry ends its search for expired etcd leases with a page, which differs between replicas.
    EtcdWorkCountedByPages = "etcd-work-counted-by-pages",
    /// The activation leaves an existing etcd key out of the history.
    EtcdOldKeySkipped = "etcd-old-key-skipped",
    /// A late conversion brings back an etcd lease that has ended.
    EtcdConversionRevivesLease = "etcd-conversion-revives-lease",

    // Transactions under contention.
    /// A wait that its coordinator has not confirmed closes a cycle on one node.
    UnconfirmedWaitCounts = "unconfirmed-wait-counts",
    /// The immediate search for a deadlock stays within one shard.
    SearchStaysOnShard = "search-stays-on-shard",
    /// The deadlock detector polls other nodes only once per tick.
    PollsWaitForTick = "polls-wait-for-tick",
    /// The youngest transaction goes to the front of a wait queue.
    YoungestServedFirst = "youngest-served-first",
    /// A retried transaction queues like a new one.
    RetryLosesElapsedTime = "retry-loses-elapsed-time",
    /// A read-only transaction commits without confirming its reads.
    ReadOnlyCommitUnconfirmed = "read-only-commit-unconfirmed",
    /// A read-only transaction confirms its reads on one shard only.
    OneShardConfirmed = "one-shard-confirmed",
    /// The error of a transaction's body is returned without confirming the reads that led to it.
    ErrorUnconfirmed = "error-unconfirmed",
    /// A leader confirms the reads of a transaction whose locks it does not have.
    ConfirmationIgnoresGrant = "confirmation-ignores-grant",
    /// A delete counts a hash whose last field has expired before the commit.
    EndIgnoresLastField = "end-ignores-last-field",

    // Cluster time.
    /// A leader issues timestamps although its clocks have jumped ahead and cluster time has not stepped yet.
    IssuesBeforeStep = "issues-before-step",
    /// A leader takes its own clock for the agreed time.
    StepsOnOwnClock = "steps-on-own-clock",
    /// A step may be longer than the limit.
    StepLimitIgnored = "step-limit-ignored",
    /// A step also skips a lag under which data was written.
    InheritedLagSkipped = "inherited-lag-skipped",
    /// A leader skips an outage again that the log has skipped already.
    StepsTwice = "steps-twice",
    /// An idle leader never raises the bound, so idle time counts as an outage.
    NoIdleRaise = "no-idle-raise",
    /// Retention counts the time that a step has skipped.
    RetentionCountsGap = "retention-counts-gap",
    /// The age of a lease includes the time that a step has skipped.
    LeaseAgeCountsGain = "lease-age-counts-gain",

    // Restores and retention of backups.
    /// A transaction of another client commits in a keyspace that is being restored.
    SealIgnoresTransactions = "seal-ignores-transactions",
    /// A seal stops only sessions that are newer than that of the restore.
    OlderSessionPassesSeal = "older-session-passes-seal",
    /// A sealed keyspace drops the writes of transactions that have already committed.
    SealDropsCommits = "seal-drops-commits",
    /// A patch skips a node of a collection whose number is unchanged, whatever its content.
    NodesComparedByNumber = "nodes-compared-by-number",
    /// A key whose TTL has changed is patched, although its copy may have expired.
    PatchIgnoresTtl = "patch-ignores-ttl",
    /// Watchers can read the changes that were recorded only for continuous backup.
    BackupFeedWatched = "backup-feed-watched",
    /// A feed that is turned on over a backup feed still serves only the backup.
    BackupFeedStaysHidden = "backup-feed-stays-hidden",
    /// A feed lacks the rows of all keys of a commit but the first on each shard.
    FeedHasOneKeyPerCommit = "feed-has-one-key-per-commit",

    // Attachments, default TTLs, quotas and tables.
    /// An update of a string detaches it from its sticky lease.
    UpdateDropsAttachment = "update-drops-attachment",
    /// A put leaves a key attached to its sticky lease.
    PutKeepsAttachment = "put-keeps-attachment",
    /// The removal of an expired field detaches a hash from its lease.
    FieldSweepDropsAttachment = "field-sweep-drops-attachment",
    /// A transaction does not see the default TTL of a value that it has created.
    DefaultTtlHidden = "default-ttl-hidden",
    /// A transaction is not charged for the zeros with which it pads a string.
    OffsetNotCharged = "offset-not-charged",
    /// A full keyspace rejects a transaction that adds nothing.
    ShrinkingTransactionRefused = "shrinking-transaction-refused",
    /// A full keyspace accepts stream entries as if they were the state of a consumer group.
    StreamEntriesExempt = "stream-entries-exempt",
    /// Cluster time follows a jump of the meta leader's monotonic clock.
    MonotonicJumpTrusted = "monotonic-jump-trusted",
    /// After such a jump, cluster time catches up with the median of clocks that disagree.
    GapCountsUnconfirmed = "gap-counts-unconfirmed",
    /// A read of an eventual keyspace reports a key as missing although none of its replicas has answered.
    StandInReportsMissingKey = "stand-in-reports-missing-key",
    /// A new replica of an eventual keyspace reports a key as missing while the former replicas are unreachable.
    NewReplicaReportsMissingKey = "new-replica-reports-missing-key",

    // Rows that corruption has destroyed.
    /// A write takes a lost key for one that does not exist.
    LostKeyCountsAsAbsent = "lost-key-counts-as-absent",
    /// A frozen replica goes on although the others have not yielded, so each has its own losses.
    ThawWithoutAsking = "thaw-without-asking",
    /// The index of an eventual keyspace still lists lost cells, so that anti-entropy does not bring them back.
    IndexKeepsLostCells = "index-keeps-lost-cells",
}
