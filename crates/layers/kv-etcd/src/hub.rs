//! The one reader of new events that all watches of a port share.
//!
//! An idle Kubernetes API server already has dozens of watches. The reader keeps the newest events in memory for them,
//! and wakes only those that have any. A watch that has fallen further behind goes through the [`Backlog`].

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use kv_task::Store;
use kv_types::etcd::Detail;
use kv_types::time::Instant;
use kv_watch::Recent;

use crate::backlog::Backlog;
use crate::events::{ChangedKeys, PAUSE, Revisions};
use crate::locked;
use crate::messages::Event;
use crate::session::Etcd;
use crate::span::Span;
use crate::status::{Result, Status};
use crate::subscribers::{Inbox, Subscribers, Woken};

/// How often an idle reader makes sure that it is not listening to a deposed leader.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// For how long the reader may be stuck before it sends the clients to other nodes.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// The most bytes of events that are kept.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// The newest events of all etcd keys. Its owner must poll [`Hub::run`].
pub struct Hub<S> {
    etcd: Arc<Etcd<S>>,
    state: Mutex<State>,
    backlog: Backlog,
    /// Each watch that needs previous values has a clone.
    pub(crate) wants_previous: Arc<()>,
}

struct State {
    recent: Recent<Batch, i64>,
    /// The error for waiting watches. Any but [`Status::RESET`] ends when the reader moves again.
    failure: Option<Status>,
    subscribers: Subscribers,
}

struct Batch {
    revisions: Revisions,
    keys: ChangedKeys,
    has_previous: bool,
}

/// Some watches that one task serves.
pub(crate) struct Subscription<'a, S> {
    hub: &'a Hub<S>,
    inbox: u64,
}

/// What a subscription waits for, besides a failure of the hub.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    Now,
    Woken,
    /// Also any revision after this one.
    WokenOrAfter(i64),
}

impl<S: Store + 'static> Hub<S> {
    /// A hub that starts at the current revision.
    pub async fn new(etcd: Arc<Etcd<S>>) -> Result<Self> {
        let recent: Recent<Batch, i64> = Recent::new(etcd.current().await?);
        let state =
            Mutex::new(State { recent, failure: None, subscribers: Subscribers::default() });
        Ok(Self { etcd, state, backlog: Backlog::default(), wants_previous: Arc::default() })
    }

    /// Reads events until the keyspace is removed, which ends all watches of the hub. Their clients then resume.
    ///
    /// NB: without a runtime, poll it before the watches and in the same task, because wakers do nothing there.
    pub async fn run(&self) -> Status {
        let (store, mut current_at): (&S, Instant) = (&self.etcd.store, self.etcd.store.now());
        loop {
            let (before, began): (i64, Instant) = (self.mark(), store.now());
            let is_idle: bool = began >= current_at + IDLE_INTERVAL;

            let result: Result =
                if is_idle { self.reach_now().await } else { self.advance(None).await };
            match &result {
                Err(status) if *status == Status::RESET => {
                    self.set_failure(Some(Status::RESET));
                    return Status::RESET;
                }
                Err(status) if !status.is_temporary() => self.skip_ahead().await,
                _ => {}
            }
            if self.mark() > before || (is_idle && result.is_ok()) {
                current_at = store.now();
                self.set_failure(None);
                continue;
            } else if began >= current_at + OUTAGE_MAX {
                self.set_failure(Some(Status::NO_LEADER));
            }
            store.sleep((began + PAUSE).saturating_since(store.now())).await;
        }
    }

    fn set_failure(&self, failure: Option<Status>) {
        let mut state = locked(&self.state);
        if failure.is_some() {
            state.subscribers.interrupt();
        }
        state.failure = failure;
    }

    /// Leaves events that are gone or too large to the watches, which read the history themselves. Only those that need
    /// them are cancelled.
    async fn skip_ahead(&self) {
        let Ok(current) = self.etcd.current().await else { return };
        let mut state = locked(&self.state);
        let mark: i64 = state.recent.mark;
        state.recent = Recent::new(current.max(mark));
        state.subscribers.notify_all(mark);
    }

    /// Returns true once [`Hub::run`] has ended.
    pub fn has_failed(&self) -> bool {
        locked(&self.state).failure == Some(Status::RESET)
    }

    /// The revision up to which the hub has read.
    pub(crate) fn mark(&self) -> i64 {
        locked(&self.state).recent.mark
    }

    /// Reads up to the current revision.
    pub(crate) async fn reach_now(&self) -> Result {
        let current: i64 = self.etcd.current().await?;
        while self.mark() < current {
            self.advance(Some(current)).await?;
        }
        Ok(())
    }

    /// Reads the next batch. Calls may overlap, and so may their batches.
    async fn advance(&self, until: Option<i64>) -> Result {
        let (all, after): (Span, i64) = (Span::ALL, self.mark());
        let read = |detail: Detail| self.etcd.next_revisions(&all, (after, until), detail);
        let mut has_previous: bool = Arc::strong_count(&self.wants_previous) > 1;
        let revisions: Revisions =
            match read(if has_previous { Detail::Previous } else { Detail::Values }).await {
                // Previous values that are gone or too large concern only the watches that need them.
                Err(status) if has_previous && status != Status::NO_LEADER => {
                    has_previous = false;
                    read(Detail::Values).await?
                }
                result => result?,
            };
        let (keys, mark): (ChangedKeys, i64) = (revisions.changed_keys(), revisions.mark);
        let state: &mut State = &mut locked(&self.state);
        if mark <= state.recent.mark {
            return Ok(());
        }
        state.subscribers.notify(&keys, state.recent.mark);
        if revisions.events.is_empty() {
            state.recent.mark = mark;
        } else {
            let bytes_max: usize = RECENT_BYTES_MAX.min(self.etcd.memory.total / 8);
            let bytes: usize = size_of::<Batch>() + revisions.reserved.bytes();
            state.recent.push(mark, (bytes, Batch { revisions, keys, has_previous }), bytes_max);
        }
        Ok(())
    }

    pub(crate) fn subscribe(&self) -> Subscription<'_, S> {
        Subscription { hub: self, inbox: locked(&self.state).subscribers.open() }
    }

    /// The next events of a span after `position` and up to `mark`, which the hub must have reached. Moves the
    /// position. There may be no events although it has not reached the mark.
    pub(crate) async fn read(
        &self,
        span: &Span,
        position: &mut i64,
        mark: i64,
        wants_previous: bool,
    ) -> Result<Vec<Event>> {
        let take = |revisions: &Revisions, position: &mut i64| {
            let after: i64 = std::mem::replace(position, revisions.mark.min(mark));
            revisions.select(span, (after, mark), wants_previous)
        };
        let mut until: Option<i64> = None;
        if let Some(mut batches) = locked(&self.state).recent.after(*position) {
            match batches.find(|batch| batch.keys.concern(span)) {
                Some(batch) if batch.has_previous || !wants_previous => {
                    return Ok(take(&batch.revisions, position));
                }
                Some(_) => until = Some(mark),
                None => {
                    *position = mark;
                    return Ok(Vec::new());
                }
            }
        }
        if until.is_none() {
            until = Box::pin(self.backlog.skip(&self.etcd, span, position, mark)).await?;
        }
        if until.is_none() {
            return Ok(Vec::new());
        }
        let detail: Detail = if wants_previous { Detail::Previous } else { Detail::Values };
        Ok(take(
            &Box::pin(self.etcd.next_revisions(span, (*position, until), detail)).await?,
            position,
        ))
    }
}

impl<S> Subscription<'_, S> {
    pub(crate) fn add(&self, watch: i64, span: Span) {
        locked(&self.hub.state).subscribers.add((self.inbox, watch), span);
    }

    pub(crate) fn remove(&self, watch: i64) {
        locked(&self.hub.state).subscribers.remove((self.inbox, watch));
    }

    /// The hub's mark, and the watches that were woken since the last call. No other watch has new events up to it.
    pub(crate) fn take(&self) -> (i64, Woken) {
        let state: &mut State = &mut locked(&self.hub.state);
        (
            state.recent.mark,
            std::mem::take(&mut state.subscribers.inboxes.entry(self.inbox).or_default().woken),
        )
    }

    pub(crate) async fn wait(&self, until: Until) -> Result {
        poll_fn(|context| {
            let State { recent, failure, subscribers } = &mut *locked(&self.hub.state);
            let inbox: &mut Inbox = subscribers.inboxes.entry(self.inbox).or_default();
            let has_come: bool = match until {
                Until::Now => true,
                Until::Woken => false,
                Until::WokenOrAfter(revision) => recent.mark > revision,
            };
            if has_come || failure.is_some() || !inbox.woken.is_empty() {
                return Poll::Ready(failure.clone().map_or(Ok(()), Err));
            }
            inbox.waker = Some(context.waker().clone());
            if matches!(until, Until::WokenOrAfter(_)) {
                subscribers.followers.insert(self.inbox);
            }
            Poll::Pending
        })
        .await
    }
}

impl<S> Drop for Subscription<'_, S> {
    fn drop(&mut self) {
        locked(&self.hub.state).subscribers.close(self.inbox);
    }
}
