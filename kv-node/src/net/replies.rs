//! Replies to clients: their memory, and the order in which the store may read for clients.
//!
//! A reply holds memory from the moment when the store has read its content until the operating
//! system has taken its last byte. Its size shows only after the read, and the client decides how
//! soon it leaves. So all replies of a node share one [`MemoryBudget`], and each connection has a
//! [`Mailbox`] in it:
//!
//! - The store reads for a client only while the client's replies hold little: a client that takes
//!   no replies gets no further ones, and its requests are not read, either.
//! - While the replies of all clients hold much, only small values are read, so that clients which
//!   ask for little are served whatever the others do.
//! - At such a time, a client that takes not a byte for some seconds is also disconnected, because
//!   others wait for its memory. A slow client is not at fault.
//!
//! Only reads at the store wait for memory, and every client that holds some either takes its replies
//! or is disconnected. So there is no circle of waiting.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_core::observe::Histogram;
use kv_types::wire::{self, ClientReply, Frame, ReplyFrame};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::connection_limit::Slot;
use crate::net::frames::Writer;
use crate::security::Origin;

/// Limit of bytes that were read for clients and are not in frames yet: framing makes a second
/// copy.
const READ_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Largest reply that may use the whole budget.
const SMALL_REPLY_BYTES: usize = 64 * 1024;
/// Bytes held by the replies of a client at which the client gets no further one yet.
const SHARE_BYTES: usize = 256 * 1024;
/// Unanswered requests per connection.
const REQUEST_COUNT_MAX: usize = 1_024;
/// The weight of a request. One that only waits in a line or for a publication weighs 1: a port for Redis has one
/// for each of its blocked clients.
const WEIGHT: usize = 64;
/// Replies that fit leave together.
const CHUNK_BYTES: usize = 64 * 1024;
/// Time for which a client may take not a single byte while others wait for memory.
const STALL_MAX: Duration = Duration::from_secs(5);
/// Multiple of that time which is allowed otherwise.
const STALLS_MAX: u32 = 6;

/// The memory budget for the replies of all clients of a node.
#[derive(Debug, Default)]
pub(crate) struct MemoryBudget {
    /// Limit of bytes held by the replies of all clients, not counting one further reply. Large replies
    /// may use three quarters.
    bytes_max: usize,
    held: AtomicUsize,
    /// Bytes of the budget held by answers of the store.
    read: AtomicUsize,
    /// True if a read has begun to wait since memory was last given back.
    is_wanted: AtomicBool,
    freed: Notify,
    /// The times for which replies have waited for their sockets.
    times: Mutex<Histogram>,
}

/// A client that waits for a read of the store.
#[derive(Debug)]
pub(crate) struct Reader(pub(crate) Arc<Mailbox>);

impl kv_storage::scheduler::Client for Reader {
    type Held = Held;

    fn id(&self) -> u64 {
        self.0.id
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    fn response_bytes_max(&self) -> usize {
        match self.0.allowance() {
            Allowance::Any => usize::MAX,
            Allowance::Small => SMALL_REPLY_BYTES,
            Allowance::Nothing => 0,
        }
    }

    fn hold(&self, bytes: usize) -> Held {
        Arc::clone(&self.0).hold(bytes)
    }
}

/// Size of the values that may be read for a client now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Allowance {
    /// Any value.
    Any,
    /// A value of at most [`SMALL_REPLY_BYTES`].
    Small,
    /// No value, until earlier replies are sent and taken.
    Nothing,
}

impl MemoryBudget {
    /// An unused budget of this size.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// The times of the replies that have left since the last call.
    pub(crate) fn take_reply_times(&self) -> Histogram {
        std::mem::take(&mut self.times())
    }

    fn times(&self) -> MutexGuard<'_, Histogram> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks for [`MemoryBudget::freed`] when some memory is given back. Must be called before the check for
    /// memory.
    pub(crate) fn want(&self) {
        self.is_wanted.store(true, Ordering::SeqCst);
    }

    /// Completes when memory was wanted and some was given back.
    pub(crate) async fn freed(&self) {
        self.freed.notified().await;
    }

    /// Returns true if large replies have to wait.
    fn is_short(&self) -> bool {
        self.held.load(Ordering::SeqCst) >= self.bytes_max / 4 * 3
    }
}

/// Reason why no more replies leave on a connection.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// The connection failed.
    Io(io::Error),
    /// The client took nothing for a long time.
    Stalled,
    /// The client took nothing while others waited for memory.
    InTheWay,
}

/// The replies of one connection, from the store's answers to the socket.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// Number of the connection, unique in the life of the process.
    pub(crate) id: u64,
    /// The client, for the audit.
    pub(crate) origin: Origin,
    budget: Arc<MemoryBudget>,
    /// The connection's slot, which is kept while the connection has something to get.
    slot: Arc<Slot>,
    /// Bytes of the budget held by this connection.
    held: AtomicUsize,
    unsent: Mutex<Unsent>,
    unanswered: AtomicUsize,
    /// Number of times that the client has taken something.
    taken_count: AtomicUsize,
    /// Tells the writing side that there is something to write.
    filled: Notify,
    /// Tells the reading side that a request was answered or the client has taken something.
    moved: Notify,
}

/// Replies that leave together.
#[derive(Debug)]
struct Chunk {
    bytes: Vec<u8>,
    /// The time of the first reply, which counts for all.
    since: Instant,
    /// The number of replies, without those to observers.
    timed_count: u64,
}

/// Replies that wait to be written.
#[derive(Debug, Default)]
struct Unsent {
    chunks: VecDeque<Chunk>,
    /// Size of the chunk that is being written.
    writing_bytes: usize,
    /// True after the end of the connection: no more replies are taken.
    is_closed: bool,
}

impl Mailbox {
    /// The mailbox of a connection that has just been opened.
    pub(crate) fn new(id: u64, origin: Origin, budget: Arc<MemoryBudget>, slot: Arc<Slot>) -> Self {
        Self {
            id,
            origin,
            budget,
            slot,
            held: AtomicUsize::new(0),
            unsent: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            taken_count: AtomicUsize::new(0),
            filled: Notify::new(),
            moved: Notify::new(),
        }
    }

    /// Size of the values that may be read for the client now.
    fn allowance(&self) -> Allowance {
        if self.budget.read.load(Ordering::SeqCst) >= READ_BYTES_MAX {
            return Allowance::Nothing;
        }
        let held = self.held.load(Ordering::SeqCst);
        if !self.budget.is_short() {
            if held < SHARE_BYTES { Allowance::Any } else { Allowance::Nothing }
        } else if held < SMALL_REPLY_BYTES
            && self.budget.held.load(Ordering::SeqCst) < self.budget.bytes_max
        {
            Allowance::Small
        } else {
            Allowance::Nothing
        }
    }

    /// Takes memory for a value that was read for the client.
    pub(crate) fn hold(self: Arc<Self>, bytes: usize) -> Held {
        self.budget.read.fetch_add(bytes, Ordering::SeqCst);
        self.charge(bytes);
        Held { mailbox: self, bytes }
    }

    fn charge(&self, bytes: usize) {
        self.held.fetch_add(bytes, Ordering::SeqCst);
        self.budget.held.fetch_add(bytes, Ordering::SeqCst);
    }

    fn give_back(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::SeqCst);
        self.budget.held.fetch_sub(bytes, Ordering::SeqCst);
        if self.budget.is_wanted.swap(false, Ordering::SeqCst) {
            self.budget.freed.notify_one();
        }
    }

    fn unsent(&self) -> MutexGuard<'_, Unsent> {
        // A panic while the lock is held leaves whole frames.
        self.unsent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, frame: &Frame) {
        let mut unsent = self.unsent();
        if unsent.is_closed {
            return;
        }
        let mut chunk = match unsent.chunks.pop_back() {
            Some(last) if last.bytes.len() < CHUNK_BYTES => last,
            last => {
                unsent.chunks.extend(last);
                self.slot.engage();
                Chunk { bytes: Vec::with_capacity(1_024), since: Instant::now(), timed_count: 0 }
            }
        };
        chunk.timed_count += u64::from(!matches!(
            frame,
            Frame::Reply(ReplyFrame {
                body: ClientReply::Status(_) | ClientReply::Report(..) | ClientReply::Map(_),
                ..
            })
        ));
        let before = chunk.bytes.len();
        wire::encode_into(frame, &mut chunk.bytes);
        self.charge(chunk.bytes.len() - before);
        unsent.chunks.push_back(chunk);
        drop(unsent);
        self.filled.notify_one();
    }

    /// Returns true if no frame is being written or waits.
    pub(crate) fn is_sent(&self) -> bool {
        let unsent = self.unsent();
        unsent.chunks.is_empty() && unsent.writing_bytes == 0
    }

    /// Waits until another request may be read: until the number of unanswered requests is below
    /// its limit, and the client has taken its replies, or at least something of them since this
    /// call.
    pub(crate) async fn is_ready_for_request(&self) {
        let taken_before = self.taken_count.load(Ordering::SeqCst);
        loop {
            let takes = self.held.load(Ordering::SeqCst) < SHARE_BYTES
                || self.taken_count.load(Ordering::SeqCst) != taken_before;
            if takes && self.unanswered.load(Ordering::SeqCst) < REQUEST_COUNT_MAX * WEIGHT {
                return;
            }
            self.moved.notified().await;
        }
    }

    /// Waits until all requests are answered and all replies have left.
    pub(crate) async fn is_done(&self) {
        while self.unanswered.load(Ordering::SeqCst) > 0 || !self.is_sent() {
            self.moved.notified().await;
        }
    }

    /// Writes replies as they come, for as long as the client takes them. Returns the reason for
    /// the end.
    pub(crate) async fn write(&self, writer: &mut Writer) -> WriteError {
        loop {
            let Some(chunk) = self.next_chunk() else {
                self.filled.notified().await;
                continue;
            };
            if let Err(error) = self.write_chunk(writer, &chunk.bytes).await {
                return error;
            }
            self.budget.times().record(chunk.since.elapsed().as_nanos() as u64, chunk.timed_count);
            let bytes = chunk.bytes.len();
            drop(chunk);
            self.on_left(bytes);
        }
    }

    fn next_chunk(&self) -> Option<Chunk> {
        let mut unsent = self.unsent();
        let chunk = unsent.chunks.pop_front()?;
        unsent.writing_bytes = chunk.bytes.len();
        Some(chunk)
    }

    fn on_left(&self, bytes: usize) {
        self.unsent().writing_bytes = 0;
        self.give_back(bytes);
        self.slot.release();
        self.moved.notify_one();
    }

    async fn write_chunk(&self, writer: &mut Writer, mut bytes: &[u8]) -> Result<(), WriteError> {
        while !bytes.is_empty() {
            let count = self.write_some(writer, bytes).await?;
            self.taken_count.fetch_add(1, Ordering::SeqCst);
            self.moved.notify_one();
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Writes as much as the operating system takes, which is at least one byte.
    async fn write_some(&self, writer: &mut Writer, bytes: &[u8]) -> Result<usize, WriteError> {
        let mut written = pin!(async {
            let count = writer.write(bytes).await?;
            // The stream may hold back the end of a reply.
            if count == bytes.len() {
                writer.flush().await?;
            }
            Ok(count)
        });
        for _ in 0..STALLS_MAX {
            match timeout(STALL_MAX, &mut written).await {
                Ok(Ok(0)) => return Err(WriteError::Io(io::ErrorKind::WriteZero.into())),
                Ok(written) => return written.map_err(WriteError::Io),
                Err(_) if self.budget.is_short() => return Err(WriteError::InTheWay),
                Err(_) => {}
            }
        }
        Err(WriteError::Stalled)
    }

    /// Returns true after the end of the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.unsent().is_closed
    }

    /// Notes the end of the connection: discards unsent replies, and takes no further ones.
    pub(crate) fn close(&self) {
        let mut unsent = self.unsent();
        unsent.is_closed = true;
        let chunks = std::mem::take(&mut unsent.chunks);
        let writing_bytes = std::mem::take(&mut unsent.writing_bytes);
        drop(unsent);
        self.give_back(writing_bytes + chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>());
    }
}

/// Memory held by an answer of the store until the answer is in a frame. Given back when dropped.
#[derive(Debug)]
pub(crate) struct Held {
    mailbox: Arc<Mailbox>,
    bytes: usize,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.mailbox.budget.read.fetch_sub(self.bytes, Ordering::SeqCst);
        self.mailbox.give_back(self.bytes);
    }
}

/// The receiver of the answer to one request.
#[derive(Debug)]
pub(crate) struct Asker {
    mailbox: Arc<Mailbox>,
    correlation: u64,
    weight: usize,
    /// The client of the frontend that has forwarded the request.
    pub(crate) forwarded_for: Option<Arc<str>>,
}

impl Asker {
    /// The client, for the audit log.
    pub(crate) fn origin(&self) -> Origin {
        self.forwarded_for
            .as_deref()
            .and_then(Origin::labelled)
            .unwrap_or_else(|| self.mailbox.origin.clone())
    }

    /// The receiver for a request with this correlation number, from the connection of this
    /// mailbox.
    pub(crate) fn new(mailbox: Arc<Mailbox>, correlation: u64) -> Self {
        Self::weighing(mailbox, correlation, WEIGHT)
    }

    /// The same for a request that may wait for long, and costs little meanwhile.
    pub(crate) fn patient(mailbox: Arc<Mailbox>, correlation: u64) -> Self {
        Self::weighing(mailbox, correlation, 1)
    }

    fn weighing(mailbox: Arc<Mailbox>, correlation: u64, weight: usize) -> Self {
        mailbox.unanswered.fetch_add(weight, Ordering::SeqCst);
        mailbox.slot.engage();
        Self { mailbox, correlation, weight, forwarded_for: None }
    }

    /// Sends the answer. After the end of the connection it is discarded.
    pub(crate) fn answer(self, body: ClientReply) {
        let reply = ReplyFrame { correlation: self.correlation, body };
        self.mailbox.push(&Frame::Reply(reply));
    }

    /// Mailbox of the connection.
    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    /// Returns true after the end of the connection.
    pub(crate) fn is_gone(&self) -> bool {
        self.mailbox.is_closed()
    }
}

impl Drop for Asker {
    fn drop(&mut self) {
        self.mailbox.unanswered.fetch_sub(self.weight, Ordering::SeqCst);
        self.mailbox.slot.release();
        self.mailbox.moved.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::connection_limit::ConnectionLimit;
    use crate::net::frames::pipe;
    use kv_types::wire::Refusal;

    #[tokio::test]
    async fn client_has_memory_again_when_it_has_taken_its_replies() {
        let budget = Arc::new(MemoryBudget::new(256 << 20));
        let guard = ConnectionLimit::new(1).take().unwrap();
        let mailbox = Arc::new(Mailbox::new(
            1,
            Origin::local(),
            Arc::clone(&budget),
            Arc::clone(&guard.slot),
        ));
        let [mut node, mut client] = pipe(CHUNK_BYTES);
        for correlation in 0..3 {
            let reason = "x".repeat(SHARE_BYTES);
            let reply = ClientReply::Refused(Refusal::Malformed { reason });
            Asker::new(Arc::clone(&mailbox), correlation).answer(reply);
        }
        assert_eq!(mailbox.allowance(), Allowance::Nothing);
        let take = async {
            for correlation in 0..3 {
                assert!(!mailbox.is_sent());
                let frame = client.source.next_frame().await.unwrap();
                assert!(matches!(frame, Frame::Reply(reply) if reply.correlation == correlation));
            }
            mailbox.is_done().await;
        };
        tokio::select! {
            error = mailbox.write(&mut node.writer) => panic!("{error:?}"),
            () = take => {}
        }
        assert_eq!(mailbox.allowance(), Allowance::Any);
        assert_eq!(budget.held.load(Ordering::SeqCst), 0);
    }
}
