//! Frames in and out of a byte stream, bounded both ways.
//!
//! A [`Connection`] works over any stream of bytes; [`sockets`](crate::net::sockets) makes those over
//! TCP.
//!
//! **In:** [`FrameSource`] reads a frame's size from its header before it makes room for the body,
//! so that a reader can ask for permission first. The codec of the core judges the header.
//!
//! **Out:** an [`Outbox`] takes frames without waiting and refuses them when too much is unsent;
//! [`write_frames`] is the other end, and writes all gathered frames at once. The executor
//! therefore never waits for a connection.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use kv_client::tls::Stream;
use kv_types::wire::{self, FRAME_HEADER_BYTES, Frame, FrameError, Received};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Buffer space for each read: memory follows the bytes that have arrived, not the announced size.
const CHUNK_BYTES: usize = 64 * 1024;
/// An empty buffer that has grown beyond this is given back.
const IDLE_BUFFER_BYTES_MAX: usize = 4 * CHUNK_BYTES;
/// Bytes written at once.
const WRITE_BYTES_MAX: usize = 1024 * 1024;
/// Time limit for [`WRITE_BYTES_MAX`] bytes to leave. A slower receiver holds memory that others
/// need.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);
/// Time after a refusal for the other side to read it and close.
const LINGER: Duration = Duration::from_secs(1);

/// Reason why nothing more comes from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The stream failed.
    #[error("{}", kv_client::tls::cause(_0).unwrap_or_else(|| _0.to_string()))]
    Io(#[from] io::Error),
    /// The received bytes are no frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The other side closed in the middle of a frame.
    #[error("closed in the middle of a frame")]
    Truncated,
    /// The other side closed between two frames.
    #[error("closed")]
    Closed,
    /// A frame that has no place on this connection.
    #[error("unexpected frame")]
    Misplaced,
    /// A frame that did not arrive, or a reply that did not leave, in time.
    #[error("too slow")]
    TooSlow,
}

/// The writing half of a byte stream. Unlike TCP, others may hold bytes back until they are
/// flushed.
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection over any byte stream.
pub(crate) struct Connection {
    /// Frames of the other side.
    pub(crate) source: FrameSource,
    /// Way to the other side.
    pub(crate) writer: Writer,
}

impl Connection {
    /// A connection over the two halves of a stream.
    pub(crate) fn new(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Self {
        let source = FrameSource { reader: Box::new(reader), buffer: BytesMut::new() };
        Self { source, writer: Box::new(writer) }
    }

    /// A connection over a stream.
    pub(crate) fn over(stream: Box<dyn Stream>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self::new(reader, writer)
    }

    /// Sends a frame at once.
    ///
    /// # Errors
    /// If the stream fails.
    pub(crate) async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        self.writer.write_all(&wire::encode(frame)).await?;
        self.writer.flush().await
    }

    /// Ends the connection by [`linger`].
    pub(crate) async fn linger(self) {
        linger(self.into_stream()).await;
    }

    /// The underlying stream, without the input that is already buffered.
    pub(crate) fn into_stream(self) -> impl AsyncRead + AsyncWrite + Unpin {
        tokio::io::join(self.source.reader, self.writer)
    }
}

/// Ends a stream so that a refusal arrives: closing while bytes are unread would reset a TCP connection, and a reset
/// overtakes what was sent before it.
pub(crate) async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let discarded = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(16 * CHUNK_BYTES as u64), &mut tokio::io::sink()).await
    };
    _ = timeout(LINGER, discarded).await;
}

/// Cuts received bytes into frames.
pub(crate) struct FrameSource {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: BytesMut,
}

impl FrameSource {
    /// Waits, as long as necessary, for the first byte of the next frame. Meanwhile the connection
    /// has no buffer.
    ///
    /// # Errors
    /// [`ReadError::Closed`] if the other side closed instead, or [`ReadError::Io`].
    pub(crate) async fn wait(&mut self) -> Result<(), ReadError> {
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
            match poll_fn(|context| self.poll_first(context)).await {
                // A process that ends says no goodbye in TLS.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result?,
            }
        }
        if self.buffer.is_empty() { Err(ReadError::Closed) } else { Ok(()) }
    }

    /// Size of the next frame, header included.
    ///
    /// # Errors
    /// [`ReadError`]; also if the header alone shows that no frame follows.
    pub(crate) async fn next_size(&mut self) -> Result<usize, ReadError> {
        self.fill_to(FRAME_HEADER_BYTES).await?;
        match wire::decode(&self.buffer[..FRAME_HEADER_BYTES]) {
            Ok(_) => Ok(FRAME_HEADER_BYTES),
            Err(FrameError::Length { expected, .. }) => Ok(expected),
            // The frame has no body, and is of a kind that this program does not know.
            Err(error) if error.is_unknown() => Ok(FRAME_HEADER_BYTES),
            Err(error) => Err(error.into()),
        }
    }

    /// The next frame.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) async fn next_frame(&mut self) -> Result<Frame, ReadError> {
        match self.receive().await? {
            Received::Known(frame) => Ok(frame),
            Received::Unknown(_) => Err(ReadError::Misplaced),
        }
    }

    /// The next frame, or its known parts if a newer release sent it.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) async fn receive(&mut self) -> Result<Received, ReadError> {
        let size = self.next_size().await?;
        self.fill_to(size).await?;
        let received = wire::receive(&self.buffer[..size])?;
        self.buffer.advance(size);
        if size > IDLE_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(received)
    }

    /// Waits for any bytes. They come to the stack, because TLS may hold some that the socket does not show.
    fn poll_first(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut chunk = [MaybeUninit::<u8>::uninit(); CHUNK_BYTES / 4];
        let mut chunk = ReadBuf::uninit(&mut chunk);
        ready!(Pin::new(&mut self.reader).poll_read(context, &mut chunk))?;
        self.buffer.extend_from_slice(chunk.filled());
        Poll::Ready(Ok(()))
    }

    async fn fill_to(&mut self, size: usize) -> Result<(), ReadError> {
        while self.buffer.len() < size {
            // The buffer doubles, and a small one comes from the allocator's cache.
            let missing = size - self.buffer.len();
            self.buffer.reserve(missing.clamp(CHUNK_BYTES / 4, CHUNK_BYTES));
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(ReadError::Truncated);
            }
        }
        Ok(())
    }
}

/// Queue of frames to be written. Clones feed the same connection.
#[derive(Clone, Debug)]
pub(crate) struct Outbox {
    shared: Arc<Shared>,
    /// Wakes the writing end when there is something to write; closes with the last outbox.
    wake: mpsc::Sender<()>,
    bytes_max: usize,
}

/// State shared by both ends of an outbox.
#[derive(Debug, Default)]
struct Shared {
    /// Encoded frames that the writing end has not taken yet.
    waiting: Mutex<Vec<u8>>,
    /// Bytes that the writing end has taken and not written yet.
    writing_bytes: AtomicUsize,
}

/// The outbox is full. *The frame was not taken.*
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// The writing end of an [`Outbox`].
#[derive(Debug)]
pub(crate) struct Unsent {
    shared: Arc<Shared>,
    woken: mpsc::Receiver<()>,
    /// Bytes being written; empty between two writes, and kept for its capacity.
    writing: Vec<u8>,
}

/// An outbox that takes `bytes_max` bytes, or one frame of any size.
pub(crate) fn outbox(bytes_max: usize) -> (Outbox, Unsent) {
    let (wake, woken) = mpsc::channel(1);
    let shared = Arc::new(Shared::default());
    let unsent = Unsent { shared: Arc::clone(&shared), woken, writing: Vec::new() };
    (Outbox { shared, wake, bytes_max }, unsent)
}

impl Shared {
    fn waiting(&self) -> MutexGuard<'_, Vec<u8>> {
        // A panic while the lock is held leaves whole frames.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Outbox {
    /// Queues a frame. After the end of the connection, frames are taken and never sent.
    ///
    /// # Errors
    /// [`Full`] if too much is unsent.
    pub(crate) fn push(&self, frame: &Frame) -> Result<(), Full> {
        let mut waiting = self.shared.waiting();
        let before = waiting.len();
        wire::encode_into(frame, &mut waiting);
        let unsent_before = before + self.shared.writing_bytes.load(Ordering::Relaxed);
        let size = waiting.len() - before;
        if unsent_before > 0 && unsent_before + size > self.bytes_max {
            waiting.truncate(before);
            return Err(Full);
        }
        if before == 0 {
            // A send fails only if the writing end is already woken, or has ended.
            let _ = self.wake.try_send(());
        }
        Ok(())
    }

    /// Returns true if the other end is gone, so that nothing is written.
    pub(crate) fn is_ended(&self) -> bool {
        self.wake.is_closed()
    }
}

impl Unsent {
    /// Returns true if the other end is gone, so that no more frames come.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.woken.is_closed()
    }

    /// Discards all waiting frames, and the rest of those being written when the connection ended.
    pub(crate) fn clear(&mut self) {
        self.shared.waiting().clear();
        self.writing.clear();
        self.shared.writing_bytes.store(0, Ordering::Relaxed);
    }

    /// Takes all waiting frames, to be written at once.
    fn take(&mut self) {
        self.writing.clear();
        if self.writing.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.writing = Vec::new();
        }
        let mut waiting = self.shared.waiting();
        std::mem::swap(&mut *waiting, &mut self.writing);
        self.shared.writing_bytes.store(self.writing.len(), Ordering::Relaxed);
    }
}

/// Writes frames from the outbox until its last sender is gone. All waiting frames leave together.
///
/// # Errors
/// If the stream fails or takes too little in time.
pub(crate) async fn write_frames(
    writer: &mut Writer,
    unsent: &mut Unsent,
) -> Result<(), ReadError> {
    while unsent.woken.recv().await.is_some() {
        unsent.take();
        for part in unsent.writing.chunks(WRITE_BYTES_MAX) {
            let written = async {
                writer.write_all(part).await?;
                writer.flush().await
            };
            let written = timeout(WRITE_DEADLINE, written).await;
            unsent.shared.writing_bytes.fetch_sub(part.len(), Ordering::Relaxed);
            written.map_err(|_| ReadError::TooSlow)??;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) use tests::pipe;

#[cfg(test)]
mod tests {
    use super::*;
    use kv_types::wire::{ClientRequest, RequestFrame};
    use tokio::io::{BufWriter, duplex, split};

    /// Both ends of a connection without sockets. At most `bytes_max` bytes are on their way, and
    /// bytes that are not flushed stay behind.
    pub(crate) fn pipe(bytes_max: usize) -> [Connection; 2] {
        <[_; 2]>::from(duplex(bytes_max)).map(|stream| {
            let (reader, writer) = split(stream);
            Connection::new(reader, BufWriter::new(writer))
        })
    }

    fn request(correlation: u64) -> Frame {
        Frame::Request(RequestFrame { correlation, body: ClientRequest::Map })
    }

    /// Returns true if everything that was queued is written.
    fn is_idle(unsent: &Unsent) -> bool {
        let shared = &unsent.shared;
        shared.waiting().is_empty() && shared.writing_bytes.load(Ordering::Relaxed) == 0
    }

    #[tokio::test]
    async fn frames_arrive_whole_and_in_order_and_the_writer_ends_with_the_last_outbox() {
        // Each frame arrives in pieces, which are smaller than its header.
        let [mut sender, mut receiver] = pipe(FRAME_HEADER_BYTES - 1);
        let (outbox, mut unsent) = outbox(1024);
        let frames = [1, 2].map(request);
        for frame in &frames {
            outbox.clone().push(frame).unwrap();
        }
        drop(outbox);
        let receive = async {
            for frame in &frames {
                receiver.source.wait().await.unwrap();
                assert_eq!(receiver.source.next_frame().await.unwrap(), *frame);
            }
        };
        let (written, ()) = tokio::join!(write_frames(&mut sender.writer, &mut unsent), receive);
        written.unwrap();
        assert!(is_idle(&unsent));
    }

    #[test]
    fn full_outbox_takes_no_frame_but_an_empty_one_takes_any() {
        let (outbox, mut unsent) = outbox(1);
        assert_eq!(outbox.push(&request(1)), Ok(()));
        assert_eq!(outbox.push(&request(2)), Err(Full));
        unsent.take();
        assert_eq!(outbox.push(&request(3)), Err(Full), "it is not written yet");
        unsent.clear();
        assert!(is_idle(&unsent));
        assert_eq!(outbox.push(&request(4)), Ok(()));
    }
}
