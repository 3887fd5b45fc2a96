//! The text of server-sent events.

use std::io::Write as _;

use axum::body::Body;
use axum::http::header::ACCEPT;
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use kv_client::Timestamp;
use kv_client::feeds::{Change, Cursor};

use super::words;

pub(crate) const MEDIA_TYPE: &str = "text/event-stream";
/// A stream that only makes an `EventSource` reconnect. It has no blank line, which would reset the last event id.
pub(crate) const RECONNECT: &str = ": temporarily unavailable\nretry: 1000\n";

pub(super) fn response(body: Body) -> Response {
    // Without the second header, nginx holds events back until its buffer is full.
    ([("content-type", MEDIA_TYPE), ("x-accel-buffering", "no")], body).into_response()
}

/// Returns whether a request is the watch of an `EventSource`.
pub(super) fn is_event_source<B>(request: &Request<B>) -> bool {
    let mut accepted = request.headers().get_all(ACCEPT).iter().flat_map(|value| value.to_str());
    request.uri().path() == "/v1/watch"
        && request.method() == Method::GET
        && accepted.any(|types| types.contains(MEDIA_TYPE))
}

/// An `EventSource` gives up for good at any status but 200, so a temporary failure becomes an empty stream. Ending it,
/// rather than waiting here, lets a load balancer choose another node.
pub(super) fn reconnect_if_temporary(original: Response) -> Response {
    match original.status() {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            response(RECONNECT.into())
        }
        _ => original,
    }
}

/// Begins an event. The id depends on the watch, whereas watchers can share the rest.
pub(super) fn write_id(cursor: Cursor, out: &mut Vec<u8>) {
    _ = writeln!(out, "id: {cursor}");
}

pub(super) fn write_commit<'a>(
    version: Timestamp,
    changes: impl Iterator<Item = &'a Change>,
    out: &mut Vec<u8>,
) {
    _ = write!(out, "data: {{\"version\":\"{version}\",\"changes\":");
    write_changes(changes.map(|change| (version, change)), out);
}

/// Ends an event with its changes. JSON escapes all line breaks, so a value cannot end it early.
pub(super) fn write_changes<'a>(
    changes: impl Iterator<Item = (Timestamp, &'a Change)>,
    out: &mut Vec<u8>,
) {
    let shown: Vec<_> =
        changes.map(|(version, change)| change.shown(version, words::blob)).collect();
    _ = serde_json::to_writer(&mut *out, &shown);
    out.extend_from_slice(b"}\n\n");
}
