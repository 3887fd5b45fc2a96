//! The refusal of requests that a foreign page has made a browser send.
//!
//! Such a page either names this port, and then the browser sends its `Origin`. Or it has its own name resolve
//! to this machine, and then that name is the `Host`. An address as `Host` cannot be such a name.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::{Api, Failure};

/// Passes a request on unless it is foreign.
pub(super) async fn admit(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let mut response = match check(request.headers(), &api.hosts) {
        Ok(()) => next.run(request).await,
        Err(why) => Failure::new(StatusCode::FORBIDDEN, "foreign", why).into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

fn check(headers: &HeaderMap, hosts: &[String]) -> Result<(), &'static str> {
    let is_own = |host: &HeaderValue| {
        let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
        let name = authority.host().trim_matches(['[', ']']);
        let mut names = hosts.iter().map(String::as_str).chain(["localhost"]);
        name.parse::<IpAddr>().is_ok() || names.any(|own| own.eq_ignore_ascii_case(name))
    };
    if !headers.get_all(HOST).iter().all(is_own) {
        return Err(
            "the Host is no name of this node; use its address, or start it with --http-host NAME",
        );
    }
    let host = headers.get(HOST).map(HeaderValue::as_bytes);
    let is_same =
        |origin: &HeaderValue| host.is_some() && origin.as_bytes().strip_prefix(b"http://") == host;
    match headers.get_all(ORIGIN).iter().all(is_same) {
        true => Ok(()),
        false => Err("pages of another Origin have no access; send the request from a program"),
    }
}
