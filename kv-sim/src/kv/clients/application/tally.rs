//! Counts how the calls of one function of an application have ended, over all seeds.
//!
//! Faults cause errors, so a single error fails no test. But a `?` in front of the assertions, on a call that can never
//! succeed, would turn the whole test off without a sign.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Program;

#[derive(Debug, Default)]
struct Counts {
    started: u64,
    succeeded: u64,
    failed: u64,
    last_error: String,
}

/// The counts of one function. No run reads them, so they cannot make a run depend on another one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally(Arc<Mutex<Counts>>);

impl Tally {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same program, but counted.
    pub(crate) fn around(&self, program: Program) -> Program {
        let tally: Self = self.clone();
        Arc::new(move |client| {
            tally.counts().started += 1;
            let (tally, job) = (tally.clone(), program(client));
            Box::pin(async move {
                let result: Result<(), String> = job.await;
                let mut counts = tally.counts();
                match &result {
                    Ok(()) => counts.succeeded += 1,
                    Err(error) => {
                        (counts.failed, counts.last_error) = (counts.failed + 1, error.clone())
                    }
                }
                result
            })
        })
    }

    /// The last error, if no call has succeeded and nearly all have failed. A function that loops forever never
    /// succeeds either, but crashes and the end of the run stop many of its calls.
    pub(crate) fn constant_error(&self) -> Option<String> {
        let counts = self.counts();
        (counts.succeeded == 0 && counts.failed * 10 > counts.started * 9)
            .then(|| counts.last_error.clone())
    }
}
