//! The `Watch` service: a stream with any number of watches.
//!
//! A watch is only a position. Its next events are fetched when the client has taken the last ones, so a slow client
//! costs no memory until it falls behind the retention and is told that its revision is compacted.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_task::{Store, catalog, race};
use kv_types::access::Right;
use kv_types::id::Timestamp;
use kv_types::time::Instant;
use kv_types::{planted, revision};

use crate::events::PAUSE;
use crate::hub::Hub;
use crate::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse, filter_type};
use crate::session::Session;
use crate::span::Span;
use crate::status::{Code, Result, Status};
use crate::validate::checked_span;

/// The most watches of a stream.
const WATCHES_MAX: usize = 10_000;
/// The time between progress notifications for an idle watch that wants them. Kubernetes sets etcd to the same.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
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
    /// The timestamp up to which all events are sent.
    position: Timestamp,
    /// By event type, true if the client has filtered it out.
    is_filtered: [bool; 2],
    wants_previous: Option<Arc<()>>,
    /// The compacted revision at its start. The values before that one must not be readable.
    compacted: i64,
    may_fragment: bool,
    /// The time of the next progress notification, if the client wants them.
    notify_at: Option<Instant>,
}

impl Watch {
    fn size(&self) -> usize {
        2 * size_of::<Self>() + self.span.key.len() + self.span.end.len()
    }
}

struct Stream<'a, S, P> {
    session: &'a Session<S>,
    hub: &'a Hub<S>,
    peer: &'a mut P,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// No watch is before this position.
    slowest: Timestamp,
    /// The timestamp that a requested progress notification must reach.
    wanted_progress: Option<Timestamp>,
    /// The timestamp that all watches are being brought to.
    target: Timestamp,
}

impl<S: Store + 'static> Session<S> {
    /// `Watch.Watch`.
    pub async fn watch(&self, hub: &Hub<S>, peer: &mut impl Peer) -> Result<Infallible> {
        let (watches, next_id, wanted_progress, target) = Default::default();
        let mut stream = Stream {
            session: self,
            hub,
            peer,
            watches,
            next_id,
            slowest: Timestamp::MAX,
            wanted_progress,
            target,
        };
        loop {
            let request = async { stream.peer.receive().await.map(Some) };
            if let Some(request) =
                race(request, async { hub.passed(stream.slowest).await.map(|()| None) }).await?
            {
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

    fn response(&self, watch_id: i64, at: Timestamp) -> WatchResponse {
        WatchResponse { header: self.session.etcd.header(at), watch_id, ..WatchResponse::default() }
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result {
        let now: Timestamp = catalog::timestamp(&self.session.etcd.store).await?;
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
        let compacted: i64 =
            if request.start_revision == 0 { 0 } else { self.session.etcd.compacted().await?.0 };
        self.peer.send(WatchResponse { created: true, ..self.response(id, now) }).await?;
        if request.start_revision < compacted {
            let oldest = self.session.etcd.oldest_watchable(Timestamp(0), request.prev_kv).await?;
            self.cancel(id, oldest, String::new()).await?;
        } else if let Some(watch) = self.watches.get_mut(&id) {
            watch.compacted = compacted;
        }
        Ok(())
    }

    fn add(&mut self, request: &WatchCreateRequest, now: Timestamp) -> Result<i64> {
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
            position: if request.start_revision > 0 {
                revision::timestamp(request.start_revision - 1)
            } else {
                now
            },
            is_filtered: [filter_type::NOPUT, filter_type::NODELETE]
                .map(|it| request.filters.contains(&it)),
            wants_previous: request.prev_kv.then(|| Arc::clone(&self.hub.wants_previous)),
            compacted: 0,
            may_fragment: request.fragment,
            notify_at: request.progress_notify.then(|| self.session.store.now() + NOTIFY_INTERVAL),
        };
        self.session.reserved.add(watch.size()).or(Err(Status::TOO_MANY_REQUESTS))?;
        let mut id: i64 = request.watch_id;
        if id == 0 {
            id = (self.next_id..)
                .find(|id| !self.watches.contains_key(id))
                .expect("there are few watches");
            self.next_id = id + 1;
        }
        self.slowest = self.slowest.min(watch.position);
        self.watches.insert(id, watch);
        Ok(id)
    }

    async fn cancel(&mut self, id: i64, compact_revision: i64, cancel_reason: String) -> Result {
        let Some(watch) = self.watches.remove(&id) else { return Ok(()) };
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
        if self.wanted_progress.is_none_or(|wanted| self.target < wanted)
            || self.slowest >= self.target
        {
            self.target = self.hub.mark();
        }
        if self.slowest < self.target {
            let ids: Vec<i64> = self
                .watches
                .iter()
                .filter(|(_, it)| it.position < self.target)
                .map(|(id, _)| *id)
                .collect();
            for id in ids {
                self.take_turn(id).await?;
            }
            self.slowest =
                self.watches.values().map(|watch| watch.position).min().unwrap_or(Timestamp::MAX);
        }
        if self.wanted_progress.is_some() {
            let mut is_synced: bool =
                self.watches.values().all(|watch| watch.position == self.target);
            planted!(EtcdProgressEarly, is_synced = true);
            if is_synced {
                kv_types::mark!(EtcdProgress);
                self.wanted_progress = None;
                self.peer.send(self.response(NO_WATCH, self.target)).await?;
            }
        }
        Ok(())
    }

    /// Cancels a watch whose next events are gone or too large, with the first revision from which it can go on.
    async fn cancel_as_compacted(&mut self, id: i64, cause: &Status) -> Result {
        let (etcd, watch) = (&self.session.etcd, &self.watches[&id]);
        let oldest: i64 = if *cause == Status::COMPACTED {
            // A feed without values also needs old versions.
            let needs_versions: bool =
                watch.wants_previous.is_some() || etcd.has_history(watch.position, false).await?;
            etcd.oldest_watchable(watch.position, needs_versions).await?
        } else {
            revision::of(etcd.first_change(&watch.span, watch.position, self.target).await?) + 1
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
            Err(status) => return self.cancel_as_compacted(id, &status).await,
        };
        events.retain(|event| !watch.is_filtered[event.kind as usize]);
        for event in &mut events {
            event.prev_kv.take_if(|_| event.kv.iter().any(|kv| kv.mod_revision == watch.compacted));
        }
        if events.is_empty() && watch.notify_at.is_none_or(|at| self.session.store.now() < at) {
            return Ok(());
        } else if let Err(status) = self.session.authorize(Right::Read, &watch.span) {
            return self.cancel(id, 0, reason(&status)).await;
        }
        watch.notify_at = watch.notify_at.map(|_| self.session.store.now() + NOTIFY_INTERVAL);
        // Some clients resume from the header, so it has the watch's position rather than the newest revision.
        let (position, may_fragment): (Timestamp, bool) = (watch.position, watch.may_fragment);
        let (mut response, mut bytes): (WatchResponse, usize) = (self.response(id, position), 0);
        for event in events {
            if may_fragment
                && bytes > 0
                && bytes + event.size() > self.session.etcd.limits.request_bytes
            {
                self.peer.send(WatchResponse { fragment: true, ..response }).await?;
                (response, bytes) = (self.response(id, position), 0);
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
