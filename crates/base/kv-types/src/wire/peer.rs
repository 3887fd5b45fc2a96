//! Messages between nodes.
//!
//! All messages of one step of a node to one peer leave in one frame, whichever shards they
//! concern. Nodes also confirm liveness and leadership for all shards at once
//! ([`PeerMessage::Confirm`]).
//!
//! **What this leaves out:** the order of answers about disks. If an old [`Confirmation`] arrives
//! after a newer one, its [`Confirmation::is_full`] is believed until the next one.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::snapshot::{SnapshotChunk, SnapshotId, StateHash};
use crate::cluster::{ClusterMap, ClusterRecord};
use crate::eventual;
use crate::gossip::GossipMessage;
use crate::group::Configuration;
use crate::id::{
    Address, ClusterId, Incarnation, LogId, LogIndex, NodeId, RequestId, Round, ShardId, Term,
    Timestamp,
};
use crate::index::{Build, Schema};
use crate::keyspace::{Catalog, Usage};
use crate::level::FormatLevel;
use crate::observe::TraceParent;
use crate::runs::RunMessage;
use crate::txn::{Age, TxnId, TxnOutcome};
use crate::wire::client::{AdminRequest, ClientReply, MemberLevel};

/// All messages of one step of a node to one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFrame {
    /// The sender's cluster; none before it is formed. A frame of another cluster is dropped before
    /// it touches a term.
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: NodeId,
    /// The sender's incarnation. A frame of a wiped node's new life is dropped.
    pub from_incarnation: Incarnation,
    /// The receiver.
    pub to: NodeId,
    /// Control messages first, then entries.
    pub messages: Vec<PeerMessage>,
}

/// One message between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Forming the cluster.
    Formation(FormationMessage),
    /// "I am alive, and lead the shards on my list of this version." Sent at every heartbeat and
    /// when reads wait.
    Confirm {
        /// Drawn by the sender's process when it started, echoed in the answer: an answer to an
        /// earlier process of the same node must not count.
        boot: u64,
        /// Echoed in the answer.
        round: Round,
        /// Version of the sender's list for this receiver.
        version: u64,
        /// The list, until the receiver has acknowledged its version.
        leads: Option<Vec<Lead>>,
    },
    /// Answer to [`PeerMessage::Confirm`].
    Confirmed(Confirmation),
    /// A message of one Raft group.
    Raft {
        /// The group.
        shard: ShardId,
        /// The message.
        message: RaftMessage,
    },
    /// Messages about the cluster's map.
    Map(MapMessage),
    /// Transfer of a shard's state to a member that lacks released entries.
    Snapshot(SnapshotMessage),
    /// A client's request that another node must carry out, or the answer.
    Forward(ForwardMessage),
    /// Hints about members.
    Gossip(GossipMessage),
    /// Requests for timestamps, and their answers.
    Oracle(OracleMessage),
    /// Messages about unfinished transactions.
    Txn(TxnMessage),
    /// As leader of a shard: the replicas' states differ.
    Diverged {
        /// The shard.
        shard: ShardId,
        /// The leader's term.
        term: Term,
        /// The entry after which the states were compared.
        index: LogIndex,
        /// Hash of the state of the majority, from which the receiver's differs; none if no state
        /// can have a majority.
        majority: Option<u64>,
    },
    /// Safe times, at which replicas of a shard may be read.
    SafeTime(SafeTimeMessage),
    /// Levels of the cluster and of its members.
    Level(LevelMessage),
    /// The catalog, and the sizes of keyspaces.
    Keyspace(KeyspaceMessage),
    /// An entry that the sender has proposed belongs to a trace.
    Traced {
        /// The shard.
        shard: ShardId,
        /// The entry.
        index: LogIndex,
        /// The span of the sender.
        parent: TraceParent,
    },
    /// A message about eventual keyspaces.
    Eventual(Box<eventual::Message>),
    /// The wall clock of the sender.
    Clock {
        /// Milliseconds since 1970.
        unix_ms: u64,
    },
    /// A message about the runs of a data directory.
    Run(RunMessage),
    /// The schema, and the state of indexes.
    Schema(SchemaMessage),
    /// Users and roles.
    Access(AccessMessage),
    /// The places of leaderships.
    Leaders(LeadersMessage),
    /// A measurement of response times.
    Probe(Probe),
    /// The response to it.
    ProbeReply(ProbeReply),
    /// The zone that the sender was started with, for the meta leader.
    OwnZone(alloc::string::String),
    /// The zones of all members, from the meta leader.
    Zones(Arc<crate::zones::Zones>),
    /// A message by which followers watch the response time of a leader.
    Watchdog(WatchdogMessage),
    /// The repair of corrupt rows.
    Repair(Box<super::repair::RepairMessage>),
}

/// The messages by which followers detect a leader that is alive but too slow. A `stamp` is a reading of the asking
/// node's clock, which the response repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchdogMessage {
    /// From a follower to its leader.
    Ping {
        /// The time.
        stamp: u64,
    },
    /// The response, with the next heartbeat.
    Pong {
        /// As in the ping.
        stamp: u64,
    },
    /// From a follower to its peers: the leader has not responded promptly for a while.
    Complain {
        /// The leader.
        leader: NodeId,
        /// The time.
        stamp: u64,
    },
    /// The response of a peer that sees the same.
    Agree {
        /// As in the complaint.
        leader: NodeId,
        /// As in the complaint.
        stamp: u64,
    },
}

/// One of a series of messages by which the voters of a shard compare their response times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Identifies the comparison. The node that starts it chooses this.
    pub comparison: u64,
    /// The position in the sender's series, from 0.
    pub number: u32,
    /// Set by the node that started the comparison: the receiver should probe the voters of this shard too.
    pub shard: Option<ShardId>,
    /// Stands in for the log entries that a leader would send. The content means nothing.
    pub padding: Bytes,
}

/// The response to a [`Probe`], which also covers all earlier ones of its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReply {
    /// As in the probe.
    pub comparison: u64,
    /// As in the probe.
    pub number: u32,
    /// How long the sender currently takes to make a log write durable.
    pub sync_micros: u32,
    /// The sender's own result in this comparison, once it has one.
    pub result_micros: Option<u32>,
}

/// Messages about the places of leaderships. They are hints, and any of them may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeadersMessage {
    /// From the leader of the meta group, while it is busy or the leaders are spread: a request for a report.
    Ask {
        /// The milliseconds for which the leaders stay spread.
        spread_ms: u64,
    },
    /// The answer.
    Report(Load),
    /// An operator has chosen the receiver as the leader of the shard.
    Chosen(ShardId),
}

/// The use of a node's processors in the last second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The share of the time in which the one thread of its core has worked.
    pub executor_percent: u8,
    /// True if its machine could have run another busy thread.
    pub has_spare_processor: bool,
}

/// Messages by which all members get the newest users and roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessMessage {
    /// From the leader of the meta group: a request for a report.
    Ask,
    /// The versions of the sender's copy; none if it has none. A receiver with a newer one answers with that.
    Report {
        /// The version by which it checks requests.
        held: Option<u64>,
        /// The version in its file.
        stored: Option<u64>,
    },
    /// A copy.
    Copy(Arc<crate::access::Access>),
    /// A copy that has extras.
    CopyWith(Arc<crate::access::Access>, Arc<crate::access::Extras>),
}

/// Messages by which the leader of the meta group makes all shards follow the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceMessage {
    /// From the leader: a request for a report, with the catalog unless the node is known to have it.
    Ask(Option<Arc<Catalog>>),
    /// The answer.
    Report {
        /// The version of the node's catalog.
        known: u64,
        /// The shards that the node leads, each with the version that it follows, and its sizes.
        shards: Vec<(ShardId, u64, Usage)>,
    },
}

/// Messages by which the schema reaches all shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaMessage {
    /// From the meta leader: a request for a report, with the schema unless the node is known to have it.
    Ask(Option<Arc<Schema>>),
    /// The answer.
    Report {
        /// The version of the node's schema.
        known: u64,
        /// The shards that the node leads.
        shards: Vec<(ShardId, ShardSchema)>,
    },
}

/// The version of the schema that a shard follows, and the state of each index there.
pub type ShardSchema = (u64, Vec<(u32, Build)>);

/// Messages by which the leader of the meta group raises the level of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelMessage {
    /// From the leader: the level of the cluster, and the one for which each member must lock its
    /// data directory.
    Cluster {
        /// The level of the cluster, which shards follow.
        level: FormatLevel,
        /// The level that a program must know to open a member's data directory.
        lock: FormatLevel,
    },
    /// The answer.
    Member(MemberLevel),
}

/// Messages between a replica that is to be read and the leader of its shard. Any of them may be
/// lost: the replica asks again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SafeTimeMessage {
    /// A safe time, please, from the leader of the shard.
    Ask {
        /// The shard.
        shard: ShardId,
        /// Drawn by the asker's process when it started, echoed in the answer.
        boot: u64,
        /// Chosen by the asker, echoed in the answer. A question with a higher one replaces it.
        number: u64,
        /// The lowest timestamp that is of use; zero if any is. The leader should rather wait than
        /// answer with a lower one.
        at_least: Timestamp,
    },
    /// The answer.
    Answer {
        /// The shard.
        shard: ShardId,
        /// The `boot` of the question.
        boot: u64,
        /// The number of the question.
        number: u64,
        /// The safe time, unless the sender does not lead the shard.
        result: Result<SafeTime, Elsewhere>,
    },
}

/// A timestamp at which a replica of a shard can be read. The log up to `index` has every write
/// with a timestamp at or below `safe`, and no such write will be added later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafeTime {
    /// The timestamp to read at.
    pub safe: Timestamp,
    /// The entry that a replica must have applied.
    pub index: LogIndex,
    /// A timestamp that was issued after the question arrived, so every write that was acknowledged
    /// before the question is below it. It equals `safe`, or is above it if a prepared transaction
    /// may commit in between.
    pub issued: Timestamp,
}

/// Messages between the leaders of a transaction's shards, and about deadlocks. Any of them may be
/// lost: a node that waits repeats its message. A node that does not lead the shard in question
/// ignores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnMessage {
    /// From a participant to the anchor: a question about the outcome.
    Resolve {
        /// The anchor.
        anchor: ShardId,
        /// The participant.
        participant: ShardId,
        /// The transaction.
        txn: TxnId,
        /// Identity of its decision.
        request: RequestId,
    },
    /// From the anchor to a participant: the outcome.
    Finish {
        /// The anchor.
        anchor: ShardId,
        /// The participant.
        participant: ShardId,
        /// The transaction.
        txn: TxnId,
        /// The outcome.
        outcome: TxnOutcome,
    },
    /// From a participant to the anchor: the outcome is applied here.
    Finished {
        /// The anchor.
        anchor: ShardId,
        /// The participant.
        participant: ShardId,
        /// The transaction.
        txn: TxnId,
    },
    /// To the leader of the meta group: the waits on the sender's shards.
    Waits {
        /// The poll that it answers; 0 if none.
        poll: u64,
        /// The waits.
        waits: Vec<Wait>,
    },
    /// From the leader of the meta group: a question about waits.
    Poll {
        /// Echoed in the answer.
        poll: u64,
    },
    /// From the leader of the meta group: a deadlock, whose first transaction must give way.
    Deadlock {
        /// Each waits for the next one, the last for the first.
        cycle: Vec<TxnId>,
    },
}

/// A transaction that waits for a lock, and one that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wait {
    /// The transaction that waits.
    pub waiter: TxnId,
    /// Its age.
    pub age: Age,
    /// The transaction for which it waits.
    pub holder: TxnId,
    /// Number of the wait at the node that reports it. Every wait has another number.
    pub number: u64,
}

/// Messages between a node that needs timestamps and the leader of the meta group, directly or by
/// one hop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OracleMessage {
    /// A request for timestamps.
    Request {
        /// The node that needs them: the sender, or the node for which the sender relays the
        /// request.
        asker: NodeId,
        /// Drawn by the asker's process when it started, echoed in the answer.
        boot: u64,
        /// Chosen by the asker, echoed in the answer.
        number: u64,
        /// The number of timestamps, at least one and at most
        /// [`COUNT_MAX`](crate::oracle::COUNT_MAX).
        count: u32,
        /// Confirmation of the receiver's leadership by the asker, for this request and for earlier
        /// ones. It has the term in which the asker's replica of the meta group follows the
        /// receiver, and the number of requests that the receiver had got as far as the asker
        /// knows. None if the asker has no replica that follows the receiver, or if the request is
        /// relayed.
        follows: Option<Receipt>,
        /// True if the sender relays the request for another node.
        is_relayed: bool,
    },
    /// The answer, which takes the same way back.
    Reply {
        /// The node that asked.
        asker: NodeId,
        /// The `boot` of the request.
        boot: u64,
        /// The number of the request.
        number: u64,
        /// The timestamps.
        result: Result<Issued, Elsewhere>,
    },
}

/// Timestamps that were issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The first one; the others follow.
    pub first: Timestamp,
    /// The number of requests that the oracle had got when it issued them.
    pub receipt: Receipt,
}

/// The number of requests that an oracle has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The term in which it leads the meta group.
    pub term: Term,
    /// Requests in that term, this node's own included.
    pub count: u64,
}

/// The node issues no timestamps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elsewhere {
    /// The node that may issue them; a hint.
    pub leader: Option<NodeId>,
}

/// Messages that bring a client's request to the leader of the meta group, by one hop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardMessage {
    /// A request from a client of the sender. It is not forwarded any further.
    Request {
        /// Drawn by the sender's process when it started, echoed in the answer.
        boot: u64,
        /// Chosen by the sender, echoed in the answer.
        number: u64,
        /// The request.
        request: NodeRequest,
    },
    /// The answer.
    Reply {
        /// The `boot` of the request.
        boot: u64,
        /// The number of the request.
        number: u64,
        /// The answer for the client.
        body: ClientReply,
    },
}

/// A request that only the leader of the meta group carries out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Open a session.
    OpenSession {
        /// Drawn at random by the client.
        nonce: u64,
    },
    /// Change the members.
    Admin(AdminRequest),
    /// Make a node a member that knows levels.
    AddMember {
        /// The life of its data directory.
        incarnation: Incarnation,
        /// The address for peers and clients.
        address: Address,
        /// The highest level that it knows.
        newest: FormatLevel,
    },
    /// Tell the levels of the cluster and of its members.
    Levels,
}

/// Messages that spread the newest map, and that report configurations for it to the leader of the
/// meta group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapMessage {
    /// The sender leads the meta group, and this is the version of its map.
    Version {
        /// The version.
        version: LogIndex,
    },
    /// Answer to `Version`: the version that the sender has.
    Have {
        /// The version.
        version: LogIndex,
    },
    /// A map, for a node that has an older one.
    Map(ClusterMap),
    /// The sender leads the shard, and this configuration is committed there.
    Placed {
        /// The shard.
        shard: ShardId,
        /// The configuration.
        configuration: Configuration,
    },
}

/// Messages that bring a snapshot to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotMessage {
    /// The next chunk, or the last one again.
    Chunk {
        /// The sender's term as leader of the shard.
        term: Term,
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk, from 0.
        sequence: u64,
        /// The chunk.
        chunk: SnapshotChunk,
    },
    /// The chunk was staged, and the next one may be sent.
    Staged {
        /// The snapshot.
        id: SnapshotId,
        /// Number of the chunk.
        sequence: u64,
    },
    /// The chunk was refused, because the snapshot is of no use here any more.
    Refused {
        /// The snapshot.
        id: SnapshotId,
    },
}

/// The answer to a list of leaderships: the answerer follows the asker in all shards on the list,
/// with the exceptions that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The `boot` of the question.
    pub boot: u64,
    /// The round that is answered.
    pub round: Round,
    /// The version of the list that the answer is about; 0 if the answerer does not have that list.
    pub version: u64,
    /// Shards of the list that are *not* confirmed: the answerer knows a newer term, or has no
    /// replica.
    pub except: Vec<ShardId>,
    /// Confirmed shards in which the answerer may have forgotten the commit index: since its
    /// process started, no append of this leader has shown that every entry of its log is
    /// committed.
    pub unheard: Vec<ShardId>,
    /// Shards among the exceptions in which the answerer is suspect, or would be if it had a
    /// replica, each with its present life.
    pub suspect: Vec<(ShardId, u64)>,
    /// The newest hashes of states that replicas compare, for shards in which the answerer follows
    /// the asker. Each is sent once.
    pub states: Vec<(ShardId, StateHash)>,
    /// True if the answerer's disk is full: it should get only writes that free room.
    pub is_full: bool,
    /// True if the answerer should be given no leadership: its disk is full or slow, or was not
    /// long ago, or it does not hear a leader that it should hear.
    pub is_unfit: bool,
}

impl Confirmation {
    /// The answer of a node that does not have the list in question.
    #[doc(hidden)]
    pub fn unknown_list(boot: u64, round: Round) -> Self {
        Self {
            boot,
            round,
            version: 0,
            except: Vec::new(),
            unheard: Vec::new(),
            suspect: Vec::new(),
            states: Vec::new(),
            is_full: false,
            is_unfit: false,
        }
    }
}

/// One leadership: the sender leads this shard in this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lead {
    /// The shard.
    pub shard: ShardId,
    /// The term of the leadership.
    pub term: Term,
}

/// Messages that turn a set of empty nodes into a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FormationMessage {
    /// A question about the receiver's incarnation and cluster.
    Query {
        /// Drawn by the asker's process when it started.
        nonce: u64,
    },
    /// Answer to `Query`; the frame names the sender's incarnation.
    Status {
        /// The nonce of the question. An answer to another node, or to an earlier process of the
        /// asker, may be outdated and must not count.
        nonce: u64,
        /// The cluster that the sender belongs to.
        cluster: Option<ClusterRecord>,
    },
}

impl RaftMessage {
    /// The term that the message names.
    pub fn term(&self) -> Term {
        match self {
            Self::Vote { term, .. }
            | Self::VoteReply { term, .. }
            | Self::Append { term, .. }
            | Self::AppendAccepted { term, .. }
            | Self::AppendRejected { term, .. }
            | Self::Transfer { term }
            | Self::Cleared { term, .. } => *term,
        }
    }
}

/// A message of one Raft group (Raft paper, figure 2; PreVote: Raft thesis, section 9.6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftMessage {
    /// Request for a vote.
    Vote {
        /// The candidate's term; for a pre-vote, the term that it would start.
        term: Term,
        /// The candidate's last entry.
        last: LogId,
        /// The reason for the request.
        kind: VoteKind,
    },
    /// Answer to `Vote`.
    VoteReply {
        /// If granted, the term asked for; else the answerer's own term.
        term: Term,
        /// True if a pre-vote is answered.
        pre: bool,
        /// True if the vote is granted.
        granted: bool,
    },
    /// Entries to append.
    Append {
        /// The leader's term.
        term: Term,
        /// The entry before the first one.
        prev: LogId,
        /// The leader's commit index.
        commit: LogIndex,
        /// Every voter durably holds the committed entries up to here, so no voter will need them
        /// again.
        held_by_all: LogIndex,
        /// Term and payload of each entry; the first has index `prev.index + 1`.
        entries: Vec<(Term, Bytes)>,
    },
    /// The entries are durable at the follower.
    AppendAccepted {
        /// The follower's term.
        term: Term,
        /// The follower's log equals the leader's up to here, durably.
        matched: LogIndex,
        /// The follower's commit index, which shows the leader if it must tell the new one again.
        commit: LogIndex,
        /// The `held_by_all` that the follower knows, for the same reason.
        held_by_all: LogIndex,
        /// The life of the replica that answers, and the mark of a suspect one.
        standing: Standing,
    },
    /// The follower's log does not hold `prev`, or the leader's term is old.
    AppendRejected {
        /// The follower's term.
        term: Term,
        /// The `prev.index` that was refused.
        prev: LogIndex,
        /// The follower's last entry that may match: at most `prev.index`, of a term at most
        /// `prev.term`.
        hint: LogId,
    },
    /// "Campaign at once: I hand the leadership over to you" (Raft thesis, section 3.10).
    Transfer {
        /// The leader's term.
        term: Term,
    },
    /// "You hold everything that you may have acknowledged, and are no longer suspect."
    Cleared {
        /// The leader's term.
        term: Term,
        /// The life of the follower's replica that this is about.
        life: u64,
        /// An entry up to which the follower has acknowledged the log in that life.
        barrier: LogIndex,
    },
}

/// Standing of a follower, which decides if its answer counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The life of the follower's replica. The entries that an earlier life acknowledged are lost.
    pub life: u64,
    /// True if the follower may have forgotten votes and acknowledgements.
    pub is_suspect: bool,
}

/// The reason for a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoteKind {
    /// A pre-vote: the answer changes no term and no vote.
    Pre,
    /// The candidate heard from no leader for an election timeout.
    Election,
    /// The previous leader asked the candidate to campaign, so voters grant the vote although that
    /// leader is alive.
    Transfer,
}
