//! One connection to one node, over any byte stream; [`dial`] makes those over TCP.
//!
//! A task dials, shakes hands, then reads and writes side by side until either ends. A connection
//! is made on demand and never repaired: a failure is reported once ([`ConnectionEvent::Lost`]),
//! and the next send opens a new connection. The router decides when to retry.
//!
//! After a cut of the network, TCP waits longer and longer before it sends lost bytes again, so an
//! old connection stays silent for about as long again as the cut lasted. Therefore, while replies
//! are missing, the task tries to reach the node by other connections. If the node was unreachable
//! and can be reached again, the old connection ends. A node that is only slow can be reached all
//! the time, and keeps its connection.

use std::future::{Future, pending};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kv_types::codec;
use kv_types::connection::{ATTEMPT_INTERVAL, extra_time};
use kv_types::id::Address;
use kv_types::wire::{
    self, ClientReply, Context, Frame, FrameReader, Hello, HelloReply, ReplyFrame, RequestFrame,
    RequestPacker,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::access::{Credentials, Options};
use crate::dial::{OPEN_TIMEOUT, Routes, connect};
use crate::error::ConnectionError;
use crate::tls::Stream;

/// Interval at which a connection with unanswered requests is checked for silence.
const SILENCE: Duration = Duration::from_secs(1);
/// Silence after which a connection with small requests counts as dead. TCP itself notices a vanished
/// machine only after minutes.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Interval between two reports that a large reply is on its way.
const ARRIVING_INTERVAL: Duration = Duration::from_millis(250);
/// Limit of unsent bytes per connection. Frames beyond it are dropped, as if lost on the way: the
/// router sends them again later.
const UNSENT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of frames that leave together, unless one is larger.
const WRITE_BYTES_MAX: usize = 64 * 1024;
/// Bytes read at once.
const CHUNK_BYTES: usize = 64 * 1024;

/// The reading half of a byte stream.
type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// The writing half of a byte stream. Unlike TCP, others may hold bytes back until they are
/// flushed.
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Messages of a connection to the driver.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    /// The handshake succeeded.
    Opened {
        /// The node's address.
        address: Address,
    },
    /// A reply arrived.
    Reply {
        /// The node's address.
        from: Address,
        /// The reply.
        reply: ReplyFrame,
    },
    /// Part of a reply has arrived.
    Arriving {
        /// The node's address.
        from: Address,
    },
    /// The connection has ended. Sent once.
    Lost {
        /// The node's address.
        address: Address,
        /// Number of the connection, to tell it from others to the same node.
        connection: u64,
        /// True if the handshake had succeeded. If not, no frame has left.
        was_open: bool,
        /// Reason of the failure.
        error: ConnectionError,
    },
}

/// The driver's end of a connection. When it is dropped, the connection closes as soon as all
/// queued frames are written.
#[derive(Debug)]
pub(crate) struct Connection {
    id: u64,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    unsent_bytes: Arc<AtomicUsize>,
}

/// A request on its way to the connection. Its frame depends on the version of the node, which
/// only the handshake shows.
#[derive(Debug)]
struct Outgoing {
    request: RequestFrame,
    context: Context,
    /// The bytes that the request counts for in the queue.
    bytes: usize,
}

impl Connection {
    /// Starts to connect over `stream`, which leads to `address`; frames may be sent at once.
    pub(crate) fn open(
        id: u64,
        address: Address,
        greeting: (Hello, Option<Credentials>),
        stream: impl Future<Output = io::Result<(Reader, Writer)>> + Send + 'static,
        events: mpsc::Sender<ConnectionEvent>,
    ) -> Self {
        let (sender, outgoing) = mpsc::unbounded_channel();
        let unsent_bytes = Arc::new(AtomicUsize::new(0));
        let unsent = Arc::clone(&unsent_bytes);
        let task = Task { address, outgoing, unsent_bytes: unsent, events };
        tokio::spawn(async move {
            let opened = timeout(OPEN_TIMEOUT, shake_hands(greeting, stream)).await;
            task.run(id, opened.unwrap_or(Err(ConnectionError::Timeout))).await;
        });
        Self { id, outgoing: sender, unsent_bytes }
    }

    /// Number of the connection.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Queues a request. It is lost if the connection fails or too much is queued already.
    pub(crate) fn send(&self, request: RequestFrame, context: Context) {
        let bytes = codec::encoded_bytes(&request) + size_of::<Outgoing>();
        let unsent = self.unsent_bytes.load(Ordering::Relaxed);
        if unsent > 0 && unsent + bytes > UNSENT_BYTES_MAX {
            return;
        }
        self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
        // A send fails only if the task has ended, and that is reported separately.
        let _ = self.outgoing.send(Outgoing { request, context, bytes });
    }
}

struct Task {
    address: Address,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    unsent_bytes: Arc<AtomicUsize>,
    events: mpsc::Sender<ConnectionEvent>,
}

/// A stream whose handshake is done, with all that was received, and the version of the protocol.
type Open = (Reader, FrameReader, Writer, u8);

impl Task {
    async fn run(mut self, connection: u64, opened: Result<Open, ConnectionError>) {
        let was_open = opened.is_ok();
        let ended = match opened {
            Ok(open) => self.converse(open).await,
            Err(error) => Err(error),
        };
        let error = ended.err().unwrap_or(ConnectionError::Closed);
        let lost = ConnectionEvent::Lost { address: self.address, connection, was_open, error };
        // The receiver is gone only if the driver has ended.
        let _ = self.events.send(lost).await;
    }

    async fn converse(&mut self, open: Open) -> Result<(), ConnectionError> {
        let (reader, frames, writer, version) = open;
        let _ = self.events.send(ConnectionEvent::Opened { address: self.address.clone() }).await;
        let unanswered = Unanswered::default();
        let requests = Requests {
            outgoing: &mut self.outgoing,
            version,
            from: &self.address,
            events: &self.events,
        };
        tokio::select! {
            result = write(writer, requests, &self.unsent_bytes, &unanswered) => result,
            result = read(reader, frames, &self.address, &self.events, &unanswered) => result,
        }
    }
}

/// A stream over TCP to the node at `address`.
///
/// # Errors
/// If nothing there accepts it.
pub(crate) async fn dial(
    address: Address,
    options: Options,
    (routes, has_failed): (Arc<Routes>, bool),
) -> io::Result<(Reader, Writer)> {
    let tcp = || Arc::clone(&routes).connect(address.clone(), has_failed);
    let stream: Box<dyn Stream> = match &options.tls {
        Some(tls) => tls.connect(tcp).await?,
        None => {
            let stream: TcpStream = tcp().await?;
            if options.credentials.is_some()
                && !stream.peer_addr()?.ip().to_canonical().is_loopback()
            {
                return Err(io::Error::other(
                    "a password or token goes to another machine only with TLS",
                ));
            }
            Box::new(stream)
        }
    };
    let (reader, writer) = tokio::io::split(stream);
    Ok((Box::new(reader), Box::new(writer)))
}

async fn shake_hands(
    (hello, credentials): (Hello, Option<Credentials>),
    stream: impl Future<Output = io::Result<(Reader, Writer)>>,
) -> Result<Open, ConnectionError> {
    let (mut reader, mut writer) = stream.await?;
    writer.write_all(&wire::encode(&Frame::Hello(hello))).await?;
    writer.flush().await?;
    let mut frames = FrameReader::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match frames.next_frame()? {
            None => fill(&mut reader, &mut frames, &mut chunk).await?,
            Some(Frame::HelloReply(HelloReply::Welcome(welcome))) => {
                // An earlier release has no users, and lets everybody in. The first request flushes the frame.
                if let Some(credentials) =
                    credentials.filter(|_| welcome.version >= wire::VERSION_LOGINS)
                {
                    writer.write_all(&wire::encode(&Frame::LogIn(credentials))).await?;
                }
                return Ok((reader, frames, writer, welcome.version));
            }
            Some(Frame::HelloReply(HelloReply::Refused(refusal))) => {
                return Err(ConnectionError::Refused(refusal));
            }
            Some(_) => return Err(ConnectionError::Unexpected),
        }
    }
}

/// Completes when the node can be reached again after a time when it could not; never if it can be
/// reached all the time.
async fn reached_again(address: Address) {
    let mut was_unreachable = false;
    loop {
        let began = Instant::now();
        match timeout(OPEN_TIMEOUT, connect(&address)).await {
            Ok(Ok(_)) if was_unreachable || began.elapsed() > ATTEMPT_INTERVAL * 3 => return,
            Ok(Ok(_)) => sleep(SILENCE).await,
            Ok(Err(_)) => {
                was_unreachable = true;
                sleep(ATTEMPT_INTERVAL).await;
            }
            Err(_) => was_unreachable = true,
        }
    }
}

async fn fill(
    reader: &mut Reader,
    frames: &mut FrameReader,
    chunk: &mut [u8],
) -> Result<(), ConnectionError> {
    let count = reader.read(chunk).await?;
    if count == 0 {
        return Err(ConnectionError::Closed);
    }
    frames.push(&chunk[..count]);
    Ok(())
}

/// The requests of a connection that have no reply yet.
#[derive(Default)]
struct Unanswered {
    count: AtomicUsize,
    /// The most bytes that were written at once since there were none.
    largest: AtomicUsize,
}

impl Unanswered {
    fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    fn add(&self, count: usize, bytes: usize) {
        let before = if self.is_empty() { 0 } else { self.largest.load(Ordering::Relaxed) };
        self.largest.store(before.max(bytes), Ordering::Relaxed);
        self.count.fetch_add(count, Ordering::Relaxed);
    }

    fn remove_one(&self) {
        self.count.store(self.count.load(Ordering::Relaxed).saturating_sub(1), Ordering::Relaxed);
    }

    fn silence_max(&self) -> Duration {
        SILENCE_MAX + extra_time(self.largest.load(Ordering::Relaxed))
    }
}

/// The requests of the driver for a node.
struct Requests<'a> {
    outgoing: &'a mut mpsc::UnboundedReceiver<Outgoing>,
    /// The version of the protocol that the node speaks.
    version: u8,
    from: &'a Address,
    events: &'a mpsc::Sender<ConnectionEvent>,
}

impl Requests<'_> {
    /// Packs a request in words that the node knows, and returns whether it has any. If not, it is refused
    /// here.
    async fn pack(
        &self,
        Outgoing { request, context, bytes }: Outgoing,
        packer: &mut RequestPacker,
    ) -> bool {
        let correlation = request.correlation;
        let Err(refusal) = packer.push(request, context, bytes, self.version) else { return true };
        let reply = ReplyFrame { correlation, body: ClientReply::Refused(refusal) };
        let _ = self.events.send(ConnectionEvent::Reply { from: self.from.clone(), reply }).await;
        false
    }
}

/// Writes until the driver drops its end, which is no error.
async fn write(
    mut writer: Writer,
    requests: Requests<'_>,
    unsent_bytes: &AtomicUsize,
    unanswered: &Unanswered,
) -> Result<(), ConnectionError> {
    let mut packer = RequestPacker::default();
    while let Some(first) = requests.outgoing.recv().await {
        // Other tasks are about to send, too: one system call then carries the frames of all.
        if !unanswered.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut queued = first.bytes;
        let mut count = usize::from(requests.pack(first, &mut packer).await);
        while queued < WRITE_BYTES_MAX
            && let Ok(next) = requests.outgoing.try_recv()
        {
            queued += next.bytes;
            count += usize::from(requests.pack(next, &mut packer).await);
        }
        let mut frames = Vec::with_capacity(queued);
        packer.frames().for_each(|frame| wire::encode_into(&frame, &mut frames));
        unanswered.add(count, queued);
        writer.write_all(&frames).await?;
        writer.flush().await?;
        unsent_bytes.fetch_sub(queued, Ordering::Relaxed);
    }
    Ok(())
}

/// Completes when a node can be reached again; pending for ever while the connection is not silent.
type Reached = Pin<Box<dyn Future<Output = ()> + Send>>;

async fn read(
    mut reader: Reader,
    mut frames: FrameReader,
    from: &Address,
    events: &mpsc::Sender<ConnectionEvent>,
    unanswered: &Unanswered,
) -> Result<(), ConnectionError> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut silence_count: u32 = 0;
    let mut reached: Reached = Box::pin(pending());
    let mut told_at = Instant::now();
    loop {
        while let Some(frame) = frames.next_frame().transpose() {
            unanswered.remove_one();
            let reply = match frame {
                Ok(Frame::Reply(reply)) => reply,
                Ok(_) => return Err(ConnectionError::Unexpected),
                // A reply that only a newer release understands: the others still count.
                Err(error) if error.is_unknown() => continue,
                Err(error) => return Err(error.into()),
            };
            let event = ConnectionEvent::Reply { from: from.clone(), reply };
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
        // Without a reply the other side may be slow or cut off, and only an attempt to reach it
        // tells which.
        let is_silent = tokio::select! {
            result = fill(&mut reader, &mut frames, &mut chunk) => result.map(|()| false)?,
            () = sleep(SILENCE) => !unanswered.is_empty(),
            () = &mut reached => return Err(ConnectionError::Timeout),
        };
        if !is_silent {
            silence_count = 0;
            reached = Box::pin(pending());
            if told_at.elapsed() >= ARRIVING_INTERVAL {
                told_at = Instant::now();
                let arriving = ConnectionEvent::Arriving { from: from.clone() };
                let _ = events.send(arriving).await;
            }
            continue;
        }
        silence_count += 1;
        match silence_count {
            1 => reached = Box::pin(reached_again(from.clone())),
            _ if SILENCE * silence_count >= unanswered.silence_max() => {
                return Err(ConnectionError::Timeout);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv_types::id::{Incarnation, NodeId};
    use kv_types::wire::{ClientRequest, HelloRefusal, LocalIdentity};
    use std::future::ready;
    use tokio::io::{BufWriter, DuplexStream, duplex, split};

    /// The node's end of a stream.
    struct Node {
        stream: DuplexStream,
        frames: FrameReader,
    }

    impl Node {
        /// The next frame; none after the last one.
        async fn next(&mut self) -> Option<Frame> {
            loop {
                if let Some(frame) = self.frames.next_frame().unwrap() {
                    return Some(frame);
                }
                let mut chunk = [0; 1024];
                let count = self.stream.read(&mut chunk).await.unwrap();
                if count == 0 {
                    return None;
                }
                self.frames.push(&chunk[..count]);
            }
        }

        async fn answer(&mut self, reply: HelloReply) {
            let reply = wire::encode(&Frame::HelloReply(reply));
            self.stream.write_all(&reply).await.unwrap();
        }
    }

    /// A connection without sockets, the node's end of it, and its events.
    fn open() -> (Connection, Node, mpsc::Receiver<ConnectionEvent>) {
        let (theirs, ours) = duplex(1024);
        let (reader, writer) = split(ours);
        // Bytes that are not flushed stay behind.
        let stream: (Reader, Writer) = (Box::new(reader), Box::new(BufWriter::new(writer)));
        let (sender, events) = mpsc::channel(8);
        let connection = Connection::open(
            1,
            Address("node".into()),
            (Hello::new(None, None), None),
            ready(Ok(stream)),
            sender,
        );
        (connection, Node { stream: theirs, frames: FrameReader::new() }, events)
    }

    #[tokio::test]
    async fn queued_frames_still_leave_when_the_driver_drops_the_connection() {
        let (connection, mut node, mut events) = open();
        let requests =
            [1, 2].map(|correlation| RequestFrame { correlation, body: ClientRequest::Map });
        requests.iter().cloned().for_each(|request| connection.send(request, Context::default()));
        drop(connection);
        let Some(Frame::Hello(hello)) = node.next().await else { panic!("expected a hello") };
        let (node_id, incarnation) = (NodeId(1), Incarnation(1));
        let identity = LocalIdentity {
            cluster_name: String::new(),
            node: node_id,
            incarnation,
            cluster: None,
        };
        node.answer(identity.accept(&hello)).await;
        let both = requests.map(|request| (request, Context::default()));
        assert_eq!(node.next().await, Some(Frame::Requests(both.into())));
        assert_eq!(node.next().await, None);
        assert!(matches!(events.recv().await, Some(ConnectionEvent::Opened { .. })));
        let lost = events.recv().await;
        assert!(matches!(lost, Some(ConnectionEvent::Lost { was_open: true, .. })), "{lost:?}");
    }

    #[test]
    fn silence_may_be_long_until_a_large_request_is_answered() {
        let unanswered = Unanswered::default();
        unanswered.add(1, 1024 * 1024);
        unanswered.add(1, 100);
        assert_eq!(unanswered.silence_max(), Duration::from_secs(42));
        (0..2).for_each(|_| unanswered.remove_one());
        unanswered.add(1, 100);
        assert_eq!(unanswered.silence_max(), SILENCE_MAX);
    }

    #[tokio::test]
    async fn no_frame_leaves_on_a_refused_connection() {
        let (connection, mut node, mut events) = open();
        let request = RequestFrame { correlation: 1, body: ClientRequest::Map };
        connection.send(request, Context::default());
        assert!(matches!(node.next().await, Some(Frame::Hello(_))));
        node.answer(HelloReply::Refused(HelloRefusal::TooManyConnections)).await;
        assert_eq!(node.next().await, None);
        let lost = events.recv().await;
        let Some(ConnectionEvent::Lost { was_open: false, error, .. }) = lost else {
            panic!("{lost:?}")
        };
        assert!(matches!(error, ConnectionError::Refused(HelloRefusal::TooManyConnections)));
    }
}
