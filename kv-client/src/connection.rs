//! One connection to one node, over any byte stream; [`dial`] makes those over TCP.
//!
//! A task dials, shakes hands, then reads and writes side by side until either ends. A connection
//! is made on demand and never repaired: a failure is reported once ([`ConnectionEvent::Lost`]),
//! and the next send opens a new connection. The router decides when to retry.
//!
//! Reads that wait to be written travel [as one request](ReadBatcher).
//!
//! Each request is checked against the node's cluster id before it leaves ([`kv_router::ClusterPin`]).
//!
//! After a cut of the network, TCP waits longer and longer before it sends lost bytes again, so an
//! old connection stays silent for about as long again as the cut lasted. Therefore, while replies
//! are missing, the task tries to reach the node by other connections. If the node was unreachable
//! and can be reached again, the old connection ends. A node that is only slow can be reached all
//! the time, and keeps its connection.

use std::future::{Future, pending};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_router::ClusterMismatch;
use kv_types::codec;
use kv_types::connection::{ATTEMPT_INTERVAL, extra_time};
use kv_types::id::{Address, ClusterId};
use kv_types::wire::{
    self, ClientReply, Context, Frame, FrameReader, Hello, HelloReply, ReadBatcher, Refusal,
    ReplyFrame, RequestFrame, RequestPacker, Welcome,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::access::{Credentials, Options};
use crate::dial::{OPEN_TIMEOUT, Routes, connect, relay};
use crate::error::ConnectionError;
use crate::pin::SharedPin;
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
    /// The handshake succeeded, and the node is not known to belong to another cluster.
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
        /// False if none of the unanswered requests has left.
        may_have_arrived: bool,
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

/// A request on its way to the connection.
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
        pin: SharedPin,
        stream: impl Future<Output = io::Result<(Reader, Writer)>> + Send + 'static,
        events: mpsc::Sender<ConnectionEvent>,
    ) -> Self {
        let (sender, outgoing) = mpsc::unbounded_channel();
        let unsent_bytes = Arc::new(AtomicUsize::new(0));
        let unsent = Arc::clone(&unsent_bytes);
        let task = Task { address, outgoing, unsent_bytes: unsent, events, pin };
        tokio::spawn(async move {
            let opened = timeout(OPEN_TIMEOUT, shake_hands(greeting, &task.pin, stream)).await;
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
    pin: SharedPin,
}

/// A stream whose handshake is done, with all that was received, and the node's description of itself.
type Open = (Reader, FrameReader, Writer, Welcome);

/// The reason why an open connection ends.
enum End {
    /// The unanswered requests may have arrived.
    Failed(ConnectionError),
    /// The next request must not go to this node, and all earlier ones were answered.
    Mismatch(ClusterMismatch),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.into())
    }
}

impl Task {
    async fn run(mut self, connection: u64, opened: Result<Open, ConnectionError>) {
        let (may_have_arrived, error): (bool, ConnectionError) = match opened {
            Ok(open) => match self.converse(open).await {
                Ok(()) => (true, ConnectionError::Closed),
                Err(End::Failed(error)) => (true, error),
                Err(End::Mismatch(mismatch)) => (false, ConnectionError::OtherCluster(mismatch)),
            },
            Err(error) => (false, error),
        };
        let lost =
            ConnectionEvent::Lost { address: self.address, connection, may_have_arrived, error };
        // The receiver is gone only if the driver has ended.
        let _ = self.events.send(lost).await;
    }

    async fn converse(&mut self, open: Open) -> Result<(), End> {
        let (reader, frames, writer, Welcome { cluster, .. }) = open;
        // The event clears the last failure, which must stay visible while another cluster answers.
        if !self.pin.lock().is_foreign(cluster) {
            let _ =
                self.events.send(ConnectionEvent::Opened { address: self.address.clone() }).await;
        }
        let unanswered = Unanswered::default();
        let requests = Requests {
            outgoing: &mut self.outgoing,
            cluster,
            pin: &self.pin,
            from: &self.address,
            events: &self.events,
        };
        tokio::select! {
            result = write(writer, requests, &self.unsent_bytes, &unanswered) => result,
            result = read(reader, frames, &self.address, &self.events, &unanswered) => result.map_err(End::Failed),
        }
    }
}

/// A stream over TCP to the node at `address`, through the relay `via` if there is one.
///
/// # Errors
/// If nothing there accepts it.
pub(crate) async fn dial(
    (address, via): (Address, Option<Address>),
    options: Options,
    (routes, has_failed): (Arc<Routes>, bool),
) -> io::Result<(Reader, Writer)> {
    let tcp = || {
        let (routes, address, via) = (Arc::clone(&routes), address.clone(), via.clone());
        async move {
            match via {
                // The error of the direct route tells a user more than that of the relay.
                Some(via) => match relay(via, address.clone()).await {
                    Some(stream) => Ok(stream),
                    None => routes.connect(address, has_failed).await,
                },
                None => routes.connect(address, has_failed).await,
            }
        }
    };
    let stream: Box<dyn Stream> = match &options.tls {
        Some(tls) => tls.connect(tcp).await?,
        None => {
            let stream: TcpStream = tcp().await?;
            if options.credentials.is_some()
                && !stream.peer_addr()?.ip().to_canonical().is_loopback()
            {
                return Err(io::Error::other(
                    "a password or token can be sent to a remote host only with TLS",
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
    pin: &SharedPin,
    stream: impl Future<Output = io::Result<(Reader, Writer)>>,
) -> Result<Open, ConnectionError> {
    let (mut reader, mut writer) = stream.await?;
    writer.write_all(&wire::encode(&Frame::Hello(hello))).await?;
    writer.flush().await?;
    let mut frames = FrameReader::new();
    let welcome: Welcome = match next_frame(&mut reader, &mut frames).await? {
        Frame::HelloReply(HelloReply::Welcome(welcome)) => welcome,
        Frame::HelloReply(HelloReply::Refused(refusal)) => {
            return Err(ConnectionError::Refused(refusal));
        }
        _ => return Err(ConnectionError::Unexpected),
    };
    // The first request flushes the frame.
    let logs_in: bool = !pin.lock().is_foreign(welcome.cluster);
    if let Some(credentials) = credentials.filter(|_| logs_in) {
        writer.write_all(&wire::encode(&Frame::LogIn(credentials))).await?;
    }
    Ok((reader, frames, writer, welcome))
}

async fn next_frame(
    reader: &mut Reader,
    frames: &mut FrameReader,
) -> Result<Frame, ConnectionError> {
    let mut chunk: Vec<u8> = vec![0; CHUNK_BYTES];
    loop {
        match frames.next_frame()? {
            Some(frame) => return Ok(frame),
            None => fill(reader, frames, &mut chunk).await?,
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
    reads: Mutex<Reads>,
    /// Tells the writer that there are skipped reads.
    skipped: Notify,
}

/// The batched reads of a connection.
#[derive(Default)]
struct Reads {
    batcher: ReadBatcher,
    /// Those that the node has skipped, and that are not sent again yet.
    skipped: Vec<(RequestFrame, Context)>,
}

impl Unanswered {
    fn reads(&self) -> MutexGuard<'_, Reads> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the replies that a reply stands for.
    fn split(&self, reply: ReplyFrame, replies: &mut Vec<ReplyFrame>) {
        let mut reads: MutexGuard<'_, Reads> = self.reads();
        let skipped: Vec<(RequestFrame, Context)> = reads.batcher.split(reply, replies);
        if !skipped.is_empty() {
            reads.skipped.extend(skipped);
            self.skipped.notify_one();
        }
    }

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
    /// The cluster that the node stated in the handshake.
    cluster: Option<ClusterId>,
    pin: &'a SharedPin,
    from: &'a Address,
    events: &'a mpsc::Sender<ConnectionEvent>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Packed {
    Alone,
    Batched,
    Refused,
}

impl Requests<'_> {
    /// Packs a request, or refuses it here if the node is not of its cluster.
    /// `is_idle` means that no other request waits for a response on this connection.
    async fn pack(
        &self,
        Outgoing { request, context, bytes }: Outgoing,
        (packer, unanswered): (&mut RequestPacker, &Unanswered),
        is_idle: bool,
    ) -> Result<Packed, End> {
        let correlation = request.correlation;
        let verdict: Result<(), ClusterMismatch> =
            self.pin.lock().check(self.cluster, &request.body);
        let Err(mismatch) = verdict else {
            let Some((request, context)) = unanswered.reads().batcher.push((request, context))
            else {
                return Ok(Packed::Batched);
            };
            packer.push(request, context, bytes);
            return Ok(Packed::Alone);
        };
        if is_idle && matches!(mismatch, ClusterMismatch::Foreign { .. }) {
            return Err(End::Mismatch(mismatch));
        }
        // A node without a cluster would respond in the same way. The router tries another node.
        let reply = ReplyFrame { correlation, body: ClientReply::Refused(Refusal::NotReady) };
        let _ = self.events.send(ConnectionEvent::Reply { from: self.from.clone(), reply }).await;
        // Only a new handshake shows which cluster the node has joined since. A request to join must get its
        // response first, because the node would reject a retry.
        if is_idle { Err(End::Mismatch(mismatch)) } else { Ok(Packed::Refused) }
    }
}

/// Writes until the driver drops its end, which is no error.
async fn write(
    mut writer: Writer,
    requests: Requests<'_>,
    unsent_bytes: &AtomicUsize,
    unanswered: &Unanswered,
) -> Result<(), End> {
    let mut packer = RequestPacker::default();
    loop {
        let mut next: Option<Outgoing> = tokio::select! {
            biased;
            first = requests.outgoing.recv() => match first {
                None => return Ok(()),
                first => first,
            },
            () = unanswered.skipped.notified() => None,
        };
        // Other tasks are about to send, too: one system call then carries the frames of all.
        if !unanswered.is_empty() {
            tokio::task::yield_now().await;
        }
        let (mut queued, mut count, mut has_any): (usize, usize, bool) = (0, 0, false);
        while let Some(outgoing) = next {
            queued += outgoing.bytes;
            let is_idle: bool = !has_any && unanswered.is_empty();
            let packed: Packed =
                requests.pack(outgoing, (&mut packer, unanswered), is_idle).await?;
            count += usize::from(packed == Packed::Alone);
            has_any |= packed != Packed::Refused;
            next = (queued < WRITE_BYTES_MAX).then(|| requests.outgoing.try_recv().ok()).flatten();
        }
        {
            let Reads { batcher, skipped } = &mut *unanswered.reads();
            for (request, context) in skipped.drain(..).chain(std::iter::from_fn(|| batcher.take()))
            {
                let bytes: usize = codec::encoded_bytes(&request);
                packer.push(request, context, bytes);
                count += 1;
            }
        }
        let mut frames = Vec::with_capacity(queued);
        packer.frames().for_each(|frame| wire::encode_into(&frame, &mut frames));
        unanswered.add(count, queued);
        writer.write_all(&frames).await?;
        writer.flush().await?;
        unsent_bytes.fetch_sub(queued, Ordering::Relaxed);
    }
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
    let mut replies: Vec<ReplyFrame> = Vec::new();
    loop {
        while let Some(frame) = frames.next_frame().transpose() {
            match frame {
                Ok(Frame::Reply(reply)) => {
                    unanswered.split(reply, &mut replies);
                    for reply in replies.drain(..) {
                        let event = ConnectionEvent::Reply { from: from.clone(), reply };
                        if events.send(event).await.is_err() {
                            return Ok(());
                        }
                    }
                }
                Ok(_) => return Err(ConnectionError::Unexpected),
                // A reply that only a newer release understands: the others still count.
                Err(error) if error.is_unknown() => {}
                Err(error) => return Err(error.into()),
            }
            // Only now, because the writer may end a connection that has no unanswered request.
            unanswered.remove_one();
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
    use kv_router::ClusterPin;
    use kv_types::id::{Incarnation, NodeId};
    use kv_types::wire::ClientRequest;
    use kv_types::wire::{HelloRefusal, LocalIdentity};
    use std::future::ready;
    use tokio::io::{BufWriter, DuplexStream, duplex, split};

    const OURS: ClusterId = ClusterId(1);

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

        async fn welcome(&mut self, node: NodeId, cluster: Option<ClusterId>) {
            let Some(Frame::Hello(hello)) = self.next().await else { panic!("expected a hello") };
            let identity = LocalIdentity {
                cluster_name: String::new(),
                node,
                incarnation: Incarnation(1),
                cluster,
            };
            self.answer(identity.accept(&hello)).await;
        }

        async fn answer(&mut self, reply: HelloReply) {
            let reply = wire::encode(&Frame::HelloReply(reply));
            self.stream.write_all(&reply).await.unwrap();
        }
    }

    /// A connection without sockets, the node's end of it, and its events.
    fn open(
        credentials: Option<Credentials>,
    ) -> (Connection, Node, mpsc::Receiver<ConnectionEvent>) {
        let (theirs, ours) = duplex(1024);
        let (reader, writer) = split(ours);
        // Bytes that are not flushed stay behind.
        let stream: (Reader, Writer) = (Box::new(reader), Box::new(BufWriter::new(writer)));
        let (sender, events) = mpsc::channel(8);
        let connection = Connection::open(
            1,
            Address("node".into()),
            (Hello::new(None, None), credentials),
            SharedPin::new(ClusterPin::Pinned(OURS)),
            ready(Ok(stream)),
            sender,
        );
        (connection, Node { stream: theirs, frames: FrameReader::new() }, events)
    }

    #[tokio::test]
    async fn queued_frames_still_leave_when_the_driver_drops_the_connection() {
        let (connection, mut node, mut events) = open(None);
        let requests =
            [1, 2].map(|correlation| RequestFrame { correlation, body: ClientRequest::Map });
        requests.iter().cloned().for_each(|request| connection.send(request, Context::default()));
        drop(connection);
        node.welcome(NodeId(1), Some(OURS)).await;
        let both = requests.map(|request| (request, Context::default()));
        assert_eq!(node.next().await, Some(Frame::Requests(both.into())));
        assert_eq!(node.next().await, None);
        assert!(matches!(events.recv().await, Some(ConnectionEvent::Opened { .. })));
        let lost = events.recv().await;
        assert!(
            matches!(lost, Some(ConnectionEvent::Lost { may_have_arrived: true, .. })),
            "{lost:?}"
        );
    }

    #[tokio::test]
    async fn another_cluster_gets_neither_credentials_nor_requests() {
        let (connection, mut node, mut events) = open(Some(Credentials::password("ann", "secret")));
        connection
            .send(RequestFrame { correlation: 1, body: ClientRequest::Map }, Context::default());
        node.welcome(NodeId(1), Some(ClusterId(2))).await;
        assert_eq!(node.next().await, None);
        let lost = events.recv().await;
        assert!(
            matches!(lost, Some(ConnectionEvent::Lost { may_have_arrived: false, .. })),
            "{lost:?}"
        );
    }

    #[tokio::test]
    async fn a_rejected_request_does_not_cut_off_one_that_was_sent() {
        let (connection, mut node, mut events) = open(None);
        for (correlation, body) in [(1, ClientRequest::Status), (2, ClientRequest::Map)] {
            connection.send(RequestFrame { correlation, body }, Context::default());
        }
        node.welcome(NodeId::UNKNOWN, None).await;
        let sent = node.next().await.and_then(Frame::into_requests).unwrap();
        assert!(matches!(sent[..], [(RequestFrame { correlation: 1, .. }, _)]), "{sent:?}");
        let reply = ReplyFrame { correlation: 1, body: ClientReply::Refused(Refusal::Overloaded) };
        node.stream.write_all(&wire::encode(&Frame::Reply(reply))).await.unwrap();
        drop(node);
        let mut answered: Vec<u64> = Vec::new();
        while let Some(event) = events.recv().await {
            if let ConnectionEvent::Reply { reply, .. } = event {
                answered.push(reply.correlation);
            }
        }
        assert_eq!(answered, [2, 1]);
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
        let (connection, mut node, mut events) = open(None);
        let request = RequestFrame { correlation: 1, body: ClientRequest::Map };
        connection.send(request, Context::default());
        assert!(matches!(node.next().await, Some(Frame::Hello(_))));
        node.answer(HelloReply::Refused(HelloRefusal::TooManyConnections)).await;
        assert_eq!(node.next().await, None);
        let lost = events.recv().await;
        let Some(ConnectionEvent::Lost { may_have_arrived: false, error, .. }) = lost else {
            panic!("{lost:?}")
        };
        assert!(matches!(error, ConnectionError::Refused(HelloRefusal::TooManyConnections)));
    }
}
