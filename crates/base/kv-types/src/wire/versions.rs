//! Versions of the protocol, and what each side may say to the other.
//!
//! The handshake agrees on a version for each connection: the newest one that both sides speak. A
//! version only adds variants of messages; everything else has the bytes of the first one. So a
//! sender leaves out, translates or refuses what the other side does not know, at the moment when it
//! puts a frame on a connection: a process that comes back may be of another release.
//!
//! - To a node: an unknown message is left out, which is as if it were lost.
//! - To a client: a refusal becomes one that the client knows ([`ClientReply::for_version`]).
//! - To a node that an operator asks for something new: the request is not sent, and refused at once
//!   ([`ClientRequest::for_version`]).
//!
//! `since` has a line for every variant that clients and nodes can send first, so that a new one
//! cannot be forgotten.

use alloc::sync::Arc;

use super::{
    AccessMessage, Added, AdminReply, AdminRequest, ClientReply, ClientRequest, Context,
    ForwardMessage, Frame, KeyspaceMessage, NodeRequest, PeerFrame, PeerMessage, Refusal,
    RefusalClass, RequestFrame, SchemaMessage, TxnReply, TxnRequest,
};
use crate::eventual;
use crate::id::NodeId;
use crate::index::Schema;
use crate::keyspace::KeyspaceChange;
use crate::level::FormatLevel;
use crate::op::WriteResult;
use crate::read::Inspection;
use crate::values::{Datum, ErrorKind, Op};

/// The first version, which clients and nodes of the first release speak. It is served for ever.
pub const VERSION_FIRST: u8 = 8;
/// The version that adds levels, contexts, typed values, keyspaces, and refusals of any kind.
const VERSION_LEVELS: u8 = 9;
/// The version that adds the way back from a drop, indexes, feeds, users, and the clocks and runs of members.
const VERSION_RUNS: u8 = 10;
/// The first version in which a client can log in.
pub const VERSION_LOGINS: u8 = VERSION_RUNS;
/// The version that adds token expiry and the backup permission.
pub const VERSION_ACCESS_EXTRAS: u8 = 11;
/// The version that adds response time probes, and accepts snapshot chunks out of order.
pub const VERSION_PROBES: u8 = 11;
/// The version that adds batched reads and inspections.
pub(super) const VERSION_BATCHES: u8 = 11;
/// The version that adds the requests that save round trips in transactions and index lookups.
pub(super) const VERSION_FEWER_ROUNDS: u8 = 12;
/// The version that adds the state of cluster time, and the operations of level 4.
const VERSION_TIME: u8 = 12;
/// The first version in which followers watch the response time of their leader.
const VERSION_WATCHDOG: u8 = 12;
/// The version that adds scans of a replica without a quorum.
const VERSION_REPLICA_SCANS: u8 = 12;
/// The newest version that this program speaks.
pub const VERSION_NEWEST: u8 = 12;

/// The first version that can carry the forms of a level. Below it there is no use for them.
fn version_of(level: FormatLevel) -> u8 {
    // The length is part of the type, so a new level does not compile without its version.
    const VERSIONS: [u8; FormatLevel::NEWEST.0 as usize + 1] =
        [VERSION_FIRST, VERSION_LEVELS, VERSION_RUNS, VERSION_ACCESS_EXTRAS, VERSION_TIME];
    VERSIONS[level.min(FormatLevel::NEWEST).0 as usize]
}

impl AdminRequest {
    fn since(&self) -> u8 {
        match self {
            Self::AddNode { .. }
            | Self::RemoveNode { .. }
            | Self::ReplaceNode { .. }
            | Self::TransferLeader { .. }
            | Self::Plan { .. }
            | Self::Join { .. } => VERSION_FIRST,
            Self::Upgrade | Self::SetReplicas { .. } => VERSION_LEVELS,
            Self::Zones(_) => version_of(FormatLevel::ZONES),
            Self::StepTime | Self::AdvanceTime { .. } => version_of(FormatLevel::TIME_STEPS),
        }
    }
}

impl TxnRequest {
    fn since(&self) -> u8 {
        match self {
            Self::Lock { .. }
            | Self::Beat
            | Self::Rollback
            | Self::Prepare { .. }
            | Self::Commit { .. }
            | Self::Scan { .. } => VERSION_FIRST,
            Self::Run(run) => version_of(run.level()),
            Self::Fetch(_) => VERSION_RUNS,
            Self::Select(select) => version_of(select.level()),
            Self::Confirm => VERSION_FEWER_ROUNDS,
        }
    }
}

impl ClientRequest {
    fn since(&self) -> u8 {
        match self {
            Self::Txn { step, .. } => step.since(),
            Self::TxnUntil { step, .. } => step.since().max(VERSION_LEVELS),
            Self::TxnChecked { step, .. } => step.since().max(VERSION_RUNS),
            Self::TxnWith(with) => with.step.since().max(VERSION_FEWER_ROUNDS),
            Self::Select { select, .. } => version_of(select.level()),
            Self::Schema | Self::Access | Self::Changes { .. } => VERSION_RUNS,
            Self::Inspect { inspection, .. } => match **inspection {
                Inspection::KeyCount(_)
                | Inspection::KeyAt(..)
                | Inspection::RandomFields { .. }
                | Inspection::StringCount(_) => VERSION_BATCHES,
                Inspection::Elements(..)
                | Inspection::ChangedKeys(..)
                | Inspection::Heads { .. }
                | Inspection::Patch { .. } => version_of(FormatLevel::BULK_READS),
                Inspection::Etcd(_) => version_of(FormatLevel::ETCD_HISTORY),
                Inspection::ReplicaTime(_)
                | Inspection::ReplicaPage(..)
                | Inspection::ReplicaCatalog => VERSION_REPLICA_SCANS,
            },
            Self::ReadMany { .. } => VERSION_BATCHES,
            Self::SelectMany { select, .. } => version_of(select.level()).max(VERSION_FEWER_ROUNDS),
            Self::Write { op, .. } => version_of(op.level()),
            Self::Run { op, .. } => version_of(op.level()),
            Self::Time => VERSION_TIME,
            Self::Keyspaces | Self::ListAt { .. } | Self::Eventual(_) | Self::Meeting { .. } => {
                VERSION_LEVELS
            }
            Self::ChangeKeyspace { change, .. } => version_of(change.level()),
            Self::Map
            | Self::OpenSession { .. }
            | Self::Read { .. }
            | Self::Status
            | Self::Timestamp
            | Self::ReadAt { .. }
            | Self::ScanAt { .. }
            | Self::Outcome { .. }
            | Self::ReadReplica { .. } => VERSION_FIRST,
            Self::AddMember { .. } | Self::Levels | Self::Report => VERSION_LEVELS,
            Self::Admin(request) => request.since(),
        }
    }

    /// The operations that the request tries on a key.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no such operations")]
    fn ops_mut(&mut self) -> &mut [Op] {
        let step: &mut TxnRequest = match self {
            Self::Run { op, .. } => return core::slice::from_mut(op),
            Self::Txn { step, .. } => step,
            Self::TxnUntil { step, .. } | Self::TxnChecked { step, .. } => step,
            Self::TxnWith(with) => &mut with.step,
            _ => return &mut [],
        };
        if let TxnRequest::Run(run) = step { &mut run.ops } else { &mut [] }
    }

    /// Returns whether a node that speaks `version` knows the request.
    pub fn is_known_to(&self, version: u8) -> bool {
        self.since() <= version
    }

    /// The request as a node that speaks `version` understands it.
    ///
    /// # Errors
    /// The refusal that such a node would answer if it could.
    pub fn for_version(mut self, version: u8) -> Result<Self, Refusal> {
        if version < VERSION_TIME {
            self.ops_mut().iter_mut().for_each(Op::downgrade);
        }
        if self.since() <= version {
            return Ok(self);
        }
        if self == Self::Time {
            return Ok(Self::Timestamp);
        }
        if let Self::TxnWith(with) = self {
            return with.without_hints().for_version(version);
        }
        if self == Self::Report {
            return Ok(Self::Status);
        }
        // Such a node keeps nothing of a keyspace that it drops.
        if let Self::ChangeKeyspace { request, change: KeyspaceChange::Purge(name) } = self {
            return Self::ChangeKeyspace { request, change: KeyspaceChange::Drop(name) }
                .for_version(version);
        }
        // A node that knows no levels takes any node as a member.
        if let Self::AddMember { incarnation, address, .. } = self {
            return Ok(Self::Admin(AdminRequest::AddNode { incarnation, address }));
        }
        let reason = "the node that was asked is of an earlier release and does not know this; \
                      upgrade the nodes first, see 'kv cluster upgrade'";
        Err(Refusal::InvalidStep { reason: reason.into() })
    }
}

impl RequestFrame {
    /// The frame for a node that speaks `version`: with the context if the node knows contexts.
    ///
    /// # Errors
    /// As [`ClientRequest::for_version`].
    pub fn for_version(self, context: Context, version: u8) -> Result<Frame, Refusal> {
        let request = Self { body: self.body.for_version(version)?, ..self };
        Ok(match version >= VERSION_LEVELS {
            true => Frame::RequestWith(request, context),
            false => Frame::Request(request),
        })
    }
}

impl ClientReply {
    fn since(&self) -> u8 {
        match self {
            // An earlier client would take the root of the chunks for the string. Once it is refused, it has the leader
            // run its operations.
            Self::Txn(TxnReply::Fetched { fetched, .. })
                if fetched.heads.iter().flat_map(|(_, head)| head).any(Datum::is_chunked) =>
            {
                version_of(FormatLevel::CHUNKS)
            }
            Self::Txn(TxnReply::FetchedAt { .. }) => version_of(FormatLevel::CHUNKS),
            Self::ReadMany(_) => VERSION_BATCHES,
            Self::Pages(_) => VERSION_FEWER_ROUNDS,
            Self::Time(_) => VERSION_TIME,
            Self::Txn(TxnReply::Fetched { .. } | TxnReply::Busy) => VERSION_RUNS,
            Self::Written(WriteResult::Done(_))
            | Self::Txn(TxnReply::Tried { .. })
            | Self::Done(_)
            | Self::TxnUntil(..)
            | Self::Eventual(..)
            | Self::Meeting(_)
            | Self::Keyspaces(_) => VERSION_LEVELS,
            Self::Map(_)
            | Self::SessionOpened(_)
            | Self::Read(_)
            | Self::Written(_)
            | Self::Status(_)
            | Self::Txn(_)
            | Self::Timestamp(_)
            | Self::Page(_)
            | Self::ReplicaRead { .. }
            | Self::Admin(_) => VERSION_FIRST,
            Self::Refused(refusal) => refusal.since(),
            Self::AccessWith(..) => VERSION_ACCESS_EXTRAS,
            Self::Schema(_)
            | Self::Access(_)
            | Self::Changes(_)
            | Self::SessionWith(..)
            | Self::Unchecked { .. } => VERSION_RUNS,
            Self::MemberAdded(_) | Self::Levels(_) | Self::Report(..) => VERSION_LEVELS,
        }
    }

    fn without_seals(mut self, version: u8) -> Self {
        if let Self::Keyspaces(view) = &mut self {
            view.catalog.hide_seals();
        } else if let Self::Eventual(_, reply) = &mut self
            && let eventual::Reply::Catalog(catalog) = &mut **reply
        {
            Arc::make_mut(catalog).hide_seals();
        } else if let Self::Written(WriteResult::Done(done)) = &self
            && let Err(error) = &done.result
            && error.kind == ErrorKind::ReadOnly
        {
            return Self::Refused(error.clone().into()).for_version(version);
        }
        self
    }

    /// The reply as a client that speaks `version` understands it.
    pub fn for_version(mut self, version: u8) -> Self {
        let hide_newer_items = |schema: &mut Arc<Schema>| {
            if version < version_of(FormatLevel::JSON_V2) {
                schema.hide_v2_indexes();
            }
            if version < version_of(FormatLevel::BACKUP_FEEDS) {
                schema.hide_backup_feeds();
            }
        };
        if let Self::Schema(view) = &mut self {
            hide_newer_items(&mut view.schema);
        } else if let Self::SessionWith(_, schema) | Self::Unchecked { schema, .. } = &mut self {
            hide_newer_items(schema);
        }
        if version < version_of(FormatLevel::SEALS) {
            self = self.without_seals(version);
        }
        if let Self::Access(mut view) = self {
            let Some(extras) = view.access.extras().cloned() else { return Self::Access(view) };
            if version >= VERSION_ACCESS_EXTRAS {
                return Self::AccessWith(view, extras.into());
            }
            view.access = view.access.without_extras().into();
            return Self::Access(view);
        }
        if self.since() <= version {
            return self;
        }
        if let Self::Refused(refusal) = self {
            return Self::Refused(refusal.translated());
        }
        if let Self::Txn(TxnReply::FetchedAt { grant, fetched, .. }) = self {
            return Self::Txn(TxnReply::Fetched { grant, fetched }).for_version(version);
        }
        if let Self::SessionWith(session, _) = self {
            return Self::SessionOpened(session);
        }
        if let Self::Unchecked { index, .. } = self {
            let text = alloc::format!(
                "the key is under the unique index '{index}', which this client cannot check; upgrade it to 0.3.0"
            );
            return Self::Refused(ErrorKind::Invalid.because(text).into()).for_version(version);
        }
        if let Self::MemberAdded(added) = self {
            return Self::Admin((*added).into());
        }
        // Such a client cannot tell the anchor, so its reads count as of their own time.
        if let Self::TxnUntil(reply, _) = self {
            return Self::Txn(reply).for_version(version);
        }
        if let Self::Written(WriteResult::Done(done)) = self
            && let Err(error) = done.result
        {
            return Self::Refused(Refusal::from(error).translated());
        }
        let reason = "the answer is for later releases only".into();
        Self::Refused(Refusal::InvalidStep { reason })
    }
}

impl From<Added> for AdminReply {
    /// The answer of the first release.
    fn from(Added { id, cluster, map, level: _ }: Added) -> Self {
        Self::NodeAdded { id, cluster, map }
    }
}

impl Refusal {
    fn since(&self) -> u8 {
        if matches!(self, Self::Other { .. }) { VERSION_LEVELS } else { VERSION_FIRST }
    }

    /// The refusal in the words of the first version, with the same effect on a client.
    fn translated(self) -> Self {
        let Self::Other { class, text, .. } = self else { return self };
        match class {
            RefusalClass::AgainHere => Self::Overloaded,
            RefusalClass::AgainElsewhere => Self::NotReady,
            RefusalClass::Final => Self::InvalidStep { reason: text },
            RefusalClass::Unknown => Self::Unanswered { node: NodeId::UNKNOWN },
        }
    }
}

impl PeerMessage {
    fn since(&self) -> u8 {
        match self {
            Self::Forward(ForwardMessage::Request { request, .. }) => match request {
                NodeRequest::OpenSession { .. } => VERSION_FIRST,
                NodeRequest::Admin(request) => request.since(),
                NodeRequest::AddMember { .. } | NodeRequest::Levels => VERSION_LEVELS,
            },
            Self::Forward(ForwardMessage::Reply { body, .. }) => body.since(),
            Self::Formation(_)
            | Self::Confirm { .. }
            | Self::Confirmed(_)
            | Self::Raft { .. }
            | Self::Map(_)
            | Self::Snapshot(_)
            | Self::Gossip(_)
            | Self::Oracle(_)
            | Self::Txn(_)
            | Self::Diverged { .. }
            | Self::SafeTime(_) => VERSION_FIRST,
            Self::Access(AccessMessage::CopyWith(..)) => VERSION_ACCESS_EXTRAS,
            Self::Probe(_) | Self::ProbeReply(_) => VERSION_PROBES,
            Self::Watchdog(_) => VERSION_WATCHDOG,
            Self::OwnZone(_) | Self::Zones(_) => version_of(FormatLevel::ZONES),
            Self::Schema(SchemaMessage::Ask(Some(schema))) => version_of(schema.level()),
            Self::Clock { .. }
            | Self::Run(_)
            | Self::Schema(_)
            | Self::Access(_)
            | Self::Leaders(_) => VERSION_RUNS,
            Self::Keyspace(KeyspaceMessage::Ask(Some(catalog))) => {
                version_of(catalog.level()).max(VERSION_LEVELS)
            }
            Self::Level(_) | Self::Keyspace(_) | Self::Traced { .. } | Self::Eventual(_) => {
                VERSION_LEVELS
            }
        }
    }

    /// The message as a node that speaks `version` understands it; none if it does not.
    fn for_version(self, version: u8) -> Option<Self> {
        if let Self::Forward(ForwardMessage::Reply { boot, number, body }) = self {
            let body = body.for_version(version);
            return Some(Self::Forward(ForwardMessage::Reply { boot, number, body }));
        }
        (self.since() <= version).then_some(self)
    }
}

impl PeerFrame {
    /// The frame as a node that speaks `version` understands it. The rest counts as lost on the way.
    #[must_use]
    pub fn for_version(mut self, version: u8) -> Self {
        if version < VERSION_NEWEST && !planted!(NewerMessageSent) {
            let messages = self.messages.into_iter();
            self.messages = messages.filter_map(|it| it.for_version(version)).collect();
        }
        self
    }

    /// Returns whether a node that speaks `version` can read the whole frame.
    pub fn is_known_to(&self, version: u8) -> bool {
        self.messages.iter().all(|message| message.since() <= version)
    }
}
