//! Where each mutant is to be found, and by which check.
//!
//! Mutants of the storage that are not here are found by its own tests.

use kv_core::mutants::Mutant as Core;
use kv_storage::mutants::Mutant as Storage;

use crate::protocol::Mutant;

/// Makes the table from lines of a defect, its summary, a scenario with a seed that finds it, and
/// the check that does.
macro_rules! mutants {
    ($($layer:ident::$defect:ident: $summary:literal,
        $scenario:literal, $seed:literal, $check:literal;)*) => {
        &[$(Mutant {
            id: $layer::$defect.id(),
            summary: $summary,
            scenario: concat!("sim-scenarios/", $scenario, ".toml"),
            seed: $seed,
            check: $check,
        },)*]
    };
}

/// All that the simulator must find, as `kv-sim zoo --list` prints it.
pub(super) const ALL: &[Mutant] = mutants! {
    Core::VoteNotPersisted: "a vote is told before it is durable, and forgotten by a restart",
        "zoo/lost-votes", 1, "one-leader-per-term";
    Core::TwoVotesInATerm: "a voter forgets its vote when the next request of the term comes",
        "zoo/elections", 0, "one-leader-per-term";
    Core::StaleVoteCounted: "a candidate counts votes of an earlier term",
        "zoo/elections", 12, "one-leader-per-term";
    Core::PreVotesKept: "pre-votes count as votes",
        "zoo/elections", 0, "one-leader-per-term";
    Core::VoteByLength: "the longer log wins, whatever its terms are",
        "zoo/elections", 0, "contradiction";
    Core::TermLowered: "an append of an older term is obeyed",
        "zoo/elections", 0, "panic";
    Core::PreVoteSkipped: "candidates begin a term without asking first",
        "raft/asymmetric", 0, "one-way-partition";
    Core::LeaderNotStuckTo: "voters help to depose a leader that they hear",
        "raft/bridge", 0, "bridge";
    Core::ElectionTimeoutFixed: "all replicas wait equally long for a leader",
        "zoo/lockstep", 0, "convergence";
    Core::QuorumNotChecked: "a leader that reaches no majority goes on",
        "raft/asymmetric", 0, "one-way-partition";
    Core::FullDiskLeads: "a server whose disk is full keeps its leaderships",
        "storage/one-full-disk", 0, "disk-full";
    Core::SilentConnectionKept: "a connection that delivers nothing is kept",
        "raft/cuts", 0, "partition";
    Core::AcknowledgedBeforeSync: "an append is acknowledged before it is durable",
        "zoo/lost-votes", 1, "same-entries";
    Core::LeaderCountsUnsynced: "a leader counts itself before its log is durable",
        "zoo/lost-votes", 0, "same-entries";
    Core::OldTermCommitted: "an entry of an older term is committed by counting replicas",
        "zoo/elections", 0, "commit-rule";
    Core::CommitStopsAtOldTerm: "nothing is committed behind an entry of an older term",
        "zoo/elections", 0, "convergence";
    Core::CommitBeyondMatch: "a follower commits entries that may differ from the leader's",
        "zoo/elections", 1, "same-entries";
    Core::PreviousTermIgnored: "logs are taken for equal at entries of different terms",
        "zoo/elections", 0, "same-entries";
    Core::ConflictKept: "an entry that conflicts with the leader's stays",
        "zoo/elections", 0, "same-entries";
    Core::ShortAppendTruncates: "an old, short append truncates the log",
        "zoo/elections", 2, "contradiction";
    Core::ReleasedAppendedAgain: "an old append is appended again above what was released",
        "zoo/snapshots", 1, "same-entries";
    Core::NextNotRaised: "entries that a follower has are sent again",
        "zoo/elections", 0, "panic";
    Core::ProbeNotRepeated: "a probe that was lost is not repeated",
        "zoo/elections", 1, "convergence";
    Core::SnapshotTermUnguarded: "the offer of a snapshot from an older term is obeyed",
        "zoo/snapshots", 5, "panic";
    Core::DivergentSuffixKept: "entries of another history stay behind an installed snapshot",
        "zoo/snapshots", 114, "panic";
    Core::RepairFromStalePeer: "a replica that lost its data counts before it is repaired",
        "storage/repair-under-crashes", 2, "same-entries";
    Core::AnyoneCampaigns: "learners and removed replicas campaign",
        "zoo/moves", 1, "members-lead";
    Core::JointSkipped: "the voters change at once, without a joint configuration",
        "zoo/moves", 0, "quorums-overlap";
    Core::JointLeftEarly: "a joint configuration is left before it is committed",
        "zoo/moves", 1, "members-lead";
    Core::JointElectionByNew: "in a joint configuration the new voters elect alone",
        "zoo/moves", 15, "one-leader-per-term";
    Core::JointCommitByNew: "in a joint configuration the new voters commit alone",
        "zoo/moves", 1, "members-lead";
    Core::TruncatedConfigurationKept: "a truncated configuration stays in force",
        "zoo/moves", 37, "quorums-overlap";
    Core::RemovedLeaderStays: "a leader that was removed from the voters goes on",
        "zoo/moves", 6, "convergence";
    Core::CommitWithoutEntries: "a replica that is given up stores a commit index beyond its stored log",
        "regression/unstored-commit", 0, "stored-first";
    Core::GossipDecidesPlacement: "a member that gossip calls down is removed from the voters",
        "zoo/long-partition", 0, "same-entries";
    Core::DivergenceIgnored: "a replica goes on although its state differs from that of the majority",
        "storage/state-divergence", 0, "convergence";
    Core::ReleasedBeforeFlush: "a log releases entries whose effect is only in memory",
        "marks/move", 0, "stored-first";
    Core::LockToldEarly: "a member reports a lock that it has not stored",
        "marks/raise", 0, "stored-first";
    Core::RaisedBeforeAllLocked: "a cluster is raised when one other member is locked",
        "marks/raise", 3, "levels";
    Core::ChangeBeforeOwnTerm: "a new leader changes the voters before it has committed anything",
        "zoo/moves", 0, "voters";
    Core::LeaseEndsWithRestart: "a voter that restarts forgets the lease that it has confirmed",
        "marks/lease", 0, "voters";
    Core::SnapshotLeftOpen: "a snapshot keeps its tables after it was sent",
        "zoo/snapshots", 1, "convergence";
    Core::OldestGivesWay: "the oldest transaction of a deadlock gives way",
        "txn/crowded", 0, "transaction-steps";
    Core::WaitBehindWriteHidden: "a wait behind a single write is not reported",
        "txn/crowded", 0, "safety-nets";
    Core::RollbackKeepsLocks: "a rollback leaves its locks to the time limit",
        "txn/crowded", 0, "safety-nets";
    Core::LeaderTrustsOwnState: "a leader goes on although the majority has another state",
        "storage/state-divergence", 0, "divergence";
    Core::ReplacedByItself: "a member that is to replace itself leaves",
        "membership/careless", 0, "changes";
    Core::SessionTableIgnored: "a retried request runs again",
        "smoke/lossy-network", 0, "linearizability";
    Core::ForgottenSessionRunsAgain: "a forgotten session is taken for a new one, and few are remembered",
        "smoke/lossy-network", 0, "linearizability";
    Core::UnconfirmedRead: "a linearizable read is served without confirming leadership",
        "zoo/frozen-leader", 0, "linearizability";
    Core::RoundBegunBefore: "a round that began before a read confirms it",
        "zoo/frozen-leader", 37, "linearizability";
    Core::ExceptionIgnored: "a confirmation counts for shards that it excepts",
        "zoo/deposed-leader", 51, "linearizability";
    Core::ReadBeforeOwnTerm: "a new leader reads before it knows what is committed",
        "zoo/elections", 1, "linearizability";
    Core::ReadBeforeApplied: "a read does not wait until the entries that it must see are applied",
        "zoo/elections", 0, "linearizability";
    Core::OracleUnconfirmed: "a deposed oracle goes on issuing timestamps",
        "zoo/frozen-leader", 1, "version-order";
    Core::OracleStartsBelow: "a new oracle starts below the timestamps of earlier ones",
        "zoo/elections", 89, "version-order";
    Core::ClockPartStands: "the clock part of timestamps stands still, and then leaps",
        "raft/outages", 0, "clock-part";
    Core::AbandonedAnswerUsed: "a late answer of the oracle is used for later work",
        "zoo/elections", 0, "version-order";
    Core::StaleWaitCounts: "waits that are over count for a deadlock",
        "txn/ordered", 0, "no-deadlock";
    Core::DeposedDetectorTrusted: "a node waits for polls of a detector that is deposed",
        "txn/deadlock", 0, "deadlocks";
    Core::EverybodyGivesWay: "all transactions in a deadlock give way",
        "txn/deadlock-calm", 0, "deadlocks";
    Core::FenceSkipped: "a participant is told of an abort that no entry decides",
        "zoo/transactions", 1, "strict-serializability";
    Core::OutcomeWithoutFence: "an unknown outcome is told as an abort that no entry decides",
        "zoo/transactions", 0, "strict-serializability";
    Core::LockOverInFlightPut: "a key is locked though a write of it is on its way",
        "zoo/transactions", 3, "strict-serializability";
    Core::PreparedLocksForgotten: "a new leader does not lock the keys of prepared transactions",
        "zoo/transactions", 1, "panic";
    Core::ReaderPassesPrepared: "a read does not wait for the decision about its key",
        "zoo/transactions", 1, "strict-serializability";
    Core::ReadAheadOfStamps: "a read at a timestamp does not wait for earlier timestamps on their way",
        "zoo/readers", 0, "reads-by-timestamp";
    Core::ReadPassesProposed: "a read at a timestamp does not wait for proposed writes",
        "zoo/readers", 1, "reads-by-timestamp";
    Core::ReadPassesInFlight: "a read does not wait for writes of its key that are on their way",
        "zoo/readers", 1, "reads-by-timestamp";
    Core::SessionTokenIgnored: "a replica answers a session with less than it has seen",
        "txn/sessions", 0, "session-guarantees";
    Core::SafeTimePassesPrepared: "a safe time does not end below prepared transactions",
        "txn/sessions", 0, "replica-reads";
    Core::SafeTimeBeforeProposed: "a safe time does not wait for proposed writes",
        "txn/sessions", 0, "replica-reads";
    Core::ReplicaServesBeforeApplied: "a replica is read before it has applied the entries of its safe time",
        "txn/sessions", 0, "replica-reads";
    Core::DecisionForgottenEarly: "a decision is forgotten before all have applied it",
        "zoo/transactions", 0, "strict-serializability";
    Core::ReadLocksDroppedAtPrepare: "a participant that only reads drops its locks when it has prepared",
        "txn/write-skew", 0, "strict-serializability";
    Core::ScanLocksRowsOnly: "a scan locks the keys that it finds, and not those between them",
        "txn/phantom", 0, "strict-serializability";
    Core::PreparedRangesForgotten: "a new leader does not lock the ranges of prepared transactions",
        "zoo/phantom-failover", 6, "strict-serializability";
    Core::CommitWithoutReadLocks: "a commit does not check that the keys that were read are still locked",
        "zoo/transactions", 0, "strict-serializability";
    Core::AnchorBeforeParticipants: "a transaction is committed before all participants have prepared",
        "zoo/transactions", 0, "strict-serializability";
    Core::PreparedBeforeApplied: "a participant says that it has prepared before that is committed",
        "zoo/transactions", 1, "strict-serializability";
    Core::DecisionBeforeApplied: "a client is told of a commit that is not in the log yet",
        "zoo/transactions", 0, "strict-serializability";
    Core::AbortsAlone: "a participant that hears nothing aborts its prepared part",
        "zoo/transactions", 0, "strict-serializability";
    Core::NeverAsks: "a participant that hears nothing waits for ever",
        "zoo/transactions", 0, "convergence";
    Core::LocksOutliveCoordinator: "the locks of a silent coordinator never expire",
        "zoo/transactions", 0, "convergence";
    Core::EntryBeforeLevel: "a leader writes an entry of a level that its shard has not reached",
        "upgrade/retention", 0, "levels";
    Core::HashRuleAtRestart: "a replica that restarts hashes its state by a rule that its log lacks",
        "upgrade/rolling", 0, "same-states";
    Core::NewerMessageSent: "a node gets a message that its release cannot read",
        "upgrade/rolling", 0, "panic";
    Core::UpdateRunsTwice: "a repeated update with a large result runs again",
        "values/lists", 0, "typed-values";
    Core::RemovedHashKeepsFields: "fields of a removed hash come back in the next one",
        "values/hashes", 0, "typed-values";
    Core::ExpiryByReadersClock: "a read judges expiry by the clock of its node",
        "values/expiry", 0, "typed-values";
    Core::ExpiryWaitsForSweep: "a key that has expired exists until it is swept",
        "values/expiry", 0, "typed-values";
    Core::ListingShowsExpired: "a listing shows keys that have expired",
        "values/expiry", 0, "typed-values";
    Core::CommitAfterExpiry: "a transaction commits after a value that it saw has expired",
        "values/expiry", 0, "typed-values";
    Core::TombstoneGoesBeforeHint: "rounds end without a node that is away, whose hints then bring deleted keys back",
        "eventual/long-cuts", 0, "eventual-values";
    Core::RepairWithOlder: "a read writes the older value back as a new one",
        "eventual/partitions", 0, "eventual-values";
    Core::WallClockAsVersion: "a version is the wall clock of one node",
        "eventual/clocks", 0, "eventual-values";
    Core::FutureVersionTaken: "a version from far in the future spreads",
        "eventual/clocks", 0, "eventual-values";
    Core::HintDroppedUnsent: "a hint goes although it came after the pass with its home",
        "eventual/partitions", 0, "eventual-values";
    Core::RetryCountsTwice: "an increment that is repeated through another node counts twice",
        "eventual/crashes", 2, "eventual-values";
    Core::ActorOutlivesItsWrites: "a store that has lost its writes goes on under its old identity",
        "eventual/wiped-disks", 0, "eventual-values";
    Core::TokenCoversUnseen: "a write replaces siblings that its client has not seen",
        "eventual/crashes", 0, "eventual-values";
    Core::LeavesWithCells: "a member leaves before it has handed over its cells",
        "eventual/moves", 0, "eventual-values";
    Core::StalePushTaken: "a late push is taken after the tombstone has gone",
        "eventual/late-messages", 0, "eventual-values";
    Core::PassSkipsBranch: "a pass leaves out a branch of the tree of hashes",
        "eventual/crashes", 0, "convergence";
    Core::RefusedPushCounts: "a node that has refused a write counts towards its quorum",
        "eventual/mixed", 0, "eventual-durable";
    Core::StandInBeforeHome: "a node that is no home reads its own cell in place of a home's",
        "eventual/mixed", 0, "eventual-quorums";
    Core::ReadAnswersFirstCell: "a read answers with the first cell that it got, not with the merged ones",
        "eventual/mixed", 0, "eventual-reads";
    Core::UnseenFieldStays: "the removal of a field leaves no tombstone on a node that lacks the hash",
        "eventual/mixed", 0, "eventual-writes";
    Core::PageShowsExpiredCell: "a listing of an eventual keyspace shows keys that have expired",
        "eventual/mixed", 0, "eventual-listings";
    Core::LostPushLeavesNoHint: "a push that is refused or given up leaves no hint",
        "eventual/mixed", 0, "hinted-handoff";
    Core::ReadRepairsOnlyItself: "a read repairs no other node",
        "eventual/mixed", 0, "read-repair";
    Core::OldPassEndsRound: "a pass of an earlier round counts for this one",
        "eventual/mixed", 0, "background-repair";
    Core::FollowedByOneShard: "a change of a keyspace is done when the first shard follows it",
        "values/keyspaces", 0, "keyspace-settings";
    Core::UndropTakesOldest: "of two keyspaces that were dropped under one name, the earlier one comes back",
        "values/keyspaces", 0, "catalog";
    Core::SweptKeyStillCounts: "the key of a string that has expired counts towards the size limit for good",
        "values/keyspaces", 0, "size-limits";
    Core::DroppedKeysStay: "the sweep of a dropped keyspace removes only what has expired",
        "values/keyspaces", 0, "durability";
    Core::HoldIgnored: "a hold keeps no old versions",
        "operations/backup", 0, "backups";
    Core::HeldVersionsCollected: "the store drops versions that a hold lets clients read",
        "operations/backup", 0, "backups";
    Core::BackwardPageSkipsKey: "a backward listing loses a key between two pages",
        "operations/backup", 0, "backups";
    Core::OldestFileCounts: "a key of a chain gets its items from the oldest file",
        "operations/transfer", 0, "restores";
    Core::BackupChecksumIgnored: "a damaged block of a backup is read",
        "operations/transfer", 1, "restores";
    Core::ElementsReadLate: "a backup reads collections as they are, not as they were",
        "operations/transfer", 0, "restores";
    Core::PageSkipsName: "a backup loses a field between two pages",
        "operations/transfer", 0, "restores";
    Core::HoldNotRenewed: "the renewal of a hold keeps its old time",
        "operations/slow-backup", 0, "restores";
    Core::SettingsBeforeKeys: "a restore sets the default TTL before it writes the keys",
        "operations/transfer", 0, "restores";
    Core::SettingsBeforeParticipants: "a restore sets the default TTL before all participants have written",
        "regression/late-participant", 5, "restores";
    Core::RestoreOverKeys: "a restore takes a keyspace that has keys",
        "operations/transfer", 0, "restores";
    Core::ListNotTrimmed: "a resumed import pushes elements a second time",
        "operations/transfer", 0, "imports";
    Core::BookmarkBeforeRound: "an import notes a round before it is stored",
        "operations/transfer", 0, "imports";
    Core::ReplacedRecordsWritten: "a repeated round adds to a key that it has given another type",
        "regression/repeated-round", 0, "imports";
    Core::LastSiblingOnly: "only the last sibling of a round is stored",
        "operations/transfer", 0, "imports";
    Core::StoredKindsIgnored: "an import is not checked against the types in the store",
        "operations/transfer", 0, "imports";
    Core::StageLeftOut: "the stages of a request do not add up to its time",
        "operations/diagnosis", 0, "panic";
    Core::SyncCountsAsMajority: "other replicas are blamed for a slow disk",
        "operations/diagnosis", 0, "diagnosis";
    Core::PutKeepsExpiry: "a put keeps the expiry of the value that it replaces",
        "values/expiry", 0, "typed-values";
    Core::SweepPassesPrepared: "the sweep writes a key that a prepared transaction holds",
        "values/expiry", 2, "panic";
    Core::SweepLeavesNodes: "the sweep forgets the nodes below a branch",
        "values/lists", 0, "convergence";
    Core::GenerationUsedAgain: "two collections keep their nodes in the same rows",
        "values/sets", 0, "typed-values";
    Core::ListEndsTurned: "elements turn round between the end of a list and its middle",
        "values/lists", 0, "typed-values";
    Core::OldScoreStays: "a member stays in the order under its old score",
        "values/sorted-sets", 0, "typed-values";
    Core::ScriptAtCommitTime: "a commit pops other members than its client was told",
        "values/sets", 0, "typed-values";
    Core::WindowIgnored: "a client sends all its calls at once",
        "overload/five-times", 0, "overload";
    Core::StaleCallsFirst: "the calls with the least time left go first",
        "overload/five-times", 0, "overload";
    Core::LateRequestRun: "a node runs a request whose deadline has passed in its queue",
        "overload/late-requests", 0, "admission";
    Core::IndexKeepsOldRow: "a write leaves the old row of its key in an index",
        "index/races", 0, "indexes";
    Core::IndexShowsExpired: "a lookup shows rows that have expired",
        "index/races", 0, "indexes";
    Core::RangeFilteredByStart: "a lookup of a range skips the tables that lack its first value",
        "index/races", 1, "indexes";
    Core::IndexKeepsExpiredField: "an index keeps the value of a field that has expired",
        "index/races", 0, "indexes";
    Core::SweepLeavesIndexRow: "the sweep leaves the index row of an expired string",
        "index/races", 0, "convergence";
    Core::BuildPassesPrepared: "a build passes the key of a prepared transaction",
        "index/races", 0, "indexes";
    Core::WritePassesBuild: "a write leaves an index alone until it is built",
        "index/races", 0, "indexes";
    Core::IndexReadBeforeBuilt: "a shard answers lookups before it has built the index",
        "index/races", 1, "indexes";
    Core::IndexReadPassesPrepared: "a lookup does not wait for prepared transactions",
        "index/races", 2, "indexes";
    Core::IssuedReadPassesUnstamped: "a lookup does not wait for writes that have asked for their timestamps",
        "sql/races", 3, "sums";
    Core::DroppedIndexKeepsRows: "the rows of a dropped index stay",
        "index/races", 0, "convergence";
    Core::WriteUnchecked: "a write of one key brings a new value into a unique index",
        "index/races", 0, "unique";
    Core::CommitUnchecked: "a leader takes a transaction that has not checked a unique index",
        "index/races", 1, "unique";
    Core::ValueNotClaimed: "a transaction looks a unique value up without locking it",
        "index/races", 0, "unique";
    Core::OwnDuplicateIgnored: "a transaction gives two of its keys the same unique value",
        "index/races", 0, "unique";
    Core::LookupIgnoresOwnWrites: "a lookup in a transaction does not show its writes",
        "index/races", 0, "indexes";
    Core::BoundOffByOne: "a plan leaves out the upper bound of a range",
        "sql/races", 0, "queries";
    Core::LimitBeforeFilter: "a query with a limit examines only so many keys",
        "sql/races", 0, "queries";
    Core::NullIsFalseUnderNot: "NOT NULL is true",
        "sql/races", 0, "queries";
    Core::TimestampPerPage: "a query takes a new timestamp for each page",
        "sql/races", 0, "sums";
    Core::PrefixUnlocked: "an update searches its rows in a snapshot, without locks",
        "sql/races", 0, "sums";
    Core::QueryIgnoresOwnWrites: "a query in a transaction sees the stored rows of keys that this has written",
        "sql/races", 0, "sums";
    Core::PartialSumReplaces: "the sum of a page replaces that of the pages before",
        "sql/races", 0, "sums";
    Core::QueryShowsExpired: "a query shows keys that have expired",
        "sql/races", 1, "queries";
    Core::SpansAscend: "a query in descending order reads its ranges in ascending order",
        "sql/races", 0, "queries";
    Core::HalfStatementCommits: "a statement that fails halfway is committed",
        "sql/races", 0, "sums";
    Core::MixedBatch: "a gate commits the writes of several users as the first of them",
        "access/races", 0, "rights";
    Core::KeptRowsShared: "the kept rows of one user's scan serve another's",
        "access/races", 0, "rights";
    Core::RangeEndUnchecked: "a range needs a right on its first key only",
        "access/races", 0, "rights";
    Core::ScriptMarkUnchecked: "the typed updates of a transaction need no right",
        "access/races", 0, "rights";
    Core::OpenAfterRestart: "a server starts without its copy of the rights",
        "access/crashes", 0, "panic";
    Core::BornOpen: "a new cluster with TLS serves clients without a login",
        "access/born-closed", 0, "rights";
    Core::DoneAtTheLeader: "a revocation counts as done when the leader of the meta group has it",
        "access/races", 2, "rights";
    Core::DoneBeforeStored: "a server reports rights that it has not stored",
        "access/crashes", 25, "rights";
    Core::RepetitionDenied: "a write whose repetition is denied counts as refused",
        "access/races", 7, "rights";
    Core::LoginOutlivesPassword: "a login lasts when its password is replaced",
        "access/tenants", 0, "rights";
    Core::DenialNotAudited: "the audit has no line for a denied read or write",
        "access/tenants", 0, "audit";
    Core::TokenExpiryNotCopied: "a node that receives the users from another node loses the expiry times of tokens",
        "access/tokens", 0, "rights";
    Core::BackupRoleWrites: "the backup permission also allows writes",
        "access/tokens", 0, "rights";
    Core::LoginTokenKept: "the token of a login stays valid after its password has changed",
        "access/tokens", 0, "rights";
    Core::ExcludedBoundIncluded: "a lookup includes a lower bound that it should exclude",
        "index/forms", 0, "indexes";
    Core::OrphanIndexStays: "an index outlives its keyspace",
        "index/forms", 0, "convergence";
    Core::MarkPassesPrepared: "the mark of a shard passes a prepared transaction",
        "feed/races", 0, "feed";
    Core::MarkNotAwaited: "a shard gives a mark before the writes below it are applied",
        "feed/races", 0, "feed";
    Core::WatchPassesShard: "a watch gives out changes before all shards have reached them",
        "feed/races", 0, "feed";
    Core::CursorTooFar: "a watch resumes one commit too far",
        "feed/races", 0, "feed";
    Core::PageSkipsChange: "a page of a feed skips the change at which the last one has ended",
        "feed/races", 0, "feed";
    Core::SweepWithoutChange: "the sweep removes an expired string without telling the feed",
        "feed/races", 0, "feed";
    Core::WriteHidesExpiry: "a write over an expired key does not tell its expiry",
        "feed/races", 0, "feed";
    Core::FloorUnchecked: "a shard reads its feed from below the floor",
        "feed/races", 0, "feed";
    Core::FeedFromTheBeginning: "a new feed claims to have the writes before it",
        "feed/races", 0, "feed";
    Core::RenewalAfterEnd: "a renewal brings an ended lease back",
        "locks/races", 0, "leases";
    Core::ReaperIgnoresRenewal: "the reaper ends a lease that was renewed since it looked",
        "locks/races", 1, "leases";
    Core::ReaperIgnoresVersion: "the end of a lease removes a key that was written again",
        "locks/races", 0, "leases";
    Core::AttachedAfterEnd: "a key is attached to a lease that has ended",
        "locks/races", 0, "leases";
    Core::GuardTakesNoLock: "a guard looks at the holder, and does not lock it",
        "locks/races", 0, "locks";
    Core::WaiterJumpsLine: "a waiter holds the lock as soon as the one before it has gone",
        "locks/races", 0, "locks";
    Core::InvalidationOvertakes: "a gate sends an invalidation before the reply that it concerns",
        "feed/caches", 0, "redis-caches";
    Core::AppendUnbounded: "an append has all entries that a follower lacks",
        "raft/large-values", 0, "limits";
    Core::OwnLogKept: "the log of a server's eventual keys is never released",
        "eventual/crashes", 0, "convergence";
    Core::WatchIgnored: "EXEC runs although a watched key has changed",
        "redis/crashes", 0, "strict-serializability";
    Core::UnknownRunsAgain: "a command of unknown outcome is run again",
        "redis/partitions", 16, "strict-serializability";
    Core::ReadsApart: "the keys of one command are read at different moments",
        "redis/moves", 0, "strict-serializability";
    Core::FailedBatchAnswered: "pipelined writes are acknowledged although their batch has failed",
        "redis/partitions", 0, "strict-serializability";
    Core::MoveApart: "LMOVE is no transaction",
        "redis/commands", 0, "redis-commands";
    Core::ArrivedCommandsDropped: "a broken connection loses the commands that have arrived",
        "redis/commands", 1, "redis-commands";
    Core::GoneClientPops: "a client that has gone takes an element",
        "redis/commands", 2, "redis-commands";
    Core::WaitEndsEarly: "a blocking command ends before its time limit",
        "redis/commands", 0, "redis-blocking";
    Core::UnseenKeyEmpty: "a wait for several keys ends without a look at one of them",
        "regression/key-left-unseen", 50, "redis-blocking";
    Core::PrepareWakesNobody: "a write of a transaction over several shards wakes no client",
        "redis/commands", 5, "redis-blocking";
    Core::TurnWaitsForTick: "only the leader's tick wakes blocked clients",
        "redis/commands", 0, "redis-blocking";
    Core::MessageCopyDelivered: "a repeated message is delivered again",
        "redis/topics-faults", 0, "redis-topics";
    Core::MessagesReversed: "messages that wait for a gate change their order",
        "redis/topics", 0, "redis-topics";
    Core::PublishedBeforeCommit: "an aborted attempt publishes",
        "redis/topics", 0, "redis-topics";
    Core::SubscribedBeforeHeard: "a subscription is confirmed before it holds",
        "redis/topics", 1, "redis-topics";
    Core::PatternHearsAll: "a pattern gets the messages of other channels",
        "redis/topics", 0, "redis-topics";
    Core::BlockedBeforeHeard: "a client counts as blocked before it has its place",
        "regression/listed-before-heard", 161, "queue-order";
    Core::LineOutOfOrder: "blocked clients are not served in the order of their arrival",
        "redis/queue", 0, "queue-order";
    Core::LineWithoutGrace: "a new leader serves the first blocked client that it hears of",
        "redis/queue", 0, "queue-order";
    Core::DraftForgetsUpdate: "a coordinator's copy of a key forgets an update",
        "redis/commands", 0, "redis-commands";
    Core::DraftsKeptOverRetry: "a coordinator keeps the rows of keys whose locks it has given back",
        "redis/crashes", 0, "strict-serializability";
    Core::UsedKeyFreed: "a commit frees the keys that a script has only read",
        "redis/crashes", 3, "strict-serializability";
    Core::FetchLocksFirstKey: "a script reads keys that it has not locked",
        "redis/crashes", 2, "strict-serializability";
    Core::AnsweredBeforeGroup: "a command is answered although its group has failed",
        "redis/moves", 41, "strict-serializability";
    Core::MemberRunsTwice: "a command runs again after its group has committed",
        "redis/crashes", 1, "strict-serializability";
    Core::DraftsUnconfirmed: "a script that only reads believes the rows of a deposed leader",
        "zoo/frozen-scripts", 1, "strict-serializability";
    Core::BatchDropsLifetime: "pipelined writes lose their lifetimes",
        "redis/commands", 1, "redis-commands";
    Core::CrowdAwaitedForEver: "pipelines wait without end for clients that do not come back",
        "redis/crowds", 0, "convergence";
    Core::SharingIgnoresFeed: "pipelined writes share a commit although a change feed would merge or reorder them",
        "redis/sharing", 0, "redis-sharing";
    Core::SharingIgnoresUnique: "a unique index checks only the final state of a pipeline",
        "redis/sharing", 0, "redis-sharing";
    Core::PopsShareSeed: "pipelined pops from different sets use the same random seed",
        "redis/sharing", 0, "redis-sharing";
    Core::LateMemberOldClock: "a TTL starts before its command arrived, because it joins an open transaction",
        "redis/sharing", 0, "redis-sharing";
    Core::PublishedUnordered: "the messages of a transaction overtake those of the one before it",
        "redis/sharing", 0, "redis-sharing";
    Core::SlowScriptNotUndone: "a slow script restarts without rolling back its writes",
        "redis/sharing", 0, "redis-sharing";
    Core::SpreadJudgedAlone: "leaders gather again because spreading has relieved the busy server",
        "leaders/spread", 0, "leaders";
    Core::SpreadNotTold: "servers hand back the leaderships that a busy one has given them",
        "leaders/spread", 0, "leaders";
    Core::RetiredSwept: "a dropped keyspace loses its keys, although it can be brought back",
        "values/mixed", 1, "typed-values";
    Core::OwnClockFollowed: "a server goes by its own wall clock, whatever the others show",
        "operations/wrong-clock", 3, "clock-part";
    Core::EarlierCopyTrusted: "a copy of a running server's disk is taken for the original",
        "operations/copies", 6, "contradiction";
    Core::VerdictsNotAwaited: "a server takes part before the others have judged its disk",
        "operations/copies", 0, "originals";
    Core::LeaseIgnoresDrift: "leases do not allow for clocks that run fast or slow",
        "zoo/leases", 7, "linearizability";
    Core::CommitToldOnlyWhenIdle: "a read at a replica waits for a heartbeat if entries are on their way",
        "raft/calm", 2, "limits";
    Core::DroppedCalledTooOld: "a read whose keyspace is dropped under it is refused as too old",
        "regression/dropped-under-a-read", 0, "limits";
    Core::SweepsUnderHold: "an idle shard sweeps in vain for as long as a hold lasts",
        "regression/sweeps-under-a-hold", 0, "rest";
    Core::FreedBytesForgotten: "removed values set off no compaction",
        "values/bulk", 0, "convergence";
    Core::SweepUnbounded: "one entry removes all strings that have expired",
        "values/bulk", 0, "limits";
    Core::PurgeUnbounded: "one entry removes all indexed keys that have expired",
        "values/bulk", 1, "limits";
    Core::SweepsInRetention: "a shard sweeps in vain until the retention of removed values ends",
        "values/bulk", 0, "limits";
    Core::ReaderOvertakes: "a shared lock goes ahead of a writer that waits",
        "txn/steps", 0, "steps";
    Core::FirstCycleBroken: "the first cycle that is found costs a victim, not the shortest",
        "txn/steps", 0, "steps";
    Core::EndOfLeaderIgnored: "a follower waits for its timeout although its leader has closed the connection",
        "raft/crashes", 0, "campaigns";
    Core::SnapshotUnpinned: "a leader releases the entries behind a snapshot that it sends",
        "zoo/snapshots", 0, "limits";
    Core::AddressNotStored: "the new address of a member is kept only in memory",
        "upgrade/addresses", 0, "convergence";
    Core::UnfinishedIndexPolled: "an index that was never finished is asked about with each heartbeat",
        "regression/unfinished-index", 0, "rest";
    Core::OldAddressDialled: "an address from an old map is tried first for good",
        "regression/old-address", 51, "convergence";
    Core::StrangerNotAsked: "a member that knows none of the present ones ignores them for good",
        "regression/stranded-member", 11, "convergence";
    Core::ExpiryShownMidway: "a transaction sees a value, and then that it has expired",
        "regression/expiring-row", 0, "queries";
    Core::DamageCalledOverload: "a listing that meets damage is refused as overloaded",
        "regression/damaged-listing", 6, "eventual-reads";
    Core::ClockPartOutrunsBound: "a corrected clock takes the clock part far beyond the bound",
        "regression/corrected-clock", 9, "limits";
    Core::LeaseAllowsForOneClock: "a lease allows for a slow leader, and not for fast voters",
        "zoo/leases", 0, "fresh-answers";
    Core::ReadNotInSession: "a read at a replica leaves the token of its session as it is",
        "txn/sessions", 0, "session-guarantees";
    Core::StaleAgeDoubled: "a stale read may be twice as old as its client allows",
        "txn/sessions", 0, "replica-reads";
    Core::WriteQuorumShort: "a write of an eventual keyspace is answered one node short of W",
        "eventual/mixed", 0, "eventual-quorums";
    Core::ReadQuorumShort: "a read of an eventual keyspace asks one node less than R",
        "eventual/mixed", 0, "eventual-quorums";
    Core::OwnQuorumIgnored: "the quorum of a single request gives way to that of its keyspace",
        "eventual/mixed", 0, "eventual-quorums";
    Core::RaiseBegunTooEarly: "a raise begins when one other member knows the level",
        "upgrade/rolling", 0, "levels";
    Core::ReadyRaiseRefused: "the word of a member about its level counts for only a millisecond",
        "upgrade/rolling", 0, "levels";
    Core::OnePollSuffices: "a wait that one poll has named counts as lasting",
        "txn/crowded", 0, "transaction-steps";
    Core::PollNotAwaited: "the detector begins a poll without the answers to the last one",
        "txn/deadlock", 0, "transaction-steps";
    Core::BuildNotCounted: "the build of an index reports no more keys than it has done",
        "values/bulk", 0, "bulk";
    Core::ClusterIdUnchecked: "a client uses whichever cluster answers at a member's address",
        "operations/foreign-cluster", 0, "linearizability";
    Storage::DirectorySyncSkipped: "tables are listed before their names are durable",
        "storage/torn-writes", 0, "false-damage";
    Storage::FlushWithoutApplied: "a flush does not record which entries are applied",
        "storage/torn-writes", 0, "false-damage";
    Storage::TombstoneDroppedEarly: "a compaction drops tombstones above older versions",
        "storage/torn-writes", 0, "same-states";
    Storage::BloomFalseNegative: "a bloom filter lacks a key of its table",
        "storage/torn-writes", 0, "same-states";
    Storage::ChecksumIgnoredInCompaction: "a compaction gives damage a valid checksum",
        "storage/bit-rot-minority", 12, "panic";
    Storage::ScrubSkipsLastLevel: "the search for damage leaves out most of the data",
        "storage/scrub", 33, "convergence";
    Storage::SnapshotWithoutSessions: "a snapshot leaves the results of sessions out",
        "zoo/snapshots", 0, "same-states";
    Storage::VersionCollectedUnderAReader: "versions are dropped that can still be read",
        "zoo/transactions", 3, "strict-serializability";
    Storage::SecondSyncTrusted: "recovery trusts a second sync after a failed one",
        "storage/failed-sync", 0, "false-damage";
};

#[cfg(test)]
mod tests {
    use super::ALL;
    use crate::seed_table::with_seed;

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
