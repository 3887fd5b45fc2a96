//! Indexes, and lookups in them.

use std::ops::Bound;

use axum::Extension;
use axum::body::Body;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kv_client::indexes::{Column, Comparison, Definition, Hits, Index, Lookup, Scalar};
use kv_client::{Client, ClientError, Snapshot, Timestamp};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Value, json};

use super::words::{self, Blob, Query};
use super::{Api, Failure};

/// The parameters with the values of the first columns.
const EQUAL: [&str; 4] = ["eq", "eq2", "eq3", "eq4"];
const LIMIT_MAX: u32 = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    prefix: Blob,
    fields: Option<Vec<String>>,
    paths: Option<Vec<String>>,
    #[serde(default)]
    unique: bool,
}

/// The client of the keyspace, the name in the path, and the parameters.
async fn subject(
    api: &Api,
    uri: &Uri,
    known: &[&'static str],
) -> Result<(Client, String, Query), Failure> {
    let query = Query::of(uri, &[known, &["keyspace"]].concat())?;
    let name: &str = uri.path().split('/').nth(3).unwrap_or_default();
    Ok((
        api.client(&query).await?,
        percent_decode_str(name).decode_utf8_lossy().into_owned(),
        query,
    ))
}

pub(super) async fn list(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, ..) = subject(&api, &uri, &[]).await?;
    let all: Vec<Value> = client.indexes().await?.iter().map(kv_client::json::index).collect();
    api.budget.json(&json!({ "indexes": all }))
}

/// Answers when a build has ended. It is a task of its own, so it also ends if its client has gone.
async fn built(
    api: &Api,
    build: impl Future<Output = Result<Index, ClientError>> + Send + 'static,
) -> Result<Response, Failure> {
    let ended = tokio::spawn(build)
        .await
        .map_err(|_| Failure::unfinished("the node is shutting down; retry the request"))?;
    api.budget.json(&kv_client::json::index(&ended?))
}

pub(super) async fn create(
    Extension(api): Extension<Api>,
    uri: Uri,
    body: Body,
) -> Result<Response, Failure> {
    let (client, name, _) = subject(&api, &uri, &[]).await?;
    let Written { prefix: Blob(prefix), fields, paths, unique } =
        words::parse(&api.budget.read(body, 1 << 20).await?)?;
    let (mut definition, columns): (Definition, Vec<String>) = match (fields, paths) {
        (Some(fields), None) => (Definition::hashes(&name, prefix), fields),
        (None, Some(paths)) => (Definition::json(&name, prefix), paths),
        _ => {
            return Err(Failure::invalid(
                "an index needs either \"fields\" of hashes or \"paths\" into JSON",
            ));
        }
    };
    let columns: Result<Vec<Column>, _> = columns.iter().map(|column| column.parse()).collect();
    (definition.columns, definition.is_unique) = (columns.map_err(ClientError::from)?, unique);
    built(&api, async move { client.create_index(&definition, |_| {}).await }).await
}

pub(super) async fn rebuild(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, name, _) = subject(&api, &uri, &[]).await?;
    built(&api, async move { client.rebuild_index(&name, |_| {}).await }).await
}

pub(super) async fn remove(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, name, _) = subject(&api, &uri, &[]).await?;
    client.drop_index(&name).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn check(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let (client, name, _) = subject(&api, &uri, &[]).await?;
    let index: Index = client.index(&name).await?;
    let snapshot: Snapshot = client.begin_read_only().await?;
    let comparison: Comparison = snapshot.check_index(&index).await?;
    api.budget
        .json(&kv_client::json::index_check(&comparison, &snapshot.survey_index(&index).await?))
}

fn lookup(query: &Query) -> Result<Lookup, Failure> {
    let value = |name: &str| query.bytes(name).map(Scalar::Text);
    let mut lookup: Lookup = if query.parsed("reverse")? == Some(true) {
        Lookup::all().reverse()
    } else {
        Lookup::all()
    };
    lookup.equal = EQUAL.into_iter().map_while(value).collect();
    if EQUAL.into_iter().filter_map(value).count() > lookup.equal.len() {
        return Err(Failure::invalid(
            "a column needs values for all columns before it: eq, eq2, eq3, eq4",
        ));
    }
    lookup.prefix = query.bytes("prefix");
    lookup.bounds = (
        value("start").map_or(Bound::Unbounded, Bound::Included),
        value("end").map_or(Bound::Unbounded, Bound::Excluded),
    );
    lookup.limit = query.parsed("limit")?.unwrap_or(lookup.limit);
    if !(1..=LIMIT_MAX).contains(&lookup.limit) {
        return Err(Failure::invalid(format!(
            "the limit of a lookup must be from 1 to {LIMIT_MAX}"
        )));
    }
    let cursor = query.bytes("cursor").map(|cursor| URL_SAFE_NO_PAD.decode(cursor)).transpose();
    Ok(lookup.after(
        cursor
            .map_err(|_| Failure::invalid("invalid cursor; use one returned by a previous lookup"))?
            .map(Bytes::from),
    ))
}

pub(super) async fn find(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let known =
        [&EQUAL[..], &["prefix", "start", "end", "reverse", "limit", "cursor", "count", "at"]]
            .concat();
    let (client, name, query) = subject(&api, &uri, &known).await?;
    let (lookup, index) = (lookup(&query)?, client.index(&name).await?);
    let snapshot: Snapshot = match query.parsed("at")? {
        Some(at) => client.begin_read_only_at(Timestamp(at)),
        None => client.begin_read_only().await?,
    };
    let at: Value = words::version(snapshot.timestamp());
    if query.parsed("count")? == Some(true) {
        return api
            .budget
            .json(&json!({ "count": snapshot.count_hits(&index, &lookup).await?, "at": at }));
    }
    let Hits { keys, cursor, .. } = snapshot.find(&index, &lookup).await?;
    let keys: Vec<Value> = keys.iter().map(|key| words::blob(key)).collect();
    api.budget.json(&json!({ "keys": keys, "cursor": cursor.map(|cursor| URL_SAFE_NO_PAD.encode(cursor)), "at": at }))
}
