//! Leases. They expire by the [lease clock](super::Etcd::lease_clock_ms), in an entry that the leader proposes.

use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::rows::{Rows, Table, attached_key, suffix};
use crate::access::UserId;
use crate::etcd::{self, Actor, Failure};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::view::ReadView;
use crate::op::KeyRange;

/// The leases and keys after which an entry leaves the other expired leases to the next one.
const EXPIRED_MAX: usize = 512;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Lease {
    /// None if only its keys have named it so far.
    pub(super) owner: Option<UserId>,
    /// None if it is [linked](etcd::Op::Link) to a native lease.
    pub(super) timer: Option<Timer>,
    pub(super) key_count: u64,
    pub(super) key_bytes: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Timer {
    pub(super) ttl_ms: u64,
    pub(super) deadline_ms: u64,
}

impl Timer {
    pub(super) fn start(ttl_ms: u64, clock_ms: u64) -> Self {
        // The clock is rounded down.
        Self { ttl_ms, deadline_ms: clock_ms + ttl_ms + 1 }
    }
}

impl<V: ReadView> Rows<'_, V> {
    fn lease_row(&self, id: i64) -> Bytes {
        self.row(Table::Leases, &id.to_be_bytes())
    }

    fn deadline_row(&self, deadline_ms: u64, id: i64) -> Bytes {
        self.row(Table::Deadlines, &[deadline_ms.to_be_bytes(), id.to_be_bytes()].concat())
    }

    pub(super) fn lease(&self, id: i64) -> Result<Option<Lease>, V::Error> {
        self.get(self.lease_row(id))
    }

    pub(super) fn is_converted(&self, id: i64) -> Result<bool, V::Error> {
        Ok(self.get::<()>(self.row(Table::Converted, &id.to_be_bytes()))?.is_some())
    }

    pub(super) fn set_converted(&mut self, id: i64) {
        self.put(self.row(Table::Converted, &id.to_be_bytes()), &());
    }

    /// Creates, changes or removes a lease.
    pub(super) fn replace_lease(&mut self, id: i64, old: Option<Lease>, new: Option<Lease>) {
        match old.map(|lease| lease.timer) {
            Some(Some(timer)) => {
                self.state.timed_count -= 1;
                if new.is_none() || !planted!(EtcdRenewalIgnored) {
                    self.remove(self.deadline_row(timer.deadline_ms, id));
                }
            }
            Some(None) => self.state.linked_count -= 1,
            None => {}
        }
        let Some(lease) = new else { return self.remove(self.lease_row(id)) };
        self.put(self.lease_row(id), &lease);
        match lease.timer {
            Some(timer) => {
                self.state.timed_count += 1;
                self.put(self.deadline_row(timer.deadline_ms, id), &());
            }
            None => self.state.linked_count += 1,
        }
    }

    /// A lease that the actor may use: its own, or one whose keys it may all write.
    pub(super) fn usable_lease(
        &mut self,
        id: i64,
        actor: &Actor,
    ) -> Result<Result<Lease, Failure>, V::Error> {
        let Some(lease) = self.lease(id)? else { return Ok(Err(Failure::NoLease(id))) };
        let Some(writable) = actor.writable.as_ref().filter(|_| lease.owner != Some(actor.user))
        else {
            return Ok(Ok(lease));
        };
        // Skipping to the end of each prefix keeps the cost independent of the number of keys.
        let mut from: Bytes = etcd::ALL.start;
        while let Some(key) = self.first_attached(id, &from)? {
            let Some(prefix) = writable.iter().find(|prefix| key.starts_with(prefix)) else {
                return Ok(Err(Failure::Denied(id)));
            };
            match KeyRange::prefix(prefix.clone()).end.filter(|end| end.bytes > key) {
                Some(end) => from = end.bytes,
                None => break,
            }
        }
        Ok(Ok(lease))
    }

    fn first_attached(&mut self, id: i64, from: &[u8]) -> Result<Option<Bytes>, V::Error> {
        let rows = self.attachment_row(id, from)..self.attachment_row(id, &etcd::ALL.end);
        let mut first: Option<Bytes> = None;
        self.visit((KeyspaceId::ETCD_ATTACHED, Timestamp::MAX), rows, 1, |_, (row, ..)| {
            first = Some(attached_key(&row));
            Ok(false)
        })?;
        Ok(first)
    }

    /// Follows a write of a key that had one lease and has another or the same one. Either may be 0.
    pub(super) fn move_key(
        &mut self,
        key: &[u8],
        [old, new]: [i64; 2],
        at: Timestamp,
    ) -> Result<(), V::Error> {
        if new != 0 {
            self.set_attachment(self.attachment_row(new, key), at, true);
        }
        if old == new {
            return Ok(());
        }
        if old != 0 {
            self.set_attachment(self.attachment_row(old, key), at, false);
            if let Some(mut lease) = self.lease(old)? {
                lease.key_count -= 1;
                lease.key_bytes -= key.len() as u64;
                self.put(self.lease_row(old), &lease);
            }
        }
        if new != 0 {
            // A direct write names a native lease. If there is none, the reaper deletes the key.
            let known: Option<Lease> = self.lease(new)?;
            self.state.linked_count += u64::from(known.is_none());
            let mut lease: Lease = known.unwrap_or_default();
            lease.key_count += 1;
            lease.key_bytes += key.len() as u64;
            self.put(self.lease_row(new), &lease);
        }
        Ok(())
    }

    /// Removes a lease, and returns the keys to delete.
    pub(super) fn revoke(&mut self, id: i64, lease: Lease) -> Result<Vec<Bytes>, V::Error> {
        self.replace_lease(id, Some(lease), None);
        if lease.key_count == 0 { Ok(Vec::new()) } else { self.attached(id) }
    }

    /// Removes the first expired leases, and returns the keys to delete.
    pub(super) fn expire(&mut self, clock_ms: u64) -> Result<Vec<Bytes>, V::Error> {
        let rows =
            self.deadline_row(self.state.deadline_from_ms, 0)..self.deadline_row(clock_ms + 1, 0);
        let (mut keys, mut count): (Vec<Bytes>, usize) = (Vec::new(), 0);
        let stop = self.visit_table(rows, 16, |rows, (row, ..)| {
            if count + keys.len() >= EXPIRED_MAX {
                return Ok(false);
            }
            count += 1;
            let id: i64 = suffix(&row.bytes).slice(8..).get_i64();
            if let Some(lease) = rows.lease(id)? {
                keys.extend(rows.revoke(id, lease)?);
            }
            Ok(true)
        })?;
        self.state.has_expired = stop.is_some();
        self.state.deadline_from_ms = stop.map_or(clock_ms, |row| suffix(&row).get_u64());
        Ok(keys)
    }
}
