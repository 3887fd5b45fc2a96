//! Which certificates count as nodes, and for how long an open connection is trusted.
//!
//! TLS checks a certificate only in the handshake. So every connection that has shown one, incoming or outgoing, is
//! wrapped in a stream that fails once the certificate expires or its CA is removed. No port needs code for that.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use kv_client::tls::{PeerCheck, Stream, explain};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::passwords::locked;
use super::x509::{self, Match};

/// The reason for which a certificate is rejected as a node's.
pub(super) const NOT_A_NODE: &str = "this certificate lacks the node name, so it is valid only for a \
     client; a wildcard counts only with --tls-allow-wildcard";

/// The open connections that rely on a certificate.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) node_name: ServerName<'static>,
    pub(super) allows_wildcard: bool,
    open: Mutex<Vec<Weak<Peer>>>,
}

#[derive(Debug, Default)]
struct Peer {
    chain: Vec<CertificateDer<'static>>,
    /// The last second for which the chain is known to be valid. It starts at zero, because the CAs may have changed
    /// during the handshake.
    valid_until: AtomicU64,
    is_revoked: AtomicBool,
    /// Different tasks may read and write.
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Trust {
    pub(super) fn new(node_name: ServerName<'static>, allows_wildcard: bool) -> Self {
        Self { node_name, allows_wildcard, open: Mutex::default() }
    }

    /// A company's CA may give `*.example.com` to any web server, so by default only the exact name counts.
    pub(super) fn is_node(&self, certificate: &CertificateDer<'_>) -> bool {
        x509::name_match(certificate, &self.node_name)
            .is_some_and(|kind| kind == Match::Exact || self.allows_wildcard)
    }

    /// Ties a stream to the validity of a chain, which must not be empty.
    pub(super) fn watch(
        &self,
        chain: Vec<CertificateDer<'static>>,
        stream: Box<dyn Stream>,
    ) -> Box<dyn Stream> {
        let peer = Arc::new(Peer { chain, ..Peer::default() });
        locked(&self.open).push(Arc::downgrade(&peer));
        Box::new(Revocable { stream, peer })
    }

    /// Closes the connections whose handshakes would fail now. A node's certificate is also valid for a client, so one
    /// verifier serves both directions.
    pub(super) fn review(&self, verifier: &dyn ClientCertVerifier, is_new: bool) {
        locked(&self.open)
            .retain(|peer| peer.upgrade().is_some_and(|peer| !peer.is_revoked.load(SeqCst)));
        // Verifying is slow, so it happens outside the lock.
        let open: Vec<Arc<Peer>> = locked(&self.open).iter().filter_map(Weak::upgrade).collect();
        let now = UnixTime::now();
        for peer in
            open.iter().filter(|peer| is_new || peer.valid_until.load(SeqCst) < now.as_secs())
        {
            let expiries =
                peer.chain.iter().filter_map(x509::expiry).filter(|at| *at >= now.as_secs());
            peer.valid_until.store(expiries.min().unwrap_or(0), SeqCst);
            if let Err(error) = verifier.verify_client_cert(&peer.chain[0], &peer.chain[1..], now) {
                let name: String = x509::common_names(&peer.chain[0]).join(", ");
                tracing::warn!(
                    "closing a connection that uses the certificate of {name:?}: {}",
                    explain(&error)
                );
                peer.is_revoked.store(true, SeqCst);
                peer.reader.wake();
                peer.writer.wake();
            }
        }
    }
}

impl PeerCheck for Trust {
    fn admit(
        &self,
        chain: Vec<CertificateDer<'static>>,
        stream: Box<dyn Stream>,
    ) -> io::Result<Box<dyn Stream>> {
        match chain.first().is_some_and(|certificate| self.is_node(certificate)) {
            true => Ok(self.watch(chain, stream)),
            false => Err(io::Error::other(NOT_A_NODE)),
        }
    }
}

impl Peer {
    fn check(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<()> {
        waker.register(context.waker());
        match self.is_revoked.load(SeqCst) {
            true => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "its certificate is no longer valid",
            )),
            false => Ok(()),
        }
    }
}

struct Revocable {
    stream: Box<dyn Stream>,
    peer: Arc<Peer>,
}

impl AsyncRead for Revocable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.peer.check(&self.peer.reader, context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.peer.check(&self.peer.writer, context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.peer.check(&self.peer.writer, context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
