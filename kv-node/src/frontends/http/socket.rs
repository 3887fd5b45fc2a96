//! The socket of a client, who may take answers slowly, or leave before them.
//!
//! A client that reads little by little opens its window only after minutes, and looks like one that has stopped. So
//! neither is closed while there is enough for all.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::SILENCE_MAX;

/// Interval between two looks at whether a client that takes nothing is in the way.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Socket<F> {
    stream: Arc<TcpStream>,
    /// Returns true if slots or memory are running out.
    is_scarce: F,
    /// The next look, while the client takes nothing.
    stall: Option<Pin<Box<Sleep>>>,
}

impl<F> Socket<F> {
    pub(super) fn new(stream: TcpStream, is_scarce: F) -> Self {
        Self { stream: stream.into(), is_scarce, stall: None }
    }

    /// A function that returns true once the client has closed its side.
    pub(super) fn has_left(&self) -> impl Fn() -> bool + use<F> {
        let stream = Arc::downgrade(&self.stream);
        // The goodbye of TLS may lie unread before the end, which the socket reports all the same.
        let is_closed = |stream: Arc<TcpStream>| {
            stream
                .ready(Interest::READABLE)
                .now_or_never()
                .is_some_and(|ready| ready.map_or(true, Ready::is_read_closed))
        };
        move || stream.upgrade().is_none_or(is_closed)
    }
}

impl<F> AsyncRead for Socket<F> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.stream.poll_read_ready(context))?;
            match self.stream.try_read_buf(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result.map(drop)),
            }
        }
    }
}

impl<F: Fn() -> bool + Unpin> AsyncWrite for Socket<F> {
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, is_scarce, stall } = self.get_mut();
        while stream.poll_write_ready(context)?.is_ready() {
            match stream.try_write_vectored(parts) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => {
                    *stall = None;
                    return Poll::Ready(result);
                }
            }
        }
        let look = stall.get_or_insert_with(|| Box::pin(sleep(SILENCE_MAX)));
        loop {
            ready!(look.as_mut().poll(context));
            if is_scarce() {
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
            look.as_mut().reset(Instant::now() + LOOK_INTERVAL);
        }
    }

    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(SockRef::from(&*self.stream).shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::io::AsyncWriteExt as _;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn client_that_takes_nothing_stays_until_it_is_in_the_way() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let is_scarce = AtomicBool::new(false);
        let mut socket =
            Socket::new(listener.accept().await.unwrap().0, || is_scarce.load(Ordering::Relaxed));
        let (bytes, moment) = (vec![0; 1 << 20], Duration::from_millis(200));
        while timeout(moment, socket.write(&bytes)).await.is_ok() {}
        for (scarce, result) in [(false, None), (true, Some(ErrorKind::TimedOut))] {
            is_scarce.store(scarce, Ordering::Relaxed);
            // The time of patience is over.
            socket.stall = Some(Box::pin(sleep(Duration::ZERO)));
            assert_eq!(
                timeout(moment, socket.write_all(&bytes))
                    .await
                    .ok()
                    .map(|it| it.unwrap_err().kind()),
                result
            );
        }
        assert!(!socket.has_left()());
        drop(client);
    }
}
