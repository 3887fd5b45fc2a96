//! The metadata by which a client changes how a call behaves. The JSON gateway has the same as HTTP headers.

use std::time::Duration;

use hyper::HeaderMap;
use kv_etcd::Status;

#[derive(Clone, Copy)]
pub(super) struct Metadata {
    /// True if the client wants the call to end when the node has no leader.
    pub(super) requires_leader: bool,
    /// The time after which the client no longer waits.
    pub(super) timeout: Option<Duration>,
    pub(super) is_gzip: bool,
}

impl Metadata {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        Self {
            requires_leader: [text("hasleader"), text("grpc-metadata-hasleader")]
                .contains(&Some("true")),
            timeout: text("grpc-timeout").and_then(timeout_of),
            is_gzip: text("grpc-encoding") == Some("gzip"),
        }
    }

    /// The error to send. To etcd's Go client "no leader" is final: it closes all watches of the stream, and with them
    /// locks and elections. Only a client that has asked for it may get it.
    pub(super) fn status(self, status: Status) -> Status {
        if status == Status::NO_LEADER && !self.requires_leader {
            Status::NO_QUORUM
        } else {
            status
        }
    }

    /// Runs a call until its deadline.
    pub(super) async fn limit<T>(
        self,
        call: impl Future<Output = kv_etcd::Result<T>>,
    ) -> kv_etcd::Result<T> {
        match self.timeout {
            Some(timeout) => tokio::time::timeout(timeout, call).await.or(Err(Status::DEADLINE))?,
            None => call.await,
        }
    }
}

/// Parses digits and a unit, as in <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.
fn timeout_of(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit: Duration = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}
