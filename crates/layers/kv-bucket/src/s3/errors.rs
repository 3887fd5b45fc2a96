//! The errors of S3, in words that say what to do.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter;

use object_store::RetryError;
use object_store::client::HttpError;

/// The kind of all errors after which the same request may succeed.
pub(super) const TRANSIENT: ErrorKind = ErrorKind::TimedOut;
pub(super) const EXISTS: &str = "it exists, and backups are never overwritten";

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    iter::successors(Some(error as &dyn Error), |error| (*error).source())
}

/// The HTTP status of a failed request, and its error code or else the status again; none without a response.
pub(super) fn response_of(error: &object_store::Error) -> Option<(u16, String)> {
    let failure: &RetryError = causes(error).find_map(|cause| cause.downcast_ref())?;
    let status: u16 = failure.status()?.as_u16();
    let code = failure.body().and_then(|body| body.split_once("<Code>"));
    let code = code.and_then(|(_, rest)| rest.split(|it: char| !it.is_ascii_alphanumeric()).next());
    Some((status, code.map_or_else(|| status.to_string(), str::to_owned)))
}

/// Describes a failure. Of a response it keeps only the error code, because servers echo keys and session tokens.
pub(super) fn explain(error: object_store::Error) -> io::Error {
    let Some((status, code)) = response_of(&error) else {
        let cause: String = causes(&error).last().map(ToString::to_string).unwrap_or_default();
        let (kind, advice): (ErrorKind, &str) = if causes(&error).any(<dyn Error>::is::<HttpError>)
        {
            (TRANSIENT, "check AWS_ENDPOINT_URL and the network")
        } else {
            (ErrorKind::Other, "check AWS_ENDPOINT_URL and AWS_REGION")
        };
        return io::Error::new(kind, format!("the S3 request failed: {cause:.200}; {advice}"));
    };
    let (kind, advice): (ErrorKind, &str) = match (status, code.as_str()) {
        (_, "NoSuchBucket") => (ErrorKind::Other, "the bucket does not exist; create it first"),
        (_, "NoSuchUpload") => {
            (ErrorKind::Other, "the upload was aborted; check the bucket's lifecycle rules")
        }
        (404, _) => (ErrorKind::NotFound, "the object does not exist"),
        (416, _) => (ErrorKind::UnexpectedEof, "the object is truncated"),
        (_, "InvalidObjectState") => {
            (ErrorKind::Other, "the object is archived; restore it in S3 first")
        }
        (_, "RequestTimeTooSkewed") => (ErrorKind::Other, "the clock of this machine is wrong"),
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => (
            ErrorKind::PermissionDenied,
            "access was denied; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and their permissions",
        ),
        (304 | 412, _) | (_, "PreconditionFailed") => (ErrorKind::AlreadyExists, EXISTS),
        (501, _) | (_, "NotImplemented") => {
            (ErrorKind::Unsupported, "the S3 server lacks a feature; try KV_S3_CHECKSUM=false")
        }
        // The completion of an upload reports its errors with status 200.
        (408 | 409 | 429 | 500.., _)
        | (_, "RequestTimeout" | "SlowDown" | "InternalError" | "ConditionalRequestConflict") => {
            (TRANSIENT, "the S3 server is overloaded or failing; check its health")
        }
        (_, "InvalidRequest" | "InvalidArgument" | "BadDigest" | "InvalidPart") => (
            ErrorKind::Other,
            "the S3 server rejected the request; if it does not support checksums, set KV_S3_CHECKSUM=false",
        ),
        _ => (
            ErrorKind::Other,
            "the S3 server rejected the request; check its health and AWS_REGION",
        ),
    };
    io::Error::new(kind, format!("{advice} ({code:.40})"))
}
