//! A watch that resumes after its events have expired.

use std::sync::Arc;

use kv_core::client::Call;
use kv_core::feed::{Feed, Position, Question};
use kv_core::id::Timestamp;
use kv_core::op::KeyRange;
use kv_core::{revision, ring};
use kv_etcd::messages::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use kv_etcd::{Hub, Peer, Result, Status};
use kv_task::{Store as _, answer, race};

use super::{Client, KEYS};
use crate::engine::Draw as _;

/// Short enough to end within a run, and long enough for most watchers.
const RETENTION_MS: u64 = 3_000;
/// By how much a cancellation may overstate the compaction, so that the client can resume in time.
const MARGIN_MS: u64 = 1_100;

/// A client that waits only for the cancellation of its watch.
struct Late {
    create: Option<WatchRequest>,
    compact_revision: i64,
}

impl Peer for Late {
    async fn receive(&mut self) -> Result<WatchRequest> {
        match self.create.take() {
            Some(create) => Ok(create),
            None => std::future::pending().await,
        }
    }

    async fn send(&mut self, response: WatchResponse) -> Result {
        self.compact_revision = response.compact_revision;
        if response.created { Ok(()) } else { Err(Status::CANCELLED) }
    }
}

impl Client {
    pub(super) async fn resume_late(&mut self) -> Result {
        let (store, keyspace) = (&self.oracle.store, self.oracle.keyspace);
        if self.rng.chance(200_000) {
            let mut feed = Feed::default();
            feed.retention_ms = RETENTION_MS;
            kv_watch::set_feed(store, keyspace, Some(feed)).await?;
        }
        let create =
            WatchCreateRequest { key: KEYS.into(), start_revision: 1, ..Default::default() };
        let create = Some(WatchRequest { create_request: Some(create), ..Default::default() });
        let mut late = Late { create, compact_revision: 0 };
        let (hub, session) = (Hub::new(Arc::clone(&self.etcd)).await?, self.session());
        let Err(status) =
            race(async { Err(hub.run().await) }, session.watch(&hub, &mut late)).await;
        let oldest: i64 = late.compact_revision;
        if oldest == 0 {
            return Err(status);
        }

        // Neither a call of `Compact` nor the retention is ever undone, so one of them must explain the revision.
        let before = RangeRequest { key: KEYS.into(), revision: oldest - 1, ..Default::default() };
        session.range(before).await?;
        let earlier =
            Timestamp::at_millis(revision::timestamp(oldest).millis().saturating_sub(MARGIN_MS));
        let range = KeyRange::prefix("{e}").within(keyspace);
        let shard = ring::shard_of(
            &range.start,
            answer::map(store.call(Call::Map).await?).map.shard_count(),
        );
        let question = Question {
            range,
            from: Position::behind(earlier),
            until: Some(earlier),
            wants_values: false,
        };
        let has_events: bool = store.call(Call::Changes(shard, question.into())).await.is_ok();
        self.oracle.require(!has_events, || {
            format!("a watch is cancelled as compacted at revision {oldest}, although earlier events exist")
        });
        Ok(())
    }
}
