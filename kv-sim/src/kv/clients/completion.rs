//! Classifies the results of calls for the service metrics.

use kv_router::{Call, CallError, TxnOp};

use crate::engine::Completion;

pub(crate) fn of<T>(result: &Result<T, CallError>) -> Completion {
    match result {
        Ok(_) => Completion::Ok,
        Err(
            CallError::UnknownOutcome { .. }
            | CallError::OutcomeForgotten { .. }
            | CallError::AdminUnknown,
        ) => Completion::Unknown,
        Err(_) => Completion::Failed,
    }
}

/// Returns true if a call may change keys.
pub(crate) fn is_write(call: &Call) -> bool {
    match call {
        Call::Write(_) | Call::WriteBatch { .. } | Call::Txn { op: TxnOp::Commit, .. } => true,
        Call::Run { op, .. } => op.is_update(),
        Call::Eventual(subject, _) => subject.is_update(),
        _ => false,
    }
}
