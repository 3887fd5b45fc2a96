//! The requests of the etcd API to the shard that holds its keys, and their results.
//!
//! A write is one log entry, whose comparisons are evaluated when it is applied, so writes cannot conflict. Sorting,
//! responses and watch streams are left to the frontend. All keys here are stored keys, which begin with [`TAG`].

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::UserId;
use crate::id::{KeyspaceId, Timestamp};
use crate::level::FormatLevel;
use crate::op::{Key, KeyRange};
use crate::revision::Header;

/// The prefix of all keys, which puts them on one shard.
pub const TAG: &[u8] = b"{e}";
/// All keys.
pub const ALL: Keys = Bytes::from_static(TAG)..Bytes::from_static(b"{e~");
/// The most keys that one request deletes, and therefore the most keys of a lease.
pub const DELETED_KEYS_MAX: usize = 100_000;
/// The most bytes of those keys.
pub const DELETED_KEY_BYTES_MAX: usize = 16 << 20;
/// The longest TTL of a lease in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;

/// A bound on revisions and versions. JavaScript clients round larger numbers.
pub const REVISION_MAX: i64 = 1 << 53;

/// A range of keys.
pub type Keys = Range<Bytes>;

/// The range that holds only this key.
pub fn only(key: Bytes) -> Keys {
    let end: Bytes = [&key[..], &[0]].concat().into();
    key..end
}

/// The same keys in a keyspace.
pub fn key_range(keyspace: KeyspaceId, keys: &Keys) -> KeyRange {
    let key = |bytes: &Bytes| Key { keyspace, bytes: bytes.clone() };
    KeyRange { start: key(&keys.start), end: Some(key(&keys.end)) }
}

/// Returns whether a stored key is visible to the API, which has no empty key.
pub fn is_key(key: &[u8]) -> bool {
    key.len() > TAG.len() && key.starts_with(TAG)
}

/// A version of a key without its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that wrote or deleted it.
    pub mod_revision: i64,
    /// The number of writes since its creation; 0 if it is deleted.
    pub version: i64,
    /// The id of its lease, or 0.
    pub lease: i64,
    /// The bytes of its value.
    pub size: u64,
}

impl Metadata {
    /// Returns false for the record of a delete.
    pub fn exists(&self) -> bool {
        self.version > 0
    }

    /// The part that is stored with the value.
    pub fn header(&self) -> Header {
        Header {
            create_revision: self.create_revision,
            write_count: self.version,
            lease: self.lease,
        }
    }
}

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its revisions and its lease.
    pub metadata: Metadata,
    /// Its value, if the [`Detail`] includes values.
    pub value: Bytes,
}

impl Entry {
    /// Decodes the string that a revision has stored, or describes its delete.
    pub fn stored(key: Bytes, mod_revision: i64, string: Option<Bytes>) -> Self {
        let mut metadata = Metadata { mod_revision, ..Metadata::default() };
        let Some(string) = string else { return Self { key, metadata, value: Bytes::new() } };
        let (mut header, mut value) = Header::decode_at(mod_revision, string.clone());
        // A native value may begin like a header by chance, as UTF-16 does. Its "lease" would get it deleted.
        if !header.is_plausible() {
            (header, _) = Header::decode_at(mod_revision, Bytes::new());
            value = string;
        }
        metadata.create_revision = header.create_revision;
        metadata.version = header.write_count;
        metadata.lease = header.lease;
        metadata.size = value.len() as u64;
        Self { key, metadata, value }
    }
}

/// A request that goes through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// Who makes it. The node replaces this unless its caller is an administrator.
    pub actor: Actor,
    /// The time by which the lease clock advances. The leader sets it.
    pub elapsed_ms: u32,
    /// The operation.
    pub op: Op,
}

/// A user with the permissions on which the use of other users' leases depends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// The owner of the leases that it grants.
    pub user: UserId,
    /// The prefixes that it may write; none for an administrator.
    pub writable: Option<Vec<Bytes>>,
}

/// An operation. One that fails changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Starts to keep the history of the keyspace, or raises its revision.
    Activate {
        /// True if revisions are to count writes. A keyspace that has keys or is active keeps its numbering.
        is_counted: bool,
        /// Earlier revisions count as compacted. If counting is behind it, it continues from here, and all keys get
        /// this mod revision.
        first: i64,
        /// When history is removed.
        retention: Retention,
    },
    /// A transaction.
    Txn {
        /// A flat list, so that decoding needs no recursion.
        steps: Vec<Step>,
        /// The memory that the frontend has for the previous values of deleted keys.
        previous_bytes_max: u64,
    },
    /// Makes the revisions before this one unreadable.
    Compact(i64),
    /// Creates a lease.
    Grant {
        /// Its id.
        id: i64,
        /// Its TTL.
        ttl_ms: u64,
        /// True if a lease with this id gets the new owner and TTL, and keeps its keys.
        replaces: bool,
    },
    /// Restarts the TTL of a lease.
    Renew(i64),
    /// Reads the remaining TTL. It is a write because only log entries advance the lease clock.
    TimeToLive(i64),
    /// Ends a lease, and deletes its keys.
    Revoke(i64),
    /// Lets keys be attached to the actor's [native lease](crate::lease) with this number, which is what release 0.4.0
    /// granted. The native lease keeps deciding when they expire.
    Link(i64),
    /// Revokes such a lease.
    Unlink(i64),
    /// Lets a linked lease expire here, with the actor as its owner. This succeeds at most once for an id, which cannot
    /// be linked again, so a late request never brings back a lease that has ended.
    Convert {
        /// Its id.
        id: i64,
        /// Its TTL.
        ttl_ms: u64,
    },
}

impl Op {
    /// The least level of a shard that can apply it.
    pub fn level(&self) -> FormatLevel {
        match self {
            Self::Convert { .. } => FormatLevel::LEASE_CONVERSION,
            Self::Activate { .. }
            | Self::Txn { .. }
            | Self::Compact(_)
            | Self::Grant { .. }
            | Self::Renew(_)
            | Self::TimeToLive(_)
            | Self::Revoke(_)
            | Self::Link(_)
            | Self::Unlink(_) => FormatLevel::OLDEST,
        }
    }

    /// Returns whether it must wait for transactions that have locked keys.
    pub fn needs_keys(&self) -> bool {
        matches!(self, Self::Activate { .. } | Self::Txn { .. } | Self::Revoke(_) | Self::Unlink(_))
    }

    /// Returns whether a full disk rejects it.
    pub fn needs_room(&self) -> bool {
        let Self::Txn { steps, .. } = self else { return matches!(self, Self::Grant { .. }) };
        steps.iter().any(|step| matches!(step, Step::Put(_)))
    }
}

/// The bounds of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The size beyond which history is compacted once it is older than the keyspace's retention.
    pub bytes_max: u64,
    /// For how long compacted history is kept, so that running watches and transactions can still read it.
    pub delay_ms: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self { bytes_max: 256 << 20, delay_ms: 60_000 }
    }
}

/// A part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Chooses one of the two branches that follow. Comparisons see the state before the transaction.
    If {
        /// All of them must hold.
        compares: Vec<Compare>,
        /// The number of steps that run if they do, including nested ones.
        success: u32,
        /// The number of steps after those, which run otherwise.
        failure: u32,
    },
    /// Writes a key.
    Put(Put),
    /// Deletes keys.
    Delete {
        /// The keys.
        keys: Keys,
        /// True if the frontend is going to read their previous values.
        returns_previous: bool,
    },
    /// Fails unless this revision can be read.
    Read(i64),
}

/// The write of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// Its value; none keeps the current one.
    pub value: Option<Bytes>,
    /// Its lease, or 0; none keeps the current one.
    pub lease: Option<i64>,
    /// The create revision and version of a key that is copied from another server.
    pub imported: Option<(i64, i64)>,
}

/// A condition on all keys of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys.
    pub keys: Keys,
    /// The field and the value with which it is compared.
    pub operand: Operand,
    /// Whether it holds if the field is less than, equal to and greater than that value.
    pub accepts: [bool; 3],
}

/// A field of a key, with a value for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Metadata` describes the fields")]
pub enum Operand {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Lease(i64),
    Value(Bytes),
}

impl Compare {
    /// What has to be read of the keys.
    pub fn detail(&self) -> Detail {
        if matches!(self.operand, Operand::Value(_)) { Detail::Values } else { Detail::Keys }
    }

    /// Returns whether it holds for one key.
    pub fn holds_for(&self, Entry { metadata, value, .. }: &Entry) -> bool {
        let order: Ordering = match &self.operand {
            Operand::Version(operand) => metadata.version.cmp(operand),
            Operand::CreateRevision(operand) => metadata.create_revision.cmp(operand),
            Operand::ModRevision(operand) => metadata.mod_revision.cmp(operand),
            Operand::Lease(operand) => metadata.lease.cmp(operand),
            Operand::Value(operand) => value.cmp(operand),
        };
        self.accepts[(order as i8 + 1) as usize]
    }

    /// Returns whether it holds for an empty range. A missing key has zeros for its numbers, but no value.
    pub fn holds_without_keys(&self) -> bool {
        self.detail() == Detail::Keys && self.holds_for(&Entry::default())
    }
}

/// The result of an [`Op`]. The frontend reads the rest of its response from the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The revision afterwards.
    pub revision: i64,
    /// For each [`Step::If`] that ran, whether its comparisons held.
    pub branches: Vec<bool>,
    /// For each [`Step::Delete`] that ran, the number of its keys.
    pub deleted_counts: Vec<u64>,
    /// The TTL of the lease that was renewed or read.
    pub ttl_ms: u64,
    /// What is left of it.
    pub left_ms: u64,
}

/// Why a request has failed. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The keyspace is not [ready](Status::is_ready).
    Inactive,
    /// The request is malformed.
    Invalid,
    /// A key is written twice.
    DuplicateKey,
    /// A key whose value or lease is to be kept does not exist.
    NoKey,
    /// The revision is compacted.
    Compacted,
    /// The revision is in the future.
    Future,
    /// The transaction reads, writes or deletes too much.
    TooMuchWork,
    /// The previous values do not fit into the frontend's memory.
    PreviousTooLarge,
    /// There is no lease with this id.
    NoLease(i64),
    /// The lease belongs to another user, and has keys that the actor may not write.
    Denied(i64),
    /// A lease with this id exists.
    LeaseExists,
    /// The lease would have too many keys.
    LeaseFull,
    /// The lease is [linked](Op::Link), so its native lease has the timer.
    Linked,
}

/// A request that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The keys that the reply may show.
    pub keys: Keys,
    /// How recent the reply must be.
    pub freshness: Freshness,
    /// The question.
    pub query: Query,
}

/// The state from which a read is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Freshness {
    /// One that includes all acknowledged writes.
    Linearizable,
    /// Whatever the node that is asked has applied.
    Local,
    /// The same at the leader, which first waits a moment for a revision after this one.
    After(i64),
}

/// How much of each key is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Detail {
    /// Only that it exists. An event then has only its key and revision.
    Count,
    /// The metadata.
    Keys,
    /// Also the value.
    Values,
    /// For an event, also the version that it has replaced.
    Previous,
}

/// The place of an event: its revision, and its number among the events of that revision.
pub type Position = (i64, u32);

/// A question. The type of its reply is in parentheses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The state of a keyspace of the shard, which may have been dropped ([`Status`]).
    Status(KeyspaceId),
    /// The first keys ([`Page`]).
    Range {
        /// The revision to read, or 0 for the current one.
        revision: i64,
        /// The most keys.
        limit: u32,
        /// What to read of them.
        detail: Detail,
    },
    /// The next events ([`Events`]).
    Events {
        /// The place of the first one.
        from: Position,
        /// The last revision that is wanted.
        until: i64,
        /// What to read of them.
        detail: Detail,
    },
    /// The leases from a cursor on, each with its id and whether it is [linked](Op::Link) ([`Listing`]).
    Leases(Bytes),
    /// The keys of one lease or of all, from a cursor on, at the timestamp of the read ([`Listing`] of [`Attached`]).
    Attached(Option<i64>, Bytes),
}

/// The state of a keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// True if revisions count writes. Otherwise they [follow the clock](crate::revision), as in release 0.4.0.
    pub is_counted: bool,
    /// False while the keys from before the activation are being added to the history, and during a restore.
    pub is_ready: bool,
    /// The current revision.
    pub revision: i64,
    /// The oldest revision that clients may read.
    pub compacted: i64,
    /// The history has the state at this revision and all events after it. Earlier ones count as compacted.
    pub history_from: i64,
    /// The number of [linked](Op::Link) leases.
    pub linked_count: u64,
}

/// A part of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The revision that was read.
    pub revision: i64,
    /// The keys, unless only their number was wanted.
    pub entries: Vec<Entry>,
    /// Their number.
    pub count: u64,
    /// The key at which the next page begins; none at the end of the range.
    pub next: Option<Bytes>,
}

/// A part of the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// Each new version with the one that it has replaced, in the order of the operations.
    pub events: Vec<(Entry, Option<Entry>)>,
    /// The place at which to continue. It may be inside a revision.
    pub next: Position,
}

/// Some items, and the cursor of the next ones if there are more. The first cursor is empty.
pub type Listing<T> = (Vec<T>, Option<Bytes>);

/// A key that has a lease, and the timestamp of its last write.
pub type Attached = (Bytes, Timestamp);
