//! Old revisions: reading them, compacting them, and resuming a watch after they are gone.

use std::sync::Arc;
use std::time::Duration;

use kv_etcd::messages::{
    CompactionRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kv_etcd::{Hub, Peer, Result, Status};
use kv_router::Call;
use kv_task::{Store as _, race};
use kv_types::access::UserId;
use kv_types::etcd::{Op, Retention};
use kv_types::feed::{Feed, Position};
use kv_types::id::Timestamp;
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::revision;

use super::{Client, KEYS, model};
use crate::engine::Draw as _;

/// Short enough to end within a run, and long enough for most watchers.
const RETENTION_MS: u64 = 3_000;
/// By how much a cancellation may overstate the compaction, so that the client can resume in time.
const MARGIN_MS: u64 = 1_100;

/// For how long a client waits for that cancellation. Nothing may be compacted yet.
const PATIENCE: Duration = Duration::from_millis(500);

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
    pub(super) async fn compact(&mut self) -> Result {
        let revision: i64 = self.oracle.now().await?.max(2);
        self.session().compact(CompactionRequest { revision }).await?;
        let request =
            RangeRequest { key: KEYS.into(), revision: revision - 1, ..Default::default() };
        let is_readable: bool = self.session().range(request).await.is_ok();
        self.oracle.require(!is_readable, || {
            format!("a read before the compacted revision {revision} succeeds")
        });
        Ok(())
    }

    pub(super) async fn read_old(&mut self) -> Result {
        let now: i64 = self.oracle.now().await?;
        let age_max: u64 = if self.oracle.counts_writes() {
            100
        } else {
            RETENTION_MS * revision::PER_MILLISECOND
        };
        let revision: i64 = (now - self.rng.below(age_max).cast_signed()).max(1);
        let request = RangeRequest {
            key: KEYS.into(),
            range_end: "k0".into(),
            revision,
            ..Default::default()
        };
        let response =
            RangeResponse { header: None, ..self.session().range(request.clone()).await? };
        let expected: RangeResponse =
            model::range(&self.oracle.state(KEYS, revision).await?, &request);
        self.oracle.equal("a read of an old revision", &response, &expected);
        Ok(())
    }

    /// Lets history end within the run.
    async fn shorten_history(&mut self) -> Result {
        let (store, home) = (&self.oracle.store, self.oracle.home);
        // With counted revisions the oracle needs the feed.
        if !self.oracle.counts_writes() {
            let mut feed = Feed::default();
            feed.retention_ms = RETENTION_MS;
            kv_watch::set_feed(store, home.keyspace, Some(feed)).await?;
        }
        if self.rng.chance(300_000) {
            let settings = vec![Setting::RetentionMs(Some(RETENTION_MS))];
            store
                .call(Call::ChangeKeyspace(KeyspaceChange::Alter(
                    revision::KEYSPACE.into(),
                    settings,
                )))
                .await?;
        }
        if let Some(status) = home.status(store).await? {
            let retention = Retention { bytes_max: 10_000, delay_ms: 500 };
            let op = Op::Activate { is_counted: status.is_counted, first: 0, retention };
            _ = home.write(store, UserId::ANONYMOUS, op).await?;
        }
        Ok(())
    }

    pub(super) async fn resume_late(&mut self) -> Result {
        if self.rng.chance(200_000) {
            self.shorten_history().await?;
        }
        let create =
            WatchCreateRequest { key: KEYS.into(), start_revision: 1, ..Default::default() };
        let create = Some(WatchRequest { create_request: Some(create), ..Default::default() });
        let mut late = Late { create, compact_revision: 0 };
        let (hub, session) = (Hub::new(Arc::clone(&self.etcd)).await?, self.session());
        let gives_up = async {
            self.oracle.store.sleep(PATIENCE).await;
            Err(Status::CANCELLED)
        };
        let watch = race(session.watch(&hub, &mut late), gives_up);
        let Err(status) = race(async { Err(hub.run().await) }, watch).await;
        let oldest: i64 = late.compact_revision;
        if oldest == 0 {
            return Err(status);
        }

        // Neither a call of `Compact` nor the retention is ever undone, so one of them must explain the revision.
        let before = RangeRequest { key: KEYS.into(), revision: oldest - 1, ..Default::default() };
        session.range(before).await?;
        let earlier =
            Timestamp::at_millis(revision::timestamp(oldest).millis().saturating_sub(MARGIN_MS));
        let has_events: bool = self.oracle.counts_writes()
            || self.oracle.changes(Position::behind(earlier), earlier).await.is_ok();
        self.oracle.require(!has_events, || {
            format!("a watch is cancelled as compacted at revision {oldest}, although earlier events exist")
        });
        Ok(())
    }
}
