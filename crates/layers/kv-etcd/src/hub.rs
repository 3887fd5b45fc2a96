//! The one reader of the change feed that all watches of a port share.
//!
//! An idle Kubernetes API server already has dozens of watches. The reader keeps the newest events in memory for them,
//! and only a watch that has fallen further behind reads the feed itself.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use kv_task::{Store, catalog};
use kv_types::id::Timestamp;
use kv_types::time::Instant;
use kv_watch::Recent;

use crate::events::{Batch, PAUSE, Revisions};
use crate::locked;
use crate::messages::Event;
use crate::session::Etcd;
use crate::span::Span;
use crate::status::{Result, Status};

/// How often the position of an idle reader moves, which keeps it within the feed's retention.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// For how long the reader may be stuck before it sends the clients to other nodes.
const OUTAGE_MAX: Duration = Duration::from_secs(10);
/// The most bytes of events that are kept.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// The newest events of all etcd keys. Its owner must poll [`Hub::run`].
pub struct Hub<S> {
    etcd: Arc<Etcd<S>>,
    state: Mutex<State>,
    /// Each watch that needs previous values has a clone.
    pub(crate) wants_previous: Arc<()>,
}

struct State {
    recent: Recent<Batch>,
    /// The error for waiting watches. Any but [`Status::RESET`] ends when the reader moves again.
    failure: Option<Status>,
    waiters: BTreeMap<u64, Waker>,
    last_waiter: u64,
}

impl State {
    fn wake_all(&mut self) {
        std::mem::take(&mut self.waiters).into_values().for_each(Waker::wake);
    }
}

impl<S: Store + 'static> Hub<S> {
    /// A hub that starts at the current revision.
    pub async fn new(etcd: Arc<Etcd<S>>) -> Result<Self> {
        let recent: Recent<Batch> = Recent::new(catalog::timestamp(&etcd.store).await?);
        let state = State { recent, failure: None, waiters: BTreeMap::new(), last_waiter: 0 };
        Ok(Self { etcd, state: Mutex::new(state), wants_previous: Arc::default() })
    }

    /// Reads the feed until it is removed, which ends all watches of the hub. Their clients then resume.
    ///
    /// NB: without a runtime, poll it before the watches and in the same task, because wakers do nothing there.
    pub async fn run(&self) -> Status {
        let (store, mut moved_at): (&S, Instant) = (&self.etcd.store, self.etcd.store.now());
        loop {
            let (before, began): (Timestamp, Instant) = (self.mark(), store.now());
            let result: Result = match began >= moved_at + IDLE_INTERVAL {
                true => self.reach_now().await,
                false => self.advance(None).await,
            };
            match result {
                Err(status) if status == Status::RESET => {
                    self.set_failure(Some(Status::RESET));
                    return status;
                }
                Err(status) if !status.is_temporary() => self.skip_ahead().await,
                _ => {}
            }
            if self.mark() > before {
                moved_at = store.now();
                self.set_failure(None);
                continue;
            } else if began >= moved_at + OUTAGE_MAX {
                self.set_failure(Some(Status::NO_LEADER));
            }
            store.sleep((began + PAUSE).saturating_since(store.now())).await;
        }
    }

    fn set_failure(&self, failure: Option<Status>) {
        let mut state = locked(&self.state);
        if failure.is_some() {
            state.wake_all();
        }
        state.failure = failure;
    }

    /// Leaves events that are gone or too large to the watches, which read the feed themselves. Only those that need
    /// them are cancelled.
    async fn skip_ahead(&self) {
        let Ok(now) = catalog::timestamp(&self.etcd.store).await else { return };
        let mut state = locked(&self.state);
        state.recent = Recent::new(now.max(state.recent.mark));
        state.wake_all();
    }

    /// Returns true once [`Hub::run`] has ended.
    pub fn has_failed(&self) -> bool {
        locked(&self.state).failure == Some(Status::RESET)
    }

    /// The timestamp up to which the hub has read.
    pub(crate) fn mark(&self) -> Timestamp {
        locked(&self.state).recent.mark
    }

    /// Reads up to a new timestamp.
    pub(crate) async fn reach_now(&self) -> Result {
        let now: Timestamp = catalog::timestamp(&self.etcd.store).await?;
        while self.mark() < now {
            self.advance(Some(now)).await?;
        }
        Ok(())
    }

    /// Reads the next batch. Calls may overlap, and so may their batches.
    async fn advance(&self, until: Option<Timestamp>) -> Result {
        let revisions: Revisions = self.etcd.changes(&Span::ALL, self.mark(), until).await?;
        let batch: Batch =
            match self.etcd.batch(&revisions, Arc::strong_count(&self.wants_previous) > 1).await {
                Ok(batch) => batch,
                // Previous values that are gone or too large concern only the watches that need them.
                Err(_) => self.etcd.batch(&revisions, false).await?,
            };
        let mut state = locked(&self.state);
        if batch.mark > state.recent.mark {
            let bytes_max: usize = RECENT_BYTES_MAX.min(self.etcd.memory.total / 8);
            match batch.events.is_empty() {
                true => state.recent.mark = batch.mark,
                false => state.recent.push(batch.mark, (batch.reserved.bytes(), batch), bytes_max),
            }
            state.wake_all();
        }
        Ok(())
    }

    /// Waits until the hub has read beyond a timestamp.
    pub(crate) async fn passed(&self, at: Timestamp) -> Result {
        let mut number: Option<u64> = None;
        poll_fn(|context| {
            let state: &mut State = &mut locked(&self.state);
            if state.failure.is_some() || state.recent.mark > at {
                return Poll::Ready(state.failure.clone().map_or(Ok(()), Err));
            }
            state.last_waiter += 1;
            state.waiters.insert(*number.get_or_insert(state.last_waiter), context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// The next events of a span after `position` and up to `mark`, which the hub must have reached.
    /// Moves the position.
    pub(crate) async fn read(
        &self,
        span: &Span,
        position: &mut Timestamp,
        mark: Timestamp,
        wants_previous: bool,
    ) -> Result<Vec<Event>> {
        let after: Timestamp = *position;
        let mut take = |batch: Option<&Batch>| {
            *position = batch.map_or(mark, |batch| batch.mark.min(mark));
            let events = batch.into_iter().flat_map(|batch| &batch.events);
            let own = events.filter(|(at, it)| {
                after < *at && *at <= mark && it.kv.iter().any(|kv| span.contains(&kv.key))
            });
            own.map(|(_, it)| Event {
                prev_kv: it.prev_kv.clone().filter(|_| wants_previous),
                ..it.clone()
            })
            .collect()
        };
        if let Some(mut batches) = locked(&self.state).recent.after(after) {
            let next: Option<&Batch> = batches.find(|batch| batch.concerns(span));
            if next.is_none_or(|batch| batch.has_previous || !wants_previous) {
                return Ok(take(next));
            }
        }
        let own_read = async {
            self.etcd
                .batch(&self.etcd.changes(span, after, Some(mark)).await?, wants_previous)
                .await
        };
        Ok(take(Some(&Box::pin(own_read).await?)))
    }
}
