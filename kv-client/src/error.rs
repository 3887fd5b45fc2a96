//! Errors, and the state of the cluster after each of them.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_router::{CallError, ClusterMismatch};
use kv_types::id::Address;
use kv_types::txn::OutcomeId;
use kv_types::values::{ErrorKind, ValueError};
use kv_types::wire::{FrameError, HelloRefusal, Refusal};

/// The client could not be created. Network errors are reported by the first call instead.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The list of endpoints is empty.
    #[error("no endpoints given; specify at least one HOST:PORT")]
    NoEndpoints,
    /// The operating system's random number generator failed.
    #[error("the operating system provided no random bytes")]
    Randomness(#[source] io::Error),
    /// The background thread of a blocking client could not be started.
    #[error("the client's thread could not be started")]
    Thread(#[source] io::Error),
}

/// The error of a call. Classify it with these methods rather than by its variants or its text:
///
/// - [`is_outcome_unknown`](Self::is_outcome_unknown): the write may have taken effect. Retry only if it is idempotent,
///   or look up the [outcome](crate::Client::outcome) of a transaction.
/// - [`is_retryable`](Self::is_retryable): a timeout, an abort or a rate limit. Retry, but not before
///   [`retry_after`](Self::retry_after).
/// - [`is_aborted`](Self::is_aborted): the transaction was aborted. Run it again from the start.
/// - [`is_denied`](Self::is_denied): authentication failed, or a permission is missing.
/// - [`is_snapshot_too_old`](Self::is_snapshot_too_old): the snapshot is past the retention period. Take a new one.
/// - [`kind`](Self::kind): the request does not fit the data or the schema. Match on the [`ErrorKind`].
///
/// Nothing was changed in any case but the first.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The call was rejected or timed out.
    #[error("{call}{}", Failures(connections))]
    Call {
        /// The reason.
        #[source]
        call: CallError,
        /// The last connection error of each unreachable node, which often explains a timeout.
        connections: Vec<ConnectionFailure>,
    },
    /// The client's runtime was shut down before the call ended. The outcome of a write is unknown.
    #[error(
        "the client was shut down before the call ended; whether a write took effect is unknown"
    )]
    Closed,
}

impl From<ValueError> for ClientError {
    fn from(error: ValueError) -> Self {
        Self::of_value(error)
    }
}

impl ClientError {
    pub(crate) fn of_value(error: ValueError) -> Self {
        Self::Call { call: error.into(), connections: Vec::new() }
    }

    /// Returns the reason if the request does not fit the data or the schema, such as a wrong type, a duplicate in a
    /// unique index or an expired lease. Returns `None` for all other errors, such as timeouts and aborts.
    pub fn kind(&self) -> Option<ErrorKind> {
        let Self::Call { call: CallError::Refused(Refusal::Other { code, .. }), .. } = self else {
            return None;
        };
        ErrorKind::from_code(*code)
    }

    /// Returns whether a write may have taken effect, or may still do so. If not, nothing was changed.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Call {
                call:
                    CallError::UnknownOutcome { .. }
                    | CallError::OutcomeForgotten { .. }
                    | CallError::AdminUnknown,
                ..
            }
            | Self::Closed => true,
            Self::Call {
                call:
                    CallError::Unavailable { .. }
                    | CallError::Refused(_)
                    | CallError::Aborted(_)
                    | CallError::NoTransaction
                    | CallError::TxnTooLarge { .. }
                    | CallError::WrongOutcomeId { .. },
                ..
            } => false,
        }
    }
}

impl ClientError {
    /// If the outcome of a transaction or batch is unknown, returns the ID to pass to
    /// [`Client::outcome`](crate::Client::outcome).
    pub fn outcome_id(&self) -> Option<OutcomeId> {
        match self {
            Self::Call { call: CallError::UnknownOutcome { id, .. }, .. } => *id,
            Self::Call { .. } | Self::Closed => None,
        }
    }

    /// Returns whether authentication failed or a permission is missing.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Call { call: CallError::Refused(refusal), .. } if refusal.is_denial())
    }

    /// If the user has exceeded a rate limit, returns how long to wait before retrying.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Call {
            call: CallError::Refused(refusal) | CallError::Unavailable { last: Some(refusal) },
            ..
        } = self
        else {
            return None;
        };
        refusal.retry_after()
    }

    /// Returns whether a transaction was aborted. None of it took effect, so you can run it again from the start.
    pub fn is_aborted(&self) -> bool {
        matches!(self, Self::Call { call: CallError::Aborted(_), .. })
    }

    /// Returns whether a snapshot is older than the retention period. A retry needs a new snapshot.
    pub fn is_snapshot_too_old(&self) -> bool {
        let Self::Call { call: CallError::Refused(refusal), .. } = self else {
            return false;
        };
        matches!(refusal, Refusal::SnapshotTooOld { .. })
    }

    /// Returns whether nothing was changed and a retry of the call, or of the whole transaction, may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Call { call: CallError::Unavailable { .. } | CallError::Aborted(_), .. } => true,
            _ if self.retry_after().is_some() => true,
            Self::Call {
                call:
                    CallError::UnknownOutcome { .. }
                    | CallError::OutcomeForgotten { .. }
                    | CallError::AdminUnknown
                    | CallError::Refused(_)
                    | CallError::NoTransaction
                    | CallError::TxnTooLarge { .. }
                    | CallError::WrongOutcomeId { .. },
                ..
            }
            | Self::Closed => false,
        }
    }
}

/// A node that could not be reached, with the reason.
#[derive(Clone, Debug)]
pub struct ConnectionFailure {
    /// The node's address.
    pub address: Address,
    /// Reason of the last failure.
    pub error: Arc<ConnectionError>,
}

struct Failures<'a>(&'a [ConnectionFailure]);

impl fmt::Display for Failures<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for failure in self.0 {
            write!(f, "; {}: {}", failure.address, failure.error)?;
        }
        Ok(())
    }
}

/// The reason why a connection failed. The client reconnects and resends its requests by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The socket or TLS failed.
    #[error("{}", crate::tls::cause(_0).unwrap_or_else(|| _0.to_string()))]
    Io(#[from] io::Error),
    /// The node is not in the client's cluster.
    #[error("{0}")]
    OtherCluster(#[source] ClusterMismatch),
    /// The other side did not answer in time.
    #[error("timed out")]
    Timeout,
    /// The node rejected the handshake.
    #[error("handshake rejected: {0}")]
    Refused(#[source] HelloRefusal),
    /// The received bytes are not a frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The peer sent a frame that a node would never send to a client.
    #[error("unexpected frame: the peer is not a kv node")]
    Unexpected,
    /// The other side closed the connection.
    #[error("connection closed by the peer")]
    Closed,
}
