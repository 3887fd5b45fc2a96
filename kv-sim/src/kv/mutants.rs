//! Where each mutant is to be found, and by which check.
//!
//! Mutants of the storage that are not here are found by its own tests.

use kv_etcd::mutants::Mutant as Etcd;
use kv_gate::mutants::Mutant as Gate;
use kv_sql::mutants::Mutant as Sql;
use kv_storage::mutants::Mutant as Storage;
use kv_transfer::mutants::Mutant as Transfer;
use kv_types::mutants::Mutant as Core;
use kv_watch::mutants::Mutant as Watch;

use crate::protocol::Mutant;

/// Builds the table. Each line has a mutant, a scenario and seed that expose it, and the check that fails.
macro_rules! mutants {
    ($($layer:ident::$defect:ident: $scenario:literal, $seed:literal, $check:literal;)*) => {
        &[$(Mutant {
            id: $layer::$defect.id(),
            summary: $layer::$defect.summary(),
            scenario: concat!("sim-scenarios/", $scenario, ".toml"),
            seed: $seed,
            check: $check,
        },)*]
    };
}

/// All that the simulator must find, as `kv-sim zoo --list` prints it.
pub(super) const ALL: &[Mutant] = mutants! {
    Core::VoteNotPersisted: "zoo/lost-votes", 1, "one-leader-per-term";
    Core::TwoVotesInATerm: "zoo/elections", 0, "one-leader-per-term";
    Core::StaleVoteCounted: "zoo/elections", 3, "one-leader-per-term";
    Core::PreVotesKept: "zoo/elections", 0, "one-leader-per-term";
    Core::VoteByLength: "zoo/elections", 2, "contradiction";
    Core::TermLowered: "zoo/elections", 0, "panic";
    Core::PreVoteSkipped: "raft/asymmetric", 0, "one-way-partition";
    Core::LeaderNotStuckTo: "raft/bridge", 0, "bridge";
    Core::ElectionTimeoutFixed: "zoo/lockstep", 0, "convergence";
    Core::QuorumNotChecked: "raft/asymmetric", 0, "one-way-partition";
    Core::FullDiskLeads: "storage/one-full-disk", 1, "disk-full";
    Core::SilentConnectionKept: "raft/cuts", 0, "partition";
    Core::AcknowledgedBeforeSync: "zoo/lost-votes", 3, "same-entries";
    Core::LeaderCountsUnsynced: "zoo/lost-votes", 0, "same-entries";
    Core::OldTermCommitted: "zoo/elections", 0, "commit-rule";
    Core::CommitStopsAtOldTerm: "zoo/elections", 0, "convergence";
    Core::CommitBeyondMatch: "zoo/elections", 1, "same-entries";
    Core::PreviousTermIgnored: "zoo/elections", 0, "same-entries";
    Core::ConflictKept: "zoo/elections", 0, "same-entries";
    Core::ShortAppendTruncates: "zoo/elections", 1, "contradiction";
    Core::ReleasedAppendedAgain: "zoo/snapshots", 1, "same-entries";
    Core::NextNotRaised: "zoo/elections", 0, "panic";
    Core::ProbeNotRepeated: "zoo/elections", 0, "convergence";
    Core::SnapshotTermUnguarded: "zoo/snapshots", 19, "panic";
    Core::DivergentSuffixKept: "zoo/snapshots", 56, "panic";
    Core::RepairFromStalePeer: "storage/repair-under-crashes", 29, "same-entries";
    Core::AnyoneCampaigns: "zoo/moves", 3, "members-lead";
    Core::JointSkipped: "zoo/moves", 0, "quorums-overlap";
    Core::JointLeftEarly: "zoo/moves", 1, "members-lead";
    Core::JointElectionByNew: "zoo/moves", 11, "one-leader-per-term";
    Core::JointCommitByNew: "zoo/moves", 0, "members-lead";
    Core::TruncatedConfigurationKept: "marks/truncated-change", 3, "voters";
    Core::RemovedLeaderStays: "zoo/moves", 3, "convergence";
    Core::CommitWithoutEntries: "regression/unstored-commit", 0, "stored-first";
    Core::GossipDecidesPlacement: "zoo/long-partition", 0, "same-entries";
    Core::DivergenceIgnored: "storage/state-divergence", 1, "convergence";
    Core::ReleasedBeforeFlush: "marks/move", 0, "stored-first";
    Core::LockToldEarly: "marks/raise", 0, "stored-first";
    Core::RaisedBeforeAllLocked: "marks/raise", 3, "levels";
    Core::ChangeBeforeOwnTerm: "zoo/moves", 0, "voters";
    Core::LeaseEndsWithRestart: "marks/lease", 0, "voters";
    Core::SnapshotLeftOpen: "zoo/snapshots", 1, "convergence";
    Core::OldestGivesWay: "txn/crowded", 0, "transaction-steps";
    Core::WaitBehindWriteHidden: "txn/steps", 0, "steps";
    Core::RollbackKeepsLocks: "txn/crowded", 0, "safety-nets";
    Core::LeaderTrustsOwnState: "storage/state-divergence", 0, "divergence";
    Core::ReplacedByItself: "membership/careless", 0, "changes";
    Core::SessionTableIgnored: "smoke/lossy-network", 0, "linearizability";
    Core::ForgottenSessionRunsAgain: "smoke/lossy-network", 0, "linearizability";
    Core::UnconfirmedRead: "zoo/frozen-leader", 2, "linearizability";
    Core::RoundBegunBefore: "zoo/frozen-leader", 5, "linearizability";
    Core::ExceptionIgnored: "zoo/deposed-leader", 169, "linearizability";
    Core::ReadBeforeOwnTerm: "zoo/elections", 2, "linearizability";
    Core::ReadBeforeApplied: "zoo/elections", 1, "linearizability";
    Core::OracleUnconfirmed: "zoo/frozen-leader", 5, "fresh-answers";
    Core::OracleStartsBelow: "raft/clock-chaos", 0, "fresh-answers";
    Core::ClockPartStands: "raft/outages", 0, "clock-part";
    Core::AbandonedAnswerUsed: "zoo/elections", 1, "version-order";
    Core::StaleWaitCounts: "txn/deadlock", 0, "transaction-steps";
    Core::DeposedDetectorTrusted: "txn/detector", 2, "deadlocks";
    Core::EverybodyGivesWay: "txn/deadlock-calm", 0, "deadlocks";
    Core::FenceSkipped: "zoo/transactions", 0, "strict-serializability";
    Core::OutcomeWithoutFence: "zoo/transactions", 0, "strict-serializability";
    Core::LockOverInFlightPut: "zoo/transactions", 1, "strict-serializability";
    Core::PreparedLocksForgotten: "zoo/transactions", 0, "panic";
    Core::ReaderPassesPrepared: "zoo/transactions", 1, "strict-serializability";
    Core::ReadAheadOfStamps: "zoo/readers", 0, "reads-by-timestamp";
    Core::ReadPassesProposed: "zoo/readers", 1, "reads-by-timestamp";
    Core::ReadPassesInFlight: "zoo/readers", 1, "reads-by-timestamp";
    Core::BatchUnconfirmed: "txn/batched-reads", 0, "fresh-answers";
    Core::BatchPassesPrepared: "txn/batched-reads", 0, "batched-reads";
    Core::MetaIgnoresZones: "zones/near", 0, "zones";
    Core::NewcomerPlacedWithoutZone: "zones/members", 0, "zones";
    Core::PreferredZoneIgnored: "zones/near", 0, "zones";
    Core::ReadsIgnoreDistance: "zones/near", 0, "goals";
    Transfer::BasePruned: "recovery/bucket", 0, "restore-points";
    Transfer::ChangeFileSkipped: "recovery/bucket", 3, "restore-points";
    Transfer::FeedGapIgnored: "recovery/bucket", 2, "restore-points";
    Transfer::UnverifiedBackupKept: "recovery/bucket", 1, "restore-points";
    Transfer::UndeleteOverwrites: "recovery/bucket", 0, "undelete";
    Core::SkippedKeyMissing: "txn/batched-reads", 0, "batched-reads";
    Core::BatchMixesCallers: "access/races", 0, "rights";
    Core::SessionTokenIgnored: "txn/sessions", 0, "session-guarantees";
    Core::SafeTimePassesPrepared: "txn/sessions", 0, "replica-reads";
    Core::SafeTimeBeforeProposed: "txn/sessions", 0, "replica-reads";
    Core::ReplicaServesBeforeApplied: "txn/sessions", 0, "replica-reads";
    Core::DecisionForgottenEarly: "zoo/transactions", 0, "strict-serializability";
    Core::ReadLocksDroppedAtPrepare: "txn/write-skew", 0, "strict-serializability";
    Core::ScanLocksRowsOnly: "txn/phantom", 0, "strict-serializability";
    Core::PreparedRangesForgotten: "zoo/phantom-failover", 1, "transaction-steps";
    Core::CommitWithoutReadLocks: "zoo/transactions", 1, "strict-serializability";
    Core::AnchorBeforeParticipants: "zoo/transactions", 0, "strict-serializability";
    Core::PreparedBeforeApplied: "zoo/transactions", 1, "strict-serializability";
    Core::DecisionBeforeApplied: "zoo/transactions", 0, "strict-serializability";
    Core::AbortsAlone: "zoo/transactions", 0, "strict-serializability";
    Core::NeverAsks: "zoo/transactions", 0, "convergence";
    Core::LocksOutliveCoordinator: "zoo/transactions", 1, "convergence";
    Core::TermKeepsOldLevel: "upgrade/born", 0, "levels";
    Core::NewClusterStartsOld: "upgrade/born", 0, "convergence";
    Core::TermRaisesTooFar: "upgrade/rolling", 0, "panic";
    Core::UpdateRunsTwice: "values/lists", 0, "typed-values";
    Core::RemovedHashKeepsFields: "values/hashes", 0, "typed-values";
    Core::ExpiryByReadersClock: "values/expiry", 0, "typed-values";
    Core::ExpiryWaitsForSweep: "values/expiry", 0, "typed-values";
    Core::ListingShowsExpired: "values/expiry", 0, "typed-values";
    Core::CommitAfterExpiry: "values/expiry", 0, "typed-values";
    Core::TombstoneGoesBeforeHint: "eventual/long-cuts", 0, "eventual-values";
    Core::RepairWithOlder: "eventual/partitions", 0, "eventual-values";
    Core::WallClockAsVersion: "eventual/clocks", 0, "eventual-values";
    Core::FutureVersionTaken: "eventual/clocks", 0, "eventual-values";
    Core::HintDroppedUnsent: "eventual/partitions", 0, "eventual-values";
    Core::RetryCountsTwice: "eventual/crashes", 5, "eventual-values";
    Core::ActorOutlivesItsWrites: "eventual/wiped-disks", 1, "eventual-values";
    Core::TokenCoversUnseen: "eventual/crashes", 0, "eventual-values";
    Core::LeavesWithCells: "eventual/moves", 0, "eventual-values";
    Core::StalePushTaken: "eventual/late-messages", 0, "eventual-values";
    Core::PassSkipsBranch: "eventual/crashes", 0, "convergence";
    Core::RefusedPushCounts: "eventual/mixed", 0, "eventual-durable";
    Core::StandInBeforeHome: "eventual/mixed", 0, "eventual-quorums";
    Core::ReadAnswersFirstCell: "eventual/mixed", 0, "eventual-reads";
    Core::UnseenFieldStays: "eventual/mixed", 0, "eventual-writes";
    Core::PageShowsExpiredCell: "eventual/mixed", 0, "eventual-listings";
    Core::LostPushLeavesNoHint: "eventual/mixed", 0, "hinted-handoff";
    Core::ReadRepairsOnlyItself: "eventual/mixed", 0, "read-repair";
    Core::OldPassEndsRound: "eventual/mixed", 0, "background-repair";
    Core::FollowedByOneShard: "regression/refusal-by-old-catalog", 14, "keyspace-settings";
    Core::UndropTakesOldest: "values/keyspaces", 0, "catalog";
    Core::ReplaceDropsGrants: "access/tenants", 0, "rights";
    Core::SweptKeyStillCounts: "values/keyspaces", 0, "size-limits";
    Core::DroppedKeysStay: "values/keyspaces", 0, "durability";
    Core::HoldIgnored: "operations/backup", 0, "backups";
    Core::HeldVersionsCollected: "operations/backup", 0, "backups";
    Core::BackwardPageSkipsKey: "operations/backup", 0, "backups";
    Transfer::OldestFileCounts: "operations/transfer", 0, "restores";
    Transfer::BackupChecksumIgnored: "operations/transfer", 1, "restores";
    Transfer::ElementsReadLate: "operations/transfer", 0, "restores";
    Transfer::PageSkipsName: "operations/transfer", 1, "restores";
    Core::HoldNotRenewed: "operations/slow-backup", 0, "restores";
    Transfer::SettingsBeforeKeys: "operations/transfer", 0, "restores";
    Transfer::SettingsBeforeParticipants: "regression/late-participant", 24, "restores";
    Transfer::RestoreOverKeys: "operations/transfer", 0, "restores";
    Transfer::ListNotTrimmed: "operations/transfer", 1, "imports";
    Transfer::BookmarkBeforeRound: "operations/transfer", 0, "imports";
    Transfer::ReplacedRecordsWritten: "regression/repeated-round", 6, "imports";
    Transfer::LastSiblingOnly: "operations/transfer", 0, "imports";
    Transfer::StoredKindsIgnored: "operations/transfer", 0, "imports";
    Core::StageLeftOut: "operations/diagnosis", 0, "panic";
    Core::SyncCountsAsMajority: "operations/diagnosis", 0, "diagnosis";
    Core::PutKeepsExpiry: "values/expiry", 0, "typed-values";
    Core::SweepPassesPrepared: "values/expiry", 6, "panic";
    Core::SweepLeavesNodes: "values/lists", 0, "convergence";
    Core::ChunkGapUnfilled: "values/large-strings", 0, "large-strings";
    Core::ReplacedStringKeepsChunks: "values/bulk", 0, "convergence";
    Core::ChunksReadAtNewest: "values/large-strings", 0, "large-strings";
    Core::OwnChunksUnread: "values/large-strings", 0, "large-strings";
    Core::CountShowsLaterWrites: "values/key-counts", 0, "key-counts";
    Core::CountIncludesExpired: "values/key-counts", 0, "key-counts";
    Core::GenerationUsedAgain: "values/sets", 0, "typed-values";
    Core::ListEndsTurned: "values/lists", 0, "typed-values";
    Core::OldScoreStays: "values/sorted-sets", 0, "typed-values";
    Core::ScriptAtCommitTime: "values/sets", 0, "typed-values";
    Core::WindowIgnored: "overload/five-times", 0, "overload";
    Core::StaleCallsFirst: "overload/five-times", 0, "overload";
    Core::LateRequestRun: "overload/late-requests", 0, "admission";
    Core::IndexKeepsOldRow: "index/races", 0, "indexes";
    Core::IndexShowsExpired: "index/races", 0, "indexes";
    Core::RangeFilteredByStart: "index/races", 0, "indexes";
    Core::IndexKeepsExpiredField: "index/races", 0, "indexes";
    Core::SweepLeavesIndexRow: "index/races", 0, "convergence";
    Core::BuildPassesPrepared: "index/races", 3, "indexes";
    Core::WritePassesBuild: "index/races", 1, "indexes";
    Core::IndexReadBeforeBuilt: "index/races", 1, "indexes";
    Core::IndexReadPassesPrepared: "index/races", 0, "indexes";
    Core::IssuedReadPassesUnstamped: "sql/races", 18, "sums";
    Core::DroppedIndexKeepsRows: "index/races", 0, "convergence";
    Core::WriteUnchecked: "index/races", 0, "unique";
    Core::CommitUnchecked: "index/races", 1, "unique";
    Core::ValueNotClaimed: "index/races", 0, "unique";
    Core::ProbeBeforeClaim: "index/races", 0, "unique";
    Core::SkippedShardEmpty: "index/races", 0, "indexes";
    Core::IndexBatchPassesPrepared: "index/batches", 0, "indexes";
    Core::OwnDuplicateIgnored: "index/races", 0, "unique";
    Core::LookupIgnoresOwnWrites: "index/races", 0, "indexes";
    Sql::BoundOffByOne: "sql/races", 1, "queries";
    Sql::LimitBeforeFilter: "sql/races", 4, "queries";
    Core::NullIsFalseUnderNot: "sql/races", 0, "queries";
    Sql::TimestampPerPage: "sql/races", 0, "sums";
    Sql::PrefixUnlocked: "sql/races", 1, "sums";
    Sql::QueryIgnoresOwnWrites: "sql/races", 0, "sums";
    Core::PartialSumReplaces: "sql/races", 2, "sums";
    Core::QueryShowsExpired: "sql/races", 0, "queries";
    Sql::SpansAscend: "sql/races", 0, "queries";
    Sql::HalfStatementCommits: "sql/races", 0, "sums";
    Gate::MixedBatch: "access/races", 0, "rights";
    Core::KeptRowsShared: "access/races", 0, "rights";
    Core::RangeEndUnchecked: "access/races", 0, "rights";
    Core::ScriptMarkUnchecked: "access/races", 0, "rights";
    Core::OpenAfterRestart: "access/crashes", 0, "panic";
    Core::BornOpen: "access/born-closed", 0, "rights";
    Core::DoneAtTheLeader: "access/races", 2, "rights";
    Core::DoneBeforeStored: "access/slow-disks", 1, "rights";
    Core::RepetitionDenied: "access/races", 12, "rights";
    Core::LoginOutlivesPassword: "access/tenants", 0, "rights";
    Core::DenialNotAudited: "access/tenants", 0, "audit";
    Core::TokenExpiryNotCopied: "access/tokens", 0, "rights";
    Core::BackupRoleWrites: "access/tokens", 0, "rights";
    Core::LoginTokenKept: "access/tokens", 0, "rights";
    Core::ExcludedBoundIncluded: "index/forms", 0, "indexes";
    Core::OrphanIndexStays: "index/forms", 0, "convergence";
    Core::MarkPassesPrepared: "feed/races", 0, "feed";
    Core::MarkNotAwaited: "feed/races", 0, "feed";
    Watch::WatchPassesShard: "feed/races", 0, "feed";
    Watch::CursorTooFar: "feed/races", 0, "feed";
    Core::PageSkipsChange: "feed/races", 0, "feed";
    Core::SweepWithoutChange: "feed/races", 0, "feed";
    Core::WriteHidesExpiry: "feed/races", 0, "feed";
    Core::FloorUnchecked: "feed/races", 0, "feed";
    Core::FeedFromTheBeginning: "feed/races", 0, "feed";
    Watch::RenewalAfterEnd: "locks/races", 0, "leases";
    Watch::ReaperIgnoresRenewal: "locks/races", 1, "leases";
    Watch::ReaperIgnoresVersion: "locks/races", 0, "leases";
    Watch::AttachedAfterEnd: "locks/races", 0, "leases";
    Watch::GuardTakesNoLock: "locks/races", 0, "locks";
    Watch::WaiterJumpsLine: "locks/races", 0, "locks";
    Gate::InvalidationOvertakes: "feed/caches", 0, "redis-caches";
    Core::AppendUnbounded: "raft/large-values", 0, "limits";
    Core::OwnLogKept: "eventual/crashes", 0, "convergence";
    Gate::WatchIgnored: "redis/crashes", 0, "strict-serializability";
    Gate::UnknownRunsAgain: "redis/partitions", 0, "strict-serializability";
    Gate::ReadsApart: "redis/moves", 0, "strict-serializability";
    Gate::FailedBatchAnswered: "redis/partitions", 0, "strict-serializability";
    Gate::MoveApart: "redis/commands", 0, "redis-commands";
    Gate::ArrivedCommandsDropped: "redis/commands", 3, "redis-commands";
    Gate::GoneClientPops: "redis/commands", 0, "redis-commands";
    Gate::WaitEndsEarly: "redis/commands", 0, "redis-blocking";
    Gate::UnseenKeyEmpty: "regression/key-left-unseen", 20, "redis-blocking";
    Core::PrepareWakesNobody: "redis/commands", 7, "redis-blocking";
    Core::TurnWaitsForTick: "redis/commands", 1, "redis-blocking";
    Core::MessageCopyDelivered: "redis/topics-faults", 0, "redis-topics";
    Core::MessagesReversed: "redis/topics", 0, "redis-topics";
    Gate::PublishedBeforeCommit: "redis/topics", 0, "redis-topics";
    Gate::SubscribedBeforeHeard: "redis/topics", 0, "redis-topics";
    Gate::PatternHearsAll: "redis/topics", 0, "redis-topics";
    Gate::IsolatedNodeNamesItself: "gray/redis-node-cut-off", 0, "redis-failover";
    Gate::BlockedBeforeHeard: "regression/listed-before-heard", 34, "queue-order";
    Core::LineOutOfOrder: "redis/queue", 0, "queue-order";
    Core::LineWithoutGrace: "redis/queue", 1, "queue-order";
    Core::DraftForgetsUpdate: "redis/commands", 0, "redis-commands";
    Core::DraftsKeptOverRetry: "redis/crashes", 0, "strict-serializability";
    Core::UsedKeyFreed: "redis/crashes", 6, "strict-serializability";
    Core::FetchLocksFirstKey: "redis/crashes", 0, "strict-serializability";
    Gate::AnsweredBeforeGroup: "redis/moves", 2, "strict-serializability";
    Gate::MemberRunsTwice: "redis/crashes", 0, "strict-serializability";
    Core::DraftsUnconfirmed: "zoo/frozen-scripts", 0, "strict-serializability";
    Gate::BatchDropsLifetime: "redis/commands", 1, "redis-commands";
    Gate::CrowdAwaitedForEver: "redis/crowds", 0, "convergence";
    Gate::SharingIgnoresFeed: "redis/sharing", 0, "redis-sharing";
    Gate::SharingIgnoresUnique: "redis/sharing", 0, "redis-sharing";
    Gate::PopsShareSeed: "redis/sharing", 0, "redis-sharing";
    Gate::LateMemberOldClock: "redis/sharing", 0, "redis-sharing";
    Gate::PublishedUnordered: "redis/sharing", 1, "redis-sharing";
    Gate::SlowScriptNotUndone: "redis/sharing", 0, "redis-sharing";
    Core::SpreadJudgedAlone: "leaders/spread", 0, "leaders";
    Core::SpreadNotTold: "leaders/decisions", 5, "leader-placement";
    Core::MovedBeforePause: "leaders/decisions", 0, "leader-placement";
    Core::MovedToFailedNode: "leaders/decisions", 3, "leader-placement";
    Core::OperatorChoiceIgnored: "leaders/decisions", 2, "leader-placement";
    Core::NoLogForAbsent: "leaders/decisions", 2, "log-retention";
    Core::LearnerPromotedEarly: "leaders/decisions", 0, "member-changes";
    Core::QuorumRiskIgnored: "membership/unreachable", 0, "member-changes";
    Core::TransferNeverGivenUp: "leaders/decisions", 3, "majority-progress";
    Core::RetiredSwept: "values/mixed", 1, "typed-values";
    Core::OwnClockFollowed: "operations/wrong-clock", 3, "clock-part";
    Core::EarlierCopyTrusted: "operations/copies", 6, "contradiction";
    Core::VerdictsNotAwaited: "operations/copies", 0, "originals";
    Core::LeaseIgnoresDrift: "zoo/leases", 7, "linearizability";
    Core::CommitToldOnlyWhenIdle: "raft/calm", 1, "limits";
    Core::DroppedCalledTooOld: "regression/dropped-under-a-read", 0, "limits";
    Core::SweepsUnderHold: "regression/sweeps-under-a-hold", 0, "rest";
    Core::FreedBytesForgotten: "values/bulk", 0, "convergence";
    Core::SweepUnbounded: "values/bulk", 0, "limits";
    Core::PurgeUnbounded: "values/bulk", 1, "limits";
    Core::SweepsInRetention: "values/bulk", 0, "limits";
    Core::ReaderOvertakes: "txn/steps", 0, "steps";
    Core::FirstCycleBroken: "txn/steps", 0, "steps";
    Core::EndOfLeaderIgnored: "raft/crashes", 0, "campaigns";
    Core::CrawlingLeaderFollowed: "gray/crawling-leader", 1, "goals";
    Core::StallsForgotten: "gray/throttled", 0, "goals";
    Core::SlowLeaderStays: "gray/slow-links", 0, "goals";
    Core::BusyTakenForSlow: "gray/busy-cpus", 0, "safety-nets";
    Core::SlowNodeForgiven: "gray/still-slow", 0, "goals";
    Core::CatchUpLogReleased: "gray/catch-up", 0, "goals";
    Core::NextLeaderReleasesLog: "regression/second-snapshot", 19, "goals";
    Core::SnapshotNotPipelined: "gray/distant-snapshot", 0, "goals";
    Core::RelayUnused: "gray/leader-unreachable", 0, "goals";
    Core::StopsWithoutHandover: "gray/rolling-restart", 0, "goals";
    Watch::ReaperTrustsClusterTime: "locks/outages", 0, "leases";
    Watch::ReaperAwaitsAllExpiries: "locks/races", 0, "leases";
    Watch::DroppedKeyOutlivesLease: "locks/races", 0, "leases";
    Sql::UnreadableIsNull: "sql/races", 0, "writes";
    Sql::WritersNotQueued: "sql/writers", 0, "sql-writers";
    Sql::HolderNotRechecked: "sql/upserts", 0, "sql-upserts";
    Sql::AbsenceNotClaimed: "sql/upserts", 0, "sql-upserts";
    Sql::LookupOlderThanClaim: "sql/upserts", 0, "sql-upserts";
    Sql::DroppedIndexTrusted: "sql/upserts", 0, "sql-upserts";
    Sql::DeleteReportsExpired: "sql/deletes", 0, "sql-deletes";
    Sql::LimitIgnoresExpiry: "sql/deletes", 0, "sql-deletes";
    Core::EndIgnoresLastField: "sql/deletes", 0, "sql-deletes";
    Gate::WatchIgnoresLength: "redis/expiry", 0, "redis-expiry";
    Gate::CountAtLockTime: "redis/expiry", 0, "redis-expiry";
    Gate::ScriptDeleteIgnoresExpiry: "redis/expiry", 0, "redis-expiry";
    Gate::CopyKeepsExpiredField: "redis/expiry", 0, "redis-expiry";
    Core::OtherRulesServe: "index/forms", 0, "indexes";
    Sql::UpdateClearsTtl: "features/calm", 0, "features";
    Sql::UnknownCommitRetried: "features/calm", 0, "features";
    Sql::FailedTransactionForgotten: "features/calm", 0, "features";
    Sql::RenamedKeyspaceLosesTables: "features/calm", 0, "features";
    Watch::LeaseEndSkipsRecheck: "features/calm", 1, "features";
    Transfer::BackupKeepsLeasedKeys: "features/calm", 0, "features";
    Transfer::RestoredIndexNotUnique: "features/calm", 1, "features";
    Core::PersistAlwaysWrites: "features/calm", 0, "features";
    Core::RejectedWriteCounts: "features/calm", 2, "features";
    Core::KeysOnlyFeedHasValues: "features/calm", 0, "features";
    Core::AnyGrantCoversIndex: "features/calm", 0, "features";
    Core::SnapshotUnpinned: "zoo/snapshots", 3, "limits";
    Core::AddressNotStored: "upgrade/addresses", 0, "convergence";
    Core::UnfinishedIndexPolled: "regression/unfinished-index", 0, "rest";
    Core::OldAddressDialled: "regression/old-address", 14, "convergence";
    Core::StrangerNotAsked: "regression/stranded-member", 4, "convergence";
    Core::ExpiryShownMidway: "regression/expiring-row", 1, "typed-values";
    Core::LeaderIgnoresReadExpiry: "regression/swept-under-a-lock", 1, "typed-values";
    Core::DamageCalledOverload: "regression/damaged-listing", 9, "eventual-reads";
    Core::ClockPartOutrunsBound: "regression/corrected-clock", 36, "limits";
    Core::LeaseAllowsForOneClock: "zoo/leases", 0, "fresh-answers";
    Core::ReadNotInSession: "txn/sessions", 0, "session-guarantees";
    Core::StaleAgeDoubled: "txn/sessions", 0, "replica-reads";
    Core::WriteQuorumShort: "eventual/mixed", 0, "eventual-quorums";
    Core::ReadQuorumShort: "eventual/mixed", 0, "eventual-quorums";
    Core::OwnQuorumIgnored: "eventual/mixed", 0, "eventual-quorums";
    Core::StandInReportsMissingKey: "eventual/partitions", 0, "eventual-quorums";
    Core::NewReplicaReportsMissingKey: "eventual/moves", 3, "eventual-quorums";
    Core::RaiseBegunTooEarly: "upgrade/rolling", 0, "levels";
    Core::ReadyRaiseRefused: "upgrade/rolling", 0, "levels";
    Core::OnePollSuffices: "txn/crowded", 0, "transaction-steps";
    Core::PollNotAwaited: "txn/deadlock", 0, "transaction-steps";
    Core::BuildNotCounted: "values/bulk", 0, "bulk";
    Core::ClusterIdUnchecked: "operations/foreign-cluster", 0, "linearizability";
    Core::RevisionCounterOverflows: "etcd/bursts", 0, "etcd";
    Core::CreateRevisionLost: "etcd/calm", 0, "etcd";
    Etcd::EtcdOverlayMissing: "etcd/calm", 0, "etcd";
    Etcd::EtcdProgressEarly: "etcd/calm", 0, "etcd";
    Etcd::EtcdLeaseExpiresEarly: "etcd/calm", 0, "etcd";
    Etcd::EtcdLockSkipsHolder: "etcd/calm", 0, "etcd";
    Core::EtcdWritePassesLocks: "etcd/contention", 0, "transaction-steps";
    Core::DirectWriteWithoutEvent: "etcd/calm", 0, "etcd";
    Core::EtcdRetryRunsAgain: "etcd/failures", 3, "etcd";
    Core::EtcdFailedTxnKeepsPut: "etcd/calm", 0, "etcd";
    Core::EtcdSweepRemovesKeptVersion: "etcd/calm", 2, "etcd";
    Core::EtcdRenewalIgnored: "etcd/calm", 0, "etcd";
    Core::EtcdWorkCountedByPages: "etcd/contention", 0, "same-states";
    Core::EtcdOldKeySkipped: "etcd/migration", 1, "etcd";
    Core::EtcdConversionRevivesLease: "etcd/migration", 0, "etcd";
    Etcd::EtcdLinkOutlivesLease: "etcd/migration", 0, "convergence";
    Etcd::EtcdKeyStaysWithNativeLease: "etcd/migration", 0, "etcd";
    Etcd::EtcdWatchNotWoken: "etcd/calm", 0, "etcd";
    Etcd::EtcdCompactedAtPresent: "etcd/calm", 0, "etcd";
    Etcd::ReplicaPagesDiffer: "etcd/calm", 52, "etcd";
    Storage::DirectorySyncSkipped: "storage/torn-writes", 0, "false-damage";
    Storage::FlushWithoutApplied: "storage/torn-writes", 0, "false-damage";
    Storage::TombstoneDroppedEarly: "storage/torn-writes", 0, "same-states";
    Storage::BloomFalseNegative: "storage/torn-writes", 0, "same-states";
    Storage::ChecksumIgnoredInCompaction: "storage/compacted-rot", 22, "durability";
    Storage::ScrubSkipsLastLevel: "storage/cold-rot", 0, "convergence";
    Storage::CorruptBlockEndsStore: "storage/corrupt-all", 0, "keeps-data";
    Storage::RepairWithoutTombstones: "storage/corrupt-majority", 3, "durability";
    Storage::HoleOmitsIntactKeys: "storage/corrupt-overlap", 6, "keeps-data";
    Storage::HoleShowsOldVersions: "storage/corrupt-overlap", 0, "linearizability";
    Storage::LossWithoutFreezing: "storage/corrupt-overlap", 5, "durability";
    Core::ThawWithoutAsking: "storage/corrupt-overlap", 99, "durability";
    Storage::BacklogIgnored: "storage/corrupt-overlap", 1, "linearizability";
    Storage::RepairHidesOneRun: "storage/corrupt-overlap", 193, "linearizability";
    Storage::LossUncoversOldVersions: "storage/corrupt-single", 3, "linearizability";
    Storage::LossTrustsCache: "storage/corrupt-eventual", 18, "convergence";
    Storage::LostKeyReadsAsAbsent: "storage/corrupt-single", 0, "linearizability";
    Core::LostKeyCountsAsAbsent: "storage/corrupt-single", 0, "linearizability";
    Core::IndexKeepsLostCells: "storage/corrupt-eventual", 0, "convergence";
    Storage::CompactionNeedsSecondCopy: "storage/filling", 0, "space-returns";
    Storage::FullReplicaKeepsOldRows: "storage/filling", 0, "convergence";
    Storage::SnapshotWithoutSessions: "zoo/snapshots", 0, "same-states";
    Storage::VersionCollectedUnderAReader: "zoo/transactions", 3, "strict-serializability";
    Storage::SecondSyncTrusted: "storage/failed-sync", 0, "false-damage";
    Core::UnconfirmedWaitCounts: "txn/steps", 0, "steps";
    Core::SearchStaysOnShard: "contention/native", 0, "goals";
    Core::PollsWaitForTick: "contention/native-spread", 0, "goals";
    Core::YoungestServedFirst: "contention/native", 0, "goals";
    Core::RetryLosesElapsedTime: "contention/native", 0, "goals";
    Core::ReadOnlyCommitUnconfirmed: "zoo/frozen-reads", 2, "strict-serializability";
    Core::OneShardConfirmed: "zoo/frozen-reads", 1, "strict-serializability";
    Core::ErrorUnconfirmed: "zoo/frozen-reads", 2, "strict-serializability";
    Core::ConfirmationIgnoresGrant: "zoo/frozen-reads", 4, "strict-serializability";
    Core::SealIgnoresTransactions: "recovery/bucket", 0, "restore-points";
    Transfer::OlderPointRestored: "recovery/bucket", 2, "restore-points";
    Core::OlderSessionPassesSeal: "recovery/bucket", 0, "restore-points";
    Core::SealDropsCommits: "recovery/bucket", 0, "restore-points";
    Core::NodesComparedByNumber: "recovery/bucket", 9, "restore-points";
    Core::PatchIgnoresTtl: "recovery/bucket", 1, "restore-points";
    Core::BackupFeedWatched: "recovery/bucket", 0, "restore-points";
    Core::BackupFeedStaysHidden: "recovery/bucket", 0, "restore-points";
    Core::FeedHasOneKeyPerCommit: "recovery/bucket", 0, "restore-points";
    Transfer::RecordNotChecked: "recovery/bucket", 0, "restore-points";
    Transfer::RecordComparedByOrder: "recovery/bucket", 11, "restore-points";
    Transfer::ForkWithoutClear: "recovery/bucket", 0, "restore-points";
    Transfer::EmptyBeforeSeal: "recovery/bucket", 2, "restore-points";
    Transfer::ResumeMergesBackups: "recovery/bucket", 6, "restore-points";
    Transfer::FieldExpiryLost: "recovery/bucket", 1, "restore-points";
    Transfer::PatchOnLaterBase: "recovery/bucket", 4, "restore-points";
    Transfer::EtcdMarginMissing: "etcd/restores", 0, "etcd";
    Transfer::PatchRepeated: "recovery/bucket", 31, "restore-points";
    Transfer::ManualBackupPruned: "recovery/bucket", 10, "restore-points";
    Core::IssuesBeforeStep: "time/three-nodes", 1, "clock-part";
    Core::StepsOnOwnClock: "time/three-nodes", 2, "clock-part";
    Core::MonotonicJumpTrusted: "regression/monotonic-jump", 1, "clock-part";
    Core::GapCountsUnconfirmed: "regression/monotonic-jump", 2, "clock-part";
    Core::StepLimitIgnored: "time/single-node", 1, "clock-part";
    Core::InheritedLagSkipped: "time/three-nodes", 0, "time";
    Core::StepsTwice: "time/three-nodes", 2, "clock-part";
    Core::NoIdleRaise: "time/idle", 0, "time";
    Core::RetentionCountsGap: "time/single-node", 0, "time";
    Core::LeaseAgeCountsGain: "time/single-node", 0, "time";
    Transfer::RestoreDoesNotAdvance: "time/single-node", 0, "time";
    Core::UpdateDropsAttachment: "features/calm", 2, "features";
    Core::PutKeepsAttachment: "features/calm", 1, "features";
    Core::FieldSweepDropsAttachment: "features/calm", 3, "features";
    Transfer::BackupKeepsStickyKeys: "features/calm", 10, "features";
    Core::DefaultTtlHidden: "redis/settings", 0, "redis-settings";
    Gate::CopyTakesDefaultTtl: "redis/settings", 0, "redis-settings";
    Core::OffsetNotCharged: "redis/settings", 0, "redis-settings";
    Core::ShrinkingTransactionRefused: "redis/settings", 0, "redis-settings";
    Core::StreamEntriesExempt: "redis/settings", 0, "redis-settings";
    Gate::SelectSkipsVacate: "redis/settings", 0, "redis-settings";
};

/// Returns whether `id` names a mutant of kv-types or one in the table, which lists all those of the layers.
#[cfg(feature = "mutants")]
pub(super) fn exists(id: &str) -> bool {
    Core::from_id(id).is_some() || ALL.iter().any(|mutant| mutant.id == id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;
    use crate::seed_table::with_seed;

    /// Mutants with the same key would be turned on together.
    #[test]
    fn every_mutant_has_a_key_of_its_own() {
        let keys: BTreeSet<u32> =
            ALL.iter().map(|mutant| kv_types::mutants::key(mutant.id)).collect();
        assert_eq!(keys.len(), ALL.len());
    }

    /// CI checks only the mutants of the table.
    #[test]
    fn every_mutant_of_the_core_is_in_the_table() {
        for declared in super::Core::ALL {
            assert!(ALL.iter().any(|mutant| mutant.id == declared.id()), "{}", declared.id());
        }
    }

    #[test]
    fn every_mutant_of_a_layer_is_in_the_table() {
        let redis = super::Gate::ALL.iter().map(|declared| declared.id());
        let transfer = super::Transfer::ALL.iter().map(|declared| declared.id());
        let sql = super::Sql::ALL.iter().map(|declared| declared.id());
        let etcd = super::Etcd::ALL.iter().map(|declared| declared.id());
        let watch = super::Watch::ALL.iter().map(|declared| declared.id());
        for id in redis.chain(watch).chain(transfer).chain(sql).chain(etcd) {
            assert!(ALL.iter().any(|mutant| mutant.id == id), "{id}");
        }
    }

    #[test]
    fn the_zoo_can_rewrite_the_seed_of_every_entry() {
        let table: &str = include_str!("mutants.rs");
        for mutant in ALL {
            let changed: String = with_seed(table, mutant, 987_654).expect(mutant.id);
            assert!(changed.contains(&format!(", 987654, {:?};", mutant.check)), "{}", mutant.id);
            assert!(
                with_seed(&changed, mutant, mutant.seed).is_some_and(|text| text == table),
                "{}",
                mutant.id
            );
        }
    }
}
