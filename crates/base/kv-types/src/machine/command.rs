//! The payload of a log entry.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::UnknownFormat;
use super::local::work::LocalCommand;
use crate::cluster::ClusterRecord;
use crate::cluster_time::TimedRaise;
use crate::codec::{self, CodecError};
use crate::group::Configuration;
use crate::id::{Address, Incarnation, KeyspaceId, NodeId, RequestId, ShardId, Timestamp};
use crate::index::Schema;
use crate::keyspace::{Catalog, DEFAULT_NAME, KeyspaceChange};
use crate::level::FormatLevel;
use crate::op::{Key, WriteOp};
use crate::oracle::Raise;
use crate::txn::{Decision, Part, TxnId, TxnOutcome, TxnWrite};
use crate::values::Moment;
use crate::wire::repair::RowRange;
use crate::zones::ZoneChange;

/// A command in a log entry, for the state machine to carry out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Does nothing.
    Noop,
    /// A client's write.
    Write {
        /// Its identity over all retries.
        request: RequestId,
        /// The write.
        op: WriteOp,
        /// The version of the written value: a timestamp of the oracle, requested after the write
        /// had reached the leader that proposes it.
        commit_ts: Timestamp,
    },
    /// A change of the meta group's own state.
    Meta(MetaCommand),
    /// The members of the group from this entry on. Raft uses them as soon as the entry is
    /// appended; the machine only remembers them.
    Configuration(Configuration),
    /// In the meta group: lets the leader that proposed it issue timestamps up to a new bound
    /// ([`oracle`](crate::oracle)). Only old logs have it.
    RaiseBound(Raise),
    /// Ends reads below the watermark: versions that only such a read could see may be dropped. A
    /// watermark below the current one changes nothing.
    RaiseWatermark {
        /// The oldest timestamp that can still be read.
        watermark: Timestamp,
    },
    /// Makes a transaction's part on this shard durable, until the anchor has decided.
    Prepare {
        /// Identity of the decision, which also identifies the preparation.
        request: RequestId,
        /// The transaction.
        txn: TxnId,
        /// The shard that decides.
        anchor: ShardId,
        /// The part.
        part: Part,
        /// A lower bound of the commit timestamp, from the shard's leader: reads below it need not
        /// wait for the transaction.
        floor: Timestamp,
    },
    /// Decides a transaction, if it is not decided.
    Decide {
        /// Identity of the decision.
        request: RequestId,
        /// The transaction.
        txn: TxnId,
        /// The decision.
        decision: Decision,
    },
    /// Ends a transaction on a participant: the anchor has decided.
    Finish {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        outcome: TxnOutcome,
    },
    /// Forgets transactions that were committed here, because all their participants have applied
    /// the decision.
    Forget {
        /// The transactions.
        txns: Vec<TxnId>,
    },
    /// Raises the level of the shard: from this entry on its forms may appear. A level that is not
    /// higher changes nothing. It is also the first entry of a new leader, which lets it commit the entries
    /// before it (Raft paper, section 8).
    Level(FormatLevel),
    /// A client's write that is typed, or in a named keyspace.
    Update {
        /// Its identity over all retries.
        request: RequestId,
        /// The write.
        op: WriteOp,
        /// Its time, with the commit timestamp.
        moment: Moment,
    },
    /// Removes some rows that no read can see.
    Sweep {
        /// The version of the tombstones, and the time by which expiry is judged.
        commit_ts: Timestamp,
    },
    /// In the meta group: changes a keyspace.
    ChangeKeyspace {
        /// Its identity over all retries.
        request: RequestId,
        /// The change.
        change: KeyspaceChange,
    },
    /// Replaces the catalog, if this one has a higher version.
    Catalog(Arc<Catalog>),
    /// An entry of a node's own log.
    Local(Box<LocalCommand>),
    /// Replaces the schema, if this one has a higher version.
    Schema(Arc<Schema>),
    /// [`Self::RaiseBound`] that may skip an outage ([`cluster_time`](crate::cluster_time)).
    RaiseTime(TimedRaise),
    /// Advances the clock of the etcd API's leases, and revokes those that have expired.
    ExpireLeases {
        /// The etcd keyspace.
        keyspace: KeyspaceId,
        /// The version of the deletes.
        commit_ts: Timestamp,
        /// The leader's monotonic time since its last entry that advanced the clock.
        elapsed_ms: u32,
    },
    /// Lets the missing keys in these [lost ranges](super::Machine::lost) read as absent.
    AcceptLosses(Vec<RowRange>),
}

/// Number of the last variant of [`Command`] in its encoding.
const LAST_KIND: u8 = 19;

/// The first bytes of an encoded [`Command::Configuration`]: the version, then the variant.
const CONFIGURATION_PREFIX: [u8; 2] = [0, 3];

/// The configuration in the payload of an entry, if there is one. For all other entries this reads
/// only two bytes.
///
/// A payload that begins like a configuration but cannot be decoded gives none, too. No leader
/// makes such an entry.
pub fn configuration_in(payload: &[u8]) -> Option<Configuration> {
    if !payload.starts_with(&CONFIGURATION_PREFIX) {
        return None;
    }
    let Ok(Command::Configuration(configuration)) = Command::decode(payload) else {
        return None;
    };
    Some(configuration)
}

/// A command of the meta group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaCommand {
    /// The first command: makes the map from the record with which the cluster was formed.
    Bootstrap {
        /// The cluster.
        record: ClusterRecord,
    },
    /// Opens a client session; its `opened_ts` is the index of this entry.
    OpenSession {
        /// Drawn by the client.
        nonce: u64,
    },
    /// Makes a node a member, under the next id. A copy of the command changes nothing.
    AddMember {
        /// The life of its data directory.
        incarnation: Incarnation,
        /// The address of the node. If copies differ, the first one counts.
        address: Address,
    },
    /// Lets a member leave: its replicas move away, then it is dropped.
    RemoveMember {
        /// The member.
        id: NodeId,
    },
    /// Lets a member leave, and another one take over its replicas.
    ReplaceMember {
        /// The member that leaves.
        old: NodeId,
        /// The member that takes over.
        new: NodeId,
    },
    /// Reports a configuration that a shard's leader has committed. The map takes it if its epoch
    /// is newer.
    Placed {
        /// The shard.
        shard: ShardId,
        /// The configuration of the shard.
        configuration: Configuration,
    },
    /// Sets the number of replicas that each shard is to have.
    SetReplicas {
        /// The number.
        count: u32,
    },
    /// Tells where members are.
    Locate {
        /// Members with their addresses. Those that are not members are ignored.
        addresses: Vec<(NodeId, Address)>,
    },
    /// Lets a leaving member go: it has handed over its cells, or they are given up.
    Emptied {
        /// The member.
        id: NodeId,
    },
    /// Changes the zones.
    Zones(ZoneChange),
}

/// The stored form: a version, then the command.
#[derive(Serialize, Deserialize)]
enum StoredCommand<C> {
    V1(C),
}

impl Command {
    /// The keys of clients that the command may write or prepare, apart from those that a sweep removes; none if it
    /// does not tell.
    pub fn written_keys(&self) -> Option<Vec<Key>> {
        match self {
            Self::Write { op, .. } | Self::Update { op, .. } => {
                (!matches!(op, WriteOp::Etcd { .. })).then(|| alloc::vec![op.key().clone()])
            }
            Self::Prepare { part: Part { writes, .. }, .. }
            | Self::Decide { decision: Decision::Commit { writes, .. }, .. } => {
                Some(writes.iter().map(TxnWrite::target).collect())
            }
            Self::Noop
            | Self::Configuration(_)
            | Self::RaiseWatermark { .. }
            | Self::Decide { .. }
            | Self::Finish { .. }
            | Self::Forget { .. }
            | Self::Level(_)
            | Self::Sweep { .. }
            | Self::Catalog(_)
            | Self::Schema(_) => Some(Vec::new()),
            Self::Meta(_)
            | Self::RaiseBound(_)
            | Self::RaiseTime(_)
            | Self::ChangeKeyspace { .. }
            | Self::Local(_)
            | Self::AcceptLosses(_)
            | Self::ExpireLeases { .. } => None,
        }
    }

    /// Encodes the command for the log.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&StoredCommand::V1(self))
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// [`CodecError`] if it is not a command of a known version.
    pub fn decode(payload: &[u8]) -> Result<Self, CodecError> {
        match codec::decode(payload)? {
            StoredCommand::V1(Self::Level(level)) if level > FormatLevel::NEWEST => {
                Err(CodecError::Malformed(format!("{level} is unknown")))
            }
            StoredCommand::V1(command) => Ok(command),
        }
    }

    /// The least level of a shard to which a leader may propose the command. There is no wildcard, so a new command
    /// must choose. So must a new operation inside of an existing one.
    pub fn level(&self) -> FormatLevel {
        match self {
            Self::Level(level) => *level,
            Self::AcceptLosses(_) => FormatLevel::LOST_RANGES,
            Self::Update { op: WriteOp::Etcd { write, .. }, .. } => write.op.level(),
            Self::ChangeKeyspace { change: KeyspaceChange::Replace(..), .. } => {
                FormatLevel::KEYSPACE_REPLACEMENT
            }
            Self::ChangeKeyspace { change: KeyspaceChange::Alter(name, _), .. }
                if name == DEFAULT_NAME =>
            {
                FormatLevel::DEFAULT_RETENTION
            }
            Self::Noop
            | Self::Write { .. }
            | Self::Meta(_)
            | Self::Configuration(_)
            | Self::RaiseBound(_)
            | Self::RaiseWatermark { .. }
            | Self::Prepare { .. }
            | Self::Decide { .. }
            | Self::Finish { .. }
            | Self::Forget { .. }
            | Self::Update { .. }
            | Self::Sweep { .. }
            | Self::ChangeKeyspace { .. }
            | Self::Catalog(_)
            | Self::Local(_)
            | Self::Schema(_)
            | Self::RaiseTime(_)
            | Self::ExpireLeases { .. } => FormatLevel::OLDEST,
        }
    }

    /// The reason for which an undamaged payload of a log cannot be decoded; none if it can.
    ///
    /// Leaders propose only commands. So a payload that cannot be decoded was written by a later
    /// version of the program, even if the new part lies deep inside it.
    pub fn unknown_format(payload: &[u8]) -> Option<UnknownFormat> {
        let error = Self::decode(payload).err()?;
        Some(match payload {
            // The first byte counts the versions from zero on.
            [version, ..] if *version > 0 => {
                UnknownFormat::version("a command", u32::from(*version) + 1, 1)
            }
            [0, kind, ..] if *kind > LAST_KIND => {
                UnknownFormat::kind("a command", (*kind).into(), LAST_KIND.into())
            }
            _ => UnknownFormat {
                found: format!("a command with an unknown part ({error})"),
                known: "the parts of version 1".into(),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_later_versions_are_told_from_those_that_are_known() {
        let last = Command::AcceptLosses(Vec::new()).encode();
        assert_eq!(last[..2], [0, LAST_KIND]);
        assert_eq!(Command::unknown_format(&last), None);
        assert_eq!(Command::unknown_format(&Command::Noop.encode()), None);
        let found = |payload: &[u8]| Command::unknown_format(payload).expect("is unknown").found;
        assert_eq!(found(&[1, 0]), "a command of version 2");
        assert_eq!(found(&[0, LAST_KIND + 1]), "a command of kind 20");
        let later = Command::Level(FormatLevel(FormatLevel::NEWEST.0 + 1)).encode();
        assert!(found(&later).contains("is unknown"), "{}", found(&later));
        // An unknown command of the meta group.
        assert!(found(&[0, 2, 99]).starts_with("a command with an unknown part"));
    }
}
