//! The stored rows. Those in [`KeyspaceId::ETCD_HISTORY`] begin with the keyspace and the [`Table`]:
//!
//! | table | rest of the key | content | serves |
//! |---|---|---|---|
//! | heads | key | [`Metadata`], also of a deleted key | comparisons, counts, `keys_only` |
//! | versions | key length, key, inverted revision | [`Metadata`] and value | values, old reads, events |
//! | events | revision, number | [`Change`] | watches, compaction |
//! | leases | id | [`Lease`](super::leases::Lease) | |
//! | deadlines | lease clock, id | nothing | expiry |
//! | converted | id | nothing | [`Op::Convert`](etcd::Op::Convert), from format version 5 |
//!
//! Only their newest MVCC versions are read, so a snapshot carries all of the history. A row in
//! [`KeyspaceId::ETCD_ATTACHED`] consists of the keyspace, a lease id and a key. It has the versions and the retention
//! of that key, so that a backup can tell which keys had leases at its timestamp. Numbers in keys are big-endian.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Buf as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::State;
use crate::codec;
use crate::etcd::{self, Detail, Entry, Keys, Metadata, Position};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::view::{ReadView, VersionedWrite, WriteBatch, own_row};
use crate::op::{Key, PageLimit};
use crate::values::Datum;

/// The bytes of a row's key before its own part.
const PREFIX_BYTES: usize = 5;
/// The same for an attachment.
const ATTACHED_PREFIX_BYTES: usize = 12;
/// The bytes that are fetched at a time.
const PAGE_BYTES: u32 = 256 * 1024;

#[derive(Clone, Copy)]
pub(super) enum Table {
    Heads = 0,
    Versions = 1,
    Events = 2,
    Leases = 3,
    Deadlines = 4,
    Converted = 5,
}

/// The row of an event. It has no value, so that a watch passes unrelated events quickly.
#[derive(Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The revision of the version that it has replaced, or 0.
    pub(super) previous: i64,
    pub(super) is_delete: bool,
    /// The bytes that its removal frees.
    pub(super) bytes: u64,
    pub(super) at: Timestamp,
}

/// The rows that an entry has written so far. The view does not show them.
#[derive(Default)]
pub(in crate::machine) struct Pending {
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Each with its version, and false if it is removed.
    attachments: BTreeMap<Bytes, (Timestamp, bool)>,
    /// True if the entry is a request of the etcd API.
    pub(super) is_request: bool,
}

impl Pending {
    pub(super) fn move_into(self, batch: &mut WriteBatch, row_version: &mut u64) {
        *row_version += u64::from(!self.rows.is_empty());
        for (bytes, content) in self.rows {
            let key = Key { keyspace: KeyspaceId::ETCD_HISTORY, bytes };
            let value: Option<Datum> = content.map(Datum::String);
            batch.writes.push(VersionedWrite { key, version: Timestamp(*row_version), value });
        }
        for (bytes, (version, exists)) in self.attachments {
            let key = Key { keyspace: KeyspaceId::ETCD_ATTACHED, bytes };
            let value: Option<Datum> = exists.then(|| Datum::String(Bytes::new()));
            batch.writes.push(VersionedWrite { key, version, value });
        }
    }
}

/// The rows and the state of one keyspace.
pub(super) struct Rows<'a, V> {
    pub(super) view: &'a V,
    pub(super) keyspace: KeyspaceId,
    pub(super) state: &'a mut State,
    pub(super) pending: &'a mut Pending,
}

/// A stored row: its key, its version and its content.
pub(super) type Row = (Key, Timestamp, Datum);

/// The rest of the key of a row in a table, and its content.
pub(super) fn decode<T: DeserializeOwned>((key, _, content): Row) -> Option<(Bytes, T)> {
    let content: T = codec::decode(&content.into_string().ok()?).ok()?;
    Some((key.bytes.slice(PREFIX_BYTES..), content))
}

/// The key that an attachment names.
pub(super) fn attached_key(row: &Key) -> Bytes {
    row.bytes.slice(ATTACHED_PREFIX_BYTES..)
}

/// The part of a row's key that is its own.
pub(super) fn suffix(row: &Bytes) -> Bytes {
    row.slice(PREFIX_BYTES..)
}

pub(super) fn position_of(row: &Bytes) -> Position {
    let mut rest: Bytes = suffix(row);
    (rest.try_get_i64().unwrap_or_default(), rest.try_get_u32().unwrap_or_default())
}

impl<V: ReadView> Rows<'_, V> {
    pub(super) fn row(&self, table: Table, rest: &[u8]) -> Bytes {
        [&self.keyspace.0.to_be_bytes()[..], &[table as u8], rest].concat().into()
    }

    /// The first key after all rows of a table.
    pub(super) fn end_of(&self, table: Table) -> Bytes {
        [&self.keyspace.0.to_be_bytes()[..], &[table as u8 + 1]].concat().into()
    }

    pub(super) fn version_row(&self, key: &[u8], revision: i64) -> Bytes {
        let length: [u8; 2] = (key.len() as u16).to_be_bytes();
        let inverted: [u8; 8] = (!revision.cast_unsigned()).to_be_bytes();
        self.row(Table::Versions, &[&length[..], key, &inverted].concat())
    }

    pub(super) fn event_row(&self, (revision, number): Position) -> Bytes {
        self.row(Table::Events, &[&revision.to_be_bytes()[..], &number.to_be_bytes()].concat())
    }

    pub(super) fn attachment_row(&self, lease: i64, key: &[u8]) -> Bytes {
        [&self.keyspace.0.to_be_bytes()[..], &lease.to_be_bytes(), key].concat().into()
    }

    /// All rows of the keyspace, in either of the two places.
    pub(super) fn everything(&self) -> Range<Bytes> {
        let first = |keyspace: u32| Bytes::copy_from_slice(&keyspace.to_be_bytes());
        first(self.keyspace.0)..first(self.keyspace.0 + 1)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, row: Bytes) -> Result<Option<T>, V::Error> {
        let content: Option<Bytes> = match self.pending.rows.get(&row) {
            Some(content) => content.clone(),
            None => {
                let key = Key { keyspace: KeyspaceId::ETCD_HISTORY, bytes: row };
                own_row(self.view, &key, Timestamp::MAX)?
            }
        };
        Ok(content.and_then(|content| codec::decode(&content).ok()))
    }

    pub(super) fn put(&mut self, row: Bytes, content: &impl Serialize) {
        self.pending.rows.insert(row, Some(codec::encode(content).into()));
    }

    pub(super) fn remove(&mut self, row: Bytes) {
        self.pending.rows.insert(row, None);
    }

    pub(super) fn set_attachment(&mut self, row: Bytes, at: Timestamp, exists: bool) {
        self.pending.attachments.insert(row, (at, exists));
    }

    /// Shows the stored rows of a range to `visit` until it returns false, and returns that row's key. Pages start at
    /// the `expected` number of rows, and grow.
    pub(super) fn visit(
        &mut self,
        (keyspace, at): (KeyspaceId, Timestamp),
        rows: Range<Bytes>,
        mut expected: u32,
        mut visit: impl FnMut(&mut Self, Row) -> Result<bool, V::Error>,
    ) -> Result<Option<Bytes>, V::Error> {
        let mut range = etcd::key_range(keyspace, &rows);
        while !range.is_empty() {
            let limit = PageLimit { rows: expected, bytes: PAGE_BYTES }.clamped();
            let page = self.view.page(&range, at, limit)?;
            for row in page.rows {
                let key: Bytes = row.0.bytes.clone();
                if !visit(self, row)? {
                    return Ok(Some(key));
                }
            }
            let Some(next) = page.next else { break };
            planted!(
                EtcdWorkCountedByPages,
                if next.bytes.starts_with(&self.row(Table::Deadlines, &[])) {
                    return Ok(Some(next.bytes));
                }
            );
            range.start = next;
            expected = expected.saturating_mul(2);
        }
        Ok(None)
    }

    /// [`Self::visit`] for rows of the tables.
    pub(super) fn visit_table(
        &mut self,
        rows: Range<Bytes>,
        expected: u32,
        visit: impl FnMut(&mut Self, Row) -> Result<bool, V::Error>,
    ) -> Result<Option<Bytes>, V::Error> {
        self.visit((KeyspaceId::ETCD_HISTORY, Timestamp::MAX), rows, expected, visit)
    }

    pub(super) fn head(&self, key: &[u8]) -> Result<Option<Metadata>, V::Error> {
        self.get(self.row(Table::Heads, key))
    }

    /// Shows the keys of a range with their heads to `visit` until it returns false, and returns that key.
    pub(super) fn visit_heads(
        &mut self,
        keys: &Keys,
        expected: u32,
        mut visit: impl FnMut(&mut Self, Bytes, Metadata) -> Result<bool, V::Error>,
    ) -> Result<Option<Bytes>, V::Error> {
        // Unlike a scan, a lookup can use the Bloom filters.
        if keys.end.strip_suffix(&[0]) == Some(&keys.start) {
            let Some(head) = self.head(&keys.start)? else { return Ok(None) };
            return Ok((!visit(self, keys.start.clone(), head)?).then(|| keys.start.clone()));
        }
        let rows = self.row(Table::Heads, &keys.start)..self.row(Table::Heads, &keys.end);
        let stop = self.visit_table(rows, expected, |rows, row| match decode(row) {
            Some((key, head)) => visit(rows, key, head),
            None => Ok(true),
        })?;
        Ok(stop.as_ref().map(suffix))
    }

    pub(super) fn shown_metadata(&self, mut metadata: Metadata) -> Metadata {
        metadata.mod_revision = metadata.mod_revision.max(self.state.mod_revision_min);
        // A write through another API can claim any create revision.
        if self.state.is_counted {
            metadata.create_revision = metadata.create_revision.min(metadata.mod_revision);
        }
        metadata
    }

    fn shown(&self, key: Bytes, metadata: Metadata, value: Bytes) -> Entry {
        Entry { key, metadata: self.shown_metadata(metadata), value }
    }

    /// The version of a key that a revision has written.
    pub(super) fn version(&self, key: &Bytes, revision: i64) -> Result<Option<Entry>, V::Error> {
        let stored: Option<(Metadata, Bytes)> = self.get(self.version_row(key, revision))?;
        Ok(stored.map(|(metadata, value)| self.shown(key.clone(), metadata, value)))
    }

    /// The version that a head describes.
    pub(super) fn entry(
        &self,
        key: Bytes,
        metadata: Metadata,
        detail: Detail,
    ) -> Result<Entry, V::Error> {
        let mut value = Bytes::new();
        if detail >= Detail::Values && metadata.size > 0 {
            value = self.version(&key, metadata.mod_revision)?.unwrap_or_default().value;
        }
        Ok(self.shown(key, metadata, value))
    }

    /// The newest version of a key at or before a revision.
    pub(super) fn version_at(
        &mut self,
        key: Bytes,
        revision: i64,
    ) -> Result<Option<Entry>, V::Error> {
        let rows = self.version_row(&key, revision)..self.version_row(&key, 0);
        let mut found: Option<(Metadata, Bytes)> = None;
        self.visit_table(rows, 1, |_, row| {
            found = decode(row).map(|(_, content)| content);
            Ok(false)
        })?;
        Ok(found.map(|(metadata, value)| self.shown(key, metadata, value)))
    }

    /// The keys that are attached to a lease.
    pub(super) fn attached(&mut self, lease: i64) -> Result<Vec<Bytes>, V::Error> {
        let mut keys: Vec<Bytes> = Vec::new();
        let rows = self.attachment_row(lease, &[])..self.attachment_row(lease, &etcd::ALL.end);
        self.visit((KeyspaceId::ETCD_ATTACHED, Timestamp::MAX), rows, 16, |_, (row, ..)| {
            keys.push(attached_key(&row));
            Ok(true)
        })?;
        Ok(keys)
    }
}
