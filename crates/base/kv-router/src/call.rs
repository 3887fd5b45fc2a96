//! Calls of the user, and all that the router knows of each.
//!
//! To the router a call is data: a [`Target`], a [`Kind`], a request, and the answer that a reply
//! makes. A new command adds its variants and a line to some functions here; routing, retries,
//! refusals and deadlines are the same for all. Only calls that take several requests have
//! machinery of their own: scans, transactions and batches.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::access::AccessView;
use kv_types::cluster_time::ClusterTime;
use kv_types::eventual;
use kv_types::feed;
use kv_types::id::{
    Address, ClusterId, Epoch, Incarnation, KeyspaceId, RequestId, ShardId, Timestamp,
};
use kv_types::index::{SchemaView, Select};
use kv_types::keyspace::{KeyspaceChange, Keyspaces};
use kv_types::level;
use kv_types::meeting;
use kv_types::observe::Report;
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, WriteOp, WriteResult};
use kv_types::read::{Inspection, Lookups, ReadTime};
use kv_types::ring;
use kv_types::status::Status;
use kv_types::txn::{Age, OutcomeId, TxnOutcome, TxnWrite};
use kv_types::values::{Done, Op, ValueError};
use kv_types::wire::{
    Added, AdminReply, AdminRequest, ClientReply, ClientRequest, Levels, MapView, ReadLevel,
    Refusal, TxnReply,
};

use super::{CallError, TxnHandle, TxnOp};

/// Freshness that the answer of a replica must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The answer shows at least everything that the session of this router has seen
    /// ([`Router::session_token`](super::Router::session_token)).
    Sequential,
    /// The answer shows at least everything that was acknowledged more than `max_age` ago.
    Stale {
        /// The largest age; fractions of a millisecond are cut off.
        max_age: Duration,
    },
}

/// A call of the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A linearizable read.
    Get {
        /// The key.
        key: Key,
    },
    /// A read at any replica of the key's shard. Answered by [`Answer::GotReplica`].
    GetReplica {
        /// The key.
        key: Key,
        /// The freshness that the answer must have.
        level: Freshness,
    },
    /// A timestamp of the oracle, from any node. It is above the timestamps of all writes that were
    /// acknowledged before the call.
    Timestamp,
    /// A read of a key as of a timestamp of the oracle.
    GetAt {
        /// The key.
        key: Key,
        /// The timestamp.
        at: Timestamp,
    },
    /// A page of a range as of a timestamp of the oracle, over all shards, in the order of the
    /// keys. A page may be empty and yet not be the last one.
    ScanAt {
        /// The range.
        range: KeyRange,
        /// The timestamp.
        at: Timestamp,
        /// Limits of the page: at most [`PAGE_ROWS_MAX`](super::PAGE_ROWS_MAX) and
        /// [`PAGE_BYTES_MAX`](super::PAGE_BYTES_MAX), at least one row.
        limit: PageLimit,
    },
    /// A write that takes effect at most once, however often it is sent.
    Write(WriteOp),
    /// A step of a transaction that was begun with [`Router::begin`](super::Router::begin). The
    /// next step must wait for the answer to this one.
    Txn {
        /// The transaction.
        txn: TxnHandle,
        /// The step.
        op: TxnOp,
    },
    /// Writes of any keys that take effect together or not at all, and only once. Of several writes
    /// to one key the last counts. A script must be one `Set` without a condition. Answered by
    /// [`Answer::Committed`].
    WriteBatch {
        /// The age of the batch: of two that wait for each other, the younger gives way and is
        /// tried again.
        age: Age,
        /// The writes.
        writes: Vec<TxnWrite>,
    },
    /// The outcome of a transaction whose commit was not answered. If nothing is decided yet, this
    /// call aborts it. Answered by [`Answer::Outcome`], or fails with
    /// [`CallError::OutcomeForgotten`].
    Outcome {
        /// The id from [`CallError::UnknownOutcome`].
        id: OutcomeId,
    },
    /// The status of one node.
    Status {
        /// The node's address.
        address: Address,
    },
    /// The cluster map, from any node.
    Map,
    /// A request of an operator.
    Admin(AdminRequest),
    /// A node's request to become a member. Answered by [`Answer::MemberAdded`].
    AddMember {
        /// The life of its data directory.
        incarnation: Incarnation,
        /// Its address for peers and clients.
        address: Address,
        /// The highest level that it knows.
        newest: level::FormatLevel,
    },
    /// The levels of the cluster and of its members.
    Levels,
    /// A request to a node that belongs to no cluster: it is to join this one.
    Join {
        /// The node's address.
        address: Address,
        /// Addresses at which the node finds the cluster.
        seeds: Vec<Address>,
    },
    /// A request to one node to reclaim the space of its garbage.
    Compact {
        /// The node's address.
        address: Address,
    },
    /// A typed operation: a linearizable read, or an update that takes effect at most once. Answered by
    /// [`Answer::Done`].
    Run {
        /// The key.
        key: Key,
        /// The operation.
        op: Box<Op>,
        /// A timestamp of the oracle as of which to read instead.
        at: Option<Timestamp>,
    },
    /// The keyspaces.
    Keyspaces,
    /// A change of a keyspace. Answered by [`Answer::Done`] with the version of the catalog.
    ChangeKeyspace(KeyspaceChange),
    /// [`Call::ScanAt`] over keys of all types. The values of its page are encoded
    /// [`Head`](kv_types::values::Head)s.
    ListAt {
        /// The range.
        range: KeyRange,
        /// The timestamp.
        at: Timestamp,
        /// Limits of the page.
        limit: PageLimit,
        /// The largest string that a head includes.
        string_bytes_max: u32,
        /// The order of the keys.
        direction: Direction,
    },
    /// The status of one node, with its account of its recent work.
    Report {
        /// The node's address.
        address: Address,
    },
    /// An action on a key of an eventual keyspace, and the node to ask first instead of its first home.
    /// Scans of such keyspaces are the usual calls, whose timestamp then counts for nothing.
    Eventual(Box<eventual::Subject>, Option<Address>),
    /// The catalog on the disk of any node.
    LocalCatalog,
    /// One node's share of an eventual keyspace.
    Holdings(Address, KeyspaceId),
    /// A request of a gate, which may wait for half a second.
    Meeting(Box<meeting::Request>),
    /// The indexes. They are changed by [`Call::ChangeKeyspace`].
    Schema,
    /// A page of an index as of a timestamp, over all shards, like [`Call::ScanAt`].
    Select(Box<Select>),
    /// The page of one shard.
    SelectOn(ShardId, Box<Select>),
    /// Users and roles. They are changed by [`Call::ChangeKeyspace`].
    Access,
    /// The next changes of one shard, for which the call may wait for half a second.
    Changes(ShardId, Box<feed::Question>),
    /// [`Call::ScanAt`] of a range whose keys have the `{tag}` of its start, and so lie on one shard.
    ScanTagged(KeyRange, Timestamp),
    /// A new timestamp, and the values at it of those keys that the leader of the first one can read at once. Answered
    /// by [`Answer::Lookups`].
    GetMany(Vec<Key>),
    /// A question to one shard as of a timestamp of the oracle. Answered by [`Answer::Done`].
    Inspect(ShardId, Timestamp, Box<Inspection>),
    /// Cluster time and the wall clocks.
    Time,
    /// [`Call::Inspect`] for one node's replica, with an inspection [that is for one](Inspection::is_for_replica).
    InspectReplica(Address, ShardId, Timestamp, Box<Inspection>),
    /// [`Call::Map`] for one node, so that no time is lost on nodes that are down.
    MapOf(Address),
}

/// A successful answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Answer to a get; none if the key does not exist.
    Got(Option<Found>),
    /// Answer to a read at a replica.
    GotReplica {
        /// The value and version of the key; none if it did not exist.
        found: Option<Found>,
        /// The timestamp as of which the replica answered.
        at: Timestamp,
    },
    /// Answer to a call for a timestamp.
    Timestamp(Timestamp),
    /// Answer to a scan.
    Page(Page),
    /// Answer to a write.
    Written(WriteResult),
    /// Answer to a write in a transaction. The write is kept until the commit.
    Buffered,
    /// Answer to a commit or a batch.
    Committed {
        /// The version of everything that was written; none if nothing was.
        commit_ts: Option<Timestamp>,
    },
    /// Answer to a rollback.
    RolledBack,
    /// Answer to a call for the outcome of a transaction.
    Outcome(TxnOutcome),
    /// Answer to a status call.
    Status(Status),
    /// Answer to a map call.
    Map(MapView),
    /// Answer to a request of an operator.
    Admin(AdminReply),
    /// Answer to a node that wants to become a member.
    MemberAdded(Box<Added>),
    /// Answer to a call for the levels.
    Levels(Levels),
    /// Answer to a typed operation, which may have failed and changed nothing.
    Done(Box<Done>),
    /// Answer to a call for the keyspaces.
    Keyspaces(Keyspaces),
    /// Answer to a call for a report.
    Report(Box<(Status, Box<Report>)>),
    /// The answer about an eventual keyspace.
    Eventual(Box<eventual::Reply>),
    /// The answer to a gate.
    Meeting(Box<meeting::Reply>),
    /// Answer to a call for the indexes.
    Schema(Box<SchemaView>),
    /// Answer to a call for users and roles.
    Access(Box<AccessView>),
    /// Answer to a call for changes.
    Changes(Box<feed::Changes>),
    /// Answer to a call for several keys.
    Lookups(Lookups),
    /// The first millisecond in which a value is gone, or `u64::MAX` if it never expires.
    Expiry(u64),
    /// Answer to a call for the time.
    Time(Box<ClusterTime>),
}

/// The place to which a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// The node at an address.
    Node(&'a Address),
    /// Any node.
    Any,
    /// Any node, once the map is known.
    Member,
    /// The leader of a shard.
    Shard(ShardId),
    /// The leader of the key's shard.
    Key(&'a Key),
    /// A replica of the key's shard that is as fresh as the level says.
    Replica(&'a Key, Freshness),
    /// All shards, each for its part of a range.
    Range,
    /// The shards of a transaction, whose steps have targets of their own.
    Several,
}

impl Target<'_> {
    /// The shard that must answer, if there is one.
    pub(super) fn shard(self, shard_count: u32) -> Option<ShardId> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Key(key) | Self::Replica(key, _) => Some(ring::shard_of(key, shard_count)),
            Self::Node(_) | Self::Any | Self::Member | Self::Range | Self::Several => None,
        }
    }

    /// Returns whether the map must be known.
    pub(super) fn needs_map(self) -> bool {
        !matches!(self, Self::Node(_) | Self::Any)
    }
}

/// The kind of a request: how it may be repeated, and what is known if it is not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A question. It may be repeated freely, and the answer to the last attempt counts.
    Ask,
    /// A question whose answer may take long, because it is large or waits for a lock. So the
    /// answer to an earlier attempt counts too: a late read is as good as a new one.
    Read,
    /// Takes effect once, and is repeated under the same request id.
    Write,
    /// A request of an operator, which may be repeated freely and may have taken effect.
    Change,
}

/// The facts that an attempt adds to a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// The shard that is asked; of no meaning if any node may answer.
    pub(super) shard: ShardId,
    /// The version of its placement.
    pub(super) epoch: Epoch,
    /// Identity of the request, if it is a write.
    pub(super) request: Option<RequestId>,
    /// The token of the session.
    pub(super) seen: Timestamp,
    /// The last timestamp that the router has had from the oracle.
    pub(super) issued: Timestamp,
}

impl Call {
    /// The target and kind of the call.
    pub(super) fn route(&self) -> (Target<'_>, Kind) {
        match self {
            Self::Run { key, op, at: None } if op.is_update() => (Target::Key(key), Kind::Write),
            Self::ChangeKeyspace(_) => (Target::Shard(ShardId::META), Kind::Write),
            Self::Get { key } | Self::GetAt { key, .. } | Self::Run { key, .. } => {
                (Target::Key(key), Kind::Read)
            }
            Self::GetReplica { key, level } => (Target::Replica(key, *level), Kind::Ask),
            Self::Write(op) => (Target::Key(op.key()), Kind::Write),
            Self::Timestamp | Self::Map | Self::LocalCatalog => (Target::Any, Kind::Ask),
            // It needs neither a leader nor a session.
            Self::Eventual(..) => (Target::Member, Kind::Ask),
            Self::Status { address } | Self::Report { address } | Self::Holdings(address, _) => {
                (Target::Node(address), Kind::Ask)
            }
            Self::InspectReplica(address, ..) => (Target::Node(address), Kind::Read),
            Self::MapOf(address) => (Target::Node(address), Kind::Ask),
            Self::Meeting(request) => {
                (request.key().map_or(Target::Shard(ShardId::META), Target::Key), Kind::Ask)
            }
            Self::Outcome { id } => (Target::Shard(id.anchor), Kind::Ask),
            Self::GetMany(keys) => (keys.first().map_or(Target::Any, Target::Key), Kind::Read),
            Self::SelectOn(shard, _) | Self::Changes(shard, _) | Self::Inspect(shard, ..) => {
                (Target::Shard(*shard), Kind::Read)
            }
            Self::ScanTagged(range, _) => (Target::Key(&range.start), Kind::Read),
            Self::ScanAt { .. } | Self::ListAt { .. } | Self::Select(_) => {
                (Target::Range, Kind::Read)
            }
            Self::WriteBatch { .. } | Self::Txn { op: TxnOp::Commit, .. } => {
                (Target::Several, Kind::Write)
            }
            Self::Txn { .. } => (Target::Several, Kind::Ask),
            Self::Join { address, .. } | Self::Compact { address } => {
                (Target::Node(address), Kind::Change)
            }
            Self::AddMember { .. } => (Target::Shard(ShardId::META), Kind::Change),
            Self::Levels | Self::Keyspaces | Self::Schema | Self::Access | Self::Time => {
                (Target::Shard(ShardId::META), Kind::Ask)
            }
            Self::Admin(request) => match request {
                AdminRequest::Plan { .. } => (Target::Member, Kind::Ask),
                AdminRequest::Join { .. } | AdminRequest::Compact => (Target::Member, Kind::Change),
                AdminRequest::TransferLeader { shard, .. } | AdminRequest::AcceptLoss { shard } => {
                    (Target::Shard(*shard), Kind::Change)
                }
                AdminRequest::AddNode { .. }
                | AdminRequest::RemoveNode { .. }
                | AdminRequest::ReplaceNode { .. }
                | AdminRequest::Upgrade
                | AdminRequest::Zones(_)
                | AdminRequest::StepTime
                | AdminRequest::AdvanceTime { .. }
                | AdminRequest::SetReplicas { .. } => (Target::Shard(ShardId::META), Kind::Change),
            },
        }
    }

    /// The request of an attempt. A call over a range makes one for each shard; transactions and
    /// batches make none here.
    pub(super) fn request(&self, attempt: Attempt) -> Option<ClientRequest> {
        let Attempt { shard, epoch, request, seen, issued } = attempt;
        Some(match self {
            Self::Get { key } => ClientRequest::Read { shard, epoch, key: key.clone() },
            Self::GetReplica { key, level } => {
                let level = level.of_session(seen);
                ClientRequest::ReadReplica { shard, epoch, key: key.clone(), level }
            }
            Self::GetAt { key, at } => {
                ClientRequest::ReadAt { shard, epoch, at: *at, key: key.clone() }
            }
            Self::Write(op) => {
                ClientRequest::Write { shard, epoch, request: request?, op: op.clone() }
            }
            Self::Run { key, op, at } => {
                let (key, op) = (key.clone(), op.clone());
                match request {
                    Some(request) => ClientRequest::Write {
                        shard,
                        epoch,
                        request,
                        op: WriteOp::Update { key, op },
                    },
                    None => ClientRequest::Run { shard, epoch, at: *at, key, op },
                }
            }
            Self::GetMany(keys) => {
                ClientRequest::ReadMany { keys: keys.clone(), time: ReadTime::Fresh }
            }
            Self::Inspect(_, at, inspection) => {
                ClientRequest::Inspect { shard, epoch, at: *at, inspection: inspection.clone() }
            }
            &Self::InspectReplica(_, shard, at, ref inspection) => {
                ClientRequest::Inspect { shard, epoch, at, inspection: inspection.clone() }
            }
            Self::Keyspaces => ClientRequest::Keyspaces,
            Self::Schema => ClientRequest::Schema,
            Self::Time => ClientRequest::Time,
            Self::Access => ClientRequest::Access,
            Self::Changes(_, question) => {
                ClientRequest::Changes { shard, epoch, question: question.clone() }
            }
            Self::ScanTagged(range, at) => ClientRequest::ScanAt {
                shard,
                epoch,
                at: *at,
                range: range.clone(),
                limit: PageLimit::MAX,
            },
            Self::Select(select) | Self::SelectOn(_, select) => ClientRequest::Select {
                shard,
                epoch,
                select: select.clone(),
                is_issued: select.at <= Some(issued),
            },
            Self::Meeting(request) => {
                ClientRequest::Meeting { shard, epoch, request: request.clone() }
            }
            Self::ChangeKeyspace(change) => {
                ClientRequest::ChangeKeyspace { request: request?, change: change.clone() }
            }
            Self::Timestamp => ClientRequest::Timestamp,
            Self::Outcome { id } => {
                let OutcomeId { txn, sequence, .. } = *id;
                ClientRequest::Outcome { epoch, anchor: shard, txn, sequence }
            }
            Self::Status { .. } => ClientRequest::Status,
            Self::Report { .. } => ClientRequest::Report,
            Self::Map | Self::MapOf(_) => ClientRequest::Map,
            Self::Admin(request) => ClientRequest::Admin(request.clone()),
            Self::AddMember { incarnation, address, newest } => {
                let (incarnation, newest) = (*incarnation, *newest);
                ClientRequest::AddMember { incarnation, address: address.clone(), newest }
            }
            Self::Levels => ClientRequest::Levels,
            Self::Compact { .. } => ClientRequest::Admin(AdminRequest::Compact),
            Self::Join { seeds, .. } => {
                ClientRequest::Admin(AdminRequest::Join { seeds: seeds.clone() })
            }
            Self::ScanAt { range, at, limit } => {
                let (at, limit) = (*at, *limit);
                ClientRequest::ScanAt { shard, epoch, at, range: range.clone(), limit }
            }
            &Self::ListAt { ref range, at, limit, string_bytes_max, direction } => {
                let range = range.clone();
                ClientRequest::ListAt {
                    shard,
                    epoch,
                    at,
                    range,
                    limit,
                    string_bytes_max,
                    direction,
                }
            }
            Self::LocalCatalog => ClientRequest::Eventual(eventual::Request::Catalog.into()),
            Self::Holdings(_, id) => {
                ClientRequest::Eventual(eventual::Request::Holdings(*id).into())
            }
            Self::Txn { .. } | Self::WriteBatch { .. } | Self::Eventual(..) => return None,
        })
    }

    /// The answer that a reply makes; none if the reply is of a kind that does not answer the call,
    /// which a sound node never sends.
    pub(super) fn answer(&self, reply: ClientReply) -> Option<Answer> {
        Some(match (self, reply) {
            (Self::Get { .. } | Self::GetAt { .. }, ClientReply::Read(found)) => Answer::Got(found),
            (Self::GetReplica { .. }, ClientReply::ReplicaRead { found, at }) => {
                Answer::GotReplica { found, at }
            }
            (
                Self::ScanAt { .. } | Self::ListAt { .. } | Self::Select(_) | Self::SelectOn(..),
                ClientReply::Page(page),
            ) => Answer::Page(page),
            (Self::ScanTagged(..) | Self::InspectReplica(..), ClientReply::Page(page)) => {
                Answer::Page(page)
            }
            (Self::Changes(..), ClientReply::Changes(changes)) => Answer::Changes(changes),
            (Self::Write(_), ClientReply::Written(result)) => Answer::Written(result),
            (
                Self::Run { .. }
                | Self::ChangeKeyspace(_)
                | Self::Inspect(..)
                | Self::InspectReplica(..),
                ClientReply::Done(done) | ClientReply::Written(WriteResult::Done(done)),
            ) => Answer::Done(done),
            (Self::GetMany(_), ClientReply::ReadMany(lookups)) => Answer::Lookups(lookups),
            (Self::Keyspaces, ClientReply::Keyspaces(view)) => Answer::Keyspaces(view),
            (Self::Schema, ClientReply::Schema(view)) => Answer::Schema(view),
            (Self::Access, ClientReply::Access(view)) => Answer::Access(view),
            (Self::Access, ClientReply::AccessWith(mut view, extras)) => {
                view.access = view.access.with_extras(*extras).into();
                Answer::Access(view)
            }
            (Self::Meeting(_), ClientReply::Meeting(reply)) => Answer::Meeting(reply),
            (Self::Timestamp, ClientReply::Timestamp(at)) => Answer::Timestamp(at),
            (Self::Time, ClientReply::Time(time)) => Answer::Time(time),
            (Self::Outcome { .. }, ClientReply::Txn(TxnReply::Committed { commit_ts })) => {
                Answer::Outcome(TxnOutcome::Committed { commit_ts })
            }
            (Self::Outcome { .. }, ClientReply::Txn(TxnReply::Aborted(_))) => {
                Answer::Outcome(TxnOutcome::Aborted)
            }
            (Self::Status { .. }, ClientReply::Status(status)) => Answer::Status(status),
            (Self::Report { .. }, ClientReply::Report(status, report)) => {
                Answer::Report((*status, report).into())
            }
            (Self::Map | Self::MapOf(_), ClientReply::Map(view)) => Answer::Map(view),
            (Self::AddMember { .. }, ClientReply::MemberAdded(added)) => Answer::MemberAdded(added),
            (Self::Levels, ClientReply::Levels(levels)) => Answer::Levels(levels),
            (
                Self::Admin(_) | Self::Join { .. } | Self::Compact { .. },
                ClientReply::Admin(reply),
            ) => Answer::Admin(reply),
            _ => return None,
        })
    }

    /// The timestamp up to which a session has seen the state with this answer: zero if it shows
    /// nothing, none if it shows something of an unknown time.
    pub(super) fn seen_at(&self, answer: &Answer) -> Option<Timestamp> {
        if self.eventual_page(ShardId::META).is_some() {
            return Some(Timestamp::default());
        }
        if let Self::GetAt { at, .. } | Self::ScanAt { at, .. } | Self::ListAt { at, .. } = self {
            return Some(*at);
        }
        match answer {
            Answer::Got(found) => found.as_ref().map(|found| found.version),
            Answer::Done(done) | Answer::Written(WriteResult::Done(done)) => {
                done.moment.map(|moment| moment.at)
            }
            Answer::GotReplica { at, .. } => {
                planted!(ReadNotInSession, return Some(Timestamp(0)));
                Some(*at)
            }
            Answer::Lookups(lookups) => Some(lookups.at),
            Answer::Changes(page) => Some(page.changes.last().map_or(Timestamp(0), |(at, _)| *at)),
            Answer::Written(WriteResult::Put { version }) => Some(*version),
            Answer::Written(WriteResult::Cas { version, .. }) => *version,
            Answer::Written(WriteResult::Delete { .. }) | Answer::Page(_) => None,
            Answer::Outcome(TxnOutcome::Committed { commit_ts }) => Some(*commit_ts),
            Answer::Committed { commit_ts } => Some(commit_ts.unwrap_or_default()),
            Answer::Timestamp(_)
            | Answer::Outcome(TxnOutcome::Aborted)
            | Answer::Buffered
            | Answer::Expiry(_)
            | Answer::Time(_)
            | Answer::RolledBack
            | Answer::Status(_)
            | Answer::Report(_)
            | Answer::Eventual(_)
            | Answer::Meeting(_)
            | Answer::Map(_)
            | Answer::Admin(_)
            | Answer::MemberAdded(_)
            | Answer::Keyspaces(_)
            | Answer::Schema(_)
            | Answer::Access(_)
            | Answer::Levels(_) => Some(Timestamp::default()),
        }
    }

    /// Checks that the call is meant for this cluster. The id of another one would wrongly be
    /// settled as aborted. An operation beyond the limits may not even fit into a frame.
    pub(super) fn check(&self, cluster: ClusterId) -> Result<(), CallError> {
        if let Self::Outcome { id } = *self
            && !id.is_of(cluster)
        {
            return Err(CallError::WrongOutcomeId { id });
        }
        if let Self::Eventual(subject, _) = self
            && let eventual::Subject::Key { action, .. } = &**subject
        {
            action.check()?;
        }
        if let Self::Run { op, .. } = self {
            op.check()?;
        }
        Ok(())
    }

    /// The error with which a final refusal answers the call; none if the refusal is no answer.
    pub(super) fn refused(&self, refusal: &Refusal) -> Option<CallError> {
        let Self::Outcome { id } = *self else { return None };
        let is_forgotten = matches!(refusal, Refusal::Superseded | Refusal::SessionExpired);
        Some(match is_forgotten {
            true => CallError::OutcomeForgotten { id },
            false => CallError::Refused(refusal.clone()),
        })
    }
}

impl Answer {
    /// The end of a call with this answer. A plain write that has failed counts as refused.
    pub(super) fn into_result(self) -> Result<Self, CallError> {
        if let Self::Written(WriteResult::Done(done)) = &self
            && let Err(error) = &done.result
        {
            return Err(error.clone().into());
        }
        Ok(self)
    }
}

impl From<ValueError> for CallError {
    fn from(error: ValueError) -> Self {
        Self::Refused(error.into())
    }
}

impl Freshness {
    /// The level in a request, for a session with the token `seen`.
    fn of_session(self, seen: Timestamp) -> ReadLevel {
        match self {
            Self::Sequential => ReadLevel::Sequential { after: seen },
            Self::Stale { max_age } => {
                let max_age_ms = u32::try_from(max_age.as_millis()).unwrap_or(u32::MAX);
                ReadLevel::Stale { max_age_ms }
            }
        }
    }
}
