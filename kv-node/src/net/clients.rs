//! Connections of clients, after the handshake.
//!
//! Requests are read one by one and go to the executor; their replies come back through a
//! [`Mailbox`]. A client's requests are read only while the core has budget and the client takes
//! its replies. There are limits on unanswered requests per connection, and on the bytes of large
//! requests, over all clients.
//!
//! A client of a newer release may send a request that this release does not know. Such a request
//! is refused at once, and the connection stays.
//!
//! A quiet connection is a task that waits without any buffer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kv_types::access::{Caller, Credentials};
use kv_types::wire::{
    ClientReply, ClientRequest, Context, Frame, Received, Refusal, ReplyFrame, RequestFrame,
    Unknown,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::net::connection_limit::{Slot, SlotGuard};
use crate::net::frames::{Connection, FrameSource, ReadError};
use crate::net::listener::malformed;
use crate::net::replies::{Asker, Mailbox, MemoryBudget, WriteError};
use crate::observe::counters::Counters;
use crate::runtime::shutdown::{self, Phase, Shutdown};
use crate::security::Visitor;

/// Time limit for a frame to arrive once it has begun, and for each further part of the frame.
const PART_DEADLINE: Duration = Duration::from_secs(30);
/// Size of such a part.
const PART_BYTES: usize = 1024 * 1024;
/// Requests beyond this size share one limit.
const SMALL_REQUEST_BYTES: usize = 64 * 1024;

/// The other side of a connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// True if it is part of a node, and is believed when it names its callers.
    pub(crate) is_node: bool,
    pub(crate) visitor: Visitor,
    pub(crate) credentials: Option<Credentials>,
}

impl Client {
    /// The caller of all its requests; none if each names its own.
    async fn caller(&mut self) -> Result<Option<Caller>, Refusal> {
        if self.is_node {
            return Ok(None);
        } else if self.visitor.origin.is_node && self.credentials.is_none() {
            return Ok(Some(Caller::Node));
        }
        match self.visitor.log_in(self.credentials.as_ref()).await {
            // The node may be one that waits to join, and has answers for anybody.
            Err(Refusal::NotReady) => Ok(Some(Caller::Nobody)),
            login => login.map(|login| Some(Caller::User(login))),
        }
    }

    /// Returns whether it may not even ask for the map.
    async fn is_stranger(&mut self) -> bool {
        let Ok(caller) = self.caller().await else { return true };
        let (login, access) =
            (caller.and_then(Caller::login), self.visitor.security.access.borrow());
        login.zip(access.as_ref()).is_some_and(|(login, access)| !access.is_admitted(login))
    }
}

/// A request of a client, with the address for its answer.
#[derive(Debug)]
pub(crate) struct Asked {
    /// Receiver of the answer.
    pub(crate) asker: Asker,
    /// The request.
    pub(crate) body: Box<ClientRequest>,
    /// Its context.
    pub(crate) context: Context,
    /// The time at which its first bytes were seen.
    pub(crate) since: Instant,
    /// The request's share of the budget for large requests. It is kept until the answer, so that further
    /// ones wait in their sockets, in order, and are not read only to be refused.
    pub(crate) share: Option<OwnedSemaphorePermit>,
}

/// State shared by all client connections.
#[derive(Debug)]
pub(crate) struct Clients {
    /// True while the core accepts requests.
    has_budget: watch::Receiver<bool>,
    /// To the executor.
    executor: mpsc::Sender<Asked>,
    counters: Arc<Counters>,
    reply_budget: Arc<MemoryBudget>,
    /// Bytes of large requests that are being read or are unanswered, and their limit.
    large_request_bytes: Arc<Semaphore>,
    large_bytes_max: usize,
    shutdown: Shutdown,
}

impl Clients {
    /// Clients whose requests go to `executor`, and whose replies share `reply_budget`.
    pub(crate) fn new(
        has_budget: watch::Receiver<bool>,
        executor: mpsc::Sender<Asked>,
        counters: Arc<Counters>,
        reply_budget: Arc<MemoryBudget>,
        large_bytes_max: usize,
        shutdown: Shutdown,
    ) -> Self {
        let large_request_bytes = Arc::new(Semaphore::new(large_bytes_max));
        Self {
            has_budget,
            executor,
            counters,
            reply_budget,
            large_request_bytes,
            large_bytes_max,
            shutdown,
        }
    }

    /// Serves a client until either side ends the connection, which has this number.
    ///
    /// # Errors
    /// [`ReadError`] if the connection fails or its client breaks the protocol.
    pub(crate) async fn serve(
        &self,
        (id, mut client): (u64, Client),
        mut connection: Connection,
        guard: SlotGuard,
    ) -> Result<(), ReadError> {
        let Some(_open) = self.shutdown.admit_native() else { return Ok(()) };
        let slot = Arc::clone(&guard.slot);
        let origin = client.visitor.origin.clone();
        let mailbox = Arc::new(Mailbox::new(id, origin, Arc::clone(&self.reply_budget), slot));
        let result = tokio::select! {
            biased;
            error = mailbox.write(&mut connection.writer) => self.undelivered(error),
            result = self.read_requests((&mut client, &mailbox), &guard.slot, &mut connection.source) => result,
        };
        // The refusal must stand between two frames: inside a frame the client could not tell it
        // from that frame.
        let reason = result.as_ref().err().and_then(malformed).filter(|_| mailbox.is_sent());
        mailbox.close();
        if let Some(reason) = reason {
            let body = ClientReply::Refused(Refusal::Malformed { reason });
            connection.send(&Frame::Reply(ReplyFrame { correlation: 0, body })).await?;
            connection.linger().await;
        } else if self.shutdown.has_reached(Phase::Closing) {
            Box::pin(shutdown::close(connection.into_stream())).await;
        }
        result
    }

    fn undelivered(&self, error: WriteError) -> Result<(), ReadError> {
        match error {
            WriteError::Io(error) => Err(error.into()),
            WriteError::Stalled => Err(ReadError::TooSlow),
            WriteError::InTheWay => {
                tracing::warn!(
                    "closing the connection of a client that is not reading its responses, to free memory"
                );
                self.counters.overflowed.add();
                Ok(())
            }
        }
    }

    /// Reads requests until the node stops or the connection makes way for another one.
    async fn read_requests(
        &self,
        (client, mailbox): (&mut Client, &Arc<Mailbox>),
        slot: &Slot,
        source: &mut FrameSource,
    ) -> Result<(), ReadError> {
        let mut has_budget = self.has_budget.clone();
        let mut closing = pin!(self.shutdown.reached(Phase::Closing));
        loop {
            tokio::select! {
                biased;
                // The client retries its unread requests elsewhere, with the same request ids.
                () = &mut closing => {
                    mailbox.is_done().await;
                    return Ok(());
                }
                // Requests that have arrived are answered before the connection makes way.
                result = source.wait() => result?,
                () = slot.wanted() => {
                    mailbox.is_done().await;
                    self.counters.displaced.add();
                    return Ok(());
                }
            }
            let since = Instant::now();
            // The order matters: a client that takes no replies, or a core without budget, must not
            // make this node hold a further request in memory.
            mailbox.is_ready_for_request().await;
            if has_budget.wait_for(|has_budget| *has_budget).await.is_err() {
                return Ok(());
            }
            // On the heap, so that a quiet connection does not carry the room for a request.
            if !Box::pin(self.forward_frame((client, mailbox), source, since)).await? {
                return Ok(());
            }
        }
    }

    /// Reads a frame and gives its requests to the executor. Returns false if the executor has ended.
    async fn forward_frame(
        &self,
        (client, mailbox): (&mut Client, &Arc<Mailbox>),
        source: &mut FrameSource,
        since: Instant,
    ) -> Result<bool, ReadError> {
        let (received, mut bytes) = self.read_request(client, source).await?;
        let requests = match received {
            Received::Known(Frame::LogIn(credentials)) if client.credentials.is_none() => {
                client.credentials = Some(credentials);
                return Ok(true);
            }
            Received::Known(frame) => frame.into_requests().ok_or(ReadError::Misplaced)?,
            Received::Unknown(unknown) => {
                self.counters.unknown_frames.add();
                refuse(mailbox, &unknown);
                return Ok(true);
            }
        };
        let caller: Result<Option<Caller>, Refusal> = client.caller().await;
        for (RequestFrame { correlation, body }, mut context) in requests {
            let new = if matches!(body, ClientRequest::Meeting { .. }) {
                Asker::patient
            } else {
                Asker::new
            };
            let mut asker = new(Arc::clone(mailbox), correlation);
            asker.forwarded_for = context.origin.take().filter(|_| client.is_node);
            match &caller {
                Ok(caller) => {
                    context.caller = Some(caller.or(context.caller).unwrap_or(Caller::Nobody))
                }
                // A client that has just revoked its own credential still asks whether all nodes know of that.
                Err(_)
                    if body == ClientRequest::Access && client.visitor.last_login().is_some() =>
                {
                    context.caller = client.visitor.last_login().map(Caller::User);
                }
                Err(refusal) => {
                    asker.answer(ClientReply::Refused(refusal.clone()));
                    continue;
                }
            }
            let asked = Asked { asker, body: Box::new(body), context, since, share: bytes.take() };
            if self.executor.send(asked).await.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn read_request(
        &self,
        client: &mut Client,
        source: &mut FrameSource,
    ) -> Result<(Received, Option<OwnedSemaphorePermit>), ReadError> {
        let size = timeout(PART_DEADLINE, source.next_size()).await;
        let size = size.map_err(|_| ReadError::TooSlow)??;
        // Small requests need no permit, so that large ones cannot hold them up.
        let bytes = if size > SMALL_REQUEST_BYTES {
            // A stranger must not take the memory for which the others wait.
            if client.is_stranger().await {
                return Err(ReadError::Misplaced);
            }
            let permits =
                u32::try_from(size.min(self.large_bytes_max)).map_err(|_| ReadError::Misplaced)?;
            let budget = Arc::clone(&self.large_request_bytes);
            budget.acquire_many_owned(permits).await.ok()
        } else {
            None
        };
        let parts = u32::try_from(size / PART_BYTES).unwrap_or(u32::MAX).saturating_add(1);
        let received = timeout(PART_DEADLINE * parts, source.receive()).await;
        Ok((received.map_err(|_| ReadError::TooSlow)??, bytes))
    }
}

/// Refuses a request of a newer release that this one does not know. The refusal ends the call.
fn refuse(mailbox: &Arc<Mailbox>, unknown: &Unknown) {
    let correlation = match unknown {
        Unknown::Request { correlation } => *correlation,
        Unknown::Peer { .. } | Unknown::Other => 0,
    };
    let reason = concat!(
        "this node runs release ",
        env!("CARGO_PKG_VERSION"),
        ", which is older than the client and does not support this request; nothing was changed, upgrade the nodes"
    );
    let refusal = Refusal::InvalidStep { reason: reason.to_owned() };
    Asker::new(Arc::clone(mailbox), correlation).answer(ClientReply::Refused(refusal));
}
