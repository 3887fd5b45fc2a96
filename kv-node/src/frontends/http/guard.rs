//! The refusal of requests that would not do what their headers say, or that a foreign page has made a browser send.
//!
//! Such a page either names this port, and then the browser sends its `Origin`. Or it has its own name resolve
//! to this machine, and then that name is the `Host`. An address as `Host` cannot be such a name, and
//! within TLS the browser itself has compared the name with the certificate.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::Failure;
use crate::security::Origin;

/// Headers that make another write of a request, and that no path follows.
const UNSUPPORTED: [&str; 9] = [
    "content-range",
    "range",
    "x-update-range",
    "if",
    "if-range",
    "if-unmodified-since",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
];

/// Passes a request on unless its headers forbid that.
pub(super) async fn admit(
    State(hosts): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let has_tls: bool = request.extensions().get::<Origin>().is_some_and(|origin| origin.has_tls);
    let mut response = match (check(request.headers(), &hosts, has_tls), ignored(&request)) {
        (Ok(()), None) => next.run(request).await,
        (Err(why), _) => Failure::new(StatusCode::FORBIDDEN, "foreign", why).into_response(),
        (_, Some(name)) => {
            Failure::invalid(format!("this request does not support the header {name}; remove it"))
                .into_response()
        }
    };
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

/// A header that changes the meaning of the request, and would be ignored.
fn ignored(request: &Request) -> Option<&'static str> {
    let (method, path) = (request.method(), request.uri().path());
    let (is_write, is_of_key) = (!method.is_safe(), path.starts_with("/v1/keys/"));
    let is_named: bool = ["/v1/keyspaces/", "/v1/indexes/"].iter().any(|it| path.starts_with(it));
    // A keyspace or an index is made only if it is missing, and changed only if it exists.
    let [if_there, if_missing] =
        [method != Method::PUT, method == Method::PUT].map(|it| (it && is_named).then_some("*"));
    // The name, whether it matters, and a value that does no harm.
    let rules: [(&str, bool, Option<&str>); 5] = [
        ("if-match", !is_of_key, if is_write { if_there } else { Some("*") }),
        ("if-none-match", is_write && !is_of_key, if_missing),
        (
            "idempotency-key",
            is_write && !(is_of_key || matches!(path, "/v1/batch" | "/v1/txn" | "/v1/sql")),
            None,
        ),
        ("content-encoding", is_write, Some("identity")),
        ("transfer-encoding", is_write, Some("chunked")),
    ];
    let mut rules = rules.into_iter().chain(UNSUPPORTED.map(|name| (name, is_write, None)));
    let broken = rules.find(|(name, matters, harmless)| {
        let is_harmless = |value: &HeaderValue| {
            harmless.is_some_and(|it| value.as_bytes().eq_ignore_ascii_case(it.as_bytes()))
        };
        *matters && !request.headers().get_all(*name).iter().all(is_harmless)
    });
    broken.map(|(name, ..)| name)
}

fn check(headers: &HeaderMap, hosts: &[String], has_tls: bool) -> Result<(), &'static str> {
    let is_own = |host: &HeaderValue| {
        let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
        let name = authority.host().trim_matches(['[', ']']);
        let mut names = hosts.iter().map(String::as_str).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || names.any(|own| own.eq_ignore_ascii_case(name))
    };
    if !has_tls && !headers.get_all(HOST).iter().all(is_own) {
        return Err(
            "the Host header does not match this node; use its address, or start it with --http-host NAME",
        );
    }
    let host = headers.get(HOST).map(HeaderValue::as_bytes);
    let scheme: &[u8] = if has_tls { b"https://" } else { b"http://" };
    let is_same =
        |origin: &HeaderValue| host.is_some() && origin.as_bytes().strip_prefix(scheme) == host;
    match headers.get_all(ORIGIN).iter().all(is_same) {
        true => Ok(()),
        false => Err(
            "cross-origin requests are not allowed; the Origin header must match this node or be absent",
        ),
    }
}
