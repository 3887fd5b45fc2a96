//! Keys, ranges and scans.

use std::fmt::Write as _;
use std::time::UNIX_EPOCH;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use kv_client::{KeyInfo, KeyRange, Keys, PageLimit, Timestamp};
use kv_types::op::{Key, VALUE_BYTES_MAX};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::{Value, json};

use super::words::{self, Query, Tags};
use super::{Api, Failure};

/// The page that is read from the cluster, and the size from which a range is cut.
const PAGE: PageLimit = PageLimit { rows: 1_000, bytes: 1 << 20 };
/// The most keys in one answer, if it is not streamed.
const RANGE_COUNT_MAX: u64 = 10_000;

pub(super) async fn key(
    Extension(api): Extension<Api>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let (key, query) = (words::key(&uri), Query::of(&uri, &["keyspace", "consistency", "raw"])?);
    let (is_raw, level) =
        (query.parsed("raw")?.unwrap_or(false), query.parsed("consistency")?.unwrap_or_default());
    let (wanted, known) = (Tags::of(&headers, IF_MATCH)?, Tags::of(&headers, IF_NONE_MATCH)?);
    let Some(found) = api.client(&query).await?.get_with(key.clone(), level).await? else {
        return Err(Failure::new(StatusCode::NOT_FOUND, "no_key", "the key does not exist"));
    };
    let kv_client::Value::String(value) = &found.value;
    let answer = if wanted.is_some_and(|tags| !tags.name(Some(&found))) {
        return Err(super::writes::not_met());
    } else if known.is_some_and(|tags| tags.name(Some(&found))) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if is_raw {
        api.budget.hold(value.to_vec())?.into_response()
    } else {
        api.budget.json(&words::item(&key, &found))?
    };
    Ok(([(ETAG, words::tag(found.version))], answer).into_response())
}

/// A walk over a range at one moment.
struct Walk {
    query: Query,
    keys: Keys,
    at: Timestamp,
    is_backward: bool,
    limit: Option<u64>,
}

impl Walk {
    async fn begin(api: &Api, uri: &Uri) -> Result<Self, Failure> {
        let query = Query::of(
            uri,
            &["keyspace", "prefix", "start", "end", "limit", "at", "reverse", "values"],
        )?;
        let (limit, is_backward) =
            (query.parsed::<u64>("limit")?, query.parsed("reverse")?.unwrap_or(false));
        let mut range = query.bytes("prefix").map_or_else(|| KeyRange::from(..), KeyRange::prefix);
        range.start = range.start.max(Key::new(query.bytes("start").unwrap_or_default()));
        range.end = range.end.into_iter().chain(query.bytes("end").map(Key::new)).min();
        let client = api.client(&query).await?;
        let snapshot = match query.parsed("at")? {
            Some(at) => client.begin_read_only_at(Timestamp(at)),
            None => client.begin_read_only().await?,
        };
        let rows =
            limit.map_or(PAGE.rows, |limit| limit.saturating_add(1).min(PAGE.rows.into()) as u32);
        let bytes =
            if query.parsed("values")?.unwrap_or(true) { VALUE_BYTES_MAX as u32 } else { 0 };
        let keys = snapshot.keys(range).with_limit(PageLimit { rows, ..PAGE }).with_strings(bytes);
        let keys = if is_backward { keys.backward() } else { keys };
        Ok(Self { query, keys, at: snapshot.timestamp(), is_backward, limit })
    }

    /// The request for the rest of the range, from `key` on.
    fn link(&self, key: &[u8]) -> String {
        let (moved, kept) = if self.is_backward { ("end", "start") } else { ("start", "end") };
        let cut: Bytes = if self.is_backward { [key, &[0]].concat() } else { key.to_vec() }.into();
        let kept = ["keyspace", "prefix", kept, "limit", "reverse", "values"].into_iter();
        let mut link = format!("/v1/keys?at={}", self.at.0);
        for (name, value) in
            kept.filter_map(|name| Some((name, self.query.bytes(name)?))).chain([(moved, cut)])
        {
            _ = write!(link, "&{name}={}", percent_encode(&value, NON_ALPHANUMERIC));
        }
        link
    }
}

fn entry(info: &KeyInfo) -> Value {
    let (key, version) = (words::blob(&info.key), words::version(info.version));
    let mut entry = json!({ "key": key, "type": info.kind.to_string(), "version": version });
    if let Some(value) = &info.string {
        entry["value"] = words::blob(value);
    }
    if let Some(end) = info.expires_at.and_then(|end| end.duration_since(UNIX_EPOCH).ok()) {
        entry["expires_at_ms"] = (end.as_millis() as u64).into();
    }
    entry
}

pub(super) async fn range(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let mut walk = Walk::begin(&api, &uri).await?;
    let limit = walk.limit.unwrap_or_else(|| PAGE.rows.into());
    if !(1..=RANGE_COUNT_MAX).contains(&limit) {
        return Err(Failure::invalid(format!(
            "the limit must be from 1 to {RANGE_COUNT_MAX}; use /v1/scan for more keys"
        )));
    }
    let (mut items, mut bytes, mut next) = (Vec::new(), 0, None);
    'pages: while let Some(page) = walk.keys.next_page().await? {
        for info in page {
            if items.len() as u64 == limit || bytes >= PAGE.bytes as usize {
                next = Some(walk.link(&info.key));
                break 'pages;
            }
            bytes += info.key.len() + info.string.as_ref().map_or(0, Bytes::len);
            items.push(entry(&info));
        }
    }
    api.budget.json(&json!({ "items": items, "next": next, "at": words::version(walk.at) }))
}

/// A line for each key, and a last one that says whether these were all. A page is read when the client has
/// taken the one before.
pub(super) async fn scan(Extension(api): Extension<Api>, uri: Uri) -> Result<Response, Failure> {
    let mut scan = Scan { walk: Walk::begin(&api, &uri).await?, api, count: 0, has_ended: false };
    let first = scan.lines().await?;
    let parts = stream::unfold((scan, Some(first)), |(mut scan, first)| async move {
        let lines = match first {
            Some(first) => first,
            None if scan.has_ended => return None,
            None => scan.lines().await.unwrap_or_else(|failure| {
                scan.has_ended = true;
                failure.line().into()
            }),
        };
        Some((Ok::<Bytes, !>(lines), (scan, None)))
    });
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(parts)).into_response())
}

struct Scan {
    api: Api,
    walk: Walk,
    count: u64,
    has_ended: bool,
}

impl Scan {
    async fn lines(&mut self) -> Result<Bytes, Failure> {
        let (limit, mut lines) = (self.walk.limit.unwrap_or(u64::MAX), String::new());
        while lines.is_empty() {
            let page = self.walk.keys.next_page().await?;
            for info in page
                .iter()
                .flatten()
                .take(usize::try_from(limit - self.count).unwrap_or(usize::MAX))
            {
                self.count += 1;
                _ = writeln!(lines, "{}", entry(info));
            }
            self.has_ended = page.is_none() || self.count == limit;
            if self.has_ended {
                _ = writeln!(
                    lines,
                    "{}",
                    json!({ "done": true, "count": self.count, "at": words::version(self.walk.at) })
                );
            }
        }
        self.api.budget.hold(lines.into_bytes())
    }
}
