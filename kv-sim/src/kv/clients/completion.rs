//! Classifies the results of calls for the service metrics.

use kv_core::client::{Answer, CallError};

use crate::engine::Completion;

pub(crate) fn of(result: &Result<Answer, CallError>) -> Completion {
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
