//! Status over HTTP, for people and probes.
//!
//! | path | answers 200 if | else |
//! |---|---|---|
//! | `/livez` | the process answers; of the node it asks nothing | nothing: restart it |
//! | `/readyz` | the node can serve: it has joined, and nothing of [`CHECKS`] is amiss | 503: ask others |
//! | `/healthz` | the same; it is older, and says less | 503 |
//! | `/status` | always: the node's view of itself as JSON | 503 while it stops |
//! | `/metrics` | the node has started: its metrics for Prometheus | 503 |
//! | `/`, `/overview` | the node is a member: the [`dashboard`], and its data as JSON | 503 |
//!
//! Only the first three are for everybody. The others need a login once the cluster is closed.
//!
//! A full disk or a lost leader is no reason to restart a node: that would only take longer. So a
//! supervisor asks `/livez`, and a load balancer `/readyz`, where `?exclude=NAME,...` ignores checks.
//!
//! A connection carries one request. Each is closed within seconds, whatever the client does, and one
//! that has not asked yet makes way for a new one.

mod dashboard;
pub(crate) mod placement;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, Request, State};
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use kv_core::gossip::MemberState;
use kv_core::node::{PeerStatus, Status};
use kv_core::observe::Overview;
use kv_types::access::{Login, Right};
use kv_types::wire::Refusal;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::admin::placement::Placement;
use crate::net::connection_limit::ConnectionLimit;
use crate::net::limits;
use crate::observe::counters::Counters;
use crate::observe::metrics::Account;
use crate::runtime::shutdown::{Phase, Shutdown};
use crate::security::{CHALLENGE, Origin, Port, Security, Visitor, credentials_in};
use dashboard::Survey;

/// Request line and headers; the least that the HTTP library takes.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// Time limit from accepting a connection to the end of its headers.
const REQUEST_DEADLINE: Duration = Duration::from_secs(1);
/// Time limit from accepting a connection to closing it.
const DEADLINE: Duration = Duration::from_secs(5);
/// Time limit of the node for a status. The executor answers between two steps.
const STATUS_DEADLINE: Duration = Duration::from_secs(1);
/// Pause after the operating system refused to accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const NO_MEMBER: &str = "the node has not joined a cluster yet, or is stopping";

/// The way to ask the executor for something.
pub(crate) type Ask<T> = mpsc::Sender<oneshot::Sender<T>>;

/// A condition: its name, and a function that returns true if a node fulfils it.
type Check = (&'static str, fn(&Status) -> bool);

/// Conditions that a node must fulfil in order to serve, with their names in `/readyz?verbose`.
const CHECKS: [Check; 5] = [
    ("has_joined", |status| status.cluster.is_some()),
    // A node with a shard has heard its leader, or else fails the last check.
    ("is_reached", |status| {
        !status.shards.is_empty()
            || status.peers.iter().any(|peer| peer.state == Some(MemberState::Alive))
    }),
    ("is_undamaged", |status| status.damage.is_none()),
    ("has_disk_space", |status| !status.is_full),
    ("knows_leaders", |status| status.shards.iter().all(|shard| shard.leader.is_some())),
];

/// Sources of the answers.
#[derive(Clone, Debug)]
struct Admin {
    statuses: Ask<Status>,
    accounts: Ask<Account>,
    survey: Arc<Survey>,
    counters: Arc<Counters>,
    security: Arc<Security>,
    placement: Arc<Placement>,
    shutdown: Shutdown,
}

/// True if the reader of a page may see keys.
#[derive(Clone, Copy, Debug)]
struct SeesKeys(bool);

/// Accepts and answers for ever.
pub(crate) async fn run(
    listener: TcpListener,
    statuses: Ask<Status>,
    accounts: Ask<Account>,
    (counters, security, placement): (Arc<Counters>, Arc<Security>, Arc<Placement>),
    shutdown: Shutdown,
) {
    let service = TowerToHyperService::new(routes(Admin {
        statuses,
        accounts,
        survey: Arc::default(),
        counters,
        security: Arc::clone(&security),
        placement,
        shutdown,
    }));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_DEADLINE);
    http.max_buf_size(REQUEST_BYTES_MAX).keep_alive(false).title_case_headers(true);
    // A probe may close its sending side right after the request.
    http.half_close(true);
    let limit = ConnectionLimit::new(limits::admin_count());
    loop {
        let Ok((stream, reader)) = listener.accept().await else {
            limit.make_way();
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(guard) = limit.take() else { continue };
        let (service, slot, http, security) =
            (service.clone(), Arc::clone(&guard.slot), http.clone(), Arc::clone(&security));
        let connection = async move {
            let (stream, origin) =
                security.accept(stream, Origin::plain(reader, Port::Admin), |it| it).await?;
            let service = service_fn(move |mut request: Request<_>| {
                slot.engage();
                request.extensions_mut().insert(origin.clone());
                service.call(request)
            });
            http.serve_connection(TokioIo::new(stream), service).await.ok()
        };
        tokio::spawn(async move {
            // A connection that fails concerns the probe alone.
            tokio::select! {
                _ = timeout(DEADLINE, connection) => {}
                () = guard.slot.wanted() => {}
            }
        });
        // A request that is there is read before the next connection can take its slot.
        tokio::task::yield_now().await;
    }
}

fn routes(admin: Admin) -> Router {
    const PATHS: &str = "try /, /metrics, /status, /readyz, /livez or /healthz";
    dashboard::files()
        .route("/overview", get(overview))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .route_layer(middleware::from_fn_with_state(Arc::clone(&admin.security), admit))
        .route("/readyz", get(readyz))
        .route("/livez", get(|| async { answer(StatusCode::OK, &json!({ "alive": true })) }))
        .route("/healthz", get(healthz))
        .method_not_allowed_fallback(|| {
            refuse(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed")
        })
        .fallback(|| refuse(StatusCode::NOT_FOUND, PATHS))
        .with_state(admin)
}

/// Passes on the requests of any user, and those of everybody while the cluster is open.
async fn admit(
    State(security): State<Arc<Security>>,
    Extension(origin): Extension<Origin>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(access) = security.access.borrow().clone() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NO_MEMBER).await;
    };
    let (headers, mut visitor): (&HeaderMap, Visitor) =
        (request.headers(), Visitor::new(security, origin));
    let sees_keys: Result<bool, Refusal> =
        match visitor.log_in(credentials_in(headers).as_ref()).await {
            Ok(Login::ANONYMOUS) if access.is_open() => {
                Ok(dashboard::may_see_keys(visitor.origin.address.ip(), headers))
            }
            Ok(Login::ANONYMOUS) => Err(visitor.refuse_stranger()),
            login => login.and_then(|login| {
                visitor.count_request(&access, login)?;
                Ok(access.has_everywhere(login, Right::Read))
            }),
        };
    match sees_keys {
        Ok(sees_keys) => {
            request.extensions_mut().insert(SeesKeys(sees_keys));
            next.run(request).await
        }
        Err(refusal) => {
            let code = if refusal.is_denial() {
                StatusCode::UNAUTHORIZED
            } else {
                StatusCode::TOO_MANY_REQUESTS
            };
            (
                [(WWW_AUTHENTICATE, CHALLENGE)],
                answer(code, &json!({ "error": refusal.to_string() })),
            )
                .into_response()
        }
    }
}

async fn refuse(code: StatusCode, why: &'static str) -> Response {
    answer(code, &json!({ "error": why }))
}

fn answer(code: StatusCode, body: &Value) -> Response {
    (code, [(CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

async fn status(State(admin): State<Admin>) -> Response {
    match ask(&admin.statuses).await {
        Some(status) => answer(StatusCode::OK, &status_json(&status, &admin.counters)),
        None => {
            let error = json!({ "error": "the node is stopping" });
            answer(StatusCode::SERVICE_UNAVAILABLE, &error)
        }
    }
}

async fn metrics(State(admin): State<Admin>) -> Response {
    const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
    match ask(&admin.accounts).await {
        Some(account) => ([(CONTENT_TYPE, TEXT)], account.metrics(&admin.counters)).into_response(),
        None => refuse(StatusCode::SERVICE_UNAVAILABLE, NO_MEMBER).await,
    }
}

async fn overview(
    State(admin): State<Admin>,
    Extension(SeesKeys(sees_keys)): Extension<SeesKeys>,
) -> Response {
    let Some(mut all) = admin.survey.take(ask(&admin.accounts), admin.security.dialer()).await
    else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, NO_MEMBER).await;
    };
    if !sees_keys {
        all.hide_keys();
    }
    // Many shards make this too much work for the thread of the executor.
    let made =
        tokio::task::spawn_blocking(move || answer(StatusCode::OK, &json!(Overview::new(&all))));
    made.await.unwrap_or_else(|_| StatusCode::SERVICE_UNAVAILABLE.into_response())
}

async fn healthz(State(admin): State<Admin>) -> Response {
    let (code, is_healthy) = verdict(&run_checks(&admin).await, &[]);
    answer(code, &json!({ "healthy": is_healthy }))
}

async fn readyz(State(admin): State<Admin>, RawQuery(query): RawQuery) -> Response {
    let query = percent_decode_str(query.as_deref().unwrap_or_default()).decode_utf8_lossy();
    let lists = query.split('&').filter_map(|word| word.strip_prefix("exclude="));
    let excluded: Vec<&str> = lists.flat_map(|list| list.split_terminator(',')).collect();
    let checks: BTreeMap<&str, bool> = run_checks(&admin).await;
    // A misspelled name would otherwise go unnoticed until the day that check fails.
    if let Some(unknown) = excluded.iter().find(|name| !checks.contains_key(**name)) {
        let error: String = format!("there is no check {unknown:?}; /readyz?verbose lists them");
        return answer(StatusCode::BAD_REQUEST, &json!({ "error": error }));
    }
    let (code, is_ready) = verdict(&checks, &excluded);
    let mut body = json!({ "ready": is_ready });
    if query.split('&').any(|word| word.starts_with("verbose")) {
        body["checks"] = json!(checks);
    }
    answer(code, &body)
}

/// The result of each readiness check, by name. A node that reports no status fails them all.
async fn run_checks(admin: &Admin) -> BTreeMap<&'static str, bool> {
    // One answer for all checks: a node that has just found its leader must not pass as caught up in between.
    let account: Option<Account> = ask(&admin.accounts).await;
    let of_placement = admin
        .placement
        .checks(account.as_ref().and_then(|it| Some((&it.status, it.map.as_ref()?))));
    let (status, is_caught_up): (Option<Status>, bool) = match account {
        Some(account) => (Some(account.status), account.report.catching_up.is_empty()),
        None => (ask(&admin.statuses).await, false),
    };
    let of_core =
        CHECKS.into_iter().map(|(name, check)| (name, status.as_ref().is_some_and(check)));
    let of_process = [
        // A rolling restart that went on now would take away the only other replica that can commit.
        ("is_caught_up", is_caught_up),
        ("has_valid_certificate", admin.security.has_valid_certificate()),
        ("is_not_stopping", !admin.shutdown.has_reached(Phase::Draining)),
    ];
    of_core.chain(of_placement).chain(of_process).collect()
}

fn verdict(checks: &BTreeMap<&str, bool>, excluded: &[&str]) -> (StatusCode, bool) {
    match checks.iter().all(|(name, passes)| *passes || excluded.contains(name)) {
        true => (StatusCode::OK, true),
        false => (StatusCode::SERVICE_UNAVAILABLE, false),
    }
}

/// The answer of the executor; none if the node is stopping, or takes too long.
pub(crate) async fn ask<T>(executor: &Ask<T>) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    let asked = async {
        executor.send(reply).await.ok()?;
        answer.await.ok()
    };
    timeout(STATUS_DEADLINE, asked).await.ok().flatten()
}

fn peer_json(peer: &PeerStatus) -> Value {
    json!({
        "node": peer.node,
        "address": peer.address,
        "state": peer.state,
        "phi": f64::from(peer.phi_hundredths) / 100.0,
        "software": peer.release.software,
        "protocol": peer.release.protocol,
        "map_version": peer.map_version,
    })
}

/// Ids of 64 and 128 bits are hexadecimal strings: JSON numbers of that size lose digits in many
/// readers.
fn status_json(status: &Status, counters: &Counters) -> Value {
    json!({
        "node": status.node,
        "incarnation": status.incarnation.to_string(),
        "cluster_name": status.cluster_name,
        "cluster": status.cluster.map(|cluster| cluster.to_string()),
        "damage": status.damage,
        "is_full": status.is_full,
        "shards": status.shards,
        "peers": status.peers.iter().map(peer_json).collect::<Vec<_>>(),
        "log": status.log,
        "ignored_frame_count": status.ignored_frame_count,
        "pending_bytes": status.pending_bytes,
        "connections": {
            "accepted_count": counters.accepted.value(),
            "refused_count": counters.refused.value(),
            "malformed_count": counters.malformed.value(),
            "too_slow_count": counters.too_slow.value(),
            "overflowed_count": counters.overflowed.value(),
            "displaced_count": counters.displaced.value(),
            "dropped_frame_count": counters.dropped_frames.value(),
            "unknown_frame_count": counters.unknown_frames.value(),
        },
    })
}
