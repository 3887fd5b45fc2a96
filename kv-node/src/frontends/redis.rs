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
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::{Buf as _, Bytes};
use kv_client::links::Links;
use kv_core::wire;
use kv_gate::{ClientId, Config, Gate, Output};
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::Frontend;

/// Bytes read at once.
const CHUNK_BYTES: usize = 64 * 1024;
/// Silence in the middle of a request, or at the end of a connection, after which it is closed.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Time for which input is discarded behind the last reply. Unread input would destroy that reply.
const LINGER: Duration = Duration::from_secs(1);
/// Delay of the timer when the gate has set none.
const FAR_AWAY: Duration = Duration::from_secs(3_600);

/// What the tasks share.
struct Port {
    gate: RefCell<Gate>,
    started: Instant,
    clients: RefCell<HashMap<u64, Rc<Outlet>>>,
    chunk: RefCell<Vec<u8>>,
    /// Tells that the gate may have output.
    fed: Notify,
}

/// The way to a client.
struct Outlet {
    writer: OwnedWriteHalf,
    unsent: RefCell<VecDeque<Bytes>>,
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

/// Serves a port for ever.
pub(super) async fn run(frontend: Frontend, config: Config, seed: u64) {
    let mut gate = Gate::new(Config { port: frontend.address.port(), ..config }, seed);
    let counters = Arc::clone(&frontend.counters);
    gate.observe(Box::new(move |command, time, is_error| {
        counters.serve(["redis", command], time, is_error)
    }));
    let port = Rc::new(Port {
        gate: RefCell::new(gate),
        started: Instant::now(),
        clients: RefCell::default(),
        chunk: RefCell::new(vec![0; CHUNK_BYTES]),
        fed: Notify::new(),
    });
    spawn_local(Rc::clone(&port).drive());
    loop {
        let (stream, from, slot) = frontend.accept(b"-ERR max number of clients reached\r\n").await;
        port.set_time();
        let id = port.gate.borrow_mut().open(from.to_string());
        let (mut reader, writer) = stream.into_split();
        let outlet = Outlet {
            writer,
            unsent: RefCell::default(),
            fate: Cell::new(Fate::Open),
            changed: Notify::new(),
        };
        let (port, outlet) = (Rc::clone(&port), Rc::new(outlet));
        port.clients.borrow_mut().insert(id.0, Rc::clone(&outlet));
        spawn_local(async move {
            let ended = port.converse(id, &mut reader, &outlet).await;
            port.clients.borrow_mut().remove(&id.0);
            port.feed(|gate| gate.on_closed(id));
            drop(outlet);
            if ended.is_ok() {
                let discarded =
                    async { while let Ok(1..) = poll_fn(|cx| port.read(cx, &mut reader)).await {} };
                _ = timeout(LINGER, discarded).await;
            }
            drop(slot);
        });
    }
}

impl Port {
    fn set_time(&self) {
        let unix_time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.gate
            .borrow_mut()
            .set_time(kv_core::time::Instant::ZERO + self.started.elapsed(), unix_time);
    }

    fn feed(&self, input: impl FnOnce(&mut Gate)) {
        input(&mut self.gate.borrow_mut());
        self.fed.notify_one();
    }

    async fn drive(self: Rc<Self>) {
        let (mut links, mut alarm) = (Links::default(), pin!(sleep(FAR_AWAY)));
        loop {
            tokio::select! {
                () = self.fed.notified() => {}
                () = links.wait() => {}
                () = &mut alarm => {}
            }
            self.set_time();
            self.gate.borrow_mut().with_router(|router, now| links.tell(router, now));
            if alarm.is_elapsed() {
                self.gate.borrow_mut().on_timeout();
            }
            while let Some(output) = self.next_output() {
                self.carry_out(output, &mut links);
            }
            let wake_at = match self.gate.borrow().poll_timeout() {
                Some(at) => self.started + at.saturating_since(kv_core::time::Instant::ZERO),
                None => Instant::now() + FAR_AWAY,
            };
            // An early timeout does no harm, and moving the timer costs a system call.
            if wake_at < alarm.deadline() || alarm.is_elapsed() {
                alarm.as_mut().reset(wake_at);
            }
            tokio::task::consume_budget().await;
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
                context.time_left = time_left;
                links.send(to, request, context);
            }
            Output::Write(id, bytes) => {
                let Some(outlet) = self.clients.borrow().get(&id.0).cloned() else { return };
                outlet.unsent.borrow_mut().push_back(bytes.into());
                match self.write(id, &outlet) {
                    Ok(()) if outlet.unsent.borrow().is_empty() => {}
                    Ok(()) => tell(id, None),
                    Err(_) => tell(id, Some(Fate::Broken)),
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

    /// Writes as much as the socket takes.
    fn write(&self, id: ClientId, outlet: &Outlet) -> io::Result<()> {
        let mut unsent = outlet.unsent.borrow_mut();
        while let Some(first) = unsent.front_mut() {
            let count = match outlet.writer.try_write(first) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                written => written?,
            };
            self.gate.borrow_mut().on_written(id, count);
            first.advance(count);
            if first.is_empty() {
                unsent.pop_front();
            }
        }
        Ok(())
    }

    /// Reads into the shared buffer, which is valid until the task waits again.
    fn read(
        &self,
        context: &mut Context<'_>,
        reader: &mut OwnedReadHalf,
    ) -> Poll<io::Result<usize>> {
        let mut chunk = self.chunk.borrow_mut();
        let mut buffer = ReadBuf::new(&mut chunk);
        ready!(Pin::new(reader).poll_read(context, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Serves a connection until it is to be closed, with an error if at once.
    async fn converse(
        &self,
        id: ClientId,
        reader: &mut OwnedReadHalf,
        outlet: &Outlet,
    ) -> io::Result<()> {
        let mut has_ended = false;
        loop {
            let (fate, has_unsent) = (outlet.fate.get(), !outlet.unsent.borrow().is_empty());
            match fate {
                Fate::Broken => return Err(io::ErrorKind::ConnectionAborted.into()),
                Fate::Closing if !has_unsent => return Ok(()),
                Fate::Open | Fate::Closing => {}
            }
            let reads = !has_ended && self.gate.borrow_mut().wants_input(id);
            let is_timed = fate == Fate::Closing || (reads && self.gate.borrow().is_in_request(id));
            tokio::select! {
                count = poll_fn(|context| self.read(context, reader)), if reads => {
                    let count = count?;
                    has_ended = count == 0;
                    self.feed(|gate| gate.on_received(id, &self.chunk.borrow()[..count]));
                }
                ready = outlet.writer.writable(), if has_unsent => {
                    ready.and_then(|()| self.write(id, outlet))?;
                    self.fed.notify_one();
                }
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
