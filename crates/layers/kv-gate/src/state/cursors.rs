//! The positions that the cursors of scans stand for.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::access::UserId;

/// The most memory of all cursors, and that of one beside its position.
const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;
const CURSOR_BYTES: usize = 96;

/// The positions of the last cursors. The oldest ones are forgotten first.
#[derive(Debug)]
pub(crate) struct Cursors {
    positions: BTreeMap<u64, (UserId, Bytes)>,
    next: u64,
    bytes: usize,
}

impl Cursors {
    /// The cursors of the gate with this random id, so that those of another gate are hardly ever valid.
    pub(super) fn new(gate: u64) -> Self {
        // Zero begins a scan, and all cursors stay below 2^53, which JavaScript can count to.
        Self { positions: BTreeMap::new(), next: (gate >> 12).max(1), bytes: 0 }
    }

    /// The position of a cursor that was given to this user. It is a key, or a member of one.
    pub(crate) fn position(&self, user: UserId, cursor: u64) -> Option<Bytes> {
        self.positions
            .get(&cursor)
            .filter(|(owner, _)| *owner == user)
            .map(|(_, position)| position.clone())
    }

    /// A new cursor for a position.
    pub(crate) fn add(&mut self, user: UserId, position: &[u8]) -> u64 {
        self.bytes += position.len() + CURSOR_BYTES;
        // A copy does not keep the page alive from which the position was cut.
        self.positions.insert(self.next, (user, Bytes::copy_from_slice(position)));
        while self.bytes > CURSOR_BYTES_MAX {
            self.bytes -=
                self.positions.pop_first().map_or(0, |(_, (_, old))| old.len() + CURSOR_BYTES);
        }
        self.next += 1;
        self.next - 1
    }
}
