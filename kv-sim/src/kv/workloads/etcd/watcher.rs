//! A client that keeps a copy of the keys from a list and a watch, as Kubernetes does.

use std::time::Duration;

use kv_etcd::messages::{
    Empty, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse, event_type,
};
use kv_etcd::{Peer, Result, Status};
use kv_task::Store as _;
use kv_types::time::Instant;

use super::model::State;
use super::{KEYS, Oracle, revision_of};
use crate::kv::clients::tasks::Proof;

pub(super) struct Watcher<'a> {
    pub(super) oracle: &'a Oracle,
    pub(super) creates: Vec<WatchCreateRequest>,
    pub(super) has_previous: bool,
    pub(super) start_revision: i64,
    pub(super) view: State,
    /// The revision up to which the stream has claimed to be complete.
    pub(super) revision: i64,
    pub(super) next_request_at: Instant,
    /// How long it takes for a response.
    pub(super) delay: Duration,
    /// The number of progress notifications after which it ends.
    pub(super) progress_count: u64,
}

impl Peer for Watcher<'_> {
    async fn receive(&mut self) -> Result<WatchRequest> {
        if let create_request @ Some(_) = self.creates.pop() {
            return Ok(WatchRequest { create_request, ..WatchRequest::default() });
        }
        let store = &self.oracle.store;
        store.sleep(self.next_request_at.saturating_since(store.now())).await;
        self.next_request_at = store.now() + Duration::from_millis(200);
        Ok(WatchRequest { progress_request: Some(Empty {}), ..WatchRequest::default() })
    }

    async fn send(&mut self, response: WatchResponse) -> Result {
        if response.canceled {
            return Err(Status::COMPACTED);
        } else if response.created {
            return Ok(());
        }
        let mut least: i64 = self.revision + 1;
        for event in &response.events {
            let kv: KeyValue = event.kv.clone().unwrap_or_default();
            self.oracle.require(kv.mod_revision >= least, || {
                format!("the event of {:?} is repeated or late", kv.key)
            });
            least = kv.mod_revision;
            // As in etcd, a watch that starts at the compacted revision cannot see the values before it.
            let mut has_previous: bool = self.has_previous;
            if has_previous && event.prev_kv.is_none() && least == self.start_revision {
                let status = self.oracle.home.status(&self.oracle.store).await?;
                has_previous = status.is_none_or(|status| status.compacted < least);
            }
            let previous: Option<KeyValue> = match event.kind {
                event_type::PUT => self.view.insert(kv.key.clone(), kv),
                _ => self.view.remove(&kv.key),
            };
            self.oracle.equal(
                "the previous value of an event",
                &event.prev_kv,
                &previous.filter(|_| has_previous),
            );
        }
        let revision: i64 = revision_of(response.header.as_ref());
        self.oracle.require(revision >= self.revision, || {
            format!("a watch goes back to revision {revision}")
        });
        self.revision = revision;
        self.oracle.equal(
            "the view of a watcher",
            &self.view,
            &self.oracle.state(KEYS, revision).await?,
        );
        if response.events.is_empty() {
            self.oracle.prove(Proof::Copy);
            self.progress_count -= 1;
        }
        // It catches up in the end, however busy the keys are.
        self.oracle.store.sleep(self.delay).await;
        self.delay /= 2;
        if self.progress_count == 0 { Err(Status::CANCELLED) } else { Ok(()) }
    }
}
