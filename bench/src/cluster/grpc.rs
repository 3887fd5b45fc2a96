//! A minimal gRPC client, with the messages and framing of kv-etcd.
//!
//! etcd is measured through this and not through a client library so that it is not held back by
//! one: a call is one stream with one message each way, and clones of a [`Connection`] share it
//! without a queue of their own.

use anyhow::{Context as _, Error, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use kv_etcd::grpc::{self, Message};
use tokio::net::TcpStream;

/// Room for answers per stream and per connection, so that flow control never slows them down.
const WINDOW_BYTES: u32 = 16 << 20;

/// A connection to a server. Clones share it.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Bytes>,
    /// `http://HOST:PORT`.
    origin: String,
}

impl Connection {
    /// Connects to `address`, with a task of its own on the current runtime.
    pub async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream)
            .await?;
        // Whoever calls notices when it has ended.
        tokio::spawn(connection);
        Ok(Self { sender, origin: format!("http://{address}") })
    }

    /// Calls a method, given as `/SERVICE/METHOD`, and returns the message of its answer.
    pub async fn call<T: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<T> {
        grpc::decode(self.call_encoded(method, request).await?).map_err(Error::msg)
    }

    /// Like [`Connection::call`], for a caller that does not spend CPU time on a response that it does not need.
    pub async fn call_encoded(&self, method: &str, request: &impl Message) -> Result<Bytes> {
        let (response, mut stream) = self.begin(method).await?;
        stream.send_data(grpc::frame(request).into(), true)?;
        let response = response.await?;
        ensure!(response.status().is_success(), "HTTP status {}", response.status());
        check_status(response.headers())?;
        let mut body = response.into_body();
        let mut received = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            received.extend_from_slice(&chunk);
        }
        if let Some(trailers) = body.trailers().await? {
            check_status(&trailers)?;
        }
        take_message(&mut received)?.context("a response has no message")
    }

    /// Calls a method that goes on answering.
    pub async fn stream(&self, method: &str, messages: &[impl Message]) -> Result<Stream> {
        let (response, mut requests) = self.begin(method).await?;
        for message in messages {
            requests.send_data(grpc::frame(message).into(), false)?;
        }
        Ok(Stream {
            body: response.await?.into_body(),
            received: BytesMut::new(),
            _requests: requests,
        })
    }

    async fn begin(&self, method: &str) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let request = Request::post(format!("{}{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        Ok(self.sender.clone().ready().await?.send_request(request, false)?)
    }
}

/// The answers of a call that has no end.
pub struct Stream {
    body: RecvStream,
    received: BytesMut,
    _requests: SendStream<Bytes>,
}

impl Stream {
    /// The next message.
    pub async fn next<T: Message + Default>(&mut self) -> Result<T> {
        loop {
            if let Some(message) = take_message(&mut self.received)? {
                return grpc::decode(message).map_err(Error::msg);
            }
            let chunk: Bytes = self.body.data().await.context("a stream has ended")??;
            self.body.flow_control().release_capacity(chunk.len())?;
            self.received.extend_from_slice(&chunk);
        }
    }
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    match headers.get("grpc-status") {
        Some(status) if status != "0" => {
            let text = headers.get("grpc-message").map(|text| text.to_str().unwrap_or_default());
            bail!("gRPC status {}: {}", status.to_str()?, text.unwrap_or_default())
        }
        _ => Ok(()),
    }
}

/// Removes the first message, if it is complete.
fn take_message(received: &mut BytesMut) -> Result<Option<Bytes>> {
    grpc::unframe(received, usize::MAX).map_err(Error::msg)
}
