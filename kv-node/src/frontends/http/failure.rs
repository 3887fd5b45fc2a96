//! Errors as answers: a status, a word for programs, a sentence for people, and whether anything changed.

use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use kv_client::values::ErrorKind;
use kv_client::{CallError, ClientError, Refusal};
use serde_json::json;

/// The word for a write that may have taken effect.
const UNKNOWN: &str = "unknown_outcome";

/// A request that has failed.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    status: StatusCode,
    code: &'static str,
    message: String,
    /// The seconds after which a repetition may succeed.
    retry_seconds: u64,
}

impl Failure {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), retry_seconds: 1 }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    pub(super) fn too_large(what: &str, bytes_max: usize) -> Self {
        let message =
            format!("{what} must not exceed {} MiB; use several requests", bytes_max >> 20);
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    }

    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
    }

    /// A failure after a part of the request may have taken effect.
    pub(super) fn unfinished(message: impl Into<String>) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, UNKNOWN, message)
    }

    pub(super) fn too_many_watches() -> Self {
        let message =
            "the limit is 20,000 watches per user and node; watch a prefix, or use more nodes";
        Self::new(StatusCode::TOO_MANY_REQUESTS, "limited", message)
    }

    /// The failure for want of a login, of a right, or of room in a user's limits.
    pub(super) fn of_refusal(refusal: &Refusal) -> Self {
        let (status, code) = match refusal {
            Refusal::Other { code: Refusal::NO_LOGIN, .. } => {
                (StatusCode::UNAUTHORIZED, "no_login")
            }
            Refusal::Other { code: Refusal::DENIED, .. } => (StatusCode::FORBIDDEN, "denied"),
            Refusal::Other { code: Refusal::LIMITED, .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "limited")
            }
            _ => return Self::unavailable(refusal.to_string()),
        };
        let retry_seconds: u64 = refusal.retry_after().map_or(1, |wait| wait.as_secs() + 1);
        Self { retry_seconds, ..Self::new(status, code, refusal.to_string()) }
    }

    /// The body, as a line.
    pub(super) fn line(&self) -> String {
        let changed = if self.code == UNKNOWN { "unknown" } else { "no" };
        format!("{}\n", json!({ "error": self.code, "message": self.message, "changed": changed }))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let (status, code) = match (error.kind(), &error) {
            _ if error.is_outcome_unknown() => (StatusCode::GATEWAY_TIMEOUT, UNKNOWN),
            (
                _,
                ClientError::Call {
                    call:
                        CallError::Refused(refusal) | CallError::Unavailable { last: Some(refusal) },
                    ..
                },
            ) if refusal.is_denial() || refusal.retry_after().is_some() => {
                return Self::of_refusal(refusal);
            }
            _ if error.is_retryable() => return Self::unavailable(error.to_string()),
            _ if error.is_snapshot_too_old() => (StatusCode::GONE, "too_old"),
            (Some(ErrorKind::NoKeyspace), _) => (StatusCode::NOT_FOUND, "no_keyspace"),
            (Some(ErrorKind::NoIndex), _) => (StatusCode::NOT_FOUND, "no_index"),
            (Some(ErrorKind::NoFeed), _) => (StatusCode::NOT_FOUND, "no_feed"),
            (Some(ErrorKind::CursorTooOld), _) => (StatusCode::GONE, "too_old"),
            (Some(ErrorKind::NoLease), _) => (StatusCode::NOT_FOUND, "no_lease"),
            (Some(ErrorKind::NotHolder), _) => (StatusCode::PRECONDITION_FAILED, "not_holder"),
            (Some(ErrorKind::Duplicate), _) => (StatusCode::CONFLICT, "duplicate"),
            (Some(ErrorKind::KeyspaceExists | ErrorKind::IndexExists), _) => {
                (StatusCode::CONFLICT, "exists")
            }
            (Some(ErrorKind::WrongType), _) => (StatusCode::CONFLICT, "wrong_type"),
            (Some(ErrorKind::ReadOnly), _) => (StatusCode::CONFLICT, "read_only"),
            (Some(ErrorKind::Conflict), _) => (StatusCode::CONFLICT, "siblings"),
            (Some(ErrorKind::KeyspaceFull), _)
            | (_, ClientError::Call { call: CallError::Refused(Refusal::NoSpace { .. }), .. }) => {
                (StatusCode::INSUFFICIENT_STORAGE, "full")
            }
            (Some(ErrorKind::TooLarge | ErrorKind::TooMany), _)
            | (_, ClientError::Call { call: CallError::TxnTooLarge { .. }, .. })
            | (_, ClientError::Call { call: CallError::Refused(Refusal::TooLarge { .. }), .. }) => {
                (StatusCode::PAYLOAD_TOO_LARGE, "too_large")
            }
            _ => (StatusCode::BAD_REQUEST, "invalid"),
        };
        Self::new(status, code, error.to_string())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response =
            (self.status, [(CONTENT_TYPE, "application/json")], self.line()).into_response();
        if matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            response.headers_mut().insert(RETRY_AFTER, self.retry_seconds.into());
        } else if self.status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static(crate::security::CHALLENGE));
        }
        response
    }
}
