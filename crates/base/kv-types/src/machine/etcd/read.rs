//! Answers the reads of the etcd API, a bounded page at a time.

use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::Serialize;

use super::leases::Lease;
use super::rows::{self, Change, Pending, Rows, Table};
use super::{Phase, State};
use crate::codec;
use crate::etcd::{
    self, Attached, Detail, Entry, Events, Failure, Freshness, Keys, Listing, Page, Position,
    Query, Read, Status,
};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::Machine;
use crate::machine::view::ReadView;

/// The most rows that a page passes, whether it includes them or not.
const ROWS_MAX: u32 = 10_000;
/// The bytes after which a page of keys ends.
const PAGE_BYTES: usize = 2 << 20;
/// The same for events. Each lagging watch holds a page.
const EVENT_BYTES: usize = 256 * 1024;

type Reply<T, V> = Result<Result<T, Failure>, <V as ReadView>::Error>;

fn encode<T: Serialize>(reply: Result<T, Failure>) -> Option<Bytes> {
    Some(codec::encode(&reply).into())
}

fn size(entry: &Entry) -> usize {
    entry.key.len() + entry.value.len()
}

impl Machine {
    /// The encoded reply; none if the read needs a timestamp.
    pub(in crate::machine) fn read_etcd<V: ReadView>(
        &self,
        view: &V,
        Read { keyspace, keys, freshness, query }: &Read,
        at: Timestamp,
    ) -> Result<Option<Bytes>, V::Error> {
        let keyspace: KeyspaceId =
            if let Query::Status(other) = query { *other } else { *keyspace };
        let state: Option<&State> = self.ledger.etcd.keyspaces.get(&keyspace);
        // Kubernetes would act on a half-restored state, even if it could not write.
        let is_served: bool =
            self.ledger.serves_etcd(keyspace) && !self.ledger.catalog.is_restoring(keyspace);
        let is_ready: bool = is_served && state.is_some_and(|state| state.phase == Phase::Ready);
        let is_usable =
            |_: &&State| is_ready || matches!(query, Query::Status(_) | Query::Attached(..));
        let Some(state) = state.filter(is_usable) else {
            return Ok(encode::<()>(Err(Failure::Inactive)));
        };
        let current: i64 = match freshness {
            _ if state.is_counted => state.revision,
            Freshness::Linearizable if at == Timestamp::MAX => return Ok(None),
            Freshness::Linearizable => state.revision_at(at),
            Freshness::Local | Freshness::After(_) => {
                state.revision_at(self.mark(&etcd::key_range(keyspace, &etcd::ALL)).0)
            }
        };
        let mut rows =
            Rows { view, keyspace, state: &mut state.clone(), pending: &mut Pending::default() };
        Ok(match *query {
            Query::Status(_) => encode(Ok(Status {
                is_counted: state.is_counted,
                is_ready,
                revision: current,
                compacted: state.compacted,
                history_from: state.history_from,
                linked_count: state.linked_count,
            })),
            Query::Range { revision, .. } if revision > current => {
                encode::<()>(Err(Failure::Future))
            }
            Query::Range { revision, limit, detail } => encode(rows.range(
                keys,
                if revision == 0 { current } else { revision },
                limit,
                detail,
            )?),
            Query::Events { from, until, detail } => {
                encode(rows.events(keys, from, until.min(current), detail)?)
            }
            Query::Leases(ref from) => encode(Ok(rows.leases(from)?)),
            Query::Attached(lease, ref from) => {
                encode(Ok(rows.attachments(keys, lease, from, at)?))
            }
        })
    }
}

impl<V: ReadView> Rows<'_, V> {
    fn range(&mut self, keys: &Keys, revision: i64, limit: u32, detail: Detail) -> Reply<Page, V> {
        if revision < self.state.floor - 1 {
            return Ok(Err(Failure::Compacted));
        }
        let mut page = Page { revision, ..Page::default() };
        let (mut row_count, mut bytes): (u32, usize) = (0, 0);
        page.next = self.visit_heads(keys, limit.saturating_add(1), |rows, key, head| {
            if page.count >= limit.max(1).into() || row_count >= ROWS_MAX || bytes >= PAGE_BYTES {
                return Ok(false);
            }
            row_count += 1;
            let entry: Option<Entry> = match head.mod_revision <= revision {
                true => Some(rows.entry(key, head, detail)?),
                false => rows.version_at(key, revision)?,
            };
            let Some(mut entry) = entry.filter(|entry| entry.metadata.exists()) else {
                return Ok(true);
            };
            page.count += 1;
            if detail > Detail::Count {
                bytes += size(&entry);
                if detail == Detail::Keys {
                    entry.value.clear();
                }
                page.entries.push(entry);
            }
            Ok(true)
        })?;
        Ok(Ok(page))
    }

    fn events(
        &mut self,
        keys: &Keys,
        from: Position,
        until: i64,
        detail: Detail,
    ) -> Reply<Events, V> {
        if from.0 < self.state.floor {
            return Ok(Err(Failure::Compacted));
        }
        let end: Position = from.max((until + 1, 0));
        let mut events: Vec<(Entry, Option<Entry>)> = Vec::new();
        let (mut row_count, mut bytes): (u32, usize) = (0, 0);
        let stop =
            self.visit_table(self.event_row(from)..self.event_row(end), 256, |rows, row| {
                row_count += 1;
                if row_count > ROWS_MAX {
                    return Ok(false);
                }
                let (revision, _) = rows::position_of(&row.0.bytes);
                let change =
                    rows::decode::<Change>(row).filter(|(_, change)| keys.contains(&change.key));
                let Some((_, Change { key, previous, is_delete, .. })) = change else {
                    return Ok(true);
                };
                let mut event = (Entry::stored(key.clone(), revision, None), None);
                if detail > Detail::Count && !is_delete {
                    event.0 = rows.version(&key, revision)?.unwrap_or(event.0);
                }
                if detail == Detail::Previous && previous != 0 {
                    event.1 = rows.version(&key, previous)?;
                }
                bytes += size(&event.0) + event.1.as_ref().map_or(0, size);
                // A large event starts a page, so that a watch without the memory for it still gets those before.
                let fits: bool = bytes <= EVENT_BYTES || events.is_empty();
                events.extend(fits.then_some(event));
                Ok(fits)
            })?;
        Ok(Ok(Events { events, next: stop.as_ref().map_or(end, rows::position_of) }))
    }

    fn leases(&mut self, from: &[u8]) -> Result<Listing<(i64, bool)>, V::Error> {
        let mut leases: Vec<(i64, bool)> = Vec::new();
        let stop = self.visit_table(
            self.row(Table::Leases, from)..self.end_of(Table::Leases),
            256,
            |_, row| {
                let has_room: bool = leases.len() < ROWS_MAX as usize;
                if let Some((mut id, lease)) = rows::decode::<Lease>(row).filter(|_| has_room) {
                    leases.push((id.get_i64(), lease.timer.is_none()));
                }
                Ok(has_room)
            },
        )?;
        Ok((leases, stop.as_ref().map(rows::suffix)))
    }

    fn attachments(
        &mut self,
        keys: &Keys,
        lease: Option<i64>,
        from: &Bytes,
        at: Timestamp,
    ) -> Result<Listing<Attached>, V::Error> {
        let mut rows = match lease {
            Some(id) => self.attachment_row(id, &[])..self.attachment_row(id, &etcd::ALL.end),
            None => self.everything(),
        };
        rows.start = rows.start.max(from.clone());
        let mut attached: Vec<Attached> = Vec::new();
        let mut bytes: usize = 0;
        let stop =
            self.visit((KeyspaceId::ETCD_ATTACHED, at), rows, 256, |_, (row, version, _)| {
                let key: Bytes = rows::attached_key(&row);
                // The cursor must not reveal a key outside the range.
                if !keys.contains(&key) {
                    return Ok(true);
                }
                bytes += row.bytes.len() + size_of::<Attached>();
                attached.extend((bytes <= PAGE_BYTES).then_some((key, version)));
                Ok(bytes <= PAGE_BYTES)
            })?;
        Ok((attached, stop))
    }
}
