//! Keyspaces and their settings.

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::Body;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use kv_client::{Keyspace, Setting};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::words::{self, Query};
use super::{Api, Failure};

type Kind = fn(Option<u64>) -> Setting;

const SETTINGS: [(&str, Kind); 6] = [
    ("size_limit", Setting::BytesMax),
    ("retention_ms", Setting::RetentionMs),
    ("default_ttl_ms", Setting::DefaultTtlMs),
    ("replicas", Setting::Replicas),
    ("write", Setting::Write),
    ("read", Setting::Read),
];

pub(super) async fn list(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    Query::of(&uri, &[])?;
    let describe = |keyspace: &Keyspace| {
        let mut object = json!({ "name": keyspace.name, "full": keyspace.is_full });
        for (name, kind) in SETTINGS {
            object[name] = keyspace.setting(kind).into();
        }
        object
    };
    let all: Vec<Value> =
        api.client.keyspaces().await?.catalog.keyspaces.iter().map(describe).collect();
    api.budget.json(&json!({ "keyspaces": all }))
}

fn name(uri: &Uri, known: &[&'static str]) -> Result<String, Failure> {
    Query::of(uri, known)?;
    Ok(percent_decode_str(uri.path().rsplit('/').next().unwrap_or_default())
        .decode_utf8_lossy()
        .into_owned())
}

async fn settings(api: &Api, body: Body) -> Result<Vec<Setting>, Failure> {
    let body = api.budget.read(body, 1 << 20).await?;
    let given: BTreeMap<String, Option<u64>> =
        if body.is_empty() { BTreeMap::new() } else { words::parse(&body)? };
    let setting = |(name, number): (String, Option<u64>)| match SETTINGS
        .iter()
        .find(|(known, _)| *known == name)
    {
        Some((_, kind)) => Ok(kind(number)),
        None => Err(Failure::invalid(format!(
            "unknown setting {name:?}; expected one of {:?}",
            SETTINGS.map(|it| it.0)
        ))),
    };
    given.into_iter().map(setting).collect()
}

/// The answer to a change that is made, and that all shards follow already or later.
fn changed(is_followed: bool) -> Response {
    if is_followed { StatusCode::NO_CONTENT } else { StatusCode::ACCEPTED }.into_response()
}

pub(super) async fn create(
    Extension(api): Extension<Api>,
    uri: Uri,
    body: Body,
) -> Result<Response, Failure> {
    let name: String = name(&uri, &[])?;
    kv_types::keyspace::check_new_name(&name)
        .map_err(|error| Failure::invalid(error.to_string()))?;
    Ok(changed(api.client.create_keyspace(&name, &settings(&api, body).await?).await?))
}

pub(super) async fn alter(
    Extension(api): Extension<Api>,
    uri: Uri,
    body: Body,
) -> Result<Response, Failure> {
    Ok(changed(api.client.alter_keyspace(&name(&uri, &[])?, &settings(&api, body).await?).await?))
}

pub(super) async fn remove(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let name: String = name(&uri, &["purge"])?;
    Ok(changed(match Query::of(&uri, &["purge"])?.parsed("purge")? {
        Some(true) => api.client.purge_keyspace(&name).await?,
        Some(false) | None => api.client.drop_keyspace(&name).await?,
    }))
}
