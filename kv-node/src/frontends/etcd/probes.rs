//! The paths that load balancers, liveness probes and `etcdctl check` request. They need no login.

use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode, Uri};
use kv_client::Client;
use kv_etcd::messages::{HealthCheckRequest, HealthCheckResponse, serving_status};
use kv_etcd::{Code, Result, Status, VERSION, members};
use serde_json::json;

use super::Server;
use super::wire::{Format, Reply};
use crate::observe::host;

/// The response, if the path is one of these.
pub(super) async fn respond(server: &Server, uri: &Uri) -> Option<Response<Reply>> {
    let is_serializable: bool =
        uri.query().unwrap_or_default().split('&').any(|it| it == "serializable=true");
    Some(match uri.path() {
        "/version" => plain(json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" }).to_string()),
        // A liveness probe must not restart the nodes that are left during an outage.
        "/livez" => health(None),
        "/health" if is_serializable => health(None),
        "/health" | "/readyz" => health(outage(server).await),
        "/metrics" => metrics(server),
        _ => return None,
    })
}

/// `grpc.health.v1.Health.Check`. As in etcd, it tells only that the process is alive.
pub(super) async fn check(request: HealthCheckRequest) -> Result<HealthCheckResponse> {
    if !request.service.is_empty() {
        return Err(Status::new(Code::NOT_FOUND, "unknown service"));
    }
    Ok(HealthCheckResponse { status: serving_status::SERVING })
}

fn plain(text: String) -> Response<Reply> {
    Format::Json.response(Some(text.into()), None)
}

async fn outage(server: &Server) -> Option<Status> {
    let client: Client = server.client.with_deadline(Duration::from_secs(3));
    tokio::select! {
        biased;
        status = server.unavailable() => Some(status),
        listed = members::list(&client, server.member_id()) => listed.err(),
    }
}

fn health(failure: Option<Status>) -> Response<Reply> {
    let reason: &str = failure.as_ref().map_or("", |status| &status.message);
    let mut response =
        plain(json!({ "health": failure.is_none().to_string(), "reason": reason }).to_string());
    if failure.is_some() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

/// The two metrics that etcd's tools read. All others are on the admin port, which can require a login.
fn metrics(server: &Server) -> Response<Reply> {
    let gauges: [(&str, u64); 2] = [
        ("etcd_server_has_leader", (!server.is_isolated()).into()),
        ("process_resident_memory_bytes", host::memory().unwrap_or(0)),
    ];
    let mut response = plain(
        gauges.map(|(name, value)| format!("# TYPE {name} gauge\n{name} {value}\n")).concat(),
    );
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    response
}
