//! The results of applied entries.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterMap, MetaError};
use crate::id::{NodeId, SessionId, ShardId, Timestamp};
use crate::level::FormatLevel;
use crate::machine::local::work::LocalOutcome;
use crate::op::WriteResult;
use crate::txn::{Prepared, TxnId, TxnOutcome};

/// The outcome of applying one entry. It depends on the log alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The entry has no outcome that anyone waits for.
    None,
    /// A write ran, now or when an earlier copy of the same request was applied.
    Written(WriteResult),
    /// The request did not run, because its session is unknown here and may have been forgotten. An
    /// earlier copy of the request may have run; this cannot be known.
    SessionExpired,
    /// The request did not run: it is a late copy of one that its client had already given up.
    Superseded,
    /// The meta group opened a session.
    SessionOpened(SessionId),
    /// The meta group has this map. It is the same as before if the command was a copy.
    MapChanged(ClusterMap),
    /// A node is a member, as of this entry or an earlier one.
    MemberAdded {
        /// Its id.
        id: NodeId,
        /// The map that contains the node.
        map: ClusterMap,
    },
    /// The meta group refused a command. *Nothing was changed.*
    MetaRefused(MetaError),
    /// The leader that proposed it may issue the timestamps above `before`, up to `bound`.
    BoundRaised {
        /// The bound before.
        before: Timestamp,
        /// The bound from here on.
        bound: Timestamp,
    },
    /// Versions that are only needed below the watermark may be removed.
    WatermarkRaised {
        /// The oldest timestamp that can be read from here on.
        watermark: Timestamp,
    },
    /// A transaction has prepared here, now or when an earlier copy was applied.
    Prepared {
        /// The transaction.
        txn: TxnId,
        /// The least commit timestamp that the shard can take.
        min_commit: Timestamp,
        /// The state that the shard keeps of the transaction; none if it was prepared by an earlier
        /// copy, because it may have ended since.
        prepared: Option<Box<Prepared>>,
    },
    /// A transaction is decided here, now or by an earlier entry.
    Decided {
        /// The transaction.
        txn: TxnId,
        /// The decision.
        outcome: TxnOutcome,
        /// The participants that must be told; empty unless this entry committed the transaction.
        participants: Vec<ShardId>,
    },
    /// A transaction that had prepared here has ended, or had ended before.
    Finished {
        /// The transaction.
        txn: TxnId,
    },
    /// The decisions of these transactions are forgotten, because every participant knows them.
    Forgotten {
        /// The transactions.
        txns: Vec<TxnId>,
    },
    /// The shard has this level from here on.
    LevelRaised {
        /// The level.
        level: FormatLevel,
    },
    /// The result of an entry of the node's own log.
    Local(Box<LocalOutcome>),
}

impl Outcome {
    /// The meta group's map after the entry, if the entry was about it.
    pub fn map(&self) -> Option<&ClusterMap> {
        match self {
            Self::MapChanged(map) | Self::MemberAdded { map, .. } => Some(map),
            Self::None
            | Self::Written(_)
            | Self::SessionExpired
            | Self::Superseded
            | Self::SessionOpened(_)
            | Self::MetaRefused(_)
            | Self::BoundRaised { .. }
            | Self::WatermarkRaised { .. }
            | Self::Prepared { .. }
            | Self::Decided { .. }
            | Self::Finished { .. }
            | Self::Forgotten { .. }
            | Self::LevelRaised { .. }
            | Self::Local(_) => None,
        }
    }
}
