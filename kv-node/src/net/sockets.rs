//! Connections over TCP: how they are made, and the options of their sockets.
//!
//! Listeners aside, nothing else in this program knows that a [`Connection`] runs over TCP.

use std::io;
use std::time::Duration;

use kv_client::dial;
use kv_client::tls::Tls;
use kv_types::id::Address;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::net::frames::Connection;
use crate::runtime::system;

/// Silence after which the operating system begins to probe the other side.
const QUIET_MAX: Duration = Duration::from_secs(20);
/// Interval between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of unanswered probes after which the other side counts as gone.
const PROBES_MAX: u32 = 4;
/// Limit of unsent bytes in the operating system, per connection, beside those on their way: memory
/// that this process does not count.
const SENDING_BYTES_MAX: u32 = 128 * 1024;

/// Sets the options of an accepted connection: the operating system buffers little, and notices when the other side is
/// gone.
///
/// # Errors
/// If the connection has ended already.
pub(crate) fn tune(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(QUIET_MAX)
        .with_interval(PROBE_INTERVAL)
        .with_retries(PROBES_MAX);
    socket.set_tcp_keepalive(&keepalive)?;
    system::limit_unsent(stream, SENDING_BYTES_MAX)?;
    stream.set_nodelay(true)
}

/// The address of a node, with the means to use TLS there if this node has them.
pub(crate) type Target<'a> = (&'a Address, Option<&'a Tls>);

/// A new connection for a few questions.
///
/// # Errors
/// If nothing at the address accepts it.
pub(crate) async fn connect((address, tls): Target<'_>) -> io::Result<Connection> {
    over(tls, || dial::connect(address)).await
}

/// A new connection that is to last. The operating system ends it when sent bytes stay undelivered for too long.
///
/// # Errors
/// If nothing at the address accepts it.
pub(crate) async fn connect_for_long((address, tls): Target<'_>) -> io::Result<Connection> {
    over(tls, || dial_for_long(address)).await
}

async fn over<F>(tls: Option<&Tls>, dial: impl Fn() -> F) -> io::Result<Connection>
where
    F: Future<Output = io::Result<TcpStream>>,
{
    Ok(Connection::over(match tls {
        Some(tls) => tls.connect(dial).await?,
        None => Box::new(dial().await?),
    }))
}

async fn dial_for_long(address: &Address) -> io::Result<TcpStream> {
    let stream: TcpStream = dial::connect(address).await?;
    system::limit_undelivered(&stream).map(|()| stream)
}
