//! Transactions: the values that clients, nodes and logs exchange about them.
//!
//! A read-write transaction locks the keys that it reads and writes, at the leaders of their shards
//! (strict two-phase locking). Its *coordinator*, a part of the client, buffers the writes. The
//! transaction ends in one of two ways:
//!
//! - If one shard holds all of its locks, a single entry of that shard's log commits it.
//! - Otherwise one shard, the *anchor*, holds the decision. Each other shard, a *participant*,
//!   first makes its part durable (`prepare`). Then one entry of the anchor's log takes the
//!   decision and the anchor's own writes, and the client gets its answer. Last the participants
//!   are told (`finish`).
//!
//! A prepared participant keeps all locks until it knows the decision, even through crashes and
//! changes of leaders. If that takes long, the participant asks the anchor, which decides to abort
//! if nothing is decided yet. This is presumed abort (Mohan, Lindsay, Obermarck 1986) with one
//! difference: the abort is written to the log before any node acts upon it, so that a late commit
//! finds it.
//!
//! # Identity
//!
//! Locks belong to a [`TxnId`]. The steps that must happen only once, `prepare` and the decision,
//! are recognised by their [`RequestId`] in the session table of the shard, like all writes.

mod outcome;

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::id::{RequestId, SessionId, ShardId, Term, Timestamp};
pub use crate::locks::LockMode;
use crate::op::{Key, KeyRange, Value};
use crate::values::Script;
pub use outcome::{OutcomeId, OutcomeIdError, TxnOutcome};

/// Operations of one transaction.
pub const OPERATIONS_MAX: usize = 100_000;
/// Bytes of keys and values that one transaction may write.
pub const WRITE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Ranges that one transaction may have locked on one shard: one for each part of a scan.
pub const RANGES_PER_SHARD_MAX: usize = 128;

/// The placeholder version that a transaction sees for its own writes. They get their real version at commit.
pub const VERSION_BUFFERED: Timestamp = Timestamp(0);

/// One attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TxnId {
    /// The client's session.
    pub session: SessionId,
    /// Number of the attempt in the session, from 1; counted apart from requests.
    pub number: u64,
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.session, self.number)
    }
}

/// The age of a transaction: a smaller number is older. All attempts of a transaction keep it, so
/// that a transaction that has lost becomes the oldest in time, and wins.
///
/// It comes from the clock of a client. It only decides which transaction gives way.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Age(pub u64);

impl Age {
    /// The age of a transaction that begins at this time since 1970. Ages of different clients are compared, so all
    /// of them use this unit, milliseconds.
    pub fn from_unix_time(time: core::time::Duration) -> Self {
        Self(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Proof that a transaction is alive at the leader of a shard, and holds its locks there.
///
/// The leader draws a grant when it first hears of the transaction. No grant is ever drawn twice:
/// neither by another leader, nor for a late copy of the first step after the locks have expired.
/// So a transaction with another grant than the leader's has lost its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Grant(pub u64);

impl Grant {
    /// The grant with this number from the leader of a term. No other process leads in the same
    /// term.
    #[doc(hidden)]
    pub const fn new(term: Term, number: u64) -> Self {
        Self((term.0 << 32) | (number & 0xffff_ffff))
    }

    /// Returns whether the grant is from the leader of that term.
    #[doc(hidden)]
    pub const fn is_of(self, term: Term) -> bool {
        self.0 >> 32 == term.0 & 0xffff_ffff
    }

    /// Returns whether both grants are from the leader of the same term.
    #[doc(hidden)]
    pub const fn is_of_term_of(self, other: Self) -> bool {
        self.0 >> 32 == other.0 >> 32
    }
}

/// A buffered write.
///
/// Typed updates have the same form, because messages, entries and machines of the first release hold
/// it: the value is their encoded [`Script`], and the keyspace of the key has a mark
/// ([`keyspace`](crate::keyspace)).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnWrite {
    /// The key.
    pub key: Key,
    /// Its new value; none deletes it.
    pub value: Option<Value>,
}

impl TxnWrite {
    /// The write that runs a script on a key.
    pub fn of_script(key: &Key, script: &Script) -> Self {
        let key = Key { keyspace: key.keyspace.of_scripts(), bytes: key.bytes.clone() };
        Self { key, value: Some(Value::string(codec::encode(script))) }
    }

    /// The key that is changed.
    #[doc(hidden)]
    pub fn target(&self) -> Key {
        let keyspace = self.key.keyspace.scripted().unwrap_or(self.key.keyspace);
        Key { keyspace, bytes: self.key.bytes.clone() }
    }

    /// The script, if the write is one.
    #[doc(hidden)]
    pub fn script(&self) -> Option<Script> {
        let Value::String(bytes) = self.key.keyspace.scripted().and(self.value.as_ref())?;
        codec::decode(bytes).ok()
    }

    /// Returns whether a full disk or keyspace takes the write.
    #[doc(hidden)]
    pub fn needs_no_room(&self) -> bool {
        self.value.is_none()
            || self.script().is_some_and(|it| it.steps.iter().all(|(_, op)| op.needs_no_room()))
    }

    /// An upper bound of what the write adds to the size of its keyspace.
    #[doc(hidden)]
    pub fn growth_max(&self) -> u64 {
        let size = self.size() as u64;
        let Some(script) = self.script() else { return size };
        // An element may be stored twice, as in a sorted set, and a short sum may be a long decimal number.
        (8 * size + 512 * script.steps.len() as u64).saturating_add(script.padding_max())
    }

    /// Bytes of key and value.
    pub fn size(&self) -> usize {
        self.key.bytes.len() + self.value.as_ref().map_or(0, Value::size)
    }
}

/// A transaction's part on one shard.
///
/// - At most one write for each key. A key that is written need not be among the reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Keys that are locked because they were read.
    pub reads: Vec<Key>,
    /// The writes.
    pub writes: Vec<TxnWrite>,
    /// Ranges that are locked because they were scanned, in any order; they may overlap.
    pub ranges: Vec<KeyRange>,
}

impl Part {
    /// The number of keys that are read and written.
    pub fn key_count(&self) -> usize {
        self.reads.len() + self.writes.len()
    }

    /// Memory that the part takes.
    pub fn size(&self) -> usize {
        let reads = self.reads.iter().map(|key| key.bytes.len() + size_of::<Key>());
        let writes = self.writes.iter().map(|write| write.size() + size_of::<TxnWrite>());
        let ranges = self.ranges.iter().map(|range| {
            let end = range.end.as_ref().map_or(0, |end| end.bytes.len());
            range.start.bytes.len() + end + size_of::<KeyRange>()
        });
        reads.chain(writes).chain(ranges).sum()
    }
}

/// The decision in an entry of the anchor's log. Only the first such entry of a transaction counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// Commit.
    Commit {
        /// A timestamp of the oracle, requested after all participants had prepared.
        commit_ts: Timestamp,
        /// The writes on the deciding shard.
        writes: Vec<TxnWrite>,
        /// The other shards, which have prepared and must be told.
        participants: Vec<ShardId>,
    },
    /// Abort: no later commit counts.
    Abort,
}

/// A transaction that has prepared on a participant. It is part of the shard's state until the
/// decision is applied there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The request under which the anchor decides, and this shard prepared.
    pub request: RequestId,
    /// The shard that decides.
    pub anchor: ShardId,
    /// The transaction's part here: its keys stay locked.
    pub part: Part,
    /// The least commit timestamp that the shard can take.
    pub min_commit: Timestamp,
}

/// A committed transaction whose participants may not know the decision yet. It is part of the
/// anchor's state until all of them have applied it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decided {
    /// The commit timestamp.
    pub commit_ts: Timestamp,
    /// The participants that must be told.
    pub participants: Vec<ShardId>,
}

/// The reason why a transaction was aborted. *None of it took effect.* It is safe to retry it from the beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AbortReason {
    /// The transaction was part of a deadlock.
    #[error("deadlock of {} transactions; this one was the youngest", cycle.len())]
    Deadlock {
        /// The transactions in the cycle, starting with this one. Each waited for the next, and the last for the first.
        cycle: Vec<TxnId>,
    },
    /// The transaction timed out while waiting for a lock.
    #[error("timed out waiting for a lock")]
    LockTimeout,
    /// A shard's leader released the transaction's locks because the coordinator was unresponsive for too long, or the
    /// shard no longer knows the session.
    #[error("its locks on {shard} expired because the client stopped sending heartbeats")]
    LocksLost {
        /// The shard.
        shard: ShardId,
    },
    /// The deciding shard aborted the transaction before the commit arrived: the coordinator was unresponsive for too
    /// long, a client looked up the outcome, or a value that the transaction read has expired.
    #[error(
        "it was abandoned before it committed, because it timed out or a key that it read expired (if keys \
         expire constantly, scan and write them in smaller batches)"
    )]
    GivenUp,
    /// The transaction exceeded its maximum duration.
    #[error("it exceeded the maximum transaction duration")]
    TooOld,
    /// A shard elected a new leader, which does not have the transaction's locks.
    #[error("its locks on {shard} were lost in a leader change")]
    LeaderChanged {
        /// The shard.
        shard: ShardId,
    },
}
