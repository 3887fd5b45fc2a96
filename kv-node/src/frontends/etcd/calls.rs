//! The methods of the API, by their gRPC names and JSON paths.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, ORIGIN};
use hyper::{Request, Response, StatusCode};
use kv_client::Client;
use kv_core::access::Login;
use kv_etcd::grpc::{self, Message};
use kv_etcd::json::Json;
use kv_etcd::messages::{
    AlarmRequest, AuthStatusResponse, CampaignRequest, CampaignResponse, DeleteRangeRequest, Empty,
    HeaderResponse, LeaderRequest, LeaderResponse, LockResponse, UnlockRequest, WatchRequest,
    WatchResponse, alarm_action,
};
use kv_etcd::{Code, Peer, Result, Session, Status, VERSION, members};
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::Server;
use super::connection::Connection;
use super::wire::{Format, LARGE_BYTES, Reply, Requests};
use crate::frontends::http::SILENCE_MAX;

/// The most leases that a stream renews at a time.
const RENEWALS_MAX: usize = 128;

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
    "etcdserverpb.Maintenance" { Status: "maintenance/status", Alarm: "maintenance/alarm" }
}

/// What to do instead of an unsupported call, by a part of its name.
const ALTERNATIVES: [(&str, &str); 9] = [
    ("/v2/", "use the v3 API"),
    ("auth", "manage access with 'kv user' and 'kv role'"),
    ("member", "manage members with 'kv cluster'"),
    ("leader", "use 'kv cluster transfer-leader'"),
    ("snapshot", "use 'kv backup'"),
    ("defragment", "disk space is reclaimed automatically"),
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
    let result: Result<Response<Reply>> = match (method, path) {
        // Browsers send this header with every POST, and any web page could make them send one here.
        _ if request.headers().contains_key(ORIGIN) => {
            Err(Status::new(Code::DENIED, "requests from web pages are not allowed"))
        }
        (None, "/version") => Ok(plain(&json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" }))),
        (None, "/health" | "/readyz") => Ok(Box::pin(health(server)).await),
        (None, "/livez") => Ok(plain(&json!({ "health": "true", "reason": "" }))),
        (None, _) => Err(unsupported(path)),
        (Some((method, _)), _) => match Call::admit(&connection, method, format, request).await {
            Ok(call) if is_stream => Box::pin(call.start_stream()).await,
            Ok(call) => call.unary().await.map(|message| format.response(Some(message), None)),
            Err(status) => Err(status),
        },
    };
    server.frontend.counters.serve(
        ["etcd", method.map_or("other", |it| it.1)],
        began.elapsed(),
        result.is_err(),
    );
    if let Err(status) = &result {
        server.on_error(status).await;
    }
    result.unwrap_or_else(|status| format.failure(&status))
}

fn plain(value: &serde_json::Value) -> Response<Reply> {
    Format::Json.response(Some(value.to_string().into()), None)
}

async fn health(server: &Server) -> Response<Reply> {
    let client: Client = server.client.with_deadline(Duration::from_secs(3));
    let failure: Option<Status> = tokio::select! {
        biased;
        status = server.unavailable() => Some(status),
        listed = members::list(&client, server.member_id()) => listed.err(),
    };
    let reason: &str = failure.as_ref().map_or("", |status| &status.message);
    let mut response: Response<Reply> =
        plain(&json!({ "health": failure.is_none().to_string(), "reason": reason }));
    *response.status_mut() =
        if failure.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response
}

/// A request or stream that was admitted.
struct Call {
    connection: Arc<Connection>,
    method: Method,
    login: Login,
    requests: Requests,
    _slot: OwnedSemaphorePermit,
}

impl Call {
    async fn admit(
        connection: &Arc<Connection>,
        method: Method,
        format: Format,
        request: Request<Incoming>,
    ) -> Result<Self> {
        let (server, (head, body)) = (&connection.server, request.into_parts());
        if *server.frontend.availability.is_isolated.borrow() {
            return Err(Status::NO_LEADER);
        }
        let login: Login = match method {
            Method::Authenticate | Method::MemberList => Login::ANONYMOUS,
            _ => connection.log_in(&head.headers).await?,
        };
        let (requests, _slot) = (
            Requests::new(format, body, server.memory.reserve()),
            server.take_call_slot(login.user).await?,
        );
        Ok(Self { connection: Arc::clone(connection), method, login, requests, _slot })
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
        if (self.method, format) == (Method::Txn, Format::Grpc) {
            kv_etcd::check_txn_size(&message)?;
        }
        let (connection, server): (&Arc<Connection>, &Server) =
            (&self.connection, &self.connection.server);
        // Boxing keeps each call from paying for the future of the largest one.
        macro_rules! reply {
            (|$request:pat_param| $response:expr) => {{
                let $request = format.decode(message)?;
                return Ok(self.encode(&Box::pin($response).await?));
            }};
        }
        let session: &Session<Client> = &match self.method {
            Method::Authenticate => reply!(|it| connection.authenticate(it)),
            Method::MemberList => {
                reply!(|Empty {}| members::list(&server.client, server.member_id()))
            }
            _ => connection.session(self.login).await?,
        };
        match self.method {
            Method::Range => reply!(|it| session.range(it)),
            Method::Put => reply!(|it| session.put(it)),
            Method::DeleteRange => reply!(|it| session.delete_range(it)),
            Method::Txn => reply!(|it| session.txn(it)),
            Method::Compact => reply!(|it| session.compact(it)),
            Method::LeaseGrant => reply!(|it| session.lease_grant(it)),
            Method::LeaseRevoke => reply!(|it| session.lease_revoke(it)),
            Method::LeaseTimeToLive => reply!(|it| session.lease_time_to_live(it)),
            Method::LeaseLeases => reply!(|Empty {}| session.lease_leases()),
            Method::Lock => reply!(|it| lock(&connection.server, session, it)),
            Method::Unlock => reply!(|it| unlock(session, it)),
            Method::Campaign => reply!(|it| campaign(&connection.server, session, it)),
            Method::Proclaim => reply!(|it| session.proclaim(it)),
            Method::Leader => reply!(|it| session.leader(it)),
            Method::Resign => reply!(|it| session.resign(it)),
            Method::AuthStatus => reply!(|Empty {}| auth_status(connection)),
            Method::Status => reply!(|Empty {}| server.etcd().await?.status()),
            Method::Alarm => reply!(|it| alarms(server, it)),
            Method::Authenticate
            | Method::MemberList
            | Method::Watch
            | Method::LeaseKeepAlive
            | Method::Observe => {
                unreachable!("these are handled before")
            }
        }
    }

    async fn start_stream(self) -> Result<Response<Reply>> {
        let (format, server): (Format, Arc<Server>) =
            (self.requests.format, Arc::clone(&self.connection.server));
        let (sender, mut receiver) = mpsc::channel::<Result<Bytes>>(1);
        let stream = Stream { call: self, sender: sender.clone() };
        tokio::spawn(async move {
            let result: Result = tokio::select! {
                biased;
                () = sender.closed() => return,
                status = server.unavailable() => Err(status),
                result = stream.run() => result,
            };
            if let Err(status) = result {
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

async fn campaign(
    server: &Arc<Server>,
    session: &Session<Client>,
    request: CampaignRequest,
) -> Result<CampaignResponse> {
    let (running, server, session) = (server.hub().await?, Arc::clone(server), session.fork());
    let (_waiting, cancelled) = oneshot::channel::<()>();
    let interrupted = async move {
        tokio::select! {
            _ = cancelled => Status::CANCELLED,
            status = server.unavailable() => status,
        }
    };
    // The task outlives a cancelled request, because it must leave the queue.
    let task =
        tokio::spawn(async move { session.campaign(&running.hub, request, interrupted).await });
    task.await.unwrap_or(Err(Status::STOPPED))
}

async fn lock(
    server: &Arc<Server>,
    session: &Session<Client>,
    request: CampaignRequest,
) -> Result<LockResponse> {
    let CampaignResponse { header, leader } = campaign(server, session, request).await?;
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
