//! The driver of a [`Gate`] on tokio: its sockets, its clock, and threads for scripts.
//!
//! One task does what the gate puts out. Each connection has a task that reads into a buffer which all share,
//! and writes what the socket did not take at once. So a quiet connection holds no buffer.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, SystemTime};

use bytes::{Buf as _, Bytes};
use kv_client::links::Links;
use kv_client::tls::Stream;
use kv_gate::{ClientId, Config, Gate, Output, Sentinel};
use kv_types::access::{Credentials, Login};
use kv_types::wire;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{Instant, sleep};

use super::Frontend;
use crate::net::frames::linger;
use crate::runtime::shutdown::{self, Phase, Shutdown};
use crate::security::{self, Origin, Security, Visitor};

/// Bytes read at once.
const CHUNK_BYTES: usize = 64 * 1024;
/// Silence in the middle of a request, or at the end of a connection, after which it is closed.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Delay of the timer when the gate has set none.
const FAR_AWAY: Duration = Duration::from_secs(3_600);

/// What the tasks share.
struct Port {
    gate: RefCell<Gate>,
    security: Arc<Security>,
    shutdown: Shutdown,
    started: Instant,
    clock_error_ms: Arc<AtomicI64>,
    clients: RefCell<HashMap<u64, Rc<Outlet>>>,
    chunk: RefCell<Vec<u8>>,
    /// Tells that the gate may have output.
    fed: Notify,
}

/// The way to a client.
struct Outlet {
    stream: RefCell<Box<dyn Stream>>,
    /// The password or token that the connection's task is to check.
    credentials: Cell<Option<Box<Credentials>>>,
    unsent: RefCell<VecDeque<Bytes>>,
    /// True while bytes wait for the socket, here or in TLS.
    is_writing: Cell<bool>,
    fate: Cell<Fate>,
    /// Tells the connection's task that something has changed.
    changed: Notify,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Open,
    Closing,
    Broken,
}

/// Serves a port until the node stops.
pub(super) async fn run(
    frontend: Frontend,
    listener: TcpListener,
    config: Config,
    sentinel: Option<Sentinel>,
    seed: u64,
) {
    static BEGINNING: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    let (port, stopwatch) = (frontend.address.port(), || BEGINNING.elapsed());
    let mut gate = Gate::new(Config { port, stopwatch, ..config }, seed);
    gate.with_router(|router, _| router.enable_relays());
    if let Some(sentinel) = sentinel {
        gate.enable_sentinel(sentinel);
    }
    gate.set_access(frontend.until_ready(&listener, security::Port::Redis).await);
    gate.share_meters(Arc::clone(&frontend.security.meters));
    let counters = Arc::clone(&frontend.counters);
    gate.observe(Box::new(move |command, time, is_error| {
        counters.serve(["redis", command], time, is_error)
    }));
    let port = Rc::new(Port {
        gate: RefCell::new(gate),
        security: Arc::clone(&frontend.security),
        shutdown: frontend.availability.shutdown.clone(),
        started: frontend.security.started,
        clock_error_ms: Arc::clone(&frontend.availability.clock_error_ms),
        clients: RefCell::default(),
        chunk: RefCell::new(vec![0; CHUNK_BYTES]),
        fed: Notify::new(),
    });
    spawn_local(Rc::clone(&port).drive());
    spawn_local(Rc::clone(&port).follow_isolation(frontend.availability.is_isolated.clone()));
    while let Some((stream, from, slot)) =
        frontend.accept(&listener, b"-ERR max number of clients reached\r\n").await
    {
        let port: Rc<Port> = Rc::clone(&port);
        spawn_local(async move {
            let local: String =
                stream.local_addr().map(|address| address.to_string()).unwrap_or_default();
            // On the heap, because there are many quiet connections and the handshake is soon over.
            let origin = Origin::plain(from, security::Port::Redis);
            if let Some((stream, origin)) =
                Box::pin(port.security.accept(stream, origin, |it| it)).await
            {
                port.serve(stream, origin, local).await;
            }
            drop(slot);
        });
    }
    drop(listener);
    port.feed(Gate::drain);
    port.shutdown.reached(Phase::Cancelling).await;
    port.set_time();
    port.feed(Gate::cancel_waiting);
}

impl Port {
    async fn follow_isolation(self: Rc<Self>, mut is_isolated: watch::Receiver<bool>) {
        while is_isolated.changed().await.is_ok() {
            let is_isolated: bool = *is_isolated.borrow_and_update();
            self.set_time();
            self.feed(|gate| gate.set_isolated(is_isolated));
        }
    }

    async fn serve(&self, stream: Box<dyn Stream>, origin: Origin, local_address: String) {
        let mut visitor = Visitor::new(Arc::clone(&self.security), origin.clone());
        let login: Result<Login, wire::Refusal> = Box::pin(visitor.log_in(None)).await;
        let Some(_open) = self.shutdown.admit_frontend() else { return };
        self.set_time();
        let id = self
            .gate
            .borrow_mut()
            .open_as(origin.address.to_string(), login.clone().unwrap_or_default());
        self.gate.borrow_mut().set_local_address(id, local_address);
        let (credentials, unsent, is_writing, changed) = Default::default();
        let (stream, fate) = (RefCell::new(stream), Cell::new(Fate::Open));
        let outlet = Rc::new(Outlet { stream, credentials, unsent, is_writing, fate, changed });
        if let Err(refusal) = login {
            outlet.unsent.borrow_mut().push_back(format!("-ERR {refusal}\r\n").into());
            outlet.is_writing.set(true);
            outlet.fate.set(Fate::Closing);
        }
        self.clients.borrow_mut().insert(id.0, Rc::clone(&outlet));
        let ended = self.converse(id, &mut visitor, &outlet).await;
        self.clients.borrow_mut().remove(&id.0);
        self.feed(|gate| {
            // A login that was asked for must get its answer, or its task would wait for ever.
            gate.on_login(id, Err(wire::Refusal::NotReady));
            gate.on_closed(id);
        });
        drop(visitor);
        if let (Ok(()), Some(outlet)) = (ended, Rc::into_inner(outlet)) {
            let stream: Box<dyn Stream> = outlet.stream.into_inner();
            match self.shutdown.has_reached(Phase::Draining) {
                true => Box::pin(shutdown::close(stream)).await,
                false => Box::pin(linger(stream)).await,
            }
        }
    }

    fn set_time(&self) {
        let own: Duration = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let unix_time: Duration = match self.clock_error_ms.load(Ordering::Relaxed) {
            ahead @ 0.. => own.saturating_sub(Duration::from_millis(ahead.unsigned_abs())),
            behind => own + Duration::from_millis(behind.unsigned_abs()),
        };
        self.gate
            .borrow_mut()
            .set_time(kv_types::time::Instant::ZERO + self.started.elapsed(), unix_time);
    }

    fn feed(&self, input: impl FnOnce(&mut Gate)) {
        input(&mut self.gate.borrow_mut());
        self.fed.notify_one();
    }

    async fn drive(self: Rc<Self>) {
        let (mut links, mut alarm) =
            (Links::new(self.security.client_options()), pin!(sleep(FAR_AWAY)));
        let mut access = self.security.access.subscribe();
        access.mark_changed();
        loop {
            tokio::select! {
                () = self.fed.notified() => {}
                () = links.wait() => {}
                () = &mut alarm => {}
                // Subscribers must learn of a revocation even if nothing else happens.
                Ok(()) = access.changed() => access.mark_changed(),
            }
            // No command runs and no message leaves but below, so each is judged by the newest rights.
            if access.has_changed().unwrap_or(false)
                && let Some(newest) = access.borrow_and_update().clone()
            {
                self.gate.borrow_mut().set_access(newest);
            }
            self.set_time();
            self.gate.borrow_mut().with_router(|router, now| links.tell(router, now));
            if alarm.is_elapsed() {
                self.gate.borrow_mut().on_timeout();
            }
            while let Some(output) = self.next_output() {
                self.carry_out(output, &mut links);
            }
            self.pass_logins_and_refusals();
            let wake_at = match self.gate.borrow().poll_timeout() {
                Some(at) => self.started + at.saturating_since(kv_types::time::Instant::ZERO),
                None => Instant::now() + FAR_AWAY,
            };
            // An early timeout does no harm, and moving the timer costs a system call.
            if wake_at < alarm.deadline() || alarm.is_elapsed() {
                alarm.as_mut().reset(wake_at);
            }
            tokio::task::consume_budget().await;
        }
    }

    fn pass_logins_and_refusals(&self) {
        let (mut gate, clients) = (self.gate.borrow_mut(), self.clients.borrow());
        while let Some((id, credentials)) = gate.poll_login() {
            match clients.get(&id.0) {
                Some(outlet) => {
                    outlet.credentials.set(Some(credentials.into()));
                    outlet.changed.notify_one();
                }
                None => {
                    gate.on_login(id, Err(wire::Refusal::NotReady));
                    self.fed.notify_one();
                }
            }
        }
        while let Some((address, act)) = gate.poll_audit() {
            let address = address.parse().expect("the gate has it from this driver");
            self.security.audit.note(&Origin::plain(address, security::Port::Redis), act);
        }
    }

    fn next_output(&self) -> Option<Output> {
        self.gate.borrow_mut().poll_output()
    }

    fn carry_out(self: &Rc<Self>, output: Output, links: &mut Links) {
        let tell = |id: ClientId, fate: Option<Fate>| {
            if let Some(outlet) = self.clients.borrow().get(&id.0) {
                outlet.fate.set(fate.unwrap_or_else(|| outlet.fate.get()));
                outlet.changed.notify_one();
            }
        };
        match output {
            Output::Send { to, request, time_left } => {
                let mut context = wire::Context::default();
                (context.time_left, context.caller) =
                    (time_left, Some(self.gate.borrow().caller()));
                context.origin = self
                    .security
                    .label(security::Port::Redis, || self.gate.borrow().client_address());
                let mut via: Option<kv_types::id::Address> = None;
                self.gate
                    .borrow_mut()
                    .with_router(|router, _| via = router.relay_for(&to, &request).cloned());
                links.send_via(to, via, request, context);
            }
            Output::Write(id, bytes) => {
                let Some(outlet) = self.clients.borrow().get(&id.0).cloned() else { return };
                outlet.unsent.borrow_mut().push_back(bytes.into());
                // The connection's task waits for the socket, if there is need.
                match self.write(&mut Context::from_waker(Waker::noop()), id, &outlet) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Pending => tell(id, None),
                    Poll::Ready(Err(_)) => tell(id, Some(Fate::Broken)),
                }
            }
            Output::Resume(id) => tell(id, None),
            Output::Close(id) => tell(id, Some(Fate::Closing)),
            Output::Reset(id) => tell(id, Some(Fate::Broken)),
            Output::Compute(job) => {
                let port = Rc::clone(self);
                spawn_local(async move {
                    if let Ok(computed) = spawn_blocking(|| job.run()).await {
                        port.feed(|gate| gate.on_computed(computed));
                    }
                });
            }
        }
    }

    /// Writes as much as the socket takes; ready when that is all.
    fn write(
        &self,
        context: &mut Context<'_>,
        id: ClientId,
        outlet: &Outlet,
    ) -> Poll<io::Result<()>> {
        let (mut unsent, mut stream) = (outlet.unsent.borrow_mut(), outlet.stream.borrow_mut());
        let was_waiting: bool = outlet.is_writing.replace(true);
        while let Some(first) = unsent.front_mut() {
            let count: usize = ready!(Pin::new(&mut *stream).poll_write(context, first))?;
            self.gate.borrow_mut().on_written(id, count);
            if was_waiting {
                self.fed.notify_one();
            }
            first.advance(count);
            if first.is_empty() {
                unsent.pop_front();
            }
        }
        ready!(Pin::new(&mut *stream).poll_flush(context))?;
        outlet.is_writing.set(false);
        Poll::Ready(Ok(()))
    }

    /// Reads into the shared buffer, which is valid until the task waits again.
    fn read(&self, context: &mut Context<'_>, outlet: &Outlet) -> Poll<io::Result<usize>> {
        let mut chunk = self.chunk.borrow_mut();
        let mut buffer = ReadBuf::new(&mut chunk);
        Poll::Ready(
            match ready!(Pin::new(&mut *outlet.stream.borrow_mut()).poll_read(context, &mut buffer))
            {
                // Most clients close without the goodbye of TLS.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
                result => result.map(|()| buffer.filled().len()),
            },
        )
    }

    /// Serves a connection until it is to be closed, with an error if at once.
    async fn converse(
        &self,
        id: ClientId,
        visitor: &mut Visitor,
        outlet: &Outlet,
    ) -> io::Result<()> {
        let mut has_ended = false;
        loop {
            if let Some(credentials) = outlet.credentials.take() {
                let verdict: Result<Login, wire::Refusal> =
                    Box::pin(visitor.log_in(Some(&credentials))).await;
                self.feed(|gate| gate.on_login(id, verdict));
            }
            let (fate, has_unsent) = (outlet.fate.get(), outlet.is_writing.get());
            match fate {
                Fate::Broken => return Err(io::ErrorKind::ConnectionAborted.into()),
                Fate::Closing if !has_unsent => return Ok(()),
                Fate::Open | Fate::Closing => {}
            }
            let reads = !has_ended && self.gate.borrow_mut().wants_input(id);
            let is_timed = fate == Fate::Closing || (reads && self.gate.borrow().is_in_request(id));
            tokio::select! {
                count = poll_fn(|context| self.read(context, outlet)), if reads => {
                    let count = count?;
                    has_ended = count == 0;
                    self.feed(|gate| gate.on_received(id, &self.chunk.borrow()[..count]));
                }
                written = poll_fn(|context| self.write(context, id, outlet)), if has_unsent => written?,
                () = outlet.changed.notified() => {}
                () = async { sleep(SILENCE_MAX).await }, if is_timed => {
                    // The rest may have been a whole request, which the gate had not looked at yet.
                    if fate == Fate::Closing || self.gate.borrow().is_in_request(id) {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
            }
        }
    }
}
