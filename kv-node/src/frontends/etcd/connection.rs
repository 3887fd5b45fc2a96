//! A client's connection, and the users of its requests.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kv_client::Client;
use kv_etcd::messages::{AuthenticateRequest, AuthenticateResponse, ResponseHeader};
use kv_etcd::{Permissions, Replica, Result, Session, Status};
use kv_types::access::{Access, Act, Caller, Credentials, Login, Right};
use kv_types::op::KeyRange;
use kv_types::revision::KEYSPACE;
use kv_types::wire::Refusal;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::wire::Unsent;
use super::{CALLS_MAX, Server, calls, tokens};
use crate::frontends::http::{HEAD_BYTES_MAX, SILENCE_MAX};
use crate::runtime::shutdown::{self, Phase};
use crate::security::{Origin, Port, Visitor, credentials_in};

/// The flow control windows. h2 counts each small frame as 256 bytes, and closes the connection if they exceed half of
/// its window. A stream that is full of keepalive requests must stay below that.
const STREAM_WINDOW: u32 = 128 * 1024;
const CONNECTION_WINDOW: u32 = 128 * STREAM_WINDOW;
/// How often a connection is checked for responses that its client does not take.
const STALL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Connection {
    pub(super) server: Arc<Server>,
    pub(super) unsent: Arc<Unsent>,
    client: Client,
    origin: Origin,
    visitor: Mutex<Visitor>,
}

pub(super) async fn serve(server: Arc<Server>, socket: TcpStream, origin: Origin) -> Option<()> {
    let (security, shutdown) =
        (Arc::clone(&server.frontend.security), server.frontend.availability.shutdown.clone());
    let (stream, origin) = Box::pin(security.accept(socket, origin, |socket| socket)).await?;
    let mut stream = BufReader::with_capacity(64, stream);
    // HTTP/2 begins with the method PRI.
    let is_http2: bool =
        timeout(SILENCE_MAX, stream.fill_buf()).await.ok()?.ok()?.starts_with(b"PR");
    let _open = shutdown.admit_frontend()?;
    let (label, own) =
        (security.label(Port::Etcd, || Some(origin.address.to_string())), shutdown.clone());
    let client: Client = server
        .client
        .with_origin(label)
        .with_leader_wait(server.leader_wait, move || own.has_reached(Phase::Cancelling));
    let visitor = Mutex::new(Visitor::new(security, origin.clone()));
    let this = Arc::new(Connection { server, unsent: Arc::default(), client, origin, visitor });
    let service = service_fn(|request| {
        let response = Box::pin(calls::respond(Arc::clone(&this), request));
        async { Ok::<_, !>(response.await) }
    });
    let io = TokioIo::new(&mut stream);
    if is_http2 {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .keep_alive_interval(2 * SILENCE_MAX)
            .keep_alive_timeout(2 * SILENCE_MAX);
        http.initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        // At HTTP/2's own limit a client would wait silently, so ours comes first.
        http.max_concurrent_streams(CALLS_MAX + 100)
            .max_pending_accept_reset_streams(CALLS_MAX as usize);
        this.drive(http.serve_connection(io, service), |it| it.graceful_shutdown()).await?;
    } else {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(20 * SILENCE_MAX)
            .max_buf_size(HEAD_BYTES_MAX);
        this.drive(http.serve_connection(io, service), |it| it.graceful_shutdown()).await?;
    }
    Box::pin(shutdown::close(stream)).await;
    Some(())
}

impl Connection {
    /// Runs the connection. Returns something only if it was drained for a shutdown or a removal.
    async fn drive<C: Future>(&self, http: C, drain: fn(Pin<&mut C>)) -> Option<()> {
        let mut http: Pin<Box<C>> = Box::pin(http);
        let stalled = async {
            while !(self.unsent.is_stalled() && self.server.memory.is_scarce()) {
                sleep(STALL_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = &mut http => return None,
            () = stalled => return None,
            _ = self.server.stopping() => drain(http.as_mut()),
        }
        http.await;
        Some(())
    }

    pub(super) fn access(&self) -> Result<Arc<Access>> {
        self.server.frontend.security.access.borrow().clone().ok_or(Status::NO_LEADER)
    }

    /// `Auth.Authenticate`.
    pub(super) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse> {
        if self.access()?.ignores_logins() {
            return Err(Status::AUTH_DISABLED);
        }
        let credentials = Credentials::password(&request.name, &request.password);
        let login: Login =
            self.visitor.lock().await.log_in(Some(&credentials)).await.map_err(|refusal| {
                match refusal.is_denial() {
                    true => Status::LOGIN_FAILED,
                    false => Status::of_refusal(&refusal),
                }
            })?;
        let respond = async {
            let token: String = self.server.tokens.issue(login, &*self.access()?).await?;
            let header: Option<ResponseHeader> = match self.server.is_isolated() {
                true => Some(ResponseHeader::default()),
                false => self.server.etcd().await?.current_header().await?,
            };
            Ok(AuthenticateResponse { header, token })
        };
        // The Go client logs in again whenever it reopens a watch, and gives up after any of etcd's own errors.
        respond.await.map_err(
            |status: Status| if status.is_temporary() { Status::NO_QUORUM } else { status },
        )
    }

    /// The login of a random token, which this use extends.
    pub(super) async fn check_token(&self, token: &str) -> Result<Option<Login>> {
        self.server.tokens.check(token, &*self.access()?).await
    }

    /// Finds the user of a request, and counts it against the rate limits.
    pub(super) async fn log_in(&self, credentials: Option<&Credentials>) -> Result<Login> {
        let refused = |refusal: Refusal| Status::of_refusal(&refusal);
        let (mut credentials, mut verified) = (credentials, None);
        let replacement: Credentials;
        if let Some(given) = credentials.filter(|it| tokens::is_random(&it.secret)) {
            verified = Box::pin(self.check_token(&given.secret)).await?;
            if verified.is_none() {
                // The connection would remember the token itself from when it was valid.
                replacement = Credentials::token(Credentials::TOKEN_PREFIX);
                credentials = Some(&replacement);
            }
        }
        let mut visitor = self.visitor.lock().await;
        let login: Login = visitor.log_in_as(credentials, verified).await.map_err(refused)?;
        let access: Arc<Access> = self.access()?;
        if !access.is_admitted(login) {
            visitor.refuse_stranger();
            return Err(Status::NO_USER);
        }
        visitor.count_request(&access, login).map_err(refused)?;
        Ok(login)
    }

    pub(super) async fn session(self: &Arc<Self>, login: Login) -> Result<Session<Client>> {
        let (client, permissions) = self.acting_as(login)?;
        Ok(self.server.etcd().await?.session(client, login.user, permissions))
    }

    /// A session that reads this node's own replica.
    pub(super) fn session_at(
        self: &Arc<Self>,
        replica: &Replica<Client>,
        login: Login,
    ) -> Result<Session<Replica<Client>>> {
        let (client, permissions) = self.acting_as(login)?;
        Ok(self.server.etcd_at(replica)?.session(
            replica.acting_as(client),
            login.user,
            permissions,
        ))
    }

    fn acting_as(self: &Arc<Self>, login: Login) -> Result<(Client, Permissions)> {
        let (client, this) =
            (self.client.calling_as(Caller::Port(login, self.access()?.version)), Arc::clone(self));
        let permissions = move |right: Right, range: &KeyRange| this.authorize(login, right, range);
        Ok((client, Arc::new(permissions)))
    }

    fn authorize(&self, login: Login, right: Right, range: &KeyRange) -> Result {
        let access: Arc<Access> = self.access()?;
        if access.covers(login, right, range) {
            return Ok(());
        }
        // etcd's error cannot say what is missing, so the audit log does.
        let key: String = range.start.bytes.escape_ascii().take(64).map(char::from).collect();
        let refusal: Refusal = access.refusal(
            login,
            &format!("{right} access to the keys from '{key}' in keyspace '{KEYSPACE}'"),
        );
        let user: Option<String> = access.users.get(&login.user).map(|user| user.name.clone());
        let act = Act { user, change: None, is_refused: true, error: Some(refusal.to_string()) };
        self.server.frontend.security.audit.note(&self.origin, act);
        Err(if login == Login::ANONYMOUS { Status::NO_USER } else { Status::of_refusal(&refusal) })
    }
}

/// etcd's clients send a bare token. The schemes of the HTTP API work too.
pub(super) fn credentials_of(headers: &HeaderMap) -> Option<Credentials> {
    let text = String::from_utf8_lossy(
        headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes(),
    );
    let token: &str = text.trim_start_matches("Bearer ");
    if token.contains(' ') {
        return credentials_in(headers);
    }
    (!token.is_empty()).then(|| Credentials::token(token))
}
