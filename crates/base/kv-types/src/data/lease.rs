//! The keys of leases and locks in `kv.system`. Apply knows nothing of them; rights and backups do.
//!
//! | key | value |
//! |---|---|
//! | `lease/{ID}` | the lifetime in milliseconds, which begins anew with each version of the key |
//! | `leased/{ID}` | a number that is at least that of the following rows |
//! | `leased/{ID}` keyspace key | none or [`MARKED`]; the lease owns the key while its version or mark is the row's |
//! | `lock/{HASH}` keyspace length name ID | the value of a holder or waiter, whose version is its token |
//!
//! The keyspace has 4 bytes and the length 2, big endian; all else is text. The tags keep a lease on one shard, and the
//! line of a lock, too.

use alloc::format;
use core::fmt;
use core::str::FromStr;

use bytes::{Buf as _, Bytes};

use crate::access::UserId;
use crate::id::KeyspaceId;
use crate::op::Key;
use crate::values::{ErrorKind, ValueError};

/// The name of the keyspace.
pub const KEYSPACE: &str = "kv.system";
/// The beginning of the keys of leases.
pub const LEASES: &str = "lease/";
/// The beginning of the rows that name their keys.
pub const LEASED: &str = "leased/";
/// The beginning of the lines of locks.
pub const LOCKS: &str = "lock/";
/// The value of a row whose key may have a [mark](crate::values::KeyOp::Attach), and so a later version than the row.
pub const MARKED: &str = "marked";
/// The bytes of a lock's tag.
const TAG_BYTES: usize = 10;

/// The ID of a lease. Only the lease's owner and administrators may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId {
    /// The user who created the lease.
    pub user: UserId,
    /// A random number that makes the ID unique.
    pub number: u64,
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.user.0, self.number)
    }
}

impl FromStr for LeaseId {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let id = text.split_once('-').filter(|(_, number)| number.len() == 16).and_then(
            |(user, number)| {
                Some(Self {
                    user: UserId(user.parse().ok()?),
                    number: u64::from_str_radix(number, 16).ok()?,
                })
            },
        );
        id.ok_or_else(|| {
            ErrorKind::Invalid.because("invalid lease id; expected a value like 0-9f86d081884c7d65")
        })
    }
}

impl LeaseId {
    /// Returns the key in `kv.system` that stores the lease.
    pub fn key(self) -> Bytes {
        format!("{LEASES}{{{self}}}").into()
    }

    /// Returns the key that stores the lease's key count. It is also the prefix of the lease's rows.
    pub fn rows(self) -> Bytes {
        format!("{LEASED}{{{self}}}").into()
    }

    /// Returns the key of the row that records an attached key.
    pub fn row(self, key: &Key) -> Bytes {
        [&self.rows()[..], &key.keyspace.0.to_be_bytes(), &key.bytes].concat().into()
    }

    /// Returns the lease that a key in `kv.system` belongs to, and the length of the prefix that identifies it.
    pub fn of(key: &[u8]) -> Option<(Self, usize)> {
        let rest: &[u8] = [LEASES, LEASED].iter().find_map(|it| key.strip_prefix(it.as_bytes()))?;
        let end: usize = rest.iter().position(|byte| *byte == b'}')?;
        let id: Self = str::from_utf8(rest[..end].strip_prefix(b"{")?).ok()?.parse().ok()?;
        Some((id, key.len() - rest.len() + end + 1))
    }
}

/// The key that a row of a lease names.
pub fn named_by(row: &Bytes) -> Option<Key> {
    let mut bytes: Bytes = row.slice(LeaseId::of(row)?.1..);
    Some(Key { keyspace: KeyspaceId(bytes.try_get_u32().ok()?), bytes })
}

/// The beginning of the keys in the line of a lock. Its name has the rights of a key.
pub fn line(name: &Key) -> Bytes {
    let tag = format!("{LOCKS}{{{:08x}}}", xxhash_rust::xxh3::xxh3_64(&name.bytes) as u32);
    let length: [u8; 2] = (name.bytes.len() as u16).to_be_bytes();
    [tag.as_bytes(), &name.keyspace.0.to_be_bytes(), &length, &name.bytes].concat().into()
}

/// The lock to which a key of `kv.system` belongs, and the length of the beginning that says so.
pub fn lock_of(key: &Bytes) -> Option<(Key, usize)> {
    let mut rest: &[u8] = key.strip_prefix(LOCKS.as_bytes())?.get(TAG_BYTES..)?;
    let (keyspace, length) =
        (KeyspaceId(rest.try_get_u32().ok()?), usize::from(rest.try_get_u16().ok()?));
    let name = Key { keyspace, bytes: key.slice_ref(rest.get(..length)?) };
    Some((name, key.len() - rest.len() + length))
}
