//! Connections over TCP: to any address of a name, or by way of another node.
//!
//! The map names each member by the address at which the others reach it. A client behind a published port, a
//! port-forward or a load balancer reaches only its endpoints. So it asks the node there to *relay*: to connect to the
//! member, and pass bytes on in both directions. TLS and logins still go from end to end.
//! The router also chooses a relay when a leader that was reachable no longer is.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use kv_types::connection::ATTEMPT_INTERVAL;
use kv_types::id::Address;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// Time limit of dialling and handshake together; after that another node is worth a try.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The first byte of a line that asks for a relay, with the address behind it; and the answer if there is one.
pub const RELAY: u8 = b'>';
/// The head start of a direct connection.
const DIRECT_FIRST: Duration = Duration::from_millis(50);
/// The longest wait for a relay. The router tries other nodes only after it.
const RELAY_PATIENCE: Duration = Duration::from_secs(1);

/// Connects to all addresses of a name side by side, so that a silent one hides no other. TCP waits longer and longer
/// between two attempts of its own, so further attempts are started beside the first.
///
/// # Errors
/// If all addresses refuse.
pub async fn connect(address: &Address) -> io::Result<TcpStream> {
    connect_to_any(lookup_host(&address.0).await?.collect()).await
}

async fn connect_to_any(mut left: VecDeque<SocketAddr>) -> io::Result<TcpStream> {
    let (mut attempts, mut failure) =
        (JoinSet::new(), io::Error::other("the host name did not resolve to an address"));
    while let Some(&next) = left.front() {
        left.rotate_left(1);
        attempts.spawn(async move { (next, TcpStream::connect(next).await) });
        if let Ok(Some(ended)) =
            timeout(ATTEMPT_INTERVAL / left.len() as u32, attempts.join_next()).await
        {
            match ended.map_err(io::Error::other)? {
                (_, Ok(stream)) => return stream.set_nodelay(true).map(|()| stream),
                (failed, Err(error)) => {
                    left.retain(|it| *it != failed);
                    failure = error;
                }
            }
        }
    }
    Err(failure)
}

/// Connects to the member at `address` through the node at `via`.
pub(crate) async fn relay(via: Address, address: Address) -> Option<TcpStream> {
    let ask = async {
        let mut stream: TcpStream = connect(&via).await.ok()?;
        stream.write_all(format!("{}{address}\n", char::from(RELAY)).as_bytes()).await.ok()?;
        (stream.read_u8().await.ok()? == RELAY).then_some(stream)
    };
    timeout(RELAY_PATIENCE, ask).await.ok()?
}

/// The ways of one client to the members.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    endpoints: Vec<Address>,
    /// True once a member that is no endpoint was reached directly. One that is not reached is down then.
    is_direct: AtomicBool,
    /// The milliseconds that the last connection took to be made.
    last_millis: AtomicU64,
}

impl Routes {
    /// Ways that may lead through these endpoints.
    pub(crate) fn through(endpoints: Vec<Address>) -> Self {
        Self { endpoints, ..Self::default() }
    }

    /// Connects. An address that has failed before gets little more time than the last connection took: a member that
    /// has moved leaves silence behind, and each such address would cost a call a whole attempt of the router.
    pub(crate) async fn connect(
        self: Arc<Self>,
        address: Address,
        has_failed: bool,
    ) -> io::Result<TcpStream> {
        let patience: Duration =
            ATTEMPT_INTERVAL + 4 * Duration::from_millis(self.last_millis.load(Relaxed));
        let timed = async move {
            let began = Instant::now();
            let stream: TcpStream = self.by_quicker_way(&address).await?;
            self.last_millis.store(began.elapsed().as_millis() as u64, Relaxed);
            Ok(stream)
        };
        if !has_failed {
            return timed.await;
        }
        // The attempt goes on, so that the next one has more time if the network has become slow.
        match timeout(patience, tokio::spawn(timeout(OPEN_TIMEOUT, timed))).await {
            Ok(Ok(Ok(ended))) => ended,
            _ => Err(io::Error::new(io::ErrorKind::TimedOut, "timed out")),
        }
    }

    /// An error is that of the direct way.
    async fn by_quicker_way(&self, address: &Address) -> io::Result<TcpStream> {
        if self.endpoints.is_empty()
            || self.endpoints.contains(address)
            || self.is_direct.load(Relaxed)
        {
            return connect(address).await;
        }
        let relayed = async {
            sleep(DIRECT_FIRST).await;
            self.relay(address).await
        };
        let direct: io::Result<TcpStream> = tokio::select! {
            direct = connect(address) => direct,
            Some(stream) = relayed => return Ok(stream),
        };
        match direct {
            Ok(stream) => {
                self.is_direct.store(true, Relaxed);
                Ok(stream)
            }
            Err(error) => self.relay(address).await.ok_or(error),
        }
    }

    async fn relay(&self, address: &Address) -> Option<TcpStream> {
        let ask = |endpoint: &Address| relay(endpoint.clone(), address.clone());
        let mut attempts: JoinSet<_> = self.endpoints.iter().map(ask).collect();
        loop {
            if let Ok(Some(stream)) = attempts.join_next().await? {
                return Some(stream);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_silent_address_hides_no_other() {
        // The system ignores further connections while the queue of a listener is full.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (silent, open) =
            (socket.listen(0).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let addresses: [SocketAddr; 2] = [&silent, &open].map(|it| it.local_addr().unwrap());
        let _waiting = TcpStream::connect(addresses[0]).await.unwrap();
        let stream = timeout(Duration::from_secs(30), connect_to_any(addresses.into()))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
        let again = Arc::<Routes>::default().connect(Address(addresses[0].to_string()), true);
        assert_eq!(
            timeout(Duration::from_secs(30), again).await.unwrap().unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
