//! The `Watch` service: a stream with any number of watches.
//!
//! A watch is only a position. Its next events are fetched when the client has taken the last ones, so a slow client
//! costs no memory until it falls behind the history and is told that its revision is compacted. A watch without
//! new events costs nothing, and never falls behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_task::{Store, race};
use kv_types::access::Right;
use kv_types::planted;
use kv_types::time::Instant;

use crate::events::PAUSE;
use crate::hub::{Hub, Subscription, Until};
use crate::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse, filter_type};
use crate::mutants::Mutant;
use crate::session::Session;
use crate::span::Span;
use crate::status::{Code, Result, Status};
use crate::validate::checked_span;

/// The most watches of a stream.
const WATCHES_MAX: usize = 10_000;
/// The time between progress notifications for an idle watch that wants them. Kubernetes sets etcd to the same.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// Up to so many events, each revision gets a response of its own, as it does for a watcher of etcd that keeps up.
const SEPARATE_EVENTS_MAX: usize = 8;
/// The watch id of a response that concerns the whole stream.
const NO_WATCH: i64 = -1;

/// The client's end of a stream. An error ends the stream.
pub trait Peer: Send {
    /// The next request. Dropping the future must lose nothing.
    fn receive(&mut self) -> impl Future<Output = Result<WatchRequest>> + Send;

    /// Sends a response, and waits while the client is behind.
    fn send(&mut self, response: WatchResponse) -> impl Future<Output = Result> + Send;
}

struct Watch {
    span: Span,
    /// A revision up to which all events are sent.
    position: i64,
    /// By event type, true if the client has filtered it out.
    is_filtered: [bool; 2],
    wants_previous: Option<Arc<()>>,
    /// The compacted revision at its start. The values before that one must not be readable.
    compacted: i64,
    may_fragment: bool,
    wants_progress: bool,
    /// False while it sends the revisions from before its creation.
    has_caught_up: bool,
    /// True if it has sent no event since the last time for progress notifications.
    is_idle: bool,
}

impl Watch {
    fn size(&self) -> usize {
        6 * size_of::<Self>() + self.span.key.len() + self.span.end.len()
    }
}

struct Stream<'a, S, P> {
    session: &'a Session<S>,
    hub: &'a Hub<S>,
    subscription: Subscription<'a, S>,
    peer: &'a mut P,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// The revision that all watches are being brought to.
    target: i64,
    /// The watches that may have events between their positions and the target.
    behind: BTreeSet<i64>,
    /// The revision that a requested progress notification must reach.
    wanted_progress: Option<i64>,
    /// The time of the next periodic progress notifications, if any watch wants them.
    notify_at: Option<Instant>,
}

impl<S: Store + 'static> Session<S> {
    /// `Watch.Watch`.
    pub async fn watch(&self, hub: &Hub<S>, peer: &mut impl Peer) -> Result<!> {
        let (watches, next_id, target, behind, wanted_progress, notify_at) = Default::default();
        let subscription: Subscription<'_, S> = hub.subscribe();
        let mut stream = Stream {
            session: self,
            hub,
            subscription,
            peer,
            watches,
            next_id,
            target,
            behind,
            wanted_progress,
            notify_at,
        };
        loop {
            let until: Until = match stream.wanted_progress {
                _ if !stream.behind.is_empty() => Until::Now,
                Some(_) => Until::WokenOrAfter(stream.target),
                None => Until::Woken,
            };
            let timer = async {
                let Some(at) = stream.notify_at else { return std::future::pending().await };
                self.store.sleep(at.saturating_since(self.store.now())).await;
                Ok(())
            };
            let request = async { stream.peer.receive().await.map(Some) };
            let news = async { race(stream.subscription.wait(until), timer).await.map(|()| None) };
            if let Some(request) = race(request, news).await? {
                stream.handle(request).await?;
            }
            stream.deliver().await?;
        }
    }
}

impl<S: Store + 'static, P: Peer> Stream<'_, S, P> {
    async fn handle(&mut self, request: WatchRequest) -> Result {
        if let Some(create) = request.create_request {
            self.create(create).await?;
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id, 0, String::new()).await?;
        } else if request.progress_request.is_some() && !self.watches.is_empty() {
            self.hub.reach_now().await?;
            self.wanted_progress = Some(self.hub.mark());
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse {
            header: self.session.etcd.header(revision),
            watch_id,
            ..WatchResponse::default()
        }
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result {
        let (now, compacted) = self.session.etcd.revisions().await?;
        let id: i64 = match self.add(&request, now) {
            Ok(id) => id,
            Err(status) => {
                let (cancel_reason, response) = (reason(&status), self.response(NO_WATCH, now));
                return self
                    .peer
                    .send(WatchResponse {
                        created: true,
                        canceled: true,
                        cancel_reason,
                        ..response
                    })
                    .await;
            }
        };
        self.peer.send(WatchResponse { created: true, ..self.response(id, now) }).await?;
        if request.start_revision != 0 && request.start_revision < compacted {
            let oldest: i64 = self.session.etcd.oldest_watchable(0).await?;
            self.cancel(id, oldest, String::new()).await?;
        } else if let Some(watch) =
            self.watches.get_mut(&id).filter(|_| request.start_revision != 0)
        {
            watch.compacted = compacted;
        }
        Ok(())
    }

    fn add(&mut self, request: &WatchCreateRequest, now: i64) -> Result<i64> {
        // The copies let go of the request's buffer.
        let key: &[u8] = if request.key.is_empty() { &[0] } else { &request.key };
        let span: Span = checked_span(
            &Bytes::copy_from_slice(key),
            &Bytes::copy_from_slice(&request.range_end),
        )?;
        self.session.authorize(Right::Read, &span)?;
        if span.is_empty() {
            return Err(Status::new(Code::INVALID, "mvcc: watcher range is empty"));
        } else if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err(Status::new(
                Code::INVALID,
                "mvcc: duplicate watch ID provided on the WatchStream",
            ));
        } else if self.watches.len() >= WATCHES_MAX {
            return Err(Status::new(
                Code::EXHAUSTED,
                format!("a stream can have at most {WATCHES_MAX} watches"),
            ));
        }
        let watch = Watch {
            span,
            position: if request.start_revision > 0 { request.start_revision - 1 } else { now },
            is_filtered: [filter_type::NOPUT, filter_type::NODELETE]
                .map(|it| request.filters.contains(&it)),
            wants_previous: request.prev_kv.then(|| Arc::clone(&self.hub.wants_previous)),
            compacted: 0,
            may_fragment: request.fragment,
            wants_progress: request.progress_notify,
            has_caught_up: false,
            is_idle: true,
        };
        self.session.reserved.add(watch.size()).or(Err(Status::TOO_MANY_REQUESTS))?;
        let mut id: i64 = request.watch_id;
        if id == 0 {
            id = (self.next_id..)
                .find(|id| !self.watches.contains_key(id))
                .expect("there are few watches");
            self.next_id = id + 1;
        }
        if watch.wants_progress {
            self.notify_at.get_or_insert_with(|| self.session.store.now() + NOTIFY_INTERVAL);
        }
        self.subscription.add(id, watch.span.clone());
        self.behind.insert(id);
        self.watches.insert(id, watch);
        Ok(id)
    }

    async fn cancel(&mut self, id: i64, compact_revision: i64, cancel_reason: String) -> Result {
        let Some(watch) = self.watches.remove(&id) else { return Ok(()) };
        self.subscription.remove(id);
        self.behind.remove(&id);
        self.session.reserved.set(self.session.reserved.bytes() - watch.size());
        let response: WatchResponse = self.response(id, self.hub.mark());
        self.peer
            .send(WatchResponse { canceled: true, compact_revision, cancel_reason, ..response })
            .await
    }

    /// Gives each watch one turn, so that one which is far behind delays neither the others nor the client's requests.
    async fn deliver(&mut self) -> Result {
        // A progress notification has one revision for all watches, and clients resume from it. It must be neither
        // ahead of a watch nor behind it, so until it is sent the faster watches wait for the slower ones.
        if self.wanted_progress.is_none_or(|wanted| self.target < wanted) || self.behind.is_empty()
        {
            let (mark, woken) = self.subscription.take();
            self.target = mark;
            for (id, after) in woken {
                if let Some(watch) = self.watches.get_mut(&id).filter(|_| self.behind.insert(id)) {
                    watch.position = watch.position.max(after);
                }
            }
        }
        for id in self.behind.clone() {
            if self.watches[&id].position < self.target {
                self.take_turn(id).await?;
            }
            if let Some(watch) =
                self.watches.get_mut(&id).filter(|watch| watch.position >= self.target)
            {
                watch.has_caught_up = true;
                self.behind.remove(&id);
            }
        }
        if self.wanted_progress.is_some() {
            let mut is_synced: bool = self.behind.is_empty()
                && self.watches.values().all(|watch| watch.position <= self.target);
            planted!(Mutant::EtcdProgressEarly, is_synced = true);
            if is_synced {
                kv_types::mark!(EtcdProgress);
                self.wanted_progress = None;
                self.peer.send(self.response(NO_WATCH, self.target)).await?;
            }
        }
        if self.notify_at.is_some_and(|at| at <= self.session.store.now()) {
            Box::pin(self.notify_idle_watches()).await?;
        }
        Ok(())
    }

    async fn notify_idle_watches(&mut self) -> Result {
        let wanting = self.watches.iter().filter(|(_, watch)| watch.wants_progress);
        let ids: Vec<i64> = wanting.map(|(id, _)| *id).collect();
        self.notify_at = (!ids.is_empty()).then(|| self.session.store.now() + NOTIFY_INTERVAL);
        for id in ids {
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            let was_idle: bool = std::mem::replace(&mut watch.is_idle, true);
            if let Err(status) = self.session.authorize(Right::Read, &watch.span) {
                self.cancel(id, 0, reason(&status)).await?;
            } else if was_idle && watch.position <= self.target && !self.behind.contains(&id) {
                self.peer.send(self.response(id, self.target)).await?;
            }
        }
        Ok(())
    }

    /// Cancels a watch whose next events are gone or too large, with the first revision from which it can go on.
    async fn cancel_as_compacted(&mut self, id: i64, cause: &Status) -> Result {
        let (etcd, watch) = (&self.session.etcd, &self.watches[&id]);
        let oldest: i64 = match *cause == Status::COMPACTED {
            true => etcd.oldest_watchable(watch.position).await?,
            false => etcd.first_change(&watch.span, watch.position, self.target).await? + 1,
        };
        self.cancel(id, oldest, String::new()).await
    }

    async fn take_turn(&mut self, id: i64) -> Result {
        let watch: &mut Watch =
            self.watches.get_mut(&id).expect("only its own turn removes a watch");
        let read = self.hub.read(
            &watch.span,
            &mut watch.position,
            self.target,
            watch.wants_previous.is_some(),
        );
        let mut events: Vec<Event> = match read.await {
            Ok(events) => events,
            Err(status) if status.is_temporary() => {
                self.session.store.sleep(PAUSE).await;
                return Ok(());
            }
            Err(status) if status.code == Code::UNAVAILABLE => return Err(status),
            Err(status) => return Box::pin(self.cancel_as_compacted(id, &status)).await,
        };
        events.retain(|event| !watch.is_filtered[event.kind as usize]);
        for event in &mut events {
            event.prev_kv.take_if(|_| event.kv.iter().any(|kv| kv.mod_revision == watch.compacted));
        }
        if events.is_empty() {
            return Ok(());
        } else if let Err(status) = self.session.authorize(Right::Read, &watch.span) {
            return self.cancel(id, 0, reason(&status)).await;
        }
        watch.is_idle = false;
        let may_fragment: bool = watch.may_fragment;
        let are_separate: bool = watch.has_caught_up && events.len() <= SEPARATE_EVENTS_MAX;
        while let Some(first) = events.first().map(Event::revision).filter(|_| are_separate) {
            let rest: Vec<Event> =
                events.split_off(events.partition_point(|event| event.revision() == first));
            self.send_events(id, std::mem::replace(&mut events, rest), may_fragment).await?;
        }
        self.send_events(id, events, may_fragment).await
    }

    async fn send_events(&mut self, id: i64, events: Vec<Event>, may_fragment: bool) -> Result {
        // Some clients resume from the header, so it has the revision of the events rather than the newest one.
        let Some(revision) = events.last().map(Event::revision) else { return Ok(()) };
        let (mut response, mut bytes): (WatchResponse, usize) = (self.response(id, revision), 0);
        for event in events {
            if may_fragment
                && bytes > 0
                && bytes + event.size() > self.session.etcd.limits.request_bytes
            {
                self.peer.send(WatchResponse { fragment: true, ..response }).await?;
                (response, bytes) = (self.response(id, revision), 0);
            }
            bytes += event.size();
            response.events.push(event);
        }
        self.peer.send(response).await
    }
}

/// The text by which etcd's Go client recognizes why a watch has ended.
fn reason(status: &Status) -> String {
    match status.code {
        Code::DENIED => format!("rpc error: code = PermissionDenied desc = {status}"),
        Code::UNAUTHENTICATED => format!("rpc error: code = Unauthenticated desc = {status}"),
        _ => status.to_string(),
    }
}
