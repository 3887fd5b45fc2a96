//! Leases, locks and elections. The caller renews; the port keeps nothing.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use kv_client::leases::{LeaseId, LeaseInfo, LeaseSummary, LockSummary, Place};
use kv_client::{Client, ClientError, Timestamp};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::words::{self, Query};
use super::{Api, Failure};
use crate::runtime::shutdown::Phase;

/// The longest wait of a request, and that of one which names none.
const WAIT_MS_MAX: u64 = 60_000;
const WAIT_MS_USUAL: u64 = 10_000;

fn lease_in(uri: &Uri) -> Result<LeaseId, Failure> {
    Query::of(uri, &[])?;
    Ok(uri.path().split('/').nth(3).unwrap_or_default().parse().map_err(ClientError::from)?)
}

fn required<T>(value: Option<T>, name: &str) -> Result<T, Failure> {
    value.ok_or_else(|| Failure::invalid(format!("the parameter {name} is missing")))
}

pub(super) async fn grant(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let ms: u64 = required(Query::of(&uri, &["ttl_ms"])?.parsed("ttl_ms")?, "ttl_ms")?;
    let id: LeaseId = api.client.grant_lease(Duration::from_millis(ms)).await?;
    api.budget.json(&json!({ "lease": id.to_string(), "ttl_ms": ms }))
}

pub(super) async fn list(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    Query::of(&uri, &[])?;
    let summary = |LeaseSummary { id, lifetime, left, .. }| {
        let (ttl_ms, left_ms) = (lifetime.as_millis(), left.as_millis());
        json!({ "lease": id.to_string(), "ttl_ms": ttl_ms, "left_ms": left_ms })
    };
    let leases: Vec<Value> =
        api.client.leases().await?.list().await?.into_iter().map(summary).collect();
    api.budget.json(&json!({ "leases": leases }))
}

pub(super) async fn renew(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let id: LeaseId = lease_in(&uri)?;
    let lifetime: Duration = api.client.leases().await?.renew(id).await?;
    api.budget.json(&json!({ "lease": id.to_string(), "ttl_ms": lifetime.as_millis() }))
}

pub(super) async fn inspect(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let id: LeaseId = lease_in(&uri)?;
    let LeaseInfo { lifetime, left, keys, .. } = api.client.leases().await?.inspect(id).await?;
    let keys: Vec<Value> = keys.iter().map(|key| words::blob(&key.bytes)).collect();
    let (ttl_ms, left_ms) = (lifetime.as_millis(), left.as_millis());
    api.budget.json(
        &json!({ "lease": id.to_string(), "ttl_ms": ttl_ms, "left_ms": left_ms, "keys": keys }),
    )
}

pub(super) async fn revoke(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let id: LeaseId = lease_in(&uri)?;
    api.client.leases().await?.revoke(id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The client of the keyspace, the name of the lock, and the parameters.
async fn subject(
    api: &Api,
    uri: &Uri,
    known: &[&'static str],
) -> Result<(Client, Bytes, Query), Failure> {
    let query = Query::of(uri, &[known, &["keyspace"]].concat())?;
    let name: Bytes =
        percent_decode_str(uri.path().strip_prefix("/v1/locks/").unwrap_or_default()).collect();
    Ok((api.client(&query).await?, name, query))
}

fn wait(query: &Query) -> Result<Duration, Failure> {
    let ms: Option<u64> =
        Some(query.parsed("wait_ms")?.unwrap_or(WAIT_MS_USUAL)).filter(|ms| *ms <= WAIT_MS_MAX);
    ms.map(Duration::from_millis)
        .ok_or_else(|| Failure::invalid(format!("wait_ms must be at most {WAIT_MS_MAX}")))
}

/// Waits for `work`; none after the time limit. A shutdown ends the wait early, and the client repeats it elsewhere.
async fn long_poll<T>(api: &Api, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    api.availability.shutdown.before(Phase::Draining, timeout(limit, work)).await?.ok()
}

fn describe(Place { lease, token, value, .. }: &Place) -> Value {
    json!({ "lease": lease.to_string(), "token": words::version(*token), "value": words::blob(value) })
}

pub(super) async fn locks(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let client: Client = api.client(&Query::of(&uri, &["keyspace"])?).await?;
    let summary = |LockSummary { holder, waiting, .. }| {
        let waiting: Vec<Value> = waiting.iter().map(describe).collect();
        json!({ "name": words::blob(&holder.name.bytes), "holder": describe(&holder), "waiting": waiting })
    };
    let locks: Vec<Value> = client.locks().await?.into_iter().map(summary).collect();
    api.budget.json(&json!({ "locks": locks }))
}

/// Takes a place, or keeps the one that the lease has, and waits for its turn.
pub(super) async fn acquire(
    Extension(api): Extension<Api>,
    uri: Uri,
    body: Body,
) -> Result<Response, Failure> {
    let (client, name, query) = subject(&api, &uri, &["lease", "wait_ms"]).await?;
    let (lease, wait): (LeaseId, Duration) =
        (required(query.parsed("lease")?, "lease")?, wait(&query)?);
    let (value, leases) = (api.budget.read(body, 1 << 20).await?, client.leases().await?);
    let place: Place = leases.enter(&client.qualified(name.clone()), lease, value).await?;
    let is_held: Result<bool, ClientError> =
        match long_poll(&api, wait, leases.wait_for_turn(&place)).await {
            Some(turn) => turn.map(|()| true),
            None => client.line(name).await.map(|line| line.first() == Some(&place)),
        };
    // The place is taken, so an outage must not look like a request that has changed nothing.
    let is_held: bool = match is_held {
        Err(error) if error.is_retryable() => false,
        Err(error) if error.kind().is_none() => {
            return Err(Failure::unfinished(format!(
                "the lease is queued for the lock, but {error}"
            )));
        }
        result => result?,
    };
    let status: StatusCode = if is_held { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((
        status,
        api.budget.json(&json!({ "held": is_held, "token": words::version(place.token) }))?,
    )
        .into_response())
}

pub(super) async fn release(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, name, query) = subject(&api, &uri, &["token"]).await?;
    let token = Timestamp(required(query.parsed("token")?, "token")?);
    if let Some(place) = client.line(name).await?.into_iter().find(|place| place.token == token) {
        client.leases().await?.leave(&place.name, place.lease, token).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The holder and the waiters; with `known`, once the holder has another token.
pub(super) async fn line(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, name, query) = subject(&api, &uri, &["known", "wait_ms"]).await?;
    if let Some(known) = query.parsed::<u64>("known")? {
        let known: Option<Timestamp> = (known > 0).then_some(Timestamp(known));
        long_poll(&api, wait(&query)?, client.next_holder(name.clone(), known))
            .await
            .unwrap_or(Ok(None))?;
    }
    let mut line = client.line(name).await?.into_iter().map(|place| describe(&place));
    api.budget.json(&json!({ "holder": line.next(), "waiting": line.collect::<Vec<Value>>() }))
}
