//! Classifies the results of calls for the service metrics.

use kv_core::client::CallError;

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
