//! The data over HTTP and JSON. `openapi.json` describes the routes.
//!
//! - [`guard`]: requests that are refused for their headers. [`budget`]: the memory for bodies. [`socket`]: slow
//!   clients.
//! - [`reads`]: keys, ranges and scans. [`writes`]: puts, deletes, batches and transactions.
//! - [`keyspaces`], [`indexes`], [`sql`]. [`words`]: bytes and parameters in text. [`failure`]: errors.

mod budget;
mod failure;
mod guard;
mod indexes;
mod keyspaces;
mod reads;
mod socket;
mod sql;
mod words;
mod writes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header::CONTENT_TYPE;
use axum::http::{Request, StatusCode};
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kv_client::Client;
use kv_client::sql::Engine;
use kv_core::id::Address;

use super::Frontend;
use crate::error::NodeError;
use crate::settings::Settings;
use budget::MemoryBudget;
use failure::Failure;
use socket::Socket;
use words::Query;

/// Request line and headers: the longest key fits twice with every byte escaped.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Time for which a client may leave headers unfinished, a connection unused, or an answer untaken.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const NO_SLOT: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n";

/// The means of a request.
#[derive(Clone, Debug)]
struct Api {
    client: Client,
    budget: MemoryBudget,
    engine: Engine,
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
        settings: &Settings,
    ) -> Result<Self, NodeError> {
        let client = Client::connect(endpoints.iter().map(|address| address.0.clone()).collect());
        let client = client.map_err(|it| NodeError::System {
            what: "start a client",
            source: std::io::Error::other(it),
        })?;
        let bytes: usize = settings.memory.frontend_bytes();
        let api = Api { client, budget: MemoryBudget::new(bytes), engine: Engine::new(bytes) };
        Ok(Self {
            frontend,
            routes: routes(settings.http_hosts.as_slice().into()),
            api,
            leader_wait: settings.leader_wait,
        })
    }

    /// Accepts and answers for ever.
    pub(super) async fn run(self) {
        let service = TowerToHyperService::new(self.routes);
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
        http.max_buf_size(HEAD_BYTES_MAX).title_case_headers(true).half_close(true);
        loop {
            let (stream, _, slot) = self.frontend.accept(NO_SLOT).await;
            let (slots, budget) = (Arc::clone(&self.frontend.slots), self.api.budget.clone());
            let socket =
                Socket::new(stream, move || slots.available_permits() == 0 || budget.is_scarce());
            let client: Client =
                self.api.client.with_leader_wait(self.leader_wait, socket.has_left());
            let (service, api, counters) =
                (service.clone(), self.api.clone(), Arc::clone(&self.frontend.counters));
            let service = service_fn(move |mut request: Request<_>| {
                // By the rules of W3C a wrong one is ignored.
                let parent = request
                    .headers()
                    .get("traceparent")
                    .and_then(|it| it.to_str().ok()?.parse().ok());
                let client =
                    parent.map_or_else(|| client.clone(), |it| client.with_trace_parent(it));
                request.extensions_mut().insert(Api {
                    client,
                    budget: api.budget.clone(),
                    engine: api.engine.clone(),
                });
                let (route, began, counters) =
                    (route_of(&request), Instant::now(), Arc::clone(&counters));
                let answer = service.call(request);
                async move {
                    let is_error = |status: StatusCode| status.as_u16() >= 400;
                    answer.await.inspect(|it| {
                        counters.serve(["http", route], began.elapsed(), is_error(it.status()))
                    })
                }
            });
            let connection = http.serve_connection(TokioIo::new(socket), service);
            // A connection that fails concerns its client alone.
            tokio::spawn(async move { drop((connection.await, slot)) });
        }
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
        .method_not_allowed_fallback(|| async {
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, "no_method", HINT)
        })
        .fallback(|| async { Failure::new(StatusCode::NOT_FOUND, "no_path", HINT) })
        .layer(middleware::from_fn_with_state(hosts, guard::admit))
}
