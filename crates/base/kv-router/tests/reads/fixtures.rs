//! Shards that answer scans from the rows that a test gives them.

use std::collections::BTreeMap;

use kv_router::{Answer, Call, CallId};
use kv_types::id::{ShardId, Timestamp};
use kv_types::op::{Found, Key, KeyRange, Page, PageLimit, Row, Value};
use kv_types::ring;
use kv_types::wire::{ClientReply, ClientRequest};

use crate::harness::{Harness, Sent, Serves};

pub(crate) const AT: Timestamp = Timestamp(50);
pub(crate) const NO_LIMIT: PageLimit = PageLimit { rows: u32::MAX, bytes: u32::MAX };

impl Sent {
    /// What it asks of which shard, if it is a part of a scan.
    #[track_caller]
    pub(crate) fn part(&self) -> (ShardId, &KeyRange, PageLimit) {
        match &self.body {
            ClientRequest::ScanAt { shard, range, limit, at, .. } => {
                assert_eq!(*at, AT, "all shards are read at one timestamp");
                (*shard, range, *limit)
            }
            other => panic!("no part of a scan: {other:?}"),
        }
    }
}

pub(crate) fn scan_of(range: impl Into<KeyRange>, limit: PageLimit) -> Call {
    Call::ScanAt { range: range.into(), at: AT, limit }
}

impl Harness {
    /// A router that knows nothing of a cluster with so many shards.
    pub(crate) fn for_reads(shard_count: u32) -> Self {
        Self::new(&["n1", "n2", "n3"], shard_count, Serves::Map)
    }

    #[track_caller]
    pub(crate) fn page(&mut self, call: CallId) -> Page {
        match self.result(call) {
            Ok(Answer::Page(page)) => page,
            other => panic!("no page: {other:?}"),
        }
    }
}

/// What a cluster holds at a timestamp, deleted keys included.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) rows: BTreeMap<Key, Option<Found>>,
    /// How many keys a shard walks over for one answer, deleted ones included.
    pub(crate) walk_max: usize,
    /// Rows that were handed out.
    pub(crate) row_count: usize,
    /// Requests that were answered.
    pub(crate) answer_count: usize,
}

impl Store {
    pub(crate) fn new() -> Self {
        Self { walk_max: usize::MAX, ..Self::default() }
    }

    pub(crate) fn put(&mut self, key: impl AsRef<[u8]>, value_bytes: usize) {
        let value = Value::string(vec![b'v'; value_bytes]);
        let found = Found { version: Timestamp(7), value };
        self.rows.insert(Key::new(key.as_ref().to_vec()), Some(found));
    }

    /// All that exist in a range.
    pub(crate) fn rows_of(&self, range: &KeyRange) -> Vec<Row> {
        let rows = self.rows.iter().filter(|(key, _)| range.contains(key));
        rows.filter_map(|(key, found)| Some(Row { key: key.clone(), found: found.clone()? }))
            .collect()
    }

    /// What a shard answers to its part.
    pub(crate) fn answer(&mut self, sent: &Sent, shard_count: u32) -> ClientReply {
        let (shard, range, limit) = sent.part();
        let (mut page, mut bytes) = (Page::default(), 0);
        let rows = self.rows.iter().filter(|(key, _)| range.contains(key));
        let rows = rows.filter(|(key, _)| ring::shard_of(key, shard_count) == shard);
        for (walked, (key, found)) in rows.enumerate() {
            let size = found.as_ref().map_or(0, |it| key.bytes.len() + it.value.size());
            let is_full = page.rows.len() >= limit.rows as usize
                || (!page.rows.is_empty() && bytes + size > limit.bytes as usize);
            if is_full || walked == self.walk_max {
                page.next = Some(key.clone());
                break;
            }
            bytes += size;
            let row = |found: &Found| Row { key: key.clone(), found: found.clone() };
            page.rows.extend(found.as_ref().map(row));
        }
        self.row_count += page.rows.len();
        self.answer_count += 1;
        ClientReply::Page(page)
    }
}
