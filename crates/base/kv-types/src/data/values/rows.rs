//! The rows below one key while operations run on it, and the limit on their work.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::output::{ErrorKind, ValueError};
use crate::id::KeyspaceId;
use crate::op::Key;

/// The most work of an operation, and of all updates of a transaction. Work counts bytes that are
/// read and written, with an allowance for each row and element; this is about 30,000 rows.
pub const WORK_MAX: u64 = 64 * 1024 * 1024;
/// The work of finding a row.
pub(super) const ROW_WORK: usize = 1_024;

/// A source of the newest content of rows.
pub(super) type Fetch<'a> = &'a mut dyn FnMut(&Key) -> Option<Bytes>;

/// A stored node with all nodes below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subtree {
    pub(crate) node: u64,
    pub(crate) is_leaf: bool,
    /// Bytes of its elements.
    pub(crate) bytes: u64,
}

/// The nodes of one key.
///
/// - The number of a node is never used again in its generation, so a node that is cut off can be
///   removed at any later time, without a lock.
pub(super) struct Rows<'a> {
    pub(super) fetch: Fetch<'a>,
    pub(super) keyspace: KeyspaceId,
    pub(super) generation: u64,
    pub(super) last_node: u64,
    pub(super) work_left: u64,
    /// True if the key must be stored again.
    pub(super) is_changed: bool,
    /// Nodes to be stored, or to be removed.
    pub(super) written: Vec<(u64, Option<Bytes>)>,
    /// Subtrees that were cut off without a look at them.
    pub(super) garbage: Vec<Subtree>,
    /// Bytes of stored nodes that `written` replaces, about.
    pub(super) freed: u64,
}

impl Rows<'_> {
    pub(super) fn spend(&mut self, work: usize) -> Result<(), ValueError> {
        let text =
            "the operation would read or write too much at a time; split it into smaller ones";
        let left = self.work_left.checked_sub(work as u64);
        self.work_left = left.ok_or_else(|| ErrorKind::TooMuchWork.because(text))?;
        Ok(())
    }

    pub(super) fn load(&mut self, node: u64) -> Result<Bytes, ValueError> {
        let key = node_key(self.keyspace, self.generation, node);
        let bytes = (self.fetch)(&key).ok_or_else(ValueError::broken)?;
        self.spend(ROW_WORK + bytes.len())?;
        Ok(bytes)
    }
}

/// The key of a node's row: both numbers big endian, without leading zeros, behind their lengths.
pub(crate) fn node_key(keyspace: KeyspaceId, generation: u64, node: u64) -> Key {
    let mut bytes: Vec<u8> = Vec::with_capacity(18);
    for number in [generation, node] {
        let digits = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        bytes.push(digits.len() as u8);
        bytes.extend_from_slice(digits);
    }
    Key { keyspace: keyspace.of_nodes(), bytes: bytes.into() }
}

/// The number in the key of a node's row.
pub(crate) fn node_of(Key { bytes, .. }: &Key) -> u64 {
    let digits = bytes.iter().skip(bytes.first().map_or(0, |len| usize::from(*len) + 2));
    digits.fold(0, |number, digit| number << 8 | u64::from(*digit))
}
