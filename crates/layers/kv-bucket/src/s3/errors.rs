//! The errors of S3, in words that say what to do.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter;

/// The kind of all errors after which the same request may succeed.
pub(super) const PASSING: ErrorKind = ErrorKind::TimedOut;
pub(super) const EXISTS: &str = "it exists, and backups are never overwritten";
const OVERLOADED: &str = "the S3 server is overloaded or failing; check its health";

/// Describes a failure. Of a response it keeps only the error code, because servers echo keys and session tokens.
pub(super) fn explain(error: object_store::Error) -> io::Error {
    if let object_store::Error::AlreadyExists { .. } = error {
        return io::Error::new(ErrorKind::AlreadyExists, EXISTS);
    }
    let text: String = error.to_string();
    let word_after = |start: &str| {
        text.split_once(start)?.1.split(|it: char| !it.is_ascii_alphanumeric()).next()
    };
    let Some(code) = word_after("<Code>").or_else(|| word_after("status code: ")) else {
        let causes = iter::successors(Some(&error as &dyn Error), |error| (*error).source());
        let cause: String = causes.last().map(ToString::to_string).unwrap_or_default();
        return io::Error::new(
            PASSING,
            format!("the S3 request failed: {cause:.200}; check AWS_ENDPOINT_URL and the network"),
        );
    };
    let is_passing_status: bool = word_after("status code: ")
        .is_some_and(|status| status.starts_with('5') || ["408", "429"].contains(&status));
    let (kind, advice): (ErrorKind, &str) = match code {
        "NoSuchBucket" => (ErrorKind::Other, "the bucket does not exist; create it first"),
        "NoSuchKey" | "404" => (ErrorKind::NotFound, "the object does not exist"),
        "InvalidRange" | "416" => (ErrorKind::UnexpectedEof, "the object is truncated"),
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "ExpiredToken"
        | "InvalidToken"
        | "AccessDenied"
        | "401"
        | "403" => (
            ErrorKind::PermissionDenied,
            "access was denied; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and their permissions",
        ),
        "InvalidObjectState" => {
            (ErrorKind::Other, "the object is archived; restore it in S3 first")
        }
        "PreconditionFailed" | "412" => (ErrorKind::AlreadyExists, EXISTS),
        "NotImplemented" | "501" => {
            (ErrorKind::Unsupported, "the S3 server lacks a feature; try KV_S3_CHECKSUM=false")
        }
        "InvalidRequest" | "InvalidArgument" | "BadDigest" | "InvalidPart" => (
            ErrorKind::Other,
            "the S3 server rejected the request; if it does not support checksums, set KV_S3_CHECKSUM=false",
        ),
        "SlowDown" | "RequestTimeout" | "InternalError" | "ConditionalRequestConflict" => {
            (PASSING, OVERLOADED)
        }
        _ if is_passing_status => (PASSING, OVERLOADED),
        _ => (
            ErrorKind::Other,
            "the S3 server rejected the request; check its health and AWS_REGION",
        ),
    };
    io::Error::new(kind, format!("{advice} ({code:.40})"))
}
