//! Messages between clients and nodes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::refusal::Refusal;
use super::txn_step::TxnStep;
use crate::access::AccessView;
use crate::cluster::{ClusterMap, ClusterRecord};
use crate::cluster_time::ClusterTime;
use crate::id::{
    Address, ClusterId, Epoch, Incarnation, NodeId, RequestId, SessionId, ShardId, Timestamp,
};
use crate::index::{Schema, SchemaView, Select};
use crate::keyspace::{KeyspaceChange, Keyspaces};
use crate::level::FormatLevel;
use crate::observe::{Report, as_json};
use crate::op::{Direction, Found, Key, KeyRange, Page, PageLimit, WriteOp, WriteResult};
use crate::read::{Answer, Fetch, Fetched, Inspection, Lookups, ReadTime, Run};
use crate::status::Status;
use crate::topology::plan::{Change, Move};
use crate::txn::{AbortReason, Age, Grant, LockMode, Part, TxnId};
use crate::values::{Done, Op, Trial};
use crate::zones::ZoneChange;
use crate::{eventual, feed};

/// A request on a client connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFrame {
    /// Chosen by the client, echoed in the reply. Replies may come in any order.
    pub correlation: u64,
    /// The request.
    pub body: ClientRequest,
}

/// A reply on a client connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyFrame {
    /// The correlation of the request.
    pub correlation: u64,
    /// The reply.
    pub body: ClientReply,
}

/// A request of a client to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientRequest {
    /// The cluster map, from any node.
    Map,
    /// Open a session, at the leader of the meta group.
    OpenSession {
        /// Drawn at random by the client. A retry with the same nonce may open a second session,
        /// which is harmless.
        nonce: u64,
    },
    /// A linearizable read of one key, at the leader of its shard.
    Read {
        /// The shard that the client takes the key to be in.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The key.
        key: Key,
    },
    /// A write to one key, at the leader of its shard. Runs exactly once over all retries.
    Write {
        /// The shard that the client takes the key to be in.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// Identity of the request, equal in every retry.
        request: RequestId,
        /// The write.
        op: WriteOp,
    },
    /// The node's own view of itself.
    Status,
    /// A request of an operator.
    Admin(AdminRequest),
    /// A short form of [`Self::TxnWith`]; see [`Self::normalized`].
    Txn {
        /// The shard.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The transaction.
        txn: TxnId,
        /// The age of the transaction.
        age: Age,
        /// The grant that came with the first lock on the shard; none before the coordinator knows
        /// one. If the leader has another grant for the transaction, the locks are lost.
        grant: Option<Grant>,
        /// The step.
        step: TxnRequest,
    },
    /// A timestamp of the oracle, from any node. It is above the timestamps of all writes that were
    /// acknowledged before the request was made. Reads at this timestamp see one consistent state
    /// of all shards.
    Timestamp,
    /// A read of one key as of a timestamp of the oracle, at the leader of its shard.
    ReadAt {
        /// The shard that the client takes the key to be in.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The timestamp. It must have been issued.
        at: Timestamp,
        /// The key.
        key: Key,
    },
    /// A read of one shard's keys in a range as of a timestamp of the oracle, at the leader of the
    /// shard.
    ScanAt {
        /// The shard.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The timestamp. It must have been issued.
        at: Timestamp,
        /// The range.
        range: KeyRange,
        /// Limits of the page. The node may set narrower ones.
        limit: PageLimit,
    },
    /// The outcome of a transaction, at the leader of the anchor. If nothing is decided yet, the
    /// question itself aborts the transaction. Answered by [`TxnReply::Committed`] or
    /// [`TxnReply::Aborted`]; refused as [`Refusal::Superseded`] or [`Refusal::SessionExpired`] if
    /// the outcome is forgotten.
    Outcome {
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The shard that decides.
        anchor: ShardId,
        /// The transaction.
        txn: TxnId,
        /// Number of the decision's request in the session of the transaction.
        sequence: u64,
    },
    /// A read of one key at any replica of its shard, as fresh as the level says. Answered by
    /// [`ClientReply::ReplicaRead`].
    ReadReplica {
        /// The shard that the client takes the key to be in.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The key.
        key: Key,
        /// The freshness that the answer must have.
        level: ReadLevel,
    },
    /// Make a node a member, at the leader of the meta group. May be repeated. Answered by
    /// [`ClientReply::MemberAdded`].
    AddMember {
        /// The life of its data directory.
        incarnation: Incarnation,
        /// The address for peers and clients.
        address: Address,
        /// The highest level that it knows.
        newest: FormatLevel,
    },
    /// The levels of the cluster and of its members, at the leader of the meta group.
    Levels,
    /// A typed read of one key, at the leader of its shard. Answered by [`ClientReply::Done`].
    Run {
        /// The shard that the client takes the key to be in.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The timestamp, which must have been issued; none asks for a linearizable read.
        at: Option<Timestamp>,
        /// The key.
        key: Key,
        /// The operation.
        op: Box<Op>,
    },
    /// A short form of [`Self::TxnWith`]; see [`Self::normalized`].
    TxnUntil {
        /// The shard.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The transaction.
        txn: TxnId,
        /// The age of the transaction.
        age: Age,
        /// The grant that came with the first lock on the shard.
        grant: Option<Grant>,
        /// The step.
        step: Box<TxnRequest>,
        /// The first millisecond in which the transaction must not commit.
        until: u64,
    },
    /// The keyspaces, at the leader of the meta group.
    Keyspaces,
    /// A change of a keyspace, at the leader of the meta group. Runs exactly once, and is answered like
    /// an update whose result is the version of the catalog.
    ChangeKeyspace {
        /// Identity of the request, equal in every retry.
        request: RequestId,
        /// The change.
        change: KeyspaceChange,
    },
    /// [`ClientRequest::ScanAt`] over keys of all types. The values of its page are encoded
    /// [`Head`](crate::values::Head)s.
    ListAt {
        /// The shard.
        shard: ShardId,
        /// The client's version of the shard's placement.
        epoch: Epoch,
        /// The timestamp. It must have been issued.
        at: Timestamp,
        /// The range.
        range: KeyRange,
        /// Limits of the page. The node may set narrower ones.
        limit: PageLimit,
        /// The largest string that a head includes.
        string_bytes_max: u32,
        /// The order of the keys.
        direction: Direction,
    },
    /// The status of the node, with its account of its recent work.
    Report,
    /// A request about eventual keyspaces.
    Eventual(Box<eventual::Request>),
    /// A request of a gate to the leader of a shard.
    Meeting {
        /// The shard.
        shard: ShardId,
        /// The version of its placement that the client knows.
        epoch: Epoch,
        /// The request.
        request: Box<crate::meeting::Request>,
    },
    /// The schema, from the leader of the meta group.
    Schema,
    /// A read of an index, answered by [`ClientReply::Page`].
    Select {
        /// The shard.
        shard: ShardId,
        /// The version of its placement.
        epoch: Epoch,
        /// The question.
        select: Box<Select>,
        /// True if the client has had its timestamp, or a later one, from the oracle. The leader may then spare the
        /// question whether it is issued. A client that lies only spoils its own read.
        is_issued: bool,
    },
    /// A short form of [`Self::TxnWith`]; see [`Self::normalized`].
    TxnChecked {
        /// The shard.
        shard: ShardId,
        /// The version of its placement.
        epoch: Epoch,
        /// The transaction.
        txn: TxnId,
        /// Its age.
        age: Age,
        /// Its grant there.
        grant: Option<Grant>,
        /// The step.
        step: Box<TxnRequest>,
        /// As in [`Self::TxnUntil`].
        until: Option<u64>,
        /// The [check mark](Schema::check_mark) of the schema that it has checked.
        checked: u64,
    },
    /// Users and roles, from the leader of the meta group.
    Access,
    /// The next changes of a feed, at the leader of a shard.
    Changes {
        /// The shard.
        shard: ShardId,
        /// The version of its placement.
        epoch: Epoch,
        /// The question.
        question: Box<feed::Question>,
    },
    /// Reads of strings, of any shards that the node leads.
    ReadMany {
        /// The keys, at most [`BATCH_KEYS_MAX`](crate::read::BATCH_KEYS_MAX).
        keys: Vec<Key>,
        /// The time of the reads.
        time: ReadTime,
    },
    /// A question for the leader of a shard, answered by [`ClientReply::Done`].
    Inspect {
        /// The shard.
        shard: ShardId,
        /// The version of its placement.
        epoch: Epoch,
        /// The timestamp. It must have been issued.
        at: Timestamp,
        /// The question.
        inspection: Box<Inspection>,
    },
    /// The same [`Self::Select`] for several shards that the node leads, answered by [`ClientReply::Pages`].
    SelectMany {
        /// The shards. The node skips those beyond its limit on the work for one request.
        shards: Vec<ShardId>,
        /// The query for each of them.
        select: Box<Select>,
        /// As in [`Self::Select`].
        is_issued: bool,
    },
    /// A step of a transaction, at the leader of a shard.
    TxnWith(Box<TxnStep>),
    /// Cluster time and the wall clocks, from the leader of the meta group.
    Time,
}

/// Freshness that the answer of a replica must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// The answer shows every write up to a timestamp: the token of the client's session.
    Sequential {
        /// The timestamp. It must have been issued; zero asks for nothing.
        after: Timestamp,
    },
    /// The answer shows every write that was acknowledged more than `max_age_ms` before the replica
    /// got the request, by the monotonic clock of the replica.
    Stale {
        /// The largest age, in milliseconds.
        max_age_ms: u32,
    },
}

/// A step of a transaction on one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnRequest {
    /// Lock a key of the shard, and read it. May be repeated. Answered by [`TxnReply::Locked`] or
    /// [`TxnReply::Aborted`].
    Lock {
        /// The key.
        key: Key,
        /// The mode of the lock.
        mode: LockMode,
    },
    /// The coordinator is alive. Answered by [`TxnReply::Alive`] or [`TxnReply::Aborted`].
    Beat,
    /// Free the locks of a transaction that has ended without a commit. A participant that has
    /// prepared asks the anchor first. Answered by [`TxnReply::RolledBack`].
    Rollback,
    /// Make the part durable, and keep its locks until the anchor has decided. Locks the written
    /// keys that are not locked yet. Runs once. Answered by [`TxnReply::Prepared`] or
    /// [`TxnReply::Aborted`].
    Prepare {
        /// Identity of the decision over all retries.
        request: RequestId,
        /// The shard that decides.
        anchor: ShardId,
        /// The part.
        part: Part,
    },
    /// Decide to commit, as the anchor or as the only shard. Locks the written keys that are not
    /// locked yet. Runs once: a repetition returns the outcome. Answered by [`TxnReply::Committed`]
    /// or [`TxnReply::Aborted`].
    Commit {
        /// Identity of the decision over all retries.
        request: RequestId,
        /// The part on this shard.
        part: Part,
        /// The other shards, all of which have prepared.
        participants: Vec<ShardId>,
        /// The highest `min_commit` that they answered.
        min_commit: Timestamp,
    },
    /// Read a page of a range, and lock it against writers, up to the start of the next page. May
    /// be repeated. Answered by [`TxnReply::Scanned`] or [`TxnReply::Aborted`].
    Scan {
        /// The range.
        range: KeyRange,
        /// Limits of the page. The node may set narrower ones.
        limit: PageLimit,
    },
    /// Lock a key, exclusively for an update, and try typed operations on it. May be repeated. Answered
    /// by [`TxnReply::Tried`] or [`TxnReply::Aborted`].
    Run(Box<Run>),
    /// Locks all keys of an index against writers, and reads it. Answered by [`TxnReply::Scanned`].
    Select(Box<Select>),
    /// Locks keys exclusively, and reads their rows. May be repeated. The leader does not confirm that it still leads,
    /// so the rows count only once a later step has succeeded under the same grant. Answered by [`TxnReply::Fetched`],
    /// [`TxnReply::Busy`] or [`TxnReply::Aborted`].
    Fetch(Box<Fetch>),
    /// Checks that the transaction still has its locks here, and then that this node still leads the shard. Changes
    /// nothing. Answered by [`TxnReply::Alive`] or [`TxnReply::Aborted`].
    Confirm,
}

/// The answer to a step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnReply {
    /// The key is locked.
    Locked {
        /// The grant, to be sent with all further steps on the shard.
        grant: Grant,
        /// The value and version of the key; none if it does not exist.
        found: Option<Found>,
    },
    /// The transaction has its locks on the shard.
    Alive,
    /// The transaction has no locks on the shard any more, or will soon have none.
    RolledBack,
    /// The part is durable, and locked until the anchor has decided.
    Prepared {
        /// The least commit timestamp that the shard can take.
        min_commit: Timestamp,
    },
    /// The transaction took effect, on all of its shards.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
    },
    /// The transaction took no effect, and will not.
    Aborted(AbortReason),
    /// The range is locked up to the start of the next page, including keys that do not exist.
    Scanned {
        /// The grant, to be sent with all further steps on the shard.
        grant: Grant,
        /// The page.
        page: Page,
    },
    /// The step waits for a lock, and this attempt of it is over. The coordinator should repeat the
    /// step at once, and then keeps its place in the queue.
    Waiting {
        /// The grant, to be sent with all further steps on the shard, including the repetition of
        /// this one.
        grant: Grant,
    },
    /// The key is locked, and the operations were tried.
    Tried {
        /// The grant, to be sent with all further steps on the shard.
        grant: Grant,
        /// The result.
        trial: Box<Trial>,
    },
    /// The keys are locked.
    Fetched {
        /// The grant, to be sent with all further steps on the shard.
        grant: Grant,
        /// Their rows.
        fetched: Box<Fetched>,
    },
    /// Another transaction has or wants one of the keys, and the step was not to wait.
    Busy,
    /// [`TxnReply::Fetched`] with the level of the shard.
    FetchedAt {
        /// The grant, to be sent with all further steps on the shard.
        grant: Grant,
        /// The rows of the keys.
        fetched: Box<Fetched>,
        /// The level of the shard, which decides how much work an operation is.
        level: FormatLevel,
    },
}

/// An administrative request, such as a membership change or an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Adds a node to the cluster. Handled by the meta leader, and safe to retry.
    AddNode {
        /// The incarnation that identifies the node's data directory.
        incarnation: Incarnation,
        /// The address for peers and clients.
        address: Address,
    },
    /// Removes a node after moving its replicas to other nodes. Handled by the meta leader.
    RemoveNode {
        /// The node to remove.
        id: NodeId,
        /// Whether to proceed even if a shard loses its quorum.
        force: bool,
    },
    /// Removes a node and moves its replicas to a given node. Handled by the meta leader.
    ReplaceNode {
        /// The node to remove.
        old: NodeId,
        /// The node that receives the replicas.
        new: NodeId,
        /// Whether to proceed even if a shard loses its quorum.
        force: bool,
    },
    /// Transfers the leadership of a shard. Handled by the shard's current leader.
    TransferLeader {
        /// The shard.
        shard: ShardId,
        /// The voter that should become the leader.
        to: NodeId,
    },
    /// Previews the replica moves that a membership change would cause, without changing anything. Any node handles it.
    Plan {
        /// The change.
        change: Change,
    },
    /// Tells a node that is not yet in a cluster to join one.
    Join {
        /// Addresses of some members of the cluster.
        seeds: Vec<Address>,
    },
    /// Finalizes an upgrade to the highest format version that the meta leader supports. The response comes as soon as
    /// the upgrade has started, and it continues in the background.
    Upgrade,
    /// Sets the replication factor of all shards. Handled by the meta leader.
    SetReplicas {
        /// The replication factor, which must be odd.
        count: u32,
    },
    /// Changes the zones. Handled by the meta leader. Requires protocol version 11.
    Zones(ZoneChange),
    /// Steps cluster time forward to the time on which the nodes' clocks agree. Keys written while it lagged lose that
    /// much of their TTLs. Handled by the meta leader. Requires protocol version 12.
    StepTime,
    /// Makes all future timestamps higher than any that another cluster can have issued. Handled by the meta leader.
    /// Requires protocol version 12.
    AdvanceTime {
        /// The last known timestamp of the other cluster.
        past: Timestamp,
        /// Whether to proceed even if that timestamp is far ahead of the clocks.
        force: bool,
    },
    /// Makes the node that is asked rewrite every SSTable with garbage. The response comes at once, and the node's
    /// report says when that is done. Requires protocol version 13.
    Compact,
    /// Lets the keys that a shard has lost to corruption read as absent. Handled by the shard's leader. Requires
    /// protocol version 13.
    AcceptLoss {
        /// The shard.
        shard: ShardId,
    },
}

impl AdminRequest {
    /// Returns whether the meta leader handles this request.
    #[doc(hidden)]
    pub fn is_for_meta_leader(&self) -> bool {
        match self {
            Self::AddNode { .. }
            | Self::RemoveNode { .. }
            | Self::ReplaceNode { .. }
            | Self::Upgrade
            | Self::Zones(_)
            | Self::StepTime
            | Self::AdvanceTime { .. }
            | Self::SetReplicas { .. } => true,
            Self::TransferLeader { .. }
            | Self::Plan { .. }
            | Self::Join { .. }
            | Self::Compact
            | Self::AcceptLoss { .. } => false,
        }
    }
}

/// The response to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// The response to `AddNode`.
    NodeAdded {
        /// The id of the node.
        id: NodeId,
        /// The record with which the cluster was bootstrapped.
        cluster: ClusterRecord,
        /// The cluster map, including the new node.
        map: ClusterMap,
    },
    /// The request has completed, or has started and continues in the background.
    Done,
    /// The response to `Plan`.
    Plan {
        /// The moves, by shard.
        moves: Vec<Move>,
    },
    /// The response to `Join`: the node has durably joined the cluster and is starting.
    Joined {
        /// The id of the node.
        id: NodeId,
        /// The cluster.
        cluster: ClusterId,
    },
}

/// The format versions of a cluster and its nodes. The format version determines which features are available.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    /// The cluster's current format version.
    pub level: FormatLevel,
    /// The highest format version that the responding node supports, to which the cluster can be upgraded.
    pub newest: FormatLevel,
    /// Whether an upgrade is being finalized.
    pub is_rising: bool,
    /// The format versions of each node by ID, or `None` for a node that has not responded recently.
    pub members: Vec<(NodeId, Option<MemberLevel>)>,
}

/// The level of a member as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLevel {
    /// The version of its program, for people.
    pub software: alloc::string::String,
    /// The highest level that the program knows.
    pub newest: FormatLevel,
    /// The level that a program must know to open its data directory.
    pub lock: FormatLevel,
    /// The number of shards that it leads and that have not reached the level of the cluster.
    pub behind_count: u32,
}

/// The answer of a node to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientReply {
    /// Answer to `Map`.
    Map(MapView),
    /// Answer to `OpenSession`.
    SessionOpened(SessionId),
    /// Answer to `Read` and `ReadAt`; none if the key does not exist.
    Read(Option<Found>),
    /// Answer to `Write`: it ran.
    Written(WriteResult),
    /// Answer to `Status`.
    Status(Status),
    /// The request was not carried out.
    Refused(Refusal),
    /// Answer to `Admin`.
    Admin(AdminReply),
    /// Answer to `Txn` and `Outcome`.
    Txn(TxnReply),
    /// Answer to `Timestamp`.
    Timestamp(Timestamp),
    /// Answer to `ScanAt` and `ListAt`.
    Page(Page),
    /// Answer to `ReadReplica`.
    ReplicaRead {
        /// The value and version of the key; none if it did not exist.
        found: Option<Found>,
        /// The timestamp of the read: the newest version at or below it was read.
        at: Timestamp,
    },
    /// Answer to `AddMember`.
    MemberAdded(Box<Added>),
    /// Answer to `Levels`.
    Levels(Levels),
    /// Answer to `Run`.
    Done(Box<Done>),
    /// Answer to a step that shows something which expires in this millisecond.
    TxnUntil(TxnReply, u64),
    /// Answer to `Keyspaces`.
    Keyspaces(Keyspaces),
    /// Answer to `Report`.
    Report(Box<Status>, #[serde(with = "as_json")] Box<Report>),
    /// The answer about eventual keyspaces, with the present time of the process.
    Eventual(eventual::Ticket, Box<eventual::Reply>),
    /// Answer to `Meeting`.
    Meeting(Box<crate::meeting::Reply>),
    /// The schema with the state of its indexes.
    Schema(Box<SchemaView>),
    /// A session in a cluster that has unique indexes, which spares its first commit a refusal.
    SessionWith(SessionId, Arc<Schema>),
    /// The writer has not checked a unique index, or an outdated one. *Nothing was changed,* and no copy of the write
    /// or commit will count.
    Unchecked {
        /// The schema that it must check.
        schema: Arc<Schema>,
        /// The name of the index.
        index: alloc::string::String,
    },
    /// Answer to `Access`.
    Access(Box<AccessView>),
    /// Answer to `Changes`.
    Changes(Box<feed::Changes>),
    /// The wire form of `Access` when it has extras.
    AccessWith(Box<AccessView>, Box<crate::access::Extras>),
    /// Answer to `ReadMany`.
    ReadMany(Lookups),
    /// Answer to `SelectMany`, in the order of its shards. A shard without a page, also one beyond the end of the list,
    /// was skipped and must be asked alone.
    Pages(Vec<Option<Page>>),
    /// Answer to `Time`.
    Time(Box<ClusterTime>),
}

/// A node that has become a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Added {
    /// The id of the node.
    pub id: NodeId,
    /// The record with which the cluster was formed.
    pub cluster: ClusterRecord,
    /// The map, with the node.
    pub map: ClusterMap,
    /// The level of the cluster, for which the node must lock its data directory.
    pub level: FormatLevel,
}

impl ClientReply {
    /// Returns the reply to [`ClientRequest::Report`], or `None` for any other reply.
    pub fn into_report(self) -> Option<(Status, Box<Report>)> {
        let Self::Report(status, report) = self else { return None };
        Some((*status, report))
    }

    /// Must be called before a reply is encoded: the encoding of users and roles lacks their extras, such as token
    /// expiry times, so those travel beside it.
    pub fn add_access_extras(&mut self) {
        if let Self::Access(view) = self
            && let Some(extras) = view.access.extras()
        {
            *self = Self::AccessWith(view.clone(), extras.clone().into());
        }
    }
}

impl From<Answer> for ClientReply {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Found(found) => Self::Read(found),
            Answer::Page(page) => Self::Page(page),
            Answer::Changes(changes) => Self::Changes(changes),
            Answer::Lookups(lookups) => Self::ReadMany(lookups),
            Answer::Pages(pages) => Self::Pages(pages),
            Answer::Tried(trial) => Self::Done(Box::new(trial.done)),
            Answer::Refused(error) => Self::Refused(error.into()),
            Answer::Until(answer, _) => (*answer).into(),
            Answer::NeedsTime { .. } | Answer::Local(_) | Answer::Fetched(_) => {
                Self::Refused(Refusal::Overloaded)
            }
        }
    }
}

/// The cluster map and the shard leaders, as known to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapView {
    /// The members of the cluster and the placement of its shards.
    pub map: ClusterMap,
    /// The leader of each shard, where known. This is a hint and may be stale.
    pub leaders: Vec<(ShardId, NodeId)>,
}
