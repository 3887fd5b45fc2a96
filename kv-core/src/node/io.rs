//! Inputs and outputs of a node.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;

use kv_types::access::Access;
use kv_types::cluster::ClusterMap;
use kv_types::cluster_time::TimeProblem;
use kv_types::id::{Address, LogId, LogIndex, NodeId, RequestHandle, ShardId, Term, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::runs::Runs;
use kv_types::storage::{Reopen, StorageDamage, StorageReply, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, Context, Load, PeerFrame};

use crate::gossip::MemberState;
use crate::observe::{Histogram, Host};
use crate::raft::{Contradiction, Role};

/// The start of a process of a node.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The seed of the node's random numbers. Production takes it from the operating system, the
    /// simulator from the seed of the run.
    pub seed: u64,
    /// The time on the node's monotonic clock.
    pub now: Instant,
    /// The wall clock at that time, as the time since 1970 (UTC). A wrong clock does not change the
    /// order of writes. [`Arrival::WallClock`] corrects the value later.
    pub unix_time: Duration,
}

/// Anything that reaches a node, in a [step](super::Node::step).
#[derive(Clone, Debug)]
pub enum Arrival {
    /// The time of [`Node::poll_timeout`](super::Node::poll_timeout) has come. Early and
    /// superfluous timeouts do no harm.
    Timeout,
    /// A frame from a peer.
    Receive(PeerFrame),
    /// An answer of the store.
    Stored(StorageReply),
    /// The map that a member of some cluster sent to the driver. The driver asks for it as a client
    /// does while the node hears from no other: all nodes may have moved, or this one may have no
    /// place in the cluster any longer.
    Found(ClusterMap),
    /// The connection to a peer broke or was restored. This hint only saves time; a wrong one does
    /// no harm.
    Link {
        /// The peer.
        peer: NodeId,
        /// The state of the connection.
        state: LinkState,
    },
    /// A request from a client. One that is too late, or too unimportant for a busy node, is refused.
    Request {
        /// A number chosen by the driver, unique in the life of this node. It is repeated in [`Output::Reply`], which
        /// comes exactly once.
        handle: RequestHandle,
        /// The request.
        body: ClientRequest,
        /// Its deadline, priority and trace.
        context: Context,
        /// The time that it has spent in the driver's queue.
        waited: Duration,
    },
    /// The wall clock at the time of the step, as the time since 1970 (UTC). It should come every few seconds, because
    /// clocks are corrected and machines are suspended. Jumps do no harm: timestamps follow at a limited speed.
    WallClock(Duration),
    /// The [runs](kv_types::runs) of the data directory, which must be durable, and where its log was opened.
    /// They make the node tell its directory from copies, and must come before the first output is taken.
    Runs(Box<Runs>, u64),
    /// The users and roles in the node's file: before the first request, and after each write of
    /// [newer ones](super::Node::unstored_access). Without it the node begins open; with none it asks the others.
    Access(Option<Arc<Access>>),
    /// The driver's facts about the machine, for the next reports.
    Host(Box<Host>),
    /// The times for which replies have waited for their sockets since they last came.
    ReplyTimes(Box<Histogram>),
    /// The use of the processors, once a second. Without it the leaders stay together.
    Load(Load),
    /// The process is shutting down. The node transfers its leaderships and keeps responding; the driver should keep
    /// it running until it [has handed over](super::Node::has_handed_over), within a time limit.
    Stopping,
    /// The zone that the node is configured with. It overrides one that an operator has set.
    Zone(String),
}

/// The state of the connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The peer's side closed the connection, so its process has probably ended. A driver must not
    /// report this of a peer that is only silent.
    Down,
    /// The connection works.
    Up,
}

/// An output of a node, to be drained with [`Node::poll_output`](super::Node::poll_output) after
/// each input.
#[derive(Clone, Debug)]
pub enum Output {
    /// A frame to send to the peer `frame.to`. It may get lost.
    Send(PeerFrame),
    /// A frame for a process that claims to be that peer, at an address to which no link leads. It may get lost.
    SendTo(Address, PeerFrame),
    /// The answer to a request of a client.
    Reply {
        /// The handle of the request.
        handle: RequestHandle,
        /// The answer.
        body: ClientReply,
    },
    /// A request to the store, whose answer must be fed back.
    Store(StorageRequest),
    /// The peer has moved to this address according to gossip. The driver may also try the other
    /// known addresses.
    Connect {
        /// The peer.
        peer: NodeId,
        /// The address.
        address: Address,
    },
    /// An event for logs and checks.
    Event(Event),
    /// The stored data are damaged, and this node has stopped. The driver should drop the node and
    /// its store, open the data directory again for this reason, and
    /// create another node from the result. A node that stays as it is does no harm, either.
    Reopen(Reopen),
}

/// An event for logs, metrics, and the checks of the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A replica's role or term changed.
    RoleChanged {
        /// The shard.
        shard: ShardId,
        /// The new term.
        term: Term,
        /// The new role.
        role: Role,
    },
    /// A replica learned that more entries are committed.
    Committed {
        /// The shard.
        shard: ShardId,
        /// The last committed entry.
        committed: LogId,
        /// The term of the replica.
        term: Term,
        /// The role of the replica. A leader has counted durable copies; others were told.
        role: Role,
    },
    /// A peer sent a message that contradicts the protocol. It was ignored.
    Contradicted {
        /// The shard.
        shard: ShardId,
        /// The peer.
        from: NodeId,
        /// The contradiction.
        what: Contradiction,
    },
    /// A peer described a cluster that is impossible. The message was ignored.
    InvalidCluster {
        /// The peer.
        from: NodeId,
    },
    /// The node has become a member of a cluster.
    Joined,
    /// The node has a newer map.
    MapChanged {
        /// The version of the map.
        version: LogIndex,
    },
    /// The cluster has another level.
    LevelRaised {
        /// The level.
        level: FormatLevel,
    },
    /// The node has given up its replica of the shard.
    ReplicaRemoved {
        /// The shard.
        shard: ShardId,
    },
    /// The node was removed from the cluster and has stopped.
    Removed,
    /// The stored data of the node are damaged. The node counts for nothing until it is repaired.
    Damaged(StorageDamage),
    /// The node starts over from its disk, because an apply has met a corrupt block. It keeps its data.
    Interrupted(StorageDamage),
    /// A file of the LSM tree is corrupt. The node goes on, and repairs it.
    CorruptionFound {
        /// The first error.
        damage: StorageDamage,
        /// The rows that must come from other replicas, in words.
        ranges: alloc::vec::Vec<String>,
    },
    /// All rows can be read again.
    CorruptionRepaired,
    /// The store has given up corrupt rows that had no other copy. The text names the file and the range.
    KeysLost(String),
    /// Other nodes have repaired all damage.
    Repaired,
    /// The replicas of a shard have different states. If a majority agrees, this replica is not
    /// part of it, and is given up and filled again from the others. If none does, the shard is not
    /// served.
    Diverged {
        /// The shard.
        shard: ShardId,
        /// The index at which the states were compared.
        index: LogIndex,
        /// True if a majority has the same state.
        is_decided: bool,
    },
    /// The node's disk has become full, or has room again.
    SpaceChanged {
        /// True if the disk is full.
        is_full: bool,
    },
    /// The cluster knows another incarnation of this node because its disk was wiped, or was formed
    /// without the node. The node stays out.
    WipedNode,
    /// The data directory is a [stale copy](kv_types::runs). The node stays out.
    Stale {
        /// The member that has heard from a newer one.
        by: NodeId,
    },
    /// Another node of the cluster was recovered as its last one too, and is running.
    RivalFound {
        /// The address of a member of that cluster.
        address: Address,
        /// True if this node must stop.
        yields: bool,
    },
    /// A second process of a member was turned away.
    TwinRefused {
        /// The member.
        node: NodeId,
        /// The address of that process.
        address: Address,
    },
    /// The node's wall clock has left the median of all members, which the node then goes by, or has come back to it.
    ClockJudged {
        /// The milliseconds by which it is ahead; none if it is right.
        error_ms: Option<i64>,
    },
    /// Cluster time has stepped forward while this node led the meta group.
    TimeStepped {
        /// The bound of the timestamps before the step.
        from: Timestamp,
        /// The time that was skipped.
        length: Duration,
    },
    /// As leader of the meta group: a problem with cluster time has begun, or has ended.
    TimeJudged {
        /// The problem, if there is one now.
        problem: Option<TimeProblem>,
    },
    /// A keyspace was dropped.
    KeyspaceDropped {
        /// Its name.
        name: String,
        /// True if it cannot be brought back.
        is_final: bool,
    },
    /// A dropped keyspace was brought back.
    KeyspaceUndropped {
        /// Its name from now on.
        name: String,
    },
    /// Gossip reports another member or a new state of one. This is a hint, and decides nothing.
    PeerChanged {
        /// The member.
        node: NodeId,
        /// The state of the member as this node believes it to be.
        state: MemberState,
    },
    /// A frame was dropped.
    FrameIgnored {
        /// The sender according to the frame.
        from: NodeId,
        /// The reason.
        reason: IgnoreReason,
    },
    /// A quorum agrees that a leader takes too long to respond, so this node lets an election replace it.
    LeaderUnresponsive {
        /// The leader.
        node: NodeId,
    },
}

/// The reason for dropping a frame. A dropped frame changes no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IgnoreReason {
    /// The frame is for another node.
    WrongReceiver,
    /// The sender is not a member.
    UnknownSender,
    /// The sender belongs to another cluster.
    WrongCluster,
    /// The frame comes from another incarnation of the sender.
    WrongIncarnation,
}

/// The reason for a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerReason {
    /// The node asks its peers whether a cluster can be formed.
    Formation,
    /// A leader sends heartbeats, repeats messages, or begins a round for waiting reads.
    Heartbeat,
    /// The node gossips with another member.
    Gossip,
    /// A peer may have become silent, so the groups that depend on it must be checked.
    Contact(NodeId),
    /// A request that was sent on to another node is given up.
    Forward,
    /// A request for timestamps is repeated or abandoned, or needs a round of confirmation.
    Oracle,
    /// Reads at this replica are given up, or a question for a safe time is repeated.
    SafeTime,
    /// The node looks after its transactions: releases locks, asks for outcomes, and reports waits.
    Transactions,
    /// A replica without a leader campaigns, or a leader checks its quorum. Groups that a link
    /// watches need no such timer.
    Raft(ShardId),
    /// The leader of a shard removes rows that no read can see.
    Sweep(ShardId),
    /// The tick of eventual keyspaces.
    Eventual,
    /// The requests of gates that have waited are answered.
    Meetings,
    /// A node that starts asks the members to judge its data directory.
    Verdicts,
}

/// The input that a driver may still feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Bytes of client requests. At zero the driver should stop reading from client connections.
    pub request_bytes: usize,
}
