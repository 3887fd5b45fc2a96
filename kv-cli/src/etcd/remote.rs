//! A blocking gRPC client for an etcd cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use kv_client::tls::Stream;
use kv_etcd::grpc::{self, Message};
use kv_etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use kv_etcd::{Code, Status};
use percent_encoding::{percent_decode, percent_decode_str};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::args::SourceTls;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::notation;
use crate::redis::{Tls, explained};
use crate::verify::Unsuccessful;

const RESPONSE_BYTES_MAX: usize = 1 << 30;
const WINDOW_BYTES: u32 = 4 << 20;

/// A client that moves on to the next endpoint after a failure. It is not `Debug`, because it has a password.
pub(crate) struct Remote {
    runtime: Arc<Runtime>,
    /// The one in use comes first.
    endpoints: Vec<(String, Option<Tls>)>,
    login: Option<AuthenticateRequest>,
    time_limit: Duration,
    connection: Option<Connection>,
}

struct Connection {
    sender: SendRequest<Bytes>,
    origin: String,
    token: Option<String>,
}

fn lost(error: impl ToString) -> Status {
    Status::new(Code::UNAVAILABLE, error.to_string())
}

impl Remote {
    /// Parses a URL. *Nothing is contacted.*
    pub(crate) fn new(url: &str, args: &SourceTls, time_limit: Duration) -> Result<Self, Failure> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        if scheme == "etcd" && (args.source_ca.is_some() || args.source_cert.is_some()) {
            return Err(Failure::Usage(
                "--source-ca and --source-cert need an etcds:// URL".into(),
            ));
        }
        let (login, places) = rest.rsplit_once('@').unwrap_or(("", rest));
        let endpoint = |place: &str| {
            let (host, port) =
                place.rsplit_once(':').filter(|_| !place.ends_with(']')).unwrap_or((place, "2379"));
            if host.is_empty() || host.contains(['?', ' ', '/']) || port.parse::<u16>().is_err() {
                let form: &str = "expected etcd://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]...], or etcds:// for TLS";
                return Err(Failure::Usage(format!("the server's address is invalid; {form}")));
            }
            Ok((
                format!("{host}:{port}"),
                (scheme == "etcds").then(|| Tls::new(host, args)).transpose()?,
            ))
        };
        let endpoints: Vec<_> =
            places.trim_end_matches('/').split(',').map(endpoint).collect::<Result<_, _>>()?;
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login: Option<AuthenticateRequest> =
            (!login.is_empty()).then(|| match login.split_once(':') {
                Some((name, password)) => {
                    AuthenticateRequest { name: decoded(name), password: decoded(password) }
                }
                None => AuthenticateRequest {
                    name: decoded(login),
                    password: std::env::var("ETCDCTL_PASSWORD").unwrap_or_default(),
                },
            });
        Ok(Self {
            runtime: Builder::new_current_thread().enable_all().build()?.into(),
            endpoints,
            login,
            time_limit,
            connection: None,
        })
    }

    /// Spreads the clients of a test over the endpoints.
    pub(crate) fn for_client(mut self, number: usize) -> Self {
        let first = number % self.endpoints.len();
        self.endpoints.rotate_left(first);
        self
    }

    /// Clients that each use only one of the endpoints.
    pub(crate) fn one_for_each_server(self) -> Vec<Self> {
        let Self { runtime, endpoints, login, time_limit, .. } = self;
        let client = |endpoint| Self {
            runtime: Arc::clone(&runtime),
            endpoints: vec![endpoint],
            login: login.clone(),
            time_limit,
            connection: None,
        };
        endpoints.into_iter().map(client).collect()
    }

    /// Calls a method such as `KV/Range`. The request is sent at most once.
    pub(super) fn call<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Unsuccessful> {
        let (runtime, mut was_sent): (Arc<Runtime>, bool) = (Arc::clone(&self.runtime), false);
        let result: Result<Bytes, Status> =
            runtime.block_on(self.exchange(method, grpc::frame(request), &mut was_sent));
        result.and_then(grpc::decode).map_err(|status| {
            let code: ExitCode = if status.code == Code::UNAVAILABLE {
                ExitCode::Unreachable
            } else {
                ExitCode::Usage
            };
            let what: String = format!(
                "the etcd server {}: {}",
                self.endpoints[0].0,
                notation::escaped(&status.message)
            );
            self.endpoints.rotate_left(1);
            Unsuccessful {
                may_have_applied: was_sent,
                failure: Failure::Dropped { what, code }.into(),
            }
        })
    }

    async fn exchange(
        &mut self,
        method: &str,
        request: Vec<u8>,
        was_sent: &mut bool,
    ) -> Result<Bytes, Status> {
        let late = |_| lost("timed out");
        let mut untried: usize = self.endpoints.len();
        let connection: Connection = loop {
            if let Some(connection) = self.connection.take() {
                break connection;
            }
            untried -= 1;
            match timeout(self.time_limit, self.connect()).await.map_err(late).flatten() {
                Err(_) if untried > 0 => self.endpoints.rotate_left(1),
                result => break result?,
            }
        };
        *was_sent = true;
        let response: Bytes =
            timeout(self.time_limit, connection.call(method, request)).await.map_err(late)??;
        self.connection = Some(connection);
        Ok(response)
    }

    async fn connect(&self) -> Result<Connection, Status> {
        let (address, tls) = &self.endpoints[0];
        let socket: TcpStream = TcpStream::connect(address).await.map_err(lost)?;
        socket.set_nodelay(true).map_err(lost)?;
        let (scheme, stream): (&str, Box<dyn Stream>) = match tls {
            None => ("http", Box::new(socket)),
            Some(Tls { config, name }) => {
                let mut config = rustls::ClientConfig::clone(config);
                config.alpn_protocols = vec!["h2".into()];
                let handshake = tokio_rustls::TlsConnector::from(Arc::new(config))
                    .connect(name.clone(), socket);
                ("https", Box::new(handshake.await.map_err(|error| lost(explained(error)))?))
            }
        };
        let mut http = h2::client::Builder::new();
        http.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, driver) = http.handshake(stream).await.map_err(lost)?;
        tokio::spawn(driver);
        let mut connection =
            Connection { sender, origin: format!("{scheme}://{address}"), token: None };
        if let Some(login) = &self.login {
            connection.token = match connection.call("Auth/Authenticate", grpc::frame(login)).await
            {
                Err(status) if status == Status::AUTH_DISABLED => None,
                response => Some(grpc::decode::<AuthenticateResponse>(response?)?.token),
            };
        }
        Ok(connection)
    }
}

impl Connection {
    async fn call(&self, method: &str, message: Vec<u8>) -> Result<Bytes, Status> {
        let broken = |error: h2::Error| {
            lost(format!(
                "{error}; if this persists, check etcd:// or etcds://, and the certificates"
            ))
        };
        let mut request = Request::post(format!("{}/etcdserverpb.{method}", self.origin));
        request = request.header("content-type", grpc::CONTENT_TYPE).header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let mut sender: SendRequest<Bytes> = self.sender.clone().ready().await.map_err(broken)?;
        let (response, mut upload) =
            sender.send_request(request.body(()).map_err(lost)?, false).map_err(broken)?;
        upload.send_data(message.into(), true).map_err(broken)?;
        let ((head, mut body), mut received) =
            (response.await.map_err(broken)?.into_parts(), BytesMut::new());
        check(&head.headers)?;
        while let Some(chunk) = body.data().await.transpose().map_err(broken)? {
            body.flow_control().release_capacity(chunk.len()).map_err(broken)?;
            received.extend_from_slice(&chunk);
            if received.len() > RESPONSE_BYTES_MAX {
                return Err(Status::new(Code::EXHAUSTED, "a response exceeds 1 GiB"));
            }
        }
        check(&body.trailers().await.map_err(broken)?.unwrap_or_default())?;
        grpc::unframe(&mut received, RESPONSE_BYTES_MAX)
            .ok()
            .flatten()
            .ok_or_else(|| lost("the response is not gRPC"))
    }
}

fn check(headers: &HeaderMap) -> Result<(), Status> {
    let text = |name: &str| {
        Some(percent_decode(headers.get(name)?.as_bytes()).decode_utf8_lossy().into_owned())
    };
    match text("grpc-status").map(|code| code.parse().map_or(Code::UNKNOWN, Code)) {
        None | Some(Code::OK) => Ok(()),
        Some(code) => Err(Status::new(code, text("grpc-message").unwrap_or_default())),
    }
}
