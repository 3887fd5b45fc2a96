//! The response of a frontend while its node has not joined a cluster, or does not know the users yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::ACCEPT_PAUSE;
use super::http::HEAD_BYTES_MAX;
use super::http::events::{MEDIA_TYPE, RECONNECT};
use crate::net::frames::linger;
use crate::security::{Origin, Port, Security};

/// A normal start is quicker than this, and its first clients just wait in the backlog.
const GRACE: Duration = Duration::from_secs(2);
/// The time limit of a connection, and the most connections at a time.
const DEADLINE: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: usize = 128;
const REASON: &str = "this node has not joined its cluster yet; retry, or use another node";

/// Rejects all clients until the future is dropped.
pub(super) async fn reject(listener: &TcpListener, port: Port, security: &Arc<Security>) -> ! {
    sleep(GRACE).await;
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
        let response = respond(socket, Origin::plain(from, port), Arc::clone(security));
        tokio::spawn(async move { drop((timeout(DEADLINE, response).await, slot)) });
    }
}

async fn respond(socket: TcpStream, origin: Origin, security: Arc<Security>) -> Option<()> {
    let (mut stream, origin) = security.accept(socket, origin, |socket| socket).await?;
    // Some clients treat a response before their request as a protocol error.
    stream.read_u8().await.ok()?;
    let response: String = match origin.port {
        Port::Redis => format!("-CLUSTERDOWN {REASON}\r\n"),
        // A browser's `EventSource` would never reconnect after a 503.
        _ if accepts_events(&mut stream).await => format!(
            "HTTP/1.1 200 OK\r\nConnection: close\r\nCache-Control: no-cache\r\n\
             Content-Type: {MEDIA_TYPE}\r\nContent-Length: {}\r\n\r\n{RECONNECT}",
            RECONNECT.len()
        ),
        _ => {
            let body: String =
                match origin.port {
 Port::Etcd => serde_json::json!({ "error": REASON, "message": REASON, "code": kv_etcd::Code::UNAVAILABLE.0 }),
 _ => serde_json::json!({ "error": "unavailable", "message": REASON, "changed": "no" }),
}.to_string();
            format!(
                "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\n\
                 Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
        }
    };
    stream.write_all(response.as_bytes()).await.ok()?;
    linger(stream).await;
    Some(())
}

/// Reads the rest of a request's head, and returns whether it is a watch that asks for server-sent events.
async fn accepts_events(stream: impl AsyncRead + Unpin) -> bool {
    let mut lines = BufReader::new(stream.take(HEAD_BYTES_MAX as u64)).lines();
    if !matches!(lines.next_line().await, Ok(Some(line)) if line.contains(" /v1/watch")) {
        return false;
    }
    while let Ok(Some(line)) = lines.next_line().await
        && let Some((name, value)) = line.split_once(':')
    {
        if name.eq_ignore_ascii_case("accept") && value.contains(MEDIA_TYPE) {
            return true;
        }
    }
    false
}
