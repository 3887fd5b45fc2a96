//! The revisions and stored values of the etcd API.
//!
//! The revisions of a new keyspace [count its writes](crate::etcd). In one that release 0.4.0 has served, a revision is
//! a timestamp with a shorter counter: `milliseconds << 11 | counter`. It stays below 2^53 until the year 2109. That
//! matters because JavaScript clients round larger numbers, and then silently skip watch events.

use alloc::format;
use alloc::vec::Vec;

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::etcd::REVISION_MAX;
use crate::id::{KeyspaceId, Timestamp};

/// The name of the keyspace.
pub const KEYSPACE: &str = "etcd";
/// The prefix of the API's own state in `kv.system`. It describes one cluster, so backups omit it.
pub const STATE_PREFIX: &str = "etcd/";

const COUNTER_BITS: u32 = 11;
/// The most timestamps that the oracle issues in a millisecond.
pub const PER_MILLISECOND: u64 = 1 << COUNTER_BITS;

/// The first byte of a value with a header. No UTF-8 text begins with it.
const FORMAT: u8 = 0xfe;
pub(crate) const HEADER_BYTES: usize = 25;

/// The revision of a timestamp. One that was computed rather than issued is rounded down.
pub fn of(at: Timestamp) -> i64 {
    let counter: u64 = at.0 - Timestamp::at_millis(at.millis()).0;
    (at.millis() << COUNTER_BITS | counter.min(PER_MILLISECOND - 1)).cast_signed()
}

/// The timestamp of a revision.
pub fn timestamp(revision: i64) -> Timestamp {
    let revision: u64 = revision.max(0).cast_unsigned();
    Timestamp::at_millis(revision >> COUNTER_BITS).after(revision % PER_MILLISECOND)
}

/// The key in `kv.system` that marks a keyspace as used. If it holds a number, revisions follow the clock.
pub fn compaction_key(keyspace: KeyspaceId) -> Bytes {
    format!("{STATE_PREFIX}compacted/{}", keyspace.0).into()
}

/// The key in `kv.system` that records how far the leases of release 0.4.0 in a keyspace are converted.
pub fn conversion_key(keyspace: KeyspaceId) -> Bytes {
    format!("{STATE_PREFIX}leases-converted/{}", keyspace.0).into()
}

/// What etcd knows about a key besides its value and its last revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The revision that created the key. A transaction does not know its own revision, so it stores 0 for that.
    pub create_revision: i64,
    /// The number of writes since then, which etcd calls the version.
    pub write_count: i64,
    /// The id of the lease, or 0.
    pub lease: i64,
}

impl Header {
    /// The header of a write that follows `previous`, or creates the key.
    pub fn next(previous: Option<Self>, lease: i64) -> Self {
        let (mut create_revision, count): (i64, i64) =
            previous.map_or((0, 0), |it| (it.create_revision, it.write_count));
        planted!(CreateRevisionLost, create_revision *= i64::from(count > 1));
        Self { create_revision, write_count: count.saturating_add(1), lease }
    }

    pub(crate) fn is_plausible(self) -> bool {
        (0..REVISION_MAX).contains(&self.create_revision)
            && (1..REVISION_MAX).contains(&self.write_count)
    }

    /// The string to store: a format byte, the three fields in big-endian order, and the value.
    pub fn encode(self, value: &[u8]) -> Bytes {
        let mut bytes: Vec<u8> = Vec::with_capacity(HEADER_BYTES + value.len());
        bytes.put_u8(FORMAT);
        [self.create_revision, self.write_count, self.lease]
            .into_iter()
            .for_each(|field| bytes.put_i64(field));
        bytes.put_slice(value);
        bytes.into()
    }

    /// Splits the string that was stored at `version`. One that another API has written has no header, and counts as a
    /// new key: an error would break every list and watch that includes it.
    pub fn decode(version: Timestamp, bytes: Bytes) -> (Self, Bytes) {
        Self::decode_at(of(version), bytes)
    }

    /// The same for the string that a revision has stored.
    pub fn decode_at(revision: i64, mut bytes: Bytes) -> (Self, Bytes) {
        let mut header: Self = Self::next(None, 0);
        if bytes.len() >= HEADER_BYTES && bytes[0] == FORMAT {
            bytes.advance(1);
            header = Self {
                create_revision: bytes.get_i64(),
                write_count: bytes.get_i64(),
                lease: bytes.get_i64(),
            };
        }
        if header.create_revision == 0 {
            header.create_revision = revision;
        }
        (header, bytes)
    }
}

/// A stored string as that of a new key: without the revisions and the lease that it had in another cluster.
pub fn as_new_key(stored: Bytes) -> Bytes {
    with_header(stored, 1, |_| Header::next(None, 0))
}

/// The string that was stored at `version`, as a restore writes it. Its source had no revision above `revision_max`.
///
/// A key that was written once takes its create revision from its version, which is about to change, and queues depend
/// on the order of those revisions.
pub fn as_restored(stored: Bytes, version: Timestamp, revision_max: i64) -> Bytes {
    with_header(stored, of(version), |header| Header {
        create_revision: header.create_revision.min(revision_max),
        ..header
    })
}

/// A stored string whose header names no lease.
pub fn without_lease(stored: Bytes) -> Bytes {
    // With revision 0, a create revision of 0 stays.
    with_header(stored, 0, |header| Header { lease: 0, ..header })
}

fn with_header(stored: Bytes, revision: i64, change: impl FnOnce(Header) -> Header) -> Bytes {
    let (header, value) = Header::decode_at(revision, stored.clone());
    if value.len() == stored.len() || !header.is_plausible() {
        return stored;
    }
    change(header).encode(&value)
}
