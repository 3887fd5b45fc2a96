//! The data over HTTP and JSON. `openapi.json` describes the routes.
//!
//! - [`guard`]: requests that a foreign page has made a browser send. [`room`]: the memory for bodies.
//! - [`reads`]: keys, ranges and scans. [`writes`]: puts, deletes, batches and transactions.
//! - [`keyspaces`]. [`words`]: bytes and parameters in text. [`failure`]: errors.

mod failure;
mod guard;
mod keyspaces;
mod reads;
mod room;
mod words;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, post, put};
use axum::{Router, middleware};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kv_client::Client;
use kv_core::id::Address;

use super::Door;
use crate::error::NodeError;
use crate::settings::Settings;
use failure::Failure;
use room::Room;
use words::Query;

/// Request line and headers: the longest key fits twice with every byte escaped.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Time for which a client may leave headers unfinished, a connection unused, or an answer untaken.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const NO_PLACE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n";

/// What all requests share.
#[derive(Debug)]
struct Api {
    client: Client,
    room: Room,
    /// The names of this machine that `Host` may have.
    hosts: Vec<String>,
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
    door: Door,
    routes: Router,
}

impl Server {
    /// Must be called within a runtime.
    pub(super) fn new(
        door: Door,
        endpoints: &[Address],
        settings: &Settings,
    ) -> Result<Self, NodeError> {
        let client = Client::connect(endpoints.iter().map(|address| address.0.clone()).collect());
        let client = client.map_err(|it| NodeError::System {
            what: "start a client",
            source: std::io::Error::other(it),
        })?;
        let (room, hosts) = (Room::new(settings.memory.door_bytes()), settings.http_hosts.clone());
        Ok(Self { door, routes: routes(Arc::new(Api { client, room, hosts })) })
    }

    /// Accepts and answers for ever.
    pub(super) async fn run(self) {
        let service = TowerToHyperService::new(self.routes);
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
        http.max_buf_size(HEAD_BYTES_MAX).title_case_headers(true).half_close(true);
        loop {
            let (stream, _, place) = self.door.accept(NO_PLACE).await;
            #[cfg(target_os = "linux")]
            drop(socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(SILENCE_MAX)));
            let connection = http.serve_connection(TokioIo::new(stream), service.clone());
            // A connection that fails concerns its client alone.
            tokio::spawn(async move { drop((connection.await, place)) });
        }
    }
}

fn routes(api: Arc<Api>) -> Router {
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
        .route("/v1/keyspaces", get(keyspaces::list))
        .route("/v1/keyspaces/{name}", keyspace)
        .method_not_allowed_fallback(|| async {
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, "no_method", HINT)
        })
        .fallback(|| async { Failure::new(StatusCode::NOT_FOUND, "no_path", HINT) })
        .layer(middleware::from_fn_with_state(Arc::clone(&api), guard::admit))
        .with_state(api)
}
