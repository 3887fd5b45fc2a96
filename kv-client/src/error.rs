//! Errors, and the state of the cluster after each of them.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_router::CallError;
use kv_types::id::Address;
use kv_types::txn::OutcomeId;
use kv_types::values::{ErrorKind, ValueError};
use kv_types::wire::{FrameError, HelloRefusal, Refusal};

/// A client could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// There is no address to start from. *Nothing was changed.*
    #[error("no endpoints given; specify at least one HOST:PORT")]
    NoEndpoints,
    /// The operating system gave no randomness. *Nothing was changed.*
    #[error("could not read random bytes from /dev/urandom")]
    Randomness(#[source] io::Error),
    /// The thread of a blocking client could not be started. *Nothing was changed.*
    #[error("the client's thread could not be started")]
    Thread(#[source] io::Error),
}

/// A call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The call ran and failed. *See [`CallError`] for the changes that it may have made.*
    #[error("{call}{}", Failures(connections))]
    Call {
        /// Reason from the routing core.
        #[source]
        call: CallError,
        /// The last failure of each node that could not be reached; explains missing answers.
        connections: Vec<ConnectionFailure>,
    },
    /// The client's task ended first: its runtime was shut down. *The outcome of a write is
    /// unknown.*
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

    /// Returns whether the node that was asked is of a release that lacks the request.
    pub(crate) fn is_unknown_request(&self) -> bool {
        matches!(self, Self::Call { call: CallError::Refused(Refusal::InvalidStep { .. }), .. })
    }

    /// The reason, if an operation does not fit its value or keyspace. *Nothing was changed.*
    pub fn kind(&self) -> Option<ErrorKind> {
        let Self::Call { call: CallError::Refused(Refusal::Other { code, .. }), .. } = self else {
            return None;
        };
        ErrorKind::from_code(*code)
    }

    /// Returns true if a write may have taken effect, or may still do so later. If false, nothing
    /// was changed.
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
    /// The id by which [`Client::outcome`](crate::Client::outcome) can tell the end of a
    /// transaction or batch, if the outcome is unknown.
    pub fn outcome_id(&self) -> Option<OutcomeId> {
        match self {
            Self::Call { call: CallError::UnknownOutcome { id, .. }, .. } => *id,
            Self::Call { .. } | Self::Closed => None,
        }
    }

    /// Returns true if the caller lacks a right or a login. *Nothing was changed.*
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Call { call: CallError::Refused(refusal), .. } if refusal.is_denial())
    }

    /// The time after which to try again, if the user is beyond one of its limits. *Nothing was changed.*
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

    /// Returns true if a transaction was aborted: nothing of it took effect, and it can safely run
    /// again from its beginning.
    pub fn is_aborted(&self) -> bool {
        matches!(self, Self::Call { call: CallError::Aborted(_), .. })
    }

    /// Returns true if a read-only transaction looks back further than old values are kept. The
    /// same read fails again; a new transaction can succeed.
    pub fn is_snapshot_too_old(&self) -> bool {
        let Self::Call { call: CallError::Refused(refusal), .. } = self else {
            return false;
        };
        matches!(refusal, Refusal::SnapshotTooOld { .. })
    }

    /// Returns true if nothing was changed, and the same call, or the whole transaction, may
    /// succeed when repeated.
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

/// Reason of a failed connection. Its requests may or may not have arrived; the router sends them
/// again under the same ids.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The socket or TLS failed, or the node is not in the client's cluster. In the last case the
    /// error wraps a [`ClusterMismatch`](kv_router::ClusterMismatch).
    #[error("{}", crate::tls::cause(_0).unwrap_or_else(|| _0.to_string()))]
    Io(#[from] io::Error),
    /// The other side did not answer in time.
    #[error("timed out")]
    Timeout,
    /// The node refused the connection.
    #[error("handshake rejected: {0}")]
    Refused(#[source] HelloRefusal),
    /// The received bytes are not a frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// A valid frame that has no place on a client connection.
    #[error("unexpected frame: the peer is not a kv node")]
    Unexpected,
    /// The other side closed the connection.
    #[error("connection closed by the peer")]
    Closed,
}
