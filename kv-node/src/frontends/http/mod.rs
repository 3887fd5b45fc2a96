//! The data over HTTP and JSON. `openapi.json` describes the routes.
//!
//! - [`guard`]: requests that are refused for their headers. [`budget`]: the memory for bodies. [`socket`]: slow
//!   clients.
//! - [`reads`]: keys, ranges and scans. [`writes`]: puts, deletes, batches and transactions.
//! - [`keyspaces`], [`indexes`], [`sql`], [`leases`].
//! - [`watches`]: feeds, with their [`events`] and their readers in [`hub`].
//! - [`words`]: bytes and parameters in text. [`failure`]: errors.

mod budget;
pub(super) mod events;
mod failure;
mod guard;
mod hub;
mod indexes;
mod keyspaces;
mod large_event;
mod leases;
mod reads;
mod socket;
mod sql;
mod watches;
mod words;
mod writes;

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::IntoResponse as _;
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kv_client::Client;
use kv_client::sql::Engine;
use kv_types::access::{Access, Caller, Login};
use kv_types::id::Address;
use kv_types::wire::Refusal;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use super::{Availability, Frontend};
use crate::config::settings::Settings;
use crate::error::NodeError;
use crate::runtime::memory::FrontendBudgets;
use crate::runtime::shutdown::{self, Phase, Shutdown};
use crate::security::{Origin, Port, Visitor, credentials_in};
use budget::MemoryBudget;
use failure::Failure;
use hub::Hubs;
use socket::Socket;
use words::Query;

/// Request line and headers: the longest key fits twice with every byte escaped.
pub(super) const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Time for which a client may leave headers unfinished, a connection unused, or an answer untaken.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);
pub(super) const NO_SLOT: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n";

/// The means of a request.
#[derive(Clone, Debug)]
struct Api {
    client: Client,
    budget: MemoryBudget,
    engine: Engine,
    hubs: Arc<Hubs>,
    availability: Arc<Availability>,
    /// The login for which the client calls, and the rights as the port knows them.
    login: Login,
    access: Arc<Access>,
}

impl Api {
    /// A client for the keyspace that the parameters name.
    async fn client(&self, query: &Query) -> Result<Client, Failure> {
        Ok(match query.parsed::<String>("keyspace")? {
            Some(name) => self.client.keyspace(&name).await?,
            None => self.client.clone(),
        })
    }
}

/// A port that is about to be served.
pub(super) struct Server {
    frontend: Frontend,
    routes: Router,
    api: Api,
    leader_wait: Duration,
}

impl Server {
    /// Must be called within a runtime.
    pub(super) fn new(
        frontend: Frontend,
        endpoints: &[Address],
        (settings, budgets): (&Settings, &FrontendBudgets),
    ) -> Result<Self, NodeError> {
        let client: Client = frontend.client(endpoints)?;
        let api = Api {
            hubs: Hubs::new(client.clone()).into(),
            client,
            budget: MemoryBudget(budgets.http.clone()),
            engine: Engine::with_budget(budgets.sql.clone()),
            availability: frontend.availability.clone().into(),
            login: Login::ANONYMOUS,
            access: Access::first(false).into(),
        };
        Ok(Self {
            frontend,
            routes: routes(settings.http_hosts.as_slice().into()),
            api,
            leader_wait: settings.leader_wait,
        })
    }

    /// Accepts connections until the node stops.
    pub(super) async fn run(self, listener: TcpListener) {
        self.frontend.until_ready(&listener, Port::Http).await;
        let this: Arc<Self> = self.into();
        while let Some((stream, from, slot)) = this.frontend.accept(&listener, NO_SLOT).await {
            let connection = Arc::clone(&this).serve(stream, Origin::plain(from, Port::Http));
            // A connection that fails concerns its client alone.
            tokio::spawn(async move { drop((connection.await, slot)) });
        }
        drop(listener);
        this.api.availability.shutdown.reached(Phase::Cancelling).await;
        this.api.client.stop_writing().await;
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, origin: Origin) -> Option<()> {
        let (slots, budget) = (Arc::clone(&self.frontend.slots), self.api.budget.clone());
        let label = self.frontend.security.label(Port::Http, || Some(origin.address.to_string()));
        let mut client: Client = self.api.client.with_origin(label);
        let shutdown: &Shutdown = &self.frontend.availability.shutdown;
        let wrap = |stream: TcpStream| {
            let socket =
                Socket::new(stream, move || slots.available_permits() == 0 || budget.is_scarce());
            let (has_left, shutdown) = (socket.has_left(), shutdown.clone());
            let gives_up = move || has_left() || shutdown.has_reached(Phase::Cancelling);
            client = client.with_leader_wait(self.leader_wait, gives_up);
            socket
        };
        let (mut stream, origin) =
            Box::pin(self.frontend.security.accept(stream, origin, wrap)).await?;
        let _open = shutdown.admit_frontend()?;
        let visitor = Mutex::new(Visitor::new(Arc::clone(&self.frontend.security), origin.clone()));
        let service = TowerToHyperService::new(self.routes.clone());
        let (this, client, visitor, service, origin) =
            (&self, &client, &visitor, &service, &origin);
        let answer = service_fn(|mut request: Request<Incoming>| async move {
            let (route, began) = (route_of(&request), Instant::now());
            let is_event_source: bool = events::is_event_source(&request);
            let response = match this.api_for(client, visitor, request.headers()).await {
                Ok(api) => {
                    let (user, security) = (api.login.user, &this.frontend.security);
                    request.extensions_mut().insert(api);
                    request.extensions_mut().insert(origin.clone());
                    let size = request.body().size_hint();
                    let response = service.call(request).await?;
                    // A rejected request may announce any length without sending it.
                    let received: u64 =
                        if response.status().is_success() { size.lower() } else { 0 };
                    security.count_bytes(user, received + response.body().size_hint().lower());
                    response
                }
                Err(refusal) => Failure::of_refusal(&refusal).into_response(),
            };
            this.frontend.counters.serve(
                ["http", route],
                began.elapsed(),
                response.status().as_u16() >= 400,
            );
            Ok::<_, !>(if is_event_source {
                events::reconnect_if_temporary(response)
            } else {
                response
            })
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
        http.max_buf_size(HEAD_BYTES_MAX).title_case_headers(true).half_close(true);
        let mut connection = http.serve_connection(TokioIo::new(&mut stream), answer);
        if let Some(ended) = shutdown.before(Phase::Draining, &mut connection).await {
            return ended.ok();
        }
        // The current request gets its response, with `Connection: close`. Pipelined ones never start.
        Pin::new(&mut connection).graceful_shutdown();
        (&mut connection).await.ok()?;
        drop(connection);
        Box::pin(shutdown::close(stream)).await;
        Some(())
    }

    /// The means of a request, with its user and its trace. A stranger is refused before any body is read.
    async fn api_for(
        &self,
        client: &Client,
        visitor: &Mutex<Visitor>,
        headers: &HeaderMap,
    ) -> Result<Api, Refusal> {
        let mut visitor = visitor.lock().await;
        let login: Login = visitor.log_in(credentials_in(headers).as_ref()).await?;
        let access = visitor.security.access.borrow().clone().ok_or(Refusal::NotReady)?;
        if !access.is_admitted(login) {
            return Err(visitor.refuse_stranger());
        }
        visitor.count_request(&access, login)?;
        let client: Client = client.calling_as(Caller::Port(login, access.version));
        // By the rules of W3C a wrong one is ignored.
        let parent = headers.get("traceparent").and_then(|it| it.to_str().ok()?.parse().ok());
        let client: Client = parent.map(|it| client.with_trace_parent(it)).unwrap_or(client);
        Ok(Api {
            client,
            budget: self.api.budget.clone(),
            engine: self.api.engine.clone(),
            hubs: Arc::clone(&self.api.hubs),
            availability: Arc::clone(&self.api.availability),
            login,
            access,
        })
    }
}

/// The name of a request in the metrics.
fn route_of<B>(request: &Request<B>) -> &'static str {
    let path: &str = request.uri().path().strip_prefix("/v1/").unwrap_or_default();
    match (request.method().as_str(), path.split_once('/').map_or((path, false), |it| (it.0, true)))
    {
        ("GET" | "HEAD", ("keys", true)) => "get",
        ("PUT", ("keys", true)) => "put",
        ("DELETE", ("keys", true)) => "delete",
        (_, ("keys", false)) => "range",
        (_, ("scan", _)) => "scan",
        (_, ("batch", _)) => "batch",
        (_, ("txn", _)) => "txn",
        (_, ("keyspaces", _)) => "keyspaces",
        (_, ("indexes", _)) => "indexes",
        (_, ("sql", _)) => "sql",
        (_, ("feed" | "watch", _)) => "watch",
        (_, ("leases", _)) => "leases",
        (_, ("locks", _)) => "locks",
        _ => "other",
    }
}

/// `hosts` are the names of this machine that `Host` may have.
fn routes(hosts: Arc<[String]>) -> Router {
    const HINT: &str = "/v1/openapi.json lists paths and methods";
    let description =
        get(|| async { ([(CONTENT_TYPE, "application/json")], include_str!("openapi.json")) });
    let keyspace = put(keyspaces::create).patch(keyspaces::alter).delete(keyspaces::remove);
    Router::new()
        .route("/", description.clone())
        .route("/v1/openapi.json", description)
        .route("/v1/keys/{*key}", get(reads::key).put(writes::put).delete(writes::delete))
        .route("/v1/keys", get(reads::range))
        .route("/v1/scan", get(reads::scan))
        .route("/v1/batch", post(writes::batch))
        .route("/v1/txn", post(writes::txn))
        .route("/v1/sql", post(sql::run))
        .route("/v1/keyspaces", get(keyspaces::list))
        .route("/v1/keyspaces/{name}", keyspace)
        .route("/v1/indexes", get(indexes::list))
        .route("/v1/indexes/{name}", put(indexes::create).delete(indexes::remove))
        .route("/v1/indexes/{name}/keys", get(indexes::find))
        .route("/v1/indexes/{name}/check", get(indexes::check))
        .route("/v1/indexes/{name}/rebuild", post(indexes::rebuild))
        .route("/v1/feed", get(watches::feed).put(watches::turn_on).delete(watches::turn_off))
        .route("/v1/watch", get(watches::watch))
        .route("/v1/leases", get(leases::list).post(leases::grant))
        .route("/v1/leases/{id}", get(leases::inspect).delete(leases::revoke))
        .route("/v1/leases/{id}/renew", post(leases::renew))
        .route("/v1/locks", get(leases::locks))
        .route("/v1/locks/{*name}", get(leases::line).post(leases::acquire).delete(leases::release))
        .method_not_allowed_fallback(|| async {
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, "no_method", HINT)
        })
        .fallback(|| async { Failure::new(StatusCode::NOT_FOUND, "no_path", HINT) })
        .layer(middleware::from_fn_with_state(hosts, guard::admit))
}
