//! Graceful shutdown: hand over leadership, answer the requests in flight, and close the connections.
//!
//! The frontends are clients of the native port, so that port closes last. Each [`Phase`] ends as soon as its work is
//! done, and at the latest at a deadline that leaves time to close the store before [`stop`](super::stop) ends the
//! process.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// The deadlines of the phases, counted from the signal.
const DRAINING_END: Duration = Duration::from_millis(800);
const CANCELLING_END: Duration = Duration::from_millis(1_150);
const CLOSING_END: Duration = Duration::from_millis(1_300);
/// How long a client must be silent before its socket is closed. A pooled connection never closes its own side.
const QUIET: Duration = Duration::from_millis(50);

/// The progress of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Running,
    /// Readiness fails and leadership moves. The frontends finish the requests that they have, and take no more.
    Draining,
    /// The frontends cancel the requests that have not started, or that wait for a leader or a lock.
    Cancelling,
    /// The native port finishes the requests that it has, and takes no more.
    Closing,
}

/// A handle to the shutdown of a process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    phase: watch::Sender<Phase>,
    /// These channels carry nothing: each open connection holds a receiver.
    frontend_connections: watch::Sender<()>,
    native_connections: watch::Sender<()>,
    is_whole_cluster: bool,
}

/// Delays the shutdown until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    _receiver: watch::Receiver<()>,
}

impl Shutdown {
    /// A shutdown for all nodes of a cluster to share. They keep their leaderships, and each waits for the connections
    /// of all, whose requests still need a quorum.
    pub(crate) fn of_whole_cluster() -> Self {
        Self { is_whole_cluster: true, ..Self::default() }
    }

    pub(crate) fn has_reached(&self, phase: Phase) -> bool {
        *self.phase.borrow() >= phase
    }

    pub(crate) async fn reached(&self, phase: Phase) {
        // This cannot fail, because `self` has a sender.
        _ = self.phase.subscribe().wait_for(|current| *current >= phase).await;
    }

    /// Runs `work`, but drops it and returns none once `phase` has begun.
    pub(crate) async fn before<T>(&self, phase: Phase, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.reached(phase) => None,
            result = work => Some(result),
        }
    }

    /// Registers a Redis or HTTP connection; none if it is too late to serve it.
    pub(crate) fn admit_frontend(&self) -> Option<ConnectionGuard> {
        self.admit(&self.frontend_connections, Phase::Draining)
    }

    /// Registers the connection of a native client; none if it is too late to serve it.
    pub(crate) fn admit_native(&self) -> Option<ConnectionGuard> {
        self.admit(&self.native_connections, Phase::Closing)
    }

    fn admit(&self, connections: &watch::Sender<()>, end: Phase) -> Option<ConnectionGuard> {
        // Register first, so that a shutdown that begins on another thread cannot miss an admitted connection.
        let guard = ConnectionGuard { _receiver: connections.subscribe() };
        (!self.has_reached(end)).then_some(guard)
    }

    /// Goes through all phases. The executor must keep running meanwhile.
    pub(crate) async fn run(&self, handovers: &mpsc::Sender<watch::Sender<bool>>) {
        let began = Instant::now();
        self.enter(Phase::Draining);
        let (report, mut handed_over) = watch::channel(self.is_whole_cluster);
        if !self.is_whole_cluster {
            // The queue has room for this one request.
            _ = handovers.try_send(report);
        }
        _ = timeout_at(began + DRAINING_END, self.frontend_connections.closed()).await;
        self.enter(Phase::Cancelling);
        _ = timeout_at(began + CANCELLING_END, self.frontend_connections.closed()).await;
        if timeout_at(began + CANCELLING_END, handed_over.wait_for(|is_done| *is_done))
            .await
            .is_err()
        {
            tracing::warn!(
                "leadership was not handed over in time; the remaining nodes will hold an election"
            );
        }
        self.enter(Phase::Closing);
        let closed = async {
            tokio::join!(self.native_connections.closed(), self.frontend_connections.closed())
        };
        if timeout_at(began + CLOSING_END, closed).await.is_err() {
            tracing::warn!(
                "closing connections that are still busy; their requests may or may not take effect"
            );
        }
    }

    fn enter(&self, phase: Phase) {
        self.phase.send_modify(|current| *current = phase.max(*current));
    }
}

/// Closes a connection during a shutdown. Input is discarded until the client falls silent, because closing a socket
/// with unread input resets the connection, which destroys the responses that are still on their way.
pub(crate) async fn close(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    _ = stream.shutdown().await;
    let mut discarded: Vec<u8> = vec![0; 4_096];
    while let Ok(Ok(1..)) = timeout(QUIET, stream.read(&mut discarded)).await {}
}
