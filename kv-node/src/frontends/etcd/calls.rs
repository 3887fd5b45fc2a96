//! The methods of the API, by their gRPC names and JSON paths.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, ORIGIN};
use hyper::{Request, Response};
use kv_client::Client;
use kv_etcd::grpc::{self, Message};
use kv_etcd::json::Json;
use kv_etcd::messages::{
    AlarmRequest, AuthStatusResponse, CampaignRequest, CampaignResponse, DeleteRangeRequest, Empty,
    HeaderResponse, LeaderRequest, LeaderResponse, LockResponse, MemberListResponse, RangeRequest,
    RangeResponse, StatusResponse, TxnRequest, TxnResponse, UnlockRequest, WatchRequest,
    WatchResponse, alarm_action,
};
use kv_etcd::{Code, Peer, Replica, Result, Session, Status, members};
use kv_types::access::{Credentials, Login};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::connection::{Connection, credentials_of};
use super::metadata::Metadata;
use super::wire::{Format, LARGE_BYTES, Reply, Requests};
use super::{Server, probes, tokens};
use crate::frontends::http::SILENCE_MAX;

/// The most leases that a stream renews at a time.
const RENEWALS_MAX: usize = 128;
/// The shortest life of a stream during an outage. Older Go clients reopen it without a pause.
const STREAM_TIME_MIN: Duration = Duration::from_millis(500);

macro_rules! methods {
    ($($service:literal { $($method:ident: $($path:literal)|+),* })*) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        enum Method { $($($method,)*)* }

        impl Method {
            /// The method with a gRPC name, or with a JSON path without its version, and its name.
            fn of(path: &str) -> Option<(Self, &'static str)> {
                match path {
                    $($(concat!("/", $service, "/", stringify!($method)) $(| $path)+ => {
                        Some((Self::$method, stringify!($method)))
                    })*)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    "etcdserverpb.KV" {
        Range: "kv/range", Put: "kv/put", DeleteRange: "kv/deleterange", Txn: "kv/txn", Compact: "kv/compaction"
    }
    "etcdserverpb.Watch" { Watch: "watch" }
    "etcdserverpb.Lease" {
        LeaseGrant: "lease/grant", LeaseRevoke: "lease/revoke" | "kv/lease/revoke", LeaseKeepAlive: "lease/keepalive",
        LeaseTimeToLive: "lease/timetolive" | "kv/lease/timetolive", LeaseLeases: "lease/leases" | "kv/lease/leases"
    }
    "v3lockpb.Lock" { Lock: "lock/lock", Unlock: "lock/unlock" }
    "v3electionpb.Election" {
        Campaign: "election/campaign", Proclaim: "election/proclaim", Leader: "election/leader",
        Observe: "election/observe", Resign: "election/resign"
    }
    "etcdserverpb.Auth" { Authenticate: "auth/authenticate", AuthStatus: "auth/status" }
    "etcdserverpb.Cluster" { MemberList: "cluster/member/list" }
    "etcdserverpb.Maintenance" {
        Status: "maintenance/status", Alarm: "maintenance/alarm", Defragment: "maintenance/defragment"
    }
    "grpc.health.v1.Health" { Check: "health/check" }
}

/// What to do instead of an unsupported call, by a part of its name.
const ALTERNATIVES: [(&str, &str); 8] = [
    ("/v2/", "use the v3 API"),
    ("auth", "manage access with 'kv user' and 'kv role'"),
    ("member", "manage members with 'kv cluster'"),
    ("leader", "use 'kv cluster transfer-leader'"),
    ("snapshot", "use 'kv backup'"),
    ("downgrade", "see 'kv cluster upgrade'"),
    ("maintenance", "use 'kv doctor'"),
    ("rangestream", "use Range with a limit"),
];

fn unsupported(path: &str) -> Status {
    let advice: &str =
        ALTERNATIVES.iter().find(|(part, _)| path.to_lowercase().contains(part)).map_or(
            "this port serves the etcd v3 API over gRPC, and as POST requests under /v3/",
            |it| it.1,
        );
    Status::new(Code::UNIMPLEMENTED, format!("this call is not supported; {advice}"))
}

pub(super) async fn respond(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Response<Reply> {
    let (server, began): (&Server, Instant) = (&connection.server, Instant::now());
    let is_grpc: bool = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(grpc::CONTENT_TYPE.as_bytes()));
    let path: &str = request.uri().path();
    let short: &str = ["/v3/", "/v3beta/", "/v3alpha/"]
        .iter()
        .find_map(|it| path.strip_prefix(it))
        .unwrap_or(path);
    let method: Option<(Method, &str)> = Method::of(short).filter(|_| request.method() == "POST");
    let is_stream: bool =
        matches!(method, Some((Method::Watch | Method::LeaseKeepAlive | Method::Observe, _)));
    let format: Format = match (is_grpc, is_stream) {
        (true, _) => Format::Grpc,
        (false, true) => Format::JsonStream,
        (false, false) => Format::Json,
    };
    let metadata = Metadata::of(request.headers());
    let result: Result<Response<Reply>> = match method {
        // Browsers send this header with every POST, and any web page could make them send one here.
        _ if request.headers().contains_key(ORIGIN) => {
            Err(Status::new(Code::DENIED, "requests from web pages are not allowed"))
        }
        None => {
            let (head, _) = request.into_parts();
            Box::pin(probes::respond(server, &head.uri))
                .await
                .ok_or_else(|| unsupported(head.uri.path()))
        }
        Some((method, _)) => {
            match Call::admit(&connection, (method, format, metadata), request).await {
                Ok(call) if is_stream => Box::pin(call.start_stream()).await,
                Ok(call) => metadata
                    .limit(call.unary())
                    .await
                    .map(|message| format.response(Some(message), None)),
                Err(status) => Err(status),
            }
        }
    };
    server.frontend.counters.serve(
        ["etcd", method.map_or("other", |it| it.1)],
        began.elapsed(),
        result.is_err(),
    );
    if let Err(status) = &result {
        server.on_error(status).await;
    }
    result.unwrap_or_else(|status| format.failure(&metadata.status(status)))
}

/// A request or stream that was admitted.
struct Call {
    connection: Arc<Connection>,
    method: Method,
    metadata: Metadata,
    login: Login,
    /// The token to keep alive while a stream is open.
    token: Option<String>,
    requests: Requests,
    _slot: OwnedSemaphorePermit,
}

impl Call {
    async fn admit(
        connection: &Arc<Connection>,
        (method, format, metadata): (Method, Format, Metadata),
        request: Request<Incoming>,
    ) -> Result<Self> {
        let (server, (head, body)) = (&connection.server, request.into_parts());
        if metadata.requires_leader && server.is_isolated() {
            return Err(Status::NO_LEADER);
        }
        let credentials: Option<Credentials> = credentials_of(&head.headers);
        let login: Login = match method {
            Method::Authenticate | Method::MemberList | Method::Check => Login::ANONYMOUS,
            _ => connection.log_in(credentials.as_ref()).await?,
        };
        let token: Option<String> =
            credentials.map(|it| it.secret).filter(|it| tokens::is_random(it));
        let reserved = server.memory.reserve();
        let requests = Requests::new((format, metadata.is_gzip), body, server.limits, reserved);
        let _slot = server.take_call_slot(login.user).await?;
        Ok(Self {
            connection: Arc::clone(connection),
            method,
            metadata,
            login,
            token,
            requests,
            _slot,
        })
    }

    fn count_bytes(&self, count: usize) {
        self.connection.server.frontend.security.count_bytes(self.login.user, count as u64);
    }

    async fn only_message(&mut self) -> Result<Bytes> {
        let message: Option<Bytes> =
            timeout(SILENCE_MAX, self.requests.next()).await.or(Err(Status::CANCELLED))??;
        let message: Bytes =
            message.ok_or_else(|| Status::new(Code::INVALID, "the request is incomplete"))?;
        self.count_bytes(message.len());
        Ok(message)
    }

    fn encode(&self, message: &(impl Message + Json)) -> Bytes {
        let bytes: Vec<u8> = self.requests.format.encode(message);
        self.count_bytes(bytes.len());
        self.connection.unsent.hold(bytes, self.connection.server.memory.reserve())
    }

    async fn unary(mut self) -> Result<Bytes> {
        let (message, format): (Bytes, Format) = (self.only_message().await?, self.requests.format);
        let (connection, server): (&Arc<Connection>, &Server) =
            (&self.connection, &self.connection.server);
        if (self.method, format) == (Method::Txn, Format::Grpc) {
            server.limits.check_txn_size(&message)?;
        }
        // Boxing keeps each call from paying for the future of the largest one.
        macro_rules! reply {
            (|$request:pat_param| $response:expr) => {{
                let $request = format.decode(message)?;
                return Ok(self.encode(&Box::pin($response).await?));
            }};
        }
        let session: &Session<Client> = &match self.method {
            Method::Authenticate => reply!(|it| connection.authenticate(it)),
            Method::Check => reply!(|it| probes::check(it)),
            Method::MemberList => reply!(|Empty {}| member_list(server)),
            Method::Status => reply!(|Empty {}| status(server)),
            Method::Range => reply!(|it| self.range(it)),
            Method::Txn => reply!(|it| self.txn(it)),
            _ => self.session().await?,
        };
        match self.method {
            Method::Put => reply!(|it| session.put(it)),
            Method::DeleteRange => reply!(|it| session.delete_range(it)),
            Method::Compact => reply!(|it| session.compact(it)),
            Method::LeaseGrant => reply!(|it| session.lease_grant(it)),
            Method::LeaseRevoke => reply!(|it| session.lease_revoke(it)),
            Method::LeaseTimeToLive => reply!(|it| session.lease_time_to_live(it)),
            Method::LeaseLeases => reply!(|Empty {}| session.lease_leases()),
            Method::Lock => reply!(|it| lock(&self, session, it)),
            Method::Unlock => reply!(|it| unlock(session, it)),
            Method::Campaign => reply!(|it| campaign(&self, session, it)),
            Method::Proclaim => reply!(|it| session.proclaim(it)),
            Method::Leader => reply!(|it| session.leader(it)),
            Method::Resign => reply!(|it| session.resign(it)),
            Method::AuthStatus => reply!(|Empty {}| auth_status(connection)),
            Method::Alarm => reply!(|it| alarms(server, it)),
            // Disk space is reclaimed automatically, so there is nothing to do.
            Method::Defragment => reply!(|Empty {}| only_header(server)),
            Method::Authenticate
            | Method::Check
            | Method::Status
            | Method::Range
            | Method::Txn
            | Method::MemberList
            | Method::Watch
            | Method::LeaseKeepAlive
            | Method::Observe => {
                unreachable!("these are handled before")
            }
        }
    }

    /// Fails at once on an isolated node, so that the client can use another one.
    async fn session(&self) -> Result<Session<Client>> {
        if self.connection.server.is_isolated() {
            return Err(Status::NO_LEADER);
        }
        self.connection.session(self.login).await
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        if !request.serializable {
            return self.session().await?.range(request).await;
        }
        let fresh = async { self.session().await?.range(request.clone()).await };
        let request: &RangeRequest = &request;
        let stale = |replica| async move {
            self.connection.session_at(&replica, self.login)?.range(request.clone()).await
        };
        Box::pin(self.connection.server.read_without_quorum(fresh, stale)).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        if !request.is_serializable() {
            return self.session().await?.txn(request).await;
        }
        let fresh = async { self.session().await?.txn(request.clone()).await };
        let request: &TxnRequest = &request;
        let stale = |replica| async move {
            self.connection.session_at(&replica, self.login)?.txn(request.clone()).await
        };
        Box::pin(self.connection.server.read_without_quorum(fresh, stale)).await
    }

    async fn start_stream(self) -> Result<Response<Reply>> {
        let (format, metadata, token) = (self.requests.format, self.metadata, self.token.clone());
        let connection: Arc<Connection> = Arc::clone(&self.connection);
        let (sender, mut receiver) = mpsc::channel::<Result<Bytes>>(1);
        let stream = Stream { call: self, sender: sender.clone() };
        tokio::spawn(async move {
            let (server, began): (&Server, Instant) = (&connection.server, Instant::now());
            let result: Result = tokio::select! {
                biased;
                () = sender.closed() => return,
                status = server.unavailable() => Err(status),
                result = metadata.limit(stream.run()) => result,
                never = keep_alive(&connection, token) => never,
            };
            if let Err(status) = result.map_err(|status| metadata.status(status)) {
                if status == Status::NO_QUORUM {
                    sleep(STREAM_TIME_MIN.saturating_sub(began.elapsed())).await;
                }
                server.on_error(&status).await;
                _ = sender.send(Err(status)).await;
            }
        });
        // A JSON client looks for an early error in the HTTP status. A gRPC client may wait for the headers to send.
        let first: Option<Bytes> =
            if format == Format::Grpc { None } else { receiver.recv().await.transpose()? };
        Ok(format.response(first, Some(receiver)))
    }
}

/// Counts an open stream as use of its token.
async fn keep_alive(connection: &Connection, token: Option<String>) -> ! {
    let Some(token) = token else { pending::<!>().await };
    loop {
        sleep(tokens::RENEWAL_INTERVAL).await;
        _ = Box::pin(connection.check_token(&token)).await;
    }
}

async fn member_list(server: &Server) -> Result<MemberListResponse> {
    let stale = |replica: Replica<Client>| async move { replica.members(server.member_id()).await };
    server.read_without_quorum(members::list(&server.client, server.member_id()), stale).await
}

async fn status(server: &Server) -> Result<StatusResponse> {
    let stale = |replica| async move { server.etcd_at(&replica)?.status().await };
    server.read_without_quorum(async { server.etcd().await?.status().await }, stale).await
}

async fn campaign(
    call: &Call,
    session: &Session<Client>,
    request: CampaignRequest,
) -> Result<CampaignResponse> {
    let server: Arc<Server> = Arc::clone(&call.connection.server);
    let (running, session) = (server.hub().await?, session.fork());
    let (_waiting, cancelled) = oneshot::channel::<()>();
    let requires_leader: bool = call.metadata.requires_leader;
    let interrupted = async move {
        tokio::select! {
            _ = cancelled => Status::CANCELLED,
            status = server.stopping() => status,
            status = server.unavailable(), if requires_leader => status,
        }
    };
    // The task outlives a cancelled request, because it must leave the queue.
    let task =
        tokio::spawn(async move { session.campaign(&running.hub, request, interrupted).await });
    task.await.unwrap_or(Err(Status::STOPPED))
}

async fn lock(
    call: &Call,
    session: &Session<Client>,
    request: CampaignRequest,
) -> Result<LockResponse> {
    let CampaignResponse { header, leader } = campaign(call, session, request).await?;
    Ok(LockResponse { header, key: leader.unwrap_or_default().key })
}

async fn unlock(
    session: &Session<Client>,
    UnlockRequest { key }: UnlockRequest,
) -> Result<HeaderResponse> {
    Ok(HeaderResponse {
        header: session
            .delete_range(DeleteRangeRequest { key, ..Default::default() })
            .await?
            .header,
    })
}

async fn auth_status(connection: &Connection) -> Result<AuthStatusResponse> {
    let (header, access) =
        (connection.server.etcd().await?.current_header().await?, connection.access()?);
    Ok(AuthStatusResponse { header, enabled: !access.is_open(), auth_revision: access.version + 1 })
}

/// There are no alarms: a full disk rejects writes only for as long as it is full.
async fn alarms(server: &Server, request: AlarmRequest) -> Result<HeaderResponse> {
    if request.action == alarm_action::ACTIVATE {
        return Err(unsupported("maintenance"));
    }
    only_header(server).await
}

async fn only_header(server: &Server) -> Result<HeaderResponse> {
    Ok(HeaderResponse { header: server.etcd().await?.current_header().await? })
}

/// A call with any number of responses.
struct Stream {
    call: Call,
    sender: mpsc::Sender<Result<Bytes>>,
}

impl Stream {
    async fn run(mut self) -> Result {
        let (session, format) =
            (self.call.connection.session(self.call.login).await?, self.call.requests.format);
        if self.call.method == Method::LeaseKeepAlive {
            while let Some(message) = self.call.requests.next().await? {
                // A client renews all its leases on one stream. One sync for each would let them expire.
                let mut renewals = vec![session.lease_keep_alive(format.decode(message)?)];
                while renewals.len() < RENEWALS_MAX
                    && let Some(more) =
                        self.call.requests.next().now_or_never().transpose()?.flatten()
                {
                    renewals.push(session.lease_keep_alive(format.decode(more)?));
                }
                for response in futures_util::future::join_all(renewals).await {
                    self.reply(&response?).await?;
                }
            }
            return Ok(());
        }
        let running = self.call.connection.server.hub().await?;
        if self.call.method == Method::Watch {
            match session.watch(&running.hub, &mut self).await? {}
        }
        let (LeaderRequest { name }, mut last) =
            (format.decode(self.call.only_message().await?)?, LeaderResponse::default());
        loop {
            last = Box::pin(session.observe(&running.hub, &name, &last)).await?;
            self.reply(&last).await?;
        }
    }

    async fn reply(&self, message: &(impl Message + Json)) -> Result {
        // Watchers share the bytes of an event until each has encoded its own copy.
        while self.call.connection.server.memory.is_exhausted()
            && message.encoded_len() >= LARGE_BYTES
        {
            sleep(Duration::from_millis(20)).await;
        }
        self.sender.send(Ok(self.call.encode(message))).await.or(Err(Status::CANCELLED))
    }
}

impl Peer for Stream {
    async fn receive(&mut self) -> Result<WatchRequest> {
        match self.call.requests.next().await? {
            Some(message) => self.call.requests.format.decode(message),
            // The watches go on after the last request.
            None => pending().await,
        }
    }

    async fn send(&mut self, response: WatchResponse) -> Result {
        self.reply(&response).await
    }
}
